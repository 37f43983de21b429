//! Watches the stripes that were not sealed when this namenode began to serve.
//!
//! If its directory is an old copy, they may have been sealed since, and the replicas that the metadata lists are gone.
//! No datanode need have a newer block that reveals this. So the loss of those replicas counts as a sign of a restore:
//! the stripes are forgotten, and the datanodes register again to offer their parity.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use doldam_proto::FsError;
use doldam_proto::id::{BlockId, NodeId};
use doldam_proto::wire::SkipBlocksCommand;
use doldam_proto::wire::command::Change;
use doldam_runtime::clock::Uptime;
use parking_lot::Mutex;
use tracing::warn;

use crate::driver::Driver;
use crate::engine::namespace::erasure::adopt::unsealed;
use crate::engine::namespace::view::{self, Member};
use crate::rpc::Context;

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
}

impl InheritedStripes {
    /// Begins to watch the stripes whose blocks are older than `first_block`.
    pub(in crate::rpc) fn new(driver: &Driver, first_block: BlockId) -> Self {
        let (found, _) = driver.peek(|tables| Ok(unsealed(tables, first_block)?));
        let check_at = found.is_ok_and(|it| !it.is_empty()).then_some(Uptime::ZERO);
        Self(Mutex::new(State { check_at, ..State::default() }))
    }

    /// Records up to which block id a registering datanode offers its parity.
    pub(super) fn asked(&self, node: NodeId, orphans_end: u64) {
        self.0.lock().asked.insert(node, orphans_end);
    }
}

impl Context {
    /// Looks at the stripes, if that is due. Fails if `node` must register again.
    pub(super) async fn watch_inherited_stripes(&self, node: NodeId) -> Result<(), FsError> {
        let (state, now) = (&self.inherited_stripes.0, self.seams.clock.now());
        let is_due = state
            .lock()
            .check_at
            .as_mut()
            .filter(|at| **at <= now)
            .map(|at| *at = now + CHECK_EVERY);
        if is_due.is_some() {
            let are_left = self.forget_if_lost().await?;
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

    /// Forgets the stripes if one of their blocks has lost its replicas. Returns whether any stripe is left.
    async fn forget_if_lost(&self) -> Result<bool, FsError> {
        let found = self.driver.read(|tables| {
            let mut stripes = Vec::new();
            for (id, _) in unsealed(tables, self.first_block)? {
                stripes.extend(view::stripe(tables, id)?);
            }
            Ok((stripes, view::next_block(tables)?))
        });
        let (stripes, next) = found.await?;
        // Holders that are only offline are no sign: they may just start later than the namenode.
        let is_lost = |block: &Member| {
            let cluster = self.cluster_state.cluster();
            block.good.len() < block.wanted.max(1) as usize
                && block.good.iter().all(|node| cluster.standing(*node).is_lost())
        };
        if !stripes.iter().any(|stripe| stripe.in_files().any(is_lost)) {
            return Ok(!stripes.is_empty());
        }
        let command = SkipBlocksCommand { first_block: self.first_block.0, last_block: next.0 };
        self.driver.propose(None, Change::SkipBlocks(command)).await?;
        warn!(
            "blocks that were being converted have lost their replicas, so this may be an old copy of the namenode's \
             directory: they are rebuilt from their stripes if possible, and orphaned replicas are kept until \
             `doldam admin discard-unknown`"
        );
        Ok(false)
    }
}
