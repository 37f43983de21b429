//! A filled cluster of real namenodes and simulated datanodes.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use doldam_client::Client;
use doldam_proto::wire::client_service_client::ClientServiceClient;
use doldam_proto::wire::{CompleteRequest, CreateRequest, RequestId};
use doldam_runtime::Seams;
use doldam_runtime::grpc::channel;
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

use super::member::{Member, evict};
use crate::files::new_path;
use crate::fill::{Filling, commit};
use crate::load::{Rate, calls};
use crate::rack_loss::{Datanodes, Racks, TIMEOUT, check, until_healthy};
use crate::tree::{BLOCK_LENGTH, ROOT};
use crate::{Outcome, Plan, machine};

pub(super) struct Site {
    /// The leader is first.
    pub(super) members: Vec<Member>,
    pub(super) client: Client,
    pub(super) datanodes: Arc<Datanodes>,
    pub(super) files: u64,
    pub(super) dir: TempDir,
}

async fn fill(dir: &Path, racks: Racks, files: u64) -> Outcome<()> {
    let filling = Filling { dir: dir.to_owned(), files, flat: false, racks: Some(racks) };
    if filling.in_a_process(TIMEOUT).await? { Ok(()) } else { Err("filling takes too long".into()) }
}

/// Copies a namespace of this size from below `kept` to `dir`. Fills it first if it does not exist.
async fn reuse(kept: &Path, dir: &Path, racks: Racks, files: u64) -> Outcome<()> {
    let source = kept.join(format!("{files}-{}x{}", racks.count, racks.size));
    if !source.exists() {
        fs::create_dir_all(kept)?;
        let scratch = tempfile::tempdir_in(kept)?;
        let unfinished = scratch.path().join("namenode");
        fill(&unfinished, racks, files).await?;
        fs::rename(unfinished, &source)?;
    }
    let status = Command::new("cp").arg("-a").arg(source).arg(dir).status()?;
    if status.success() { Ok(()) } else { Err(format!("copying: {status}").into()) }
}

impl Site {
    /// Starts a lone namenode with nothing in the page cache, and waits until it is idle.
    pub(super) async fn start(plan: &Plan, racks: Racks, files: u64) -> Outcome<Self> {
        let dir = tempfile::tempdir_in(plan.folder())?;
        let first = dir.path().join("0");
        match &plan.filled {
            Some(kept) => reuse(kept, &first, racks, files).await?,
            None => fill(&first, racks, files).await?,
        }
        let datanodes = Datanodes::new(racks, files);
        evict(&first)?;
        let member = Member::start(plan, &first, &[])?;
        let client = member
            .namenode
            .client(ROOT)
            .await
            .inspect_err(|_| member.namenode.server.print_log())?;
        let address = member.namenode.address();
        for rack in 0..racks.count {
            datanodes.start_rack(rack, &address).await?;
        }
        datanodes.namenodes.lock().push(address);
        let site = Self { members: vec![member], client, datanodes, files, dir };
        until_healthy(&site.client, &site.datanodes).await?;
        let records = || site.leader().metric("journal_records_total");
        site.until(async || {
            let before = records().await?;
            sleep(Duration::from_secs(3)).await;
            Ok(records().await? <= before)
        })
        .await?;
        Ok(site)
    }

    pub(super) fn leader(&self) -> &Member {
        &self.members[0]
    }

    pub(super) async fn until(&self, holds: impl AsyncFn() -> Outcome<bool>) -> Outcome<()> {
        let deadline = Instant::now() + TIMEOUT;
        while !holds().await? {
            check(&self.datanodes, deadline)?;
            for member in &self.members {
                member.namenode.memory().map_err(|_| "a namenode has exited")?;
            }
            sleep(Duration::from_millis(100)).await;
        }
        Ok(())
    }

    /// Returns the share of a core that the leader uses during the next `period`.
    pub(super) async fn cores(&self, period: Duration) -> Outcome<f64> {
        let cpu_secs = || machine::whole_cpu_secs(self.leader().namenode.id());
        let before = cpu_secs()?;
        sleep(period).await;
        Ok((cpu_secs()? - before) / period.as_secs_f64())
    }

    /// Kills the leader, and restarts it once another member leads. Returns that member's earlier CPU time.
    pub(super) async fn fail_over(&mut self) -> Outcome<f64> {
        self.find_leader().await?;
        let mut old = self.members.remove(0);
        let before = self.members.iter().map(|it| machine::whole_cpu_secs(it.namenode.id()));
        let before: Vec<f64> = before.collect::<Outcome<_>>()?;
        old.namenode.server.kill();
        let at = self.find_leader().await?;
        old.namenode.server.restart();
        self.members.push(old);
        Ok(before[at])
    }

    /// Waits for a leader, and makes it the first member. Returns its earlier position.
    pub(super) async fn find_leader(&mut self) -> Outcome<usize> {
        for at in (0..self.members.len()).cycle().take(6000) {
            if self.members[at].metric("is_leader").await.is_ok_and(|it| it > 0.0) {
                self.members.swap(0, at);
                return Ok(at);
            }
            sleep(Duration::from_millis(50)).await;
        }
        Err("no member leads".into())
    }

    /// Creates `count` files of one block in scattered directories. Call it only once.
    pub(super) async fn create(&self, count: u64) -> Outcome<Rate> {
        let namenode = &self.leader().namenode;
        let service =
            ClientServiceClient::new(channel(Seams::system().net, &namenode.address(), TIMEOUT)?);
        let datanodes = Arc::clone(&self.datanodes);
        let files = self.files;
        let id = |sequence: u64| {
            let answered_below = sequence.saturating_sub(900);
            Some(RequestId {
                client_id: vec![8; 16].into(),
                sequence,
                answered_below,
                ignores_quotas: false,
                fence: None,
            })
        };
        let create = move |number| {
            let mut service = service.clone();
            let datanodes = Arc::clone(&datanodes);
            async move {
                let create = CreateRequest {
                    request: id(2 * number + 1),
                    path: new_path(files, number),
                    allocate_first: true,
                    expected_bytes: BLOCK_LENGTH,
                    ..Default::default()
                };
                let file = service.create(create).await?.into_inner();
                let block = file.first.ok_or("a new file has no block")?;
                let nodes: Vec<u32> = block.targets.iter().map(|it| it.node_id).collect();
                datanodes.write(block.block_id, &nodes);
                let complete = CompleteRequest {
                    request: id(2 * number + 2),
                    inode_id: file.inode_id,
                    length: BLOCK_LENGTH,
                    commits: vec![commit(block.block_id, nodes)],
                    object: None,
                    update: None,
                };
                service.complete(complete).await?;
                Ok(())
            }
        };
        calls(namenode, 0..count, create).await
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        self.datanodes.namenodes.lock().clear();
    }
}
