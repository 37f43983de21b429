//! Handles heartbeats and block reports: turns them into planner events, and requests the next part of a block report.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use doldam_proto::fingerprint::{Fingerprint, ReplicaId};
use doldam_proto::id::NodeId;
use doldam_proto::wire::{ListBuckets, ReportBuckets, order};
use tracing::debug;

use super::Control;
use super::shared_state::NodeMessage;
use crate::engine::cluster::block_report::{ANSWER_MAX, BlockReports, Step};
use crate::engine::cluster::{Liveness, Session, Uptime};
use crate::engine::repair::Event;
use crate::engine::tables::{StoreError, Tables};

impl Control {
    /// Handles one datanode message, and appends the resulting planner events to `events`.
    pub(super) fn take_message(&mut self, message: NodeMessage, events: &mut Vec<Event>) {
        let NodeMessage { node, session, sum, events: reported, buckets, listings, recovered } =
            message;
        let now = self.cluster_state.now();
        self.take_recovery_reports(node, recovered);
        events.extend(reported);
        let is_current = {
            let cluster = self.cluster_state.cluster();
            cluster.node(node).is_some_and(|node| node.session() == session)
                && cluster.standing(node) != Liveness::Dead
        };
        if !is_current {
            return; // Events from an old registration still count, but its block report is obsolete.
        }
        if self.cluster_state.has_adopted.swap(false, Ordering::Relaxed) {
            self.inventory.forget_unknown();
        }
        let is_awaited = self.planner.awaits(node);
        let (compared, _) = self.driver.peek(|tables| {
            let report = Report { sum, is_awaited, buckets, listings };
            Ok(compare(&mut self.inventory, now, node, &report, tables)?)
        });
        // The error can be ignored, because a store failure already stops the process.
        let Ok((findings, steps)) = compared else { return };
        events.extend(findings);
        for step in steps {
            self.take_step(node, session, step, events);
        }
    }

    fn take_step(&mut self, node: NodeId, session: Session, step: Step, events: &mut Vec<Event>) {
        let kind = match step {
            Step::Confirmed => return self.confirm(node, session, events),
            Step::Shown(at) => {
                events.push(Event::BlockReportConfirmed { node, at });
                return self.confirm(node, session, events);
            }
            Step::ReportBuckets => order::Kind::ReportBuckets(ReportBuckets {}),
            Step::ListBuckets(buckets) => order::Kind::ListBuckets(ListBuckets { buckets }),
        };
        let order = self.planner.order(kind, ANSWER_MAX);
        if !self.cluster_state.links.send(node, vec![order]).is_empty() {
            self.inventory.unsent(self.cluster_state.now(), node);
        }
    }

    fn confirm(&self, node: NodeId, session: Session, events: &mut Vec<Event>) {
        if self.cluster_state.confirm(node, session) {
            debug!(%node, "the datanode's block report is reconciled");
            events.push(Event::NodeConfirmed(node));
        }
    }
}

struct Report {
    sum: (Fingerprint, u64),
    /// Whether the repair planner is waiting for a fresh block report from this node.
    is_awaited: bool,
    buckets: Option<BTreeMap<u32, Fingerprint>>,
    listings: Vec<(u32, Vec<ReplicaId>)>,
}

fn compare(
    inventory: &mut BlockReports,
    now: Uptime,
    node: NodeId,
    report: &Report,
    tables: &dyn Tables,
) -> Result<(Vec<Event>, Vec<Step>), StoreError> {
    let (mut events, mut steps) = (Vec::new(), Vec::new());
    if let Some(buckets) = &report.buckets {
        steps.extend(inventory.buckets(now, node, buckets, tables)?);
    }
    for (bucket, replicas) in &report.listings {
        let (findings, step) = inventory.listing(now, node, *bucket, replicas, tables)?;
        events.extend(findings.into_iter().map(|finding| Event::Found(node, finding)));
        steps.extend(step);
    }
    if report.buckets.is_none() && report.listings.is_empty() {
        let (root, count) = report.sum;
        let step = inventory.heartbeat(now, node, root, count, report.is_awaited, tables)?;
        steps.extend(step);
    }
    Ok((events, steps))
}
