//! The namenode's health check and status page. The namenode is not ready until the journal is replayed, and is
//! unhealthy after a fatal failure.

use std::fmt::Write;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use doldam_proto::id::ClusterId;
use doldam_proto::node::NodeState;
use doldam_proto::wire::{Member, MemberHealth, MemberRole};
use doldam_runtime::http::{Endpoints, Health, Pages, escape_html};
use doldam_runtime::tasks::BackgroundTasks;
use prometheus_client::registry::Registry;

use crate::engine::cluster::Mode;
use crate::role::{Leading, Role};

/// The message shown while re-replication is paused.
const PAUSED: &str =
    "repair is paused: many datanodes went offline together, which suggests a network partition";

/// The source of the data on the health and status pages.
struct Status<G>(G);

impl<G: Deref<Target = Role>> Status<G> {
    /// Returns the namenode's health. `of_leader` judges a leader that serves.
    fn health(&self, of_leader: fn(&Leading) -> Health) -> Health {
        let view = self.0.view();
        let Some(cluster) = ClusterId::from_slice(&view.cluster_id) else {
            return Health::new(false).with("state", "starting");
        };
        let own = view.members.iter().find(|member| member.id == view.responder_id);
        let role = match own.map(Member::role) {
            Some(MemberRole::Leader) => "leader",
            Some(MemberRole::Learner) => "learner",
            _ => "follower",
        };
        let leader = view.members.iter().find(|member| member.role() == MemberRole::Leader);
        let own_health = own.map(Member::health);
        let health = match (self.0.leading(), leader) {
            _ if own_health == Some(MemberHealth::DiskStalled) => {
                Health::new(false).with("state", "disk stalled")
            }
            (Some(leading), _) => of_leader(&leading),
            (None, Some(_)) if role == "leader" => Health::new(false).with("state", "starting"),
            (None, Some(_)) => Health::new(true).with("state", "following"),
            (None, None) => Health::new(false).with("state", "no leader"),
        };
        let leader = leader.map_or("", |leader| &leader.address);
        health
            .with("cluster", cluster.to_string())
            .with("role", role)
            .with("leader", leader)
            .with("failures_tolerated", view.failures_tolerated())
    }

    /// Returns whether a rollout may stop the next member. The restart of another member does not change this.
    fn synced(&self) -> Health {
        let view = self.0.view();
        if view.group_id.is_empty() && self.0.has_rival.load(Ordering::Relaxed) {
            return Health::new(false).with("state", "another cluster is listed; see the log");
        }
        let own = view.members.iter().find(|member| member.id == view.responder_id);
        let has_caught_up =
            view.group_id.is_empty() || self.0.has_caught_up.load(Ordering::Relaxed);
        let mut health = self.health(|leader| Health::new(!leader.driver.has_failed()));
        health.healthy &= has_caught_up && own.is_some_and(stays_synced);
        health
    }

    fn page(&self) -> String {
        let Some(leading) = self.0.leading() else {
            return "<p>starting, or not the leader</p>".to_owned();
        };
        let cluster_state = &leading.cluster_state;
        let mut page = "<table><tr><th>datanode<th>address<th>rack<th>state<th>replicas<th>used\
                        <th>available</tr>\n"
            .to_owned();
        for node in cluster_state.cluster().nodes() {
            let address = node.to_address();
            let state = match address.state {
                NodeState::Live => "live",
                NodeState::Suspect => "suspect",
                NodeState::Dead => "dead",
            };
            let mode = match node.mode {
                Mode::InService => "",
                Mode::Draining { .. } => ", draining",
                Mode::Maintenance { .. } => ", in maintenance",
            };
            let load = &node.load;
            // Writing to a string cannot fail.
            let _ = writeln!(
                page,
                "<tr><td>{}<td>{}<td>{}<td>{state}{mode}<td>{}<td>{}<td>{}</tr>",
                address.id,
                escape_html(&address.address),
                escape_html(&address.rack),
                load.replicas,
                load.used,
                load.available,
            );
        }
        page.push_str("</table>");
        page
    }
}

/// The members' disks fill together. The leader passes even then, so that a load balancer can still serve reads.
fn stays_synced(member: &Member) -> bool {
    member.role() == MemberRole::Leader
        || !matches!(member.health(), MemberHealth::Lagging | MemberHealth::DiskFull)
}

fn health_of_leader(Leading { driver, cluster_state, .. }: &Leading) -> Health {
    let is_complete = cluster_state.is_complete();
    let (counts, _) = driver.peek(|tables| Ok(cluster_state.block_counts(driver, tables)?));
    if driver.has_failed() {
        return Health::new(false).with("state", "failed");
    }
    let repair = cluster_state.repair();
    // The read fails while this namenode hands over to another leader.
    let is_complete = is_complete && counts.is_ok();
    let counts = counts.unwrap_or(repair.counts);
    let cluster = cluster_state.cluster();
    Health::new(true)
        .with("state", if repair.paused { "degraded" } else { "serving" })
        .with("counts_complete", is_complete)
        .with("nodes_live", cluster.count(NodeState::Live))
        .with("nodes_suspect", cluster.count(NodeState::Suspect))
        .with("nodes_dead", cluster.count(NodeState::Dead))
        .with("under_replicated_blocks", counts.under_replicated)
        .with("missing_blocks", counts.missing)
        .with("repair_paused", repair.paused)
        .with("alarm", if repair.paused { PAUSED } else { "" })
}

/// Returns whether the namenode is healthy, without reading the metadata.
pub(crate) fn is_healthy(role: &Role) -> bool {
    Status(role).health(|leader| Health::new(!leader.driver.has_failed())).healthy
}

/// Returns the namenode's metrics, health and status pages.
pub(crate) fn pages(registry: Arc<Registry>, role: Arc<Role>) -> Pages {
    let (status, shown) = (Status(Arc::clone(&role)), Status(role));
    Pages {
        title: "Doldam namenode".to_owned(),
        registry,
        health: Box::new(move || status.health(health_of_leader)),
        page: Some(Box::new(move || shown.page())),
    }
}

/// Returns the [`pages`] together with the check behind `/readyz?synced`.
pub(crate) fn endpoints(
    registry: Arc<Registry>,
    role: &Arc<Role>,
    tasks: &BackgroundTasks,
) -> Endpoints {
    let status = Status(Arc::clone(role));
    Endpoints::new(
        pages(registry, Arc::clone(role)),
        None,
        Some(Box::new(move || status.synced())),
        tasks,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_disks_stop_a_rollout_but_leave_the_leader_ready() {
        let passes = |role: MemberRole| {
            let health = MemberHealth::DiskFull.into();
            stays_synced(&Member { role: role.into(), health, ..Member::default() })
        };
        assert!(passes(MemberRole::Leader));
        assert!(!passes(MemberRole::Follower));
    }
}
