//! Connects lease recovery to the datanodes' reports, the log and the administrators' calls. Also schedules the
//! recovery of [deleted open files](crate::engine::namespace::snapshot::deleted_open_files) that have no lease.

use doldam_proto::id::NodeId;
use doldam_proto::wire::AdoptOpenBlocksCommand;
use doldam_proto::wire::command::Change;
use doldam_runtime::limit::Limit;
use tracing::{error, info, warn};

use super::Control;
use crate::driver::Driver;
use crate::engine::lease_recovery::{Loss, RecoveryReport};
use crate::engine::namespace::snapshot::deleted_open_files::is_complete;
use crate::engine::namespace::view;
use crate::engine::records::meta;

/// The number of inodes and blocks that one adoption command examines, while other changes wait.
const ADOPTION_ITEMS: Limit = Limit::new("namenode.adoption_batch", 2000);

pub(crate) fn adoption_batch() -> Change {
    Change::AdoptOpenBlocks(AdoptOpenBlocksCommand { max_items: ADOPTION_ITEMS.get() as u32 })
}

/// Whether snapshots may have open blocks without a lease.
pub(crate) fn may_have_abandoned_blocks(driver: &Driver) -> bool {
    let (counters, _) = driver.peek(|tables| Ok(meta::counters(tables)?));
    // The errors can be ignored, because a store failure already stops the process.
    counters.is_ok_and(|it| it.snapshots > 0 && !is_complete(&it))
}

/// Keeps at most one adoption command in flight.
#[derive(Debug, Default)]
pub(super) struct Adoption {
    is_running: bool,
}

impl Adoption {
    pub(super) fn tick(&mut self, driver: &Driver) -> Option<Change> {
        if self.is_running { None } else { self.next(may_have_abandoned_blocks(driver)) }
    }

    /// Returns the next batch if there is `more` to do.
    pub(super) fn next(&mut self, more: bool) -> Option<Change> {
        self.is_running = more;
        more.then(adoption_batch)
    }
}

impl Control {
    /// Passes a datanode's reports to lease recovery. This precedes the repair planner, which deletes stale replicas.
    pub(super) fn take_recovery_reports(&mut self, node: NodeId, reports: Vec<RecoveryReport>) {
        if reports.is_empty() {
            return;
        }
        let now = self.cluster_state.now();
        // The error can be ignored, because a store failure already stops the process.
        _ = self.driver.peek(|tables| {
            for report in reports {
                self.recovery.handle_report(now, node, report, tables)?;
            }
            Ok(())
        });
    }

    /// Logs the losses and the stuck files that are new, and publishes the causes.
    pub(super) fn note_recoveries(&mut self) {
        for loss in self.recovery.take_losses() {
            self.log_loss(loss);
        }
        let changes = self.recovery.take_stuck_changes();
        if changes.is_empty() {
            return;
        }
        let stuck = self.recovery.stats().stuck;
        for (inode, file) in changes {
            let Some(file) = file else {
                self.cluster_state.stuck_files.lock().remove(&inode);
                continue;
            };
            let why = file.why(&self.cluster_state.cluster());
            // One offline datanode can block thousands of files.
            if why != self.last_stuck_cause {
                warn!(%inode, stuck, why, "lease recovery cannot close an abandoned file");
                self.last_stuck_cause = why;
            }
            self.cluster_state.stuck_files.lock().insert(inode, file);
        }
        if stuck == 0 {
            self.last_stuck_cause.clear();
            info!("no lease recovery is stuck any longer");
        }
    }

    fn log_loss(&self, loss: Loss) {
        let Loss { inode, block, bytes: lost_bytes, found_on } = loss;
        let (path, _) = self.driver.peek(|tables| match view::path_of(tables, inode)? {
            Some(path) => Ok(Some(path)),
            None => Ok(view::paths_of_blocks(tables, [block])?.remove(&block)),
        });
        let path = path.ok().flatten().unwrap_or_else(|| "(deleted)".to_owned());
        if let Some(node) = found_on {
            error!(
                %inode,
                path,
                lost_bytes,
                %node,
                "flushed but unsynced data was lost: the file was closed while a datanode with more of it was \
                 offline, and that stale replica is now deleted"
            );
        } else {
            error!(
                %inode,
                path,
                lost_bytes,
                "flushed but unsynced data was lost: no datanode that might have had it still has it, so the file was \
                 closed without it"
            );
        }
    }
}
