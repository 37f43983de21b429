//! Sums up how much of one file is erasure-coded, for `fsck` and `explain`.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use doldam_proto::id::InodeId;
use doldam_proto::path::FsPath;
use doldam_proto::wire::{self, StripeState};
use doldam_runtime::Seams;

use crate::control::shared_state::ClusterState;
use crate::engine::cluster::Cluster;
use crate::engine::cluster::capacity::Reserved;
use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::erasure::policy::{Exemption, Goal};
use crate::engine::namespace::erasure::shape::Shape;
use crate::engine::namespace::restore_gate::{HELD_BACK, RestoreGate};
use crate::engine::namespace::view::{self, Block, Stripe};
use crate::engine::placement::stripe::obstacle;
use crate::engine::records::{inodes, meta};
use crate::engine::repair::erasure::assess::{is_whole, margin};
use crate::engine::repair::erasure::dissolve::{
    KEPT_FREE, NO_SPACE, has_space, kept_free_if_marked, kept_free_to_recode,
};
use crate::engine::repair::erasure::homes::misplacement;
use crate::engine::repair::erasure::located_member;
use crate::engine::repair::erasure::room::{NO_ROOM, Room};
use crate::engine::tables::Tables;

/// The maximum number of stripes listed for one file. Further stripes are only counted.
const STRIPES_LISTED_MAX: usize = 2000;
/// How long the datanodes may take to list the shared replicas of a batch of blocks. The rest then counts as due.
const SHARING_TIMEOUT: Duration = Duration::from_secs(2);
/// Why a file that shares its replicas is not converted.
const SHARED: &str = "a server-side copy shares its disk space, so a stripe would add to it";

/// Sums up how one file is stored, from its blocks in order.
pub(super) struct FileSurvey {
    goal: Goal,
    /// How the file's replicated blocks are due to be converted.
    due: Option<Shape>,
    /// The replicated blocks since the last one in a stripe.
    run: Range<u64>,
    /// The bytes of the shared replicas of replicated blocks, by the block's offset.
    shared: BTreeMap<u64, u64>,
    /// Whether blocks stay replicated because of those.
    is_shared: bool,
    /// What the file's first new stripe needs.
    room: Option<Room>,
    /// The file's replication factor; 0 in a snapshot, where nothing is converted.
    replication: u32,
    /// Whether the repair planner has found no space for a conversion.
    lacks_space: bool,
    gate: RestoreGate,
    /// The last stripe that was added, and whether it is misplaced.
    last_stripe: Option<(InodeId, bool)>,
    summary: wire::FileErasure,
}

impl FileSurvey {
    /// Starts the survey of the file `inode` at or below `path`. Returns `None` if no policy was ever set.
    pub(super) fn begin(
        cluster_state: &ClusterState,
        seams: &Seams,
        tables: &dyn Tables,
        path: &FsPath,
        inode: InodeId,
    ) -> Result<Option<Self>, NamespaceError> {
        if !meta::counters(tables)?.erasure_coding {
            return Ok(None);
        }
        let mut survey = Self {
            goal: Goal::Keep,
            due: None,
            run: 0..0,
            shared: BTreeMap::new(),
            is_shared: false,
            room: None,
            replication: 0,
            lacks_space: cluster_state.repair().lacks_space,
            gate: RestoreGate::of(tables)?,
            last_stripe: None,
            summary: wire::FileErasure::default(),
        };
        let record = inodes::get(tables, inode)?.filter(|_| !path.has_snapshot());
        if let Some(record) = record.filter(|record| record.parent_id != 0)
            && let Some(file) = &record.file
        {
            (survey.goal, survey.replication) =
                (Goal::of(tables, inode, &record)?, file.replication);
            (survey.summary.coded_bytes, survey.summary.saved_bytes) = view::coded_bytes_of(file);
            let cluster = cluster_state.cluster();
            let now_ms = seams.clock.wall_ms();
            match survey.goal.due(&record, file, now_ms) {
                Ok((shape, policy)) => {
                    let obstacle = obstacle(&cluster, shape.scheme, policy.ignore_topology);
                    survey.due = Some(shape);
                    survey.summary.is_blocked = obstacle.is_some();
                    survey.summary.why_replicated = obstacle.unwrap_or_default();
                }
                Err(Exemption::NoPolicy) if file.coded_bytes > 0 => {}
                Err(Exemption::TooNew(_)) if file.coded_bytes == file.length => {}
                Err(exemption) => survey.summary.why_replicated = exemption.to_string(),
            }
        }
        Ok(Some(survey))
    }

    /// Finds out which replicas of the next `blocks` are shared, if that decides about their conversion.
    pub(super) async fn find_shared(&mut self, cluster_state: &ClusterState, blocks: &[Block]) {
        if self.due.is_none() {
            return;
        }
        let find = async {
            for block in blocks.iter().filter(|block| block.stripe.is_none()) {
                let shared = cluster_state.shared_replicas(block.id, &block.good).await;
                self.shared.extend((shared > 0).then_some((block.offset, shared * block.length)));
            }
        };
        _ = tokio::time::timeout(SHARING_TIMEOUT, find).await;
    }

