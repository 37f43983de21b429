//! Checks that a restore would find the latest change on the datanodes, whatever faults the run had.

use std::path::Path;
use std::time::Duration;

use doldam_client::Client;
use doldam_namenode::backup::BackupReader;
use doldam_namenode::datanode_backups::{Catalog, DirectoryKeys, Source};
use doldam_namenode::engine::tables::Table;
use doldam_proto::FsError;
use doldam_runtime::Seams;
use doldam_runtime::tasks::with_causes;
use tokio::time::{Instant, sleep};

use super::Violation;
use super::convergence::retry;
use super::process::Incarnation;
use super::world::World;

const PROMISE: &str = "the datanodes have a backup of the latest change";
const NAME: &str = "last-change";
/// It exceeds the longest pause after failed backups.
const BACKUP_MAX: Duration = Duration::from_mins(6);
/// The default of `datanode_backups`, and the backups that restores can protect.
const HELD_MAX: usize = 3 + 4;

/// Makes a change in a healthy cluster, and waits until the newest backup that one datanode leads to contains it.
///
/// # Errors
/// Fails if that takes too long, or if a datanode keeps too many backups.
pub(super) async fn check(world: &World, client: &Client) -> Result<(), Violation> {
    retry(async || client.mkdir(format!("/{NAME}"), true).await).await?;
    let datanodes = retry(async || client.report().await).await?.datanodes;
    let mut live =
        datanodes.iter().filter(|node| node.node.state == doldam_client::NodeState::Live);
    let Some(last) = live.next_back() else {
        return Err(Violation::new(PROMISE, "no live datanode"));
    };
    let seams = world.client_seams(&Incarnation::new("restore", 0));
    let deadline = Instant::now() + BACKUP_MAX;
    loop {
        match find_change(&seams, &last.node.address).await {
            Ok(()) => break,
            Err(why) if Instant::now() >= deadline => return Err(Violation::new(PROMISE, why)),
            Err(_) => sleep(Duration::from_secs(5)).await,
        }
    }
    // A repeated attempt may find it deleted.
    let delete = async || match client.delete(format!("/{NAME}"), false).await {
        Err(error) if matches!(error.refusal(), Some(FsError::NotFound { .. })) => Ok(()),
        deleted => deleted,
    };
    retry(delete).await
}

async fn find_change(seams: &Seams, datanode: &str) -> Result<(), String> {
    let sources = vec![Source::Datanode(datanode.to_owned())];
    let catalog = Catalog::search(seams.clone(), sources, None, DirectoryKeys::default()).await;
    let catalog = catalog.map_err(|cause| with_causes(&cause))?;
    let is_held = |copies: Vec<String>| copies.iter().any(|copy| copy == datanode);
    if catalog.backups().filter(|backup| is_held(backup.copies())).count() > HELD_MAX {
        return Err(format!("{datanode} keeps too many: {catalog:?}"));
    }
    let newest = catalog.backups().next().ok_or_else(|| format!("{:?}", catalog.failures()))?;
    let path = Path::new("/download");
    catalog.download(newest, path, &drop).await.map_err(|failures| format!("{failures:?}"))?;
    let mut reader = BackupReader::open(&*seams.disk, path).map_err(|cause| with_causes(&cause))?;
    let mut has_change = false;
    while let Some(records) = reader.next_chunk().map_err(|cause| with_causes(&cause))? {
        has_change |= records
            .iter()
            .any(|(table, key, _)| *table == Table::Children && key.ends_with(NAME.as_bytes()));
    }
    if has_change { Ok(()) } else { Err(format!("{newest:?} lacks the change")) }
}
