//! Takes backups while files change, and then restores older and newer ones in any order.
//!
//! The oracle is a model of the files in each backup. Changes before the first restore may cost earlier backups a file.
//! After it, nothing may until the restore is confirmed: neither automatic work nor any change by a client.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use doldam_client::{Client, ClientError, ErasureOptions, Scheme};
use doldam_runtime::Seams;
use doldam_runtime::disk::write_file_durably;
use doldam_runtime::random::{Random, SeededRandom};
use doldam_runtime::tasks::with_causes;
use futures::TryStreamExt;
use tokio::time::{Instant, sleep};

use super::{MACHINE, clocks};
use crate::invariant::deposed_leaders_are_fenced;
use crate::simulation::Violation;
use crate::simulation::convergence::{HEALING_MAX, is_healthy, retry, unhealthy};
use crate::simulation::disk::Machine;
use crate::simulation::oracle::content::{ContentId, bytes_of};
use crate::simulation::process::Incarnation;
use crate::simulation::settings::{NAMENODE_DIR, namenode_address, namenode_name, pick};
use crate::simulation::world::World;

/// The guarantee that this module checks.
pub const RESTORABLE: &str =
    "until a restore is confirmed, every restorable backup stays restorable";
/// The guarantee that no automatic work removes a file until then.
pub const HELD_BACK: &str = "until a restore is confirmed, nothing expires";
const TOP: &str = "/restored";
const PLAIN: &str = "/restored/plain";
const COLD: &str = "/restored/cold";
/// This file and a trash entry are about to expire in every backup.
const DOOMED: &str = "/restored/doomed";
const LIFETIME: Duration = Duration::from_secs(4);
/// The time in which the work that a restore holds back would have run.
const LOOK_AROUND: Duration = Duration::from_secs(7);
/// The time in which a cluster converts some small files.
const CONVERSION: Duration = Duration::from_secs(2);
const READABLE_MAX: Duration = Duration::from_mins(1);
const BLOCK_BYTES: u64 = 64 << 10;
const FIRST_BACKUPS: usize = 3;
const RESTORES: u64 = 3;
/// The number of the first client. The other clients on the same machine have lower ones.
const OPERATOR: u64 = 1 << 41;

type Files = BTreeMap<String, Vec<u8>>;

#[derive(Clone)]
struct Backup {
    bytes: Vec<u8>,
    /// The files that must be readable after a restore.
    files: Files,
    trash_entry: String,
}

struct Operator<'a> {
    world: &'a World,
    client: Client,
    chance: SeededRandom,
    files: Files,
    backups: Vec<Backup>,
    restores: u64,
}

/// Runs the scenario in a healthy cluster that sweeps often. It leaves a lone namenode.
pub(in crate::simulation) async fn check(world: &World, client: &Client) -> Result<(), Violation> {
    let chance = world.chance("restores");
    let mut operator = Operator {
        world,
        client: client.clone(),
        chance,
        files: Files::new(),
        backups: Vec::new(),
        restores: 0,
    };
    retry(async || operator.prepare().await).await?;
    for _ in 0..FIRST_BACKUPS {
        operator.work(4).await.map_err(|cause| failed(&cause))?;
        operator.back_up().await.map_err(|cause| failed(&cause))?;
    }
    world.trash_keep.set(LIFETIME);
    for _ in 0..RESTORES {
        operator.restore(operator.chance.below(operator.backups.len() as u64) as usize).await?;
        operator.work(3).await.map_err(|cause| failed(&cause))?;
        if operator.chance.below(2) == 0 {
            operator.back_up().await.map_err(|cause| failed(&cause))?;
        }
    }
    operator.restore(FIRST_BACKUPS - 1).await?;
    operator.confirm().await
}