    /// Adds the next block, and returns whether its stripe is misplaced. That stripe is listed if `lists` says so,
    /// given whether it is degraded or misplaced.
    pub(super) fn add(
        &mut self,
        block: &Block,
        cluster: &Cluster,
        lists: impl Fn(bool) -> bool,
    ) -> bool {
        let Some(stripe) = &block.stripe else {
            let start = if self.run.is_empty() { block.offset } else { self.run.start };
            self.run = start..block.offset + block.length;
            return false;
        };
        self.end_run();
        let kept_free = self.kept_free(stripe);
        if stripe.state != StripeState::Sealed || kept_free.is_some() {
            self.summary.pending_bytes += block.length;
            if stripe.state != StripeState::Dissolving && !stripe.must_dissolve {
                self.note_gate();
            }
        }
        if let Some((_, is_misplaced)) = self.last_stripe.filter(|(id, _)| *id == stripe.id) {
            return is_misplaced;
        }
        let fits = |percent| has_space(cluster, stripe, self.replication, 0, percent);
        if self.lacks_space
            && !self.summary.is_blocked
            && kept_free.is_some_and(|bytes| !fits(bytes))
        {
            self.summary.is_blocked = true;
            NO_SPACE.clone_into(&mut self.summary.why_replicated);
        }
        if let Some(shape) = self.due.filter(|_| kept_free.is_some() && !stripe.must_dissolve) {
            self.room.get_or_insert(Room::to_recode(shape.scheme, stripe.layout.length));
        }
        let is_degraded = stripe.is_protected() && !is_whole(cluster, stripe);
        let misplacement = misplacement(cluster, stripe);
        let is_misplaced = misplacement.is_some();
        self.last_stripe = Some((stripe.id, is_misplaced));
        self.summary.stripes += u32::from(stripe.is_protected());
        self.summary.degraded_stripes += u32::from(is_degraded);
        self.summary.misplaced_stripes += u32::from(is_misplaced);
        if lists(is_degraded || is_misplaced) && self.summary.listed.len() < STRIPES_LISTED_MAX {
            let members = stripe.members.iter();
            self.summary.listed.push(wire::StripeReport {
                stripe_id: stripe.id.0,
                scheme: stripe.scheme.to_wire(),
                state: stripe.state.into(),
                margin: margin(cluster, stripe, |node| cluster.standing(node).is_live())
                    .map(|margin| margin as u32),
                members: members
                    .map(|member| located_member(cluster, member, member.good.clone()))
                    .collect(),
                split_blocks: stripe.split_blocks.iter().map(|block| block.id.0).collect(),
                misplacement: misplacement.unwrap_or_default(),
            });
        }
        is_misplaced
    }

    /// If a sealed stripe is to be dissolved, returns the percentage of the space that must then stay free.
    fn kept_free(&self, stripe: &Stripe) -> Option<u64> {
        let is_replaced = |shape: &Shape| {
            shape.replaces(stripe.scheme, stripe.data_blocks(), stripe.layout.is_split)
        };
        if stripe.state != StripeState::Sealed {
            None
        } else if stripe.must_dissolve {
            Some(kept_free_if_marked(stripe))
        } else if self.goal.wants_replicas() {
            Some(KEPT_FREE)
        } else {
            self.due
                .filter(is_replaced)
                .map(|shape| kept_free_to_recode(stripe.scheme, shape.scheme))
        }
    }

    fn end_run(&mut self) {
        let mut run = std::mem::take(&mut self.run);
        let Some(shape) = self.due else { return };
        while let Some(layout) = shape.next_stripe(run.clone()) {
            let shared = self.shared.range(run.start..run.start + layout.length);
            if shape.enlarges(&layout, shared.map(|(_, bytes)| bytes).sum()) {
                self.is_shared = true;
            } else {
                self.summary.pending_bytes += layout.length;
                self.room.get_or_insert(Room::to_encode(shape.scheme, &layout));
            }
            run.start += layout.length;
            self.note_gate();
        }
    }

    /// Says that the bytes which the policy would convert are held back, if they are.
    fn note_gate(&mut self) {
        if self.gate.is_closed() {
            self.summary.is_blocked = true;
            HELD_BACK.clone_into(&mut self.summary.why_replicated);
        }
    }

    pub(super) fn finish(mut self, cluster_state: &ClusterState) -> wire::FileErasure {
        self.end_run();
        let is_full = |room: Room| !room.is_free(&cluster_state.cluster(), &Reserved::default());
        if self.lacks_space && !self.summary.is_blocked && self.room.is_some_and(is_full) {
            self.summary.is_blocked = true;
            NO_ROOM.clone_into(&mut self.summary.why_replicated);
        }
        // A converted file is not waiting for the cluster, even if no new file could be converted now.
        if self.due.is_some() && self.summary.pending_bytes == 0 {
            self.summary.why_replicated.clear();
            self.summary.is_blocked = false;
            if self.is_shared {
                SHARED.clone_into(&mut self.summary.why_replicated);
            } else if self.summary.coded_bytes == 0 {
                "parity would take as much space as its replicas"
                    .clone_into(&mut self.summary.why_replicated);
            }
        }
        self.summary
    }
}
