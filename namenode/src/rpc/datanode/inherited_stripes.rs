//! Watches the stripes that were not sealed when this namenode began to serve.
//!
//! If its directory is an old copy, they may have been sealed since, and the replicas that the metadata lists are gone.
//! No datanode need have a newer block that reveals this. So each stripe is [judged](judge) until it is sealed or gone.
//! If the stripes are forgotten, the datanodes register again to offer their parity.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use doldam_proto::FsError;
use doldam_proto::fingerprint::ReplicaId;
use doldam_proto::id::{BlockId, NodeId};
use doldam_proto::wire::command::Change;
use doldam_proto::wire::{ErasureCommand, SkipBlocksCommand, erasure_command};
use doldam_runtime::clock::Uptime;
use parking_lot::Mutex;
use tracing::warn;

use super::restore_guard::RestoreGuard;
use crate::driver::Driver;
use crate::engine::namespace::erasure::adopt::unsealed;
use crate::engine::namespace::view;
use crate::engine::repair::erasure::inherited::{Reported, Verdict, judge};

const CHECK_EVERY: Duration = Duration::from_secs(1);

/// The state of the watch.
pub(in crate::rpc) struct InheritedStripes(Mutex<State>);

#[derive(Default)]
struct State {
    /// When to look at the stripes again; `None` if none is left.
    check_at: Option<Uptime>,
    /// The block id up to which each datanode was asked to offer its parity, or 0. It grows with every restore.
    asked: BTreeMap<NodeId, u64>,
    /// The datanodes that must register again.
    outdated: BTreeSet<NodeId>,
    /// Has an entry for each member of the stripes, and for no other block.
    reported: Reported,
}

impl InheritedStripes {
    /// Begins to watch the stripes whose blocks are older than `first_block`.
    pub(in crate::rpc) fn new(driver: &Driver, first_block: BlockId) -> Self {
        let (found, _) = driver.peek(|tables| Ok(unsealed(tables, first_block)?));
        let members = found.unwrap_or_default().into_iter().flat_map(|(_, stripe)| stripe.blocks);
        let reported: Reported = members.map(|id| (BlockId(id), BTreeSet::new())).collect();
        let check_at = (!reported.is_empty()).then_some(Uptime::ZERO);
        Self(Mutex::new(State { check_at, reported, ..State::default() }))
    }

    /// Records which members of the stripes are in a part of a datanode's block report.
    pub(super) fn listed(&self, node: NodeId, listings: &[(u32, Vec<ReplicaId>)]) {
        let mut state = self.0.lock();
        if state.check_at.is_none() {
            return;
        }
        for replica in listings.iter().flat_map(|(_, replicas)| replicas) {
            if let Some(holders) = state.reported.get_mut(&replica.block) {
                holders.insert(node);
            }
        }
    }

    /// Records up to which block id a registering datanode offers its parity.
    pub(super) fn asked(&self, node: NodeId, orphans_end: u64) {
        self.0.lock().asked.insert(node, orphans_end);
    }
}

impl RestoreGuard {
    /// Looks at the stripes, if that is due. Fails if `node` must register again.
    pub(super) async fn watch_inherited_stripes(&self, node: NodeId) -> Result<(), FsError> {
        let state = &self.inherited_stripes.0;
        let now = self.seams.clock.now();
        let is_due = state
            .lock()
            .check_at
            .as_mut()
            .filter(|at| **at <= now)
            .map(|at| *at = now + CHECK_EVERY);
        if is_due.is_some() {
            let are_left = self.recover_lost_blocks().await?;
            let orphans_end = self.orphan_ids().await?.end;
            let mut state = state.lock();
            let outdated = state.asked.iter().filter(|(_, asked)| **asked != orphans_end);
            state.outdated = outdated.filter(|_| orphans_end != 0).map(|(node, _)| *node).collect();
            state.check_at = state.check_at.filter(|_| are_left);
        }
        if state.lock().outdated.remove(&node) {
            return Err(FsError::NotRegistered { node: node.0 });
        }
        Ok(())
    }

    /// Salvages or forgets the stripes whose blocks have lost their replicas. Returns whether any stripe may be left.
    async fn recover_lost_blocks(&self) -> Result<bool, FsError> {
        // Read the reports first. Later ones could show parity that was committed after the stripes were read.
        let reported = self.inherited_stripes.0.lock().reported.clone();
        let found = self.driver.read(|tables| {
            let mut stripes = Vec::new();
            for (id, _) in unsealed(tables, self.first_block)? {
                stripes.extend(view::stripe(tables, id)?);
            }
            Ok((stripes, view::next_block(tables)?))
        });
        let (stripes, next) = found.await?;
        let mut must_forget = false;
        for stripe in &stripes {
            let verdict = judge(stripe, &self.cluster_state.cluster(), &reported);
            match verdict {
                Verdict::Wait => {}
                Verdict::Salvage => {
                    let change = Some(erasure_command::Change::Salvage(stripe.id.0));
                    self.driver.propose(None, Change::Erasure(ErasureCommand { change })).await?;
                    warn!(
                        stripe = %stripe.id,
                        "a block that was being converted has lost its replicas; it is rebuilt from parity if possible"
                    );
                }
                Verdict::Forget => must_forget = true,
            }
        }
        if !must_forget {
            return Ok(!stripes.is_empty());
        }
        let command = SkipBlocksCommand { first_block: self.first_block.0, last_block: next.0 };
        self.driver.propose(None, Change::SkipBlocks(command)).await?;
        warn!(
            "blocks that were being converted have lost their replicas, so this may be an old copy of the namenode's \
             directory: they are rebuilt from their stripes if possible, and orphaned replicas are kept until \
             `doldam admin confirm-restore`"
        );
        Ok(false)
    }
}