fn failed(cause: &(dyn std::error::Error + 'static)) -> Violation {
    Violation::new("a healthy cluster takes files", with_causes(cause))
}

impl Operator<'_> {
    async fn prepare(&self) -> Result<(), ClientError> {
        // The probe is offline, so it could have the parity of a lost block.
        _ = self.client.forget_datanode(deposed_leaders_are_fenced::ADDRESS, true).await;
        self.client.mkdir(PLAIN, true).await?;
        self.client.mkdir(COLD, true).await?;
        self.client.set_erasure_policy(TOP, Scheme::Replicated, ErasureOptions::default()).await
    }

    /// Makes some random changes, and gives conversions time.
    async fn work(&mut self, changes: usize) -> Result<(), ClientError> {
        for _ in 0..changes {
            let directory = pick(&self.chance, &[PLAIN, COLD]);
            let path = format!("{directory}/{}", self.chance.below(2));
            let length =
                pick(&self.chance, &[1000, BLOCK_BYTES, 2 * BLOCK_BYTES, 2 * BLOCK_BYTES + 1000]);
            let new = bytes_of(ContentId((1 << 55) + self.chance.below(1 << 50)), length);
            let (old, choice) = (self.files.remove(&path), self.chance.below(4));
            self.world
                .trace
                .line(MACHINE, format_args!("change {choice} of {path}, {length} bytes"));
            let is_append = old.is_some() && choice > 1;
            // A stripe does not keep the earlier states of a block.
            if self.restores == 0 && !(is_append && directory == PLAIN) {
                self.backups.iter_mut().for_each(|backup| _ = backup.files.remove(&path));
            }
            if old.is_some() && choice == 0 {
                self.client.delete(&path, false).await?;
                continue;
            }
            let bytes = [old.filter(|_| is_append).unwrap_or_default(), new.clone()].concat();
            self.world.contents.borrow_mut().knows(&bytes, BLOCK_BYTES);
            let mut writer = if is_append {
                self.client.append(&path).open().await?
            } else {
                self.client.create(&path).overwrite(true).block_bytes(BLOCK_BYTES).open().await?
            };
            writer.write_chunk(&new).await?;
            writer.close().await?;
            self.files.insert(path, bytes);
        }
        let scheme = pick(&self.chance, &[Scheme::Rs22, Scheme::Rs22, Scheme::Replicated]);
        self.world.trace.line(MACHINE, format_args!("{COLD} becomes {scheme}"));
        self.client
            .set_erasure_policy(COLD, scheme, ErasureOptions::default().after(Duration::ZERO))
            .await?;
        // The next backup may be from the middle of a conversion.
        sleep(pick(&self.chance, &[Duration::from_millis(100), CONVERSION, CONVERSION])).await;
        Ok(())
    }

    /// Takes a backup with a lifecycle rule and a trash entry, both of which are then undone.
    async fn back_up(&mut self) -> Result<(), ClientError> {
        let (client, deleted) = (&self.client, format!("{TOP}/deleted"));
        for path in [DOOMED, &deleted] {
            client.create(path).overwrite(true).open().await?.close().await?;
        }
        client.configure_bucket(TOP, clocks::rules(&[("doomed", LIFETIME)])).await?;
        let trash_entry = client.trash(&deleted, false).await?.to_string();
        let parts = client.backup().await?.map_ok(|part| part.data.to_vec());
        let bytes = parts.try_concat().await?;
        client.configure_bucket(TOP, clocks::rules(&[])).await?;
        client.delete(&trash_entry, false).await?;
        self.world.trace.line(MACHINE, format_args!("has taken backup {}", self.backups.len()));
        self.backups.push(Backup { bytes, files: self.files.clone(), trash_entry });
        Ok(())
    }

    /// Replaces all namenodes by one that starts from a backup, and checks its files after a while.
    async fn restore(&mut self, number: usize) -> Result<(), Violation> {
        let world = self.world;
        let Backup { bytes, files, trash_entry } = self.backups[number].clone();
        world.trace.line(MACHINE, format_args!("restores backup {number}"));
        self.restores += 1;
        let namenode = world.settings.group.map_or(0, |group| group.contact);
        let machine = Machine::new(
            &namenode_name(namenode),
            self.chance.next_u64(),
            Arc::clone(&world.trace),
        );
        let process = Incarnation::new("restore", self.restores);
        let seams =
            Seams { disk: Arc::new(machine.disk_of(&process)), ..world.client_seams(&process) };
        let file = Path::new("/backup");
        write_file_durably(&*seams.disk, file, &bytes).map_err(|cause| failed(&cause))?;
        let restored =
            doldam_namenode::backup::restore(&seams, file, NAMENODE_DIR.as_ref(), None, &drop);
        restored.map_err(|cause| Violation::new(RESTORABLE, with_causes(&cause)))?;
        for other in world.enabled_namenodes().into_iter().filter(|other| *other != namenode) {
            world.wipe(world.settings.server_of(other));
        }
        let server = world.settings.server_of(namenode);
        world.swap_disk(server, machine);
        world.jump(server, pick(&self.chance, &[0, 1, -1]) * 86_400_000);
        if self.chance.below(3) == 0 {
            sleep(Duration::from_millis(self.chance.below(4000))).await;
            world.kill(server, true, Duration::ZERO);
        }
        sleep(LOOK_AROUND).await;

        let addresses = vec![namenode_address(namenode)];
        let connect =
            async || world.connect_from(MACHINE, OPERATOR + self.restores, addresses.clone()).await;
        self.client = retry(connect).await?;
        for path in [DOOMED, &trash_entry] {
            if retry(async || self.client.try_stat(path).await).await?.is_none() {
                return Err(Violation::new(HELD_BACK, format!("backup {number}: {path} is gone")));
            }
        }
        self.files = files;
        self.verify()
            .await
            .map_err(|why| Violation::new(RESTORABLE, format!("backup {number}: {why}")))
    }

    /// Waits until each file has its bytes, and `fsck` says that it is healthy.
    async fn verify(&self) -> Result<(), String> {
        let deadline = Instant::now() + READABLE_MAX;
        for (path, bytes) in &self.files {
            loop {
                let findings = self.client.fsck(path, true).try_collect::<Vec<_>>().await;
                let read = self.client.read(path).await.map(|read| read == *bytes);
                match (&findings, &read) {
                    (_, Ok(false)) => return Err(format!("{path} has other bytes")),
                    (Ok(findings), Ok(true)) if findings.is_empty() => break,
                    _ if Instant::now() >= deadline => {
                        return Err(format!("{path}: {read:?}, {findings:?}"));
                    }
                    _ => sleep(Duration::from_secs(1)).await,
                }
            }
        }
        Ok(())
    }

    /// Confirms the restore. The files must survive that, and all orphaned replicas must go.
    async fn confirm(&self) -> Result<(), Violation> {
        retry(async || self.client.discard_unknown().await).await?;
        let deadline = Instant::now() + HEALING_MAX;
        while let Err(why) = is_healthy(self.world, &self.client, Instant::now() >= deadline).await
        {
            if Instant::now() >= deadline {
                return Err(unhealthy(&why));
            }
            sleep(Duration::from_secs(1)).await;
        }
        self.verify()
            .await
            .map_err(|why| Violation::new(RESTORABLE, format!("after the confirmation: {why}")))
    }
}
