//! Holds the reports of a fan-out writer's datanodes until [`compare`] lets them take effect.

use std::collections::BTreeMap;
use std::time::Duration;

use doldam_proto::FsError;
use doldam_proto::id::{BlockId, ClientId, InodeId};
use doldam_proto::wire::BlockToken;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::block_reports::Pipelines;
use super::invalid;
use crate::engine::fan_out::{Report, Stage, Verdict, compare};
use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::view;
use crate::engine::tables::Tables;

/// How long a report waits for the others. Its datanode then repeats it, and so learns of a lease recovery.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// The waiting reports of one block, by datanode.
#[derive(Default)]
struct Round {
    reports: BTreeMap<u32, Report>,
    waiters: BTreeMap<u32, oneshot::Sender<Result<(), FsError>>>,
}

/// The reports whose calls are in progress, by block.
#[derive(Default)]
pub(super) struct WaitingReports(Mutex<BTreeMap<u64, Round>>);

/// Removes the reports of a block's ended calls when it is dropped.
struct Cleanup<'a>(&'a WaitingReports, u64);

impl Drop for Cleanup<'_> {
    fn drop(&mut self) {
        let mut rounds = self.0.0.lock();
        let Some(round) = rounds.get_mut(&self.1) else { return };
        round.waiters.retain(|_, waiter| !waiter.is_closed());
        round.reports.retain(|node, _| round.waiters.contains_key(node));
        if round.reports.is_empty() {
            rounds.remove(&self.1);
        }
    }
}

fn mismatch(report: &Report, why: String) -> FsError {
    FsError::BlockMismatch {
        block: report.block.block_id,
        generation: report.block.generation,
        why,
    }
}

fn try_again() -> FsError {
    FsError::Unavailable {
        why: "the block's other datanodes have not reported these bytes yet".to_owned(),
    }
}

/// Returns the datanodes that must confirm `report`, or `None` if it has already taken effect.
fn unconfirmed(
    tables: &dyn Tables,
    inode: InodeId,
    holder: ClientId,
    report: &Report,
) -> Result<Option<Vec<u32>>, NamespaceError> {
    let is_own = view::unfinished_write(tables, inode)?.is_some_and(|write| write.client == holder);
    let progress = view::block_progress(tables, inode, BlockId(report.block.block_id))?;
    let progress =
        progress.filter(|progress| is_own && progress.generation == report.block.generation);
    let progress = progress.ok_or(FsError::LeaseLost { inode: inode.0 })?;
    if progress.length == report.block.length
        && progress.chaining_value != report.block.chaining_value
    {
        return Err(mismatch(report, "has other bytes on its other datanodes".to_owned()).into());
    }
    let has_effect = match report.stage {
        Stage::Received => progress.length >= report.block.length,
        Stage::Synced => progress.synced >= report.block.length,
        Stage::Finalized => progress.targets.is_none() && progress.length == report.block.length,
    };
    match progress.targets {
        _ if has_effect => Ok(None),
        Some(targets) => Ok(Some(targets)),
        None => {
            Err(mismatch(report, format!("is committed with {} bytes", progress.length)).into())
        }
    }
}

impl Pipelines {
    /// Handles the report of one datanode. Returns when all datanodes have confirmed it and it is durable.
    pub(super) async fn report_independently(
        &self,
        token: &BlockToken,
        holder: ClientId,
        report: Report,
        defer: bool,
    ) -> Result<(), FsError> {
        let read =
            |tables: &dyn Tables| unconfirmed(tables, InodeId(token.inode_id), holder, &report);
        let Some(targets) = self.driver.read(read).await? else { return Ok(()) };
        let node = match report.block.node_ids[..] {
            [node] if targets.contains(&node) => node,
            _ => return Err(invalid("node_ids", "must be one of the block's datanodes")),
        };
        // Declared before the receiver, so that it is dropped after it.
        let _cleanup = Cleanup(&self.waiting_reports, token.block_id);
        let (waiter, released) = oneshot::channel();
        let (decided, waiters) = {
            let mut rounds = self.waiting_reports.0.lock();
            let round = rounds.entry(token.block_id).or_default();
            round.reports.insert(node, report.clone());
            round.waiters.insert(node, waiter);
            let (decided, nodes) = match compare(&targets, &round.reports) {
                Verdict::Incomplete => (None, Vec::new()),
                Verdict::Agreed(agreed, covered) => (Some(Ok(agreed)), covered),
                Verdict::Conflict(one, other) => {
                    let why = format!("differs between datanodes {one} and {other}");
                    (Some(Err(mismatch(&report, why))), targets)
                }
            };
            round.reports.retain(|node, _| !nodes.contains(node));
            (
                decided,
                nodes.iter().filter_map(|node| round.waiters.remove(node)).collect::<Vec<_>>(),
            )
        };
        if let Some(decided) = decided {
            let result = match decided {
                Ok(agreed) => self.record_report(token, holder, agreed, defer).await,
                Err(conflict) => Err(conflict),
            };
            // A repeated report may have been overtaken by a longer one, which the next attempt finds.
            let is_overtaken =
                matches!(&result, Err(FsError::InvalidArgument { field, .. }) if field == "length");
            for waiter in waiters {
                // Its call may have ended.
                _ = waiter.send(if is_overtaken { Err(try_again()) } else { result.clone() });
            }
        }
        match self.stopping.run_until_cancelled(timeout(WAIT_MAX, released)).await {
            Some(Ok(Ok(result))) => result,
            _ => Err(try_again()),
        }
    }
}
