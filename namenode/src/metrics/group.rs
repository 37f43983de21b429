//! Metrics of a namenode's role and progress in its group.

use doldam_proto::wire::{GroupView, MemberHealth, MemberRole};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// The group metrics of one namenode. Clones share their values.
#[derive(Debug, Clone, Default)]
pub(crate) struct GroupMetrics {
    is_leader: Gauge,
    has_leader: Gauge,
    term: Gauge,
    members: Gauge,
    voters: Gauge,
    voters_reachable: Gauge,
    voters_healthy: Gauge,
    failures_tolerated: Gauge,
    lag: Gauge,
    applied_index: Gauge,
    pub(crate) leader_changes: Counter,
    pub(crate) snapshots_installed: Counter,
    pub(crate) rebuilds: Counter,
}

impl GroupMetrics {
    pub(crate) fn register(registry: &mut Registry) -> Self {
        let registry = registry.sub_registry_with_prefix("doldam_namenode");
        let metrics = Self::default();
        let lag = "Committed log entries that this member has not stored; on the leader, the most of any member";
        for (name, help, gauge) in [
            ("is_leader", "1 on the leader of a group, and on a lone namenode", &metrics.is_leader),
            ("has_leader", "1 while this namenode knows a leader", &metrics.has_leader),
            ("term", "The current Raft term; 0 on a lone namenode", &metrics.term),
            ("members", "Namenodes in the group, including learners", &metrics.members),
            ("voters", "Namenodes in the group that vote", &metrics.voters),
            (
                "voters_reachable",
                "Voters that this namenode hears from, including itself",
                &metrics.voters_reachable,
            ),
            (
                "voters_healthy",
                "Voters that could store the next log entry and vote now",
                &metrics.voters_healthy,
            ),
            (
                "failures_tolerated",
                "Further namenode failures that the cluster survives",
                &metrics.failures_tolerated,
            ),
            ("member_lag_entries", lag, &metrics.lag),
            (
                "applied_index",
                "The last log entry applied by this member; 0 on a lone namenode",
                &metrics.applied_index,
            ),
        ] {
            registry.register(name, help, gauge.clone());
        }
        for (name, help, counter) in [
            (
                "leader_changes",
                "New leaders that this member has seen, after its first",
                &metrics.leader_changes,
            ),
            (
                "snapshots_installed",
                "Snapshots that this member installed",
                &metrics.snapshots_installed,
            ),
            (
                "rebuilds",
                "Times that this member discarded damaged metadata and joined again",
                &metrics.rebuilds,
            ),
        ] {
            registry.register(name, help, counter.clone());
        }
        metrics
    }

    pub(crate) fn measure(&self, view: &GroupView) {
        let set =
            |gauge: &Gauge, value: u64| _ = gauge.set(i64::try_from(value).unwrap_or(i64::MAX));
        let own = view.members.iter().find(|member| member.id == view.responder_id);
        let is_leader = own.is_some_and(|own| own.role() == MemberRole::Leader);
        let voters = || view.members.iter().filter(|member| member.role() != MemberRole::Learner);
        let lagging =
            view.members.iter().filter(|member| is_leader || member.id == view.responder_id);
        set(&self.is_leader, is_leader.into());
        set(&self.has_leader, voters().any(|voter| voter.role() == MemberRole::Leader).into());
        set(&self.term, view.term);
        set(&self.members, view.members.len() as u64);
        set(&self.voters, voters().count() as u64);
        set(&self.voters_reachable, voters().filter(|voter| voter.reachable).count() as u64);
        let healthy = voters().filter(|voter| voter.health() == MemberHealth::Healthy);
        set(&self.voters_healthy, healthy.count() as u64);
        set(&self.failures_tolerated, view.failures_tolerated().into());
        set(&self.lag, lagging.map(|member| member.lag).max().unwrap_or(0));
        set(&self.applied_index, own.map_or(0, |own| own.applied_index));
    }
}
