//! Tests erasure coding on real servers.
//!
//! - [`losses`]: reads and repairs while blocks of a stripe are lost, frozen or corrupt.
//! - [`operations`]: changes of converted files, and what the commands show.
//! - [`restores`]: namenodes that start from an older state than that of the stripes.
//! - [`rewrites`]: atomic rewrites from an offset, of converted and other files.
//! - [`servers`]: security, failover, decommissioning, backups and stored data.
//! - [`split`]: files with too few blocks for a stripe.

mod losses;
mod operations;
mod restores;
mod rewrites;
mod servers;
mod split;

use doldam_client::{Client, FileErasure, StripeReport, StripeState};
use doldam_integration_tests::cluster::Cluster;
use doldam_integration_tests::cluster::content::bytes;
use doldam_integration_tests::cluster::disk_fault::stored_bytes;
use doldam_integration_tests::cluster::layout::Layout;
use futures::TryStreamExt;

const BLOCK: usize = 128 << 10;

fn layout(datanodes: usize) -> Layout {
    Layout::new(datanodes).settings("default_block_bytes = \"128KiB\"")
}

/// Converts the files under `path`, and waits until that is done.
pub(crate) fn convert(cluster: &Cluster, scheme: &str, path: &str) {
    let options = ["--after", "0", "--ignore-topology", "--wait", "--wait-max", "90s"];
    cluster.doldam_ok(&[&["ec", "set", scheme, path][..], &options].concat());
}

/// Writes `/cold/f` with `length` bytes, converts it, and returns its content.
async fn cold_file(cluster: &Cluster, scheme: &str, length: usize) -> Vec<u8> {
    let (client, content) = (cluster.client().await, bytes(1, length));
    client.mkdir("/cold", true).await.unwrap();
    client.write("/cold/f", &content).await.unwrap();
    convert(cluster, scheme, "/cold");
    content
}

async fn erasure_of(client: &Client, path: &str) -> Option<FileErasure> {
    client.fsck_with_placement(path, false).try_next().await.ok()??.erasure
}

/// Waits until each stripe of a file is sealed and has its full margin, with one replica of each block.
pub(crate) async fn whole_stripes(cluster: &Cluster, path: &str) -> Vec<StripeReport> {
    let client = cluster.client().await;
    let is_whole = |stripe: &StripeReport| {
        (stripe.state, stripe.margin)
            == (StripeState::Sealed, Some(stripe.scheme.parity_blocks() as u32))
            && stripe.members.iter().all(|member| member.replicas.len() == 1)
    };
    let whole = || async {
        let erasure = erasure_of(&client, path).await?;
        let is_settled = (erasure.pending_bytes, erasure.degraded_stripes) == (0, 0);
        (is_settled && erasure.stripes.iter().all(is_whole)).then_some(erasure.stripes)
    };
    cluster.until(&format!("the stripes of {path} are whole"), whole).await
}

/// Returns the index of the datanode that holds the member at `position`.
pub(crate) fn holder(cluster: &Cluster, stripe: &StripeReport, position: usize) -> usize {
    cluster.index_of(&stripe.members[position].replicas[0].address)
}

async fn wait_until_stored(cluster: &Cluster, expected: u64) {
    let stored = || cluster.datanodes.iter().map(|node| stored_bytes(&node.dir)).sum::<u64>();
    let what = format!("the disks hold {expected} bytes; they held {}", stored());
    cluster.until(&what, || async { (stored() == expected).then_some(()) }).await;
}

/// Checks the content and the digest of a file.
async fn assert_reads(client: &Client, path: &str, expected: &[u8]) {
    assert!(client.read(path).await.unwrap() == expected, "{path}");
    let digest = client.stat(path).await.unwrap().digest.unwrap();
    assert_eq!(digest.to_string(), blake3::hash(expected).to_string(), "{path}");
}

/// Runs a command line, and checks its exit code and that it prints each of `parts`.
#[track_caller]
fn expect(cluster: &Cluster, line: &str, code: i32, parts: &[&str]) {
    let output = cluster.doldam(&line.split(' ').collect::<Vec<_>>());
    let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    let is_right =
        output.status.code() == Some(code) && parts.iter().all(|it| printed.contains(it));
    assert!(is_right, "{line}: {}, expected {code} and {parts:?}:\n{printed}", output.status);
}
