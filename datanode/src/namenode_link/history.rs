//! Stores the history that the datanode has followed in the file `GROUP` of each data directory. After a restart, the
//! datanode then still refuses a namenode that runs on an old copy of the metadata.

use std::convert::Infallible;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use doldam_proto::group::{decode_file, encode_file};
use doldam_proto::wire::GroupHistory;
use doldam_runtime::disk::{read_file_bounded, write_file_durably};
use doldam_runtime::tasks::run_blocking;
use futures::future::join_all;
use tokio::time::timeout;
use tracing::warn;

use super::watch::Namenodes;
use crate::blocks::volume::Volume;
use crate::engine::namenode_choice::NamenodeChoice;
use crate::node::Node;

/// The magic `DLDG`, and version 1.
const HEADER: &[u8] = b"DLDG\x01\x00";
const FILE_BYTES_MAX: u64 = 16 << 10;
/// How long the datanode waits for a data directory, so that a hung disk does not keep it from registering.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
const WRITE_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs `work` on all working data directories concurrently, and returns the results that arrive `within` the timeout.
async fn on_each<T: Send + 'static>(
    node: &Node,
    within: Duration,
    work: impl Fn(&Volume) -> T + Clone + Send + 'static,
) -> Vec<T> {
    let volumes = node.store.disks.volumes().into_iter().filter(|volume| !volume.has_failed());
    let running: Vec<_> = volumes
        .map(|volume| {
            let (volume, work) = (Arc::clone(volume), work.clone());
            timeout(within, run_blocking(move || work(&volume)))
        })
        .collect();
    join_all(running).await.into_iter().flatten().flatten().collect()
}

/// Returns the history in each data directory. It is empty if the file is missing or unreadable.
pub(super) async fn load(node: &Node) -> Vec<GroupHistory> {
    on_each(node, READ_TIMEOUT, |volume| {
        let path = volume.layout().group_file();
        let read = read_file_bounded(volume.disk(), &path, FILE_BYTES_MAX);
        let history =
            read.and_then(|bytes| decode_file(HEADER, &bytes).ok_or(ErrorKind::InvalidData.into()));
        history.unwrap_or_else(|cause| {
            if cause.kind() != ErrorKind::NotFound {
                warn!(file = %path.display(), %cause, "ignoring an unreadable file");
            }
            GroupHistory::default()
        })
    })
    .await
}

/// Stores the history whenever it changes. A failed write is repeated at the next change or start.
pub(super) async fn keep(node: &Node, namenodes: &Namenodes) -> Infallible {
    loop {
        let history = namenodes.until(NamenodeChoice::unsaved_history).await;
        let bytes = encode_file(HEADER, &history);
        on_each(node, WRITE_TIMEOUT, move |volume| {
            let path = volume.layout().group_file();
            if let Err(cause) = write_file_durably(volume.disk(), &path, &bytes) {
                warn!(file = %path.display(), %cause, "cannot record the group of namenodes");
            }
        })
        .await;
        namenodes.update(|choice| choice.history_saved(history));
    }
}
