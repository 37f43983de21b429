//! The final checks of a chaos test: the cluster must become fully healthy, and hold exactly the files that the
//! clients' history allows.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use doldam_client::{Client, ClientConfig};
use futures::TryStreamExt;
use tokio::time::timeout;

use super::writer::{directory, snapshots};
use super::{Load, read};
use crate::cluster::disk_fault::{files_below, packed_replicas};
use crate::cluster::{Cluster, POLL_INTERVAL, is_fully_replicated};
use crate::oracle::{Content, History};

/// Returns a client configuration whose timeouts are long enough to outlast server restarts.
pub(super) fn patient_config() -> ClientConfig {
    ClientConfig {
        operation_timeout: Duration::from_mins(1),
        placement_timeout: Duration::from_secs(30),
        attempt_timeout: Duration::from_secs(3),
        ..ClientConfig::default()
    }
}

/// Connects a client whose timeouts are long enough to outlast server restarts.
pub async fn patient_client(cluster: &Cluster) -> Client {
    let builder =
        || Client::builder().namenodes(cluster.address().split(',')).config(patient_config());
    cluster.until("the namenode answers", || async { builder().connect().await.ok() }).await
}

/// Panics unless every acknowledged file exists with all of its replicas, and neither the namespace nor any disk holds
/// anything else. All servers must be running and all clients stopped.
pub async fn check(cluster: &Cluster, history: &History, load: Load) {
    cluster.wait_until_live(cluster.datanodes.len()).await;
    let files = cluster.wait_until_healed("/").await;
    assert!(files.iter().all(is_fully_replicated));
    let client = patient_client(cluster).await;
    let found = everything(&client, load.writers).await;
    let violations = history.check_all(&found).err().unwrap_or_default();
    assert!(violations.is_empty(), "{violations:#?}");

    delete_snapshots(&client, load.writers).await;
    wait_until_nothing_is_surplus(cluster).await;
}

async fn delete_snapshots(client: &Client, writers: u64) {
    for directory in (0..writers).map(directory) {
        for (name, _) in snapshots(&directory) {
            match client.delete_snapshot(&directory, &name).await {
                Err(error) if !error.is_not_found() => panic!("{directory}, {name}: {error}"),
                Ok(()) | Err(_) => {}
            }
        }
    }
}

/// The timeout for surplus replicas to be deleted. If a datanode died before it executed a deletion command, the
/// namenode finds the replica again through a block report. Those are sent once a minute while the datanode's replicas
/// differ from the namenode's records. The deletion may take two such rounds plus the time for the command.
const SURPLUS_DEADLINE: Duration = Duration::from_mins(4);

/// Waits until the disks hold exactly the replicas that the namenode lists. That list may change meanwhile: if a
/// replica that was presumed lost reappears, the namenode may keep it and delete its replacement.
pub async fn wait_until_nothing_is_surplus(cluster: &Cluster) {
    let deadline = timeout(SURPLUS_DEADLINE, async {
        loop {
            let found = stored(cluster);
            if listed(cluster).await.is_some_and(|listed| found == listed) {
                return;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    });
    if deadline.await.is_err() {
        let (found, listed) = (stored(cluster), listed(cluster).await.unwrap_or_default());
        let surplus: Vec<_> = found.difference(&listed).collect();
        let lacking: Vec<_> = listed.difference(&found).collect();
        panic!("still on disk, by datanode: {surplus:?}; not on disk: {lacking:?}");
    }
}

/// Returns every replica that the namenode lists, with the index of its datanode, or `None` if the namenode does not
/// respond.
async fn listed(cluster: &Cluster) -> Option<BTreeSet<(usize, String)>> {
    let files = cluster.fsck("/").await?;
    let blocks = files.iter().flat_map(|file| &file.blocks);
    let replicas = blocks.flat_map(|block| {
        let name = format!("{:016x}_{}", block.id.0, block.generation.0);
        let nodes = block.replicas.iter();
        nodes.map(move |node| (cluster.index_of(&node.address), name.clone()))
    });
    Some(replicas.collect())
}

/// Returns every replica on disk, finalized or not, with the index of its datanode.
fn stored(cluster: &Cluster) -> BTreeSet<(usize, String)> {
    let mut found = BTreeSet::new();
    for (index, node) in cluster.datanodes.iter().enumerate() {
        for dir in &node.dirs {
            for (_, it) in packed_replicas(dir).iter().filter(|(_, it)| !it.is_quarantined) {
                found.insert((index, format!("{:016x}_{}", it.block.0, it.generation.0)));
            }
            for place in ["blocks", "writing"] {
                for file in files_below(&dir.join(place)) {
                    // File names have the form `BLOCK_GENERATION_LENGTH.data`.
                    let name = file.file_name().unwrap().to_string_lossy().into_owned();
                    let name: Vec<&str> = name.split(['_', '.']).take(2).collect();
                    let prefix = if place == "blocks" { "" } else { "writing/" };
                    found.insert((index, format!("{prefix}{}", name.join("_"))));
                }
            }
        }
    }
    found
}

/// Lists and reads every file in the writers' directories and their snapshots. Returns the contents by path.
async fn everything(client: &Client, writers: u64) -> BTreeMap<String, Content> {
    let mut found = BTreeMap::new();
    let with_snapshots = |directory: String| {
        let places = snapshots(&directory).into_iter().map(|(_, place)| place);
        places.chain([directory]).collect::<Vec<_>>()
    };
    for directory in (0..writers).map(directory).flat_map(with_snapshots) {
        let entries: Vec<_> = match client.list(&directory).try_collect().await {
            Ok(entries) => entries,
            // The directory may not exist, for example if no file was ever created in it.
            Err(error) if error.is_not_found() => continue,
            Err(error) => panic!("{directory}: {error}"),
        };
        for entry in entries {
            let path = format!("{directory}/{}", entry.path);
            let content = read(client, &path).await.unwrap();
            if let Content::File { length, digest } = &content {
                let listed = entry.digest.unwrap().to_string();
                assert_eq!((entry.length, &listed), (*length, digest), "{path}");
            }
            found.insert(path, content);
        }
    }
    found
}
