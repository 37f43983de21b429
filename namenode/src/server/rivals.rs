//! Finds a *rival* of a listed, lone namenode: another cluster at a listed address. Clients would reach either one.

use std::convert::Infallible;
use std::sync::atomic::Ordering;
use std::time::Duration;

use doldam_proto::id::ClusterId;
use futures::future::join_all;
use tokio::time::sleep;
use tracing::warn;

use crate::engine::formation::Roster;
use crate::member::{inquiry, view_of};
use crate::setup::Setup;

const WATCH_INTERVAL: Duration = Duration::from_secs(5);

pub(super) struct Rivals<'a> {
    setup: &'a Setup,
    roster: &'a Roster,
    /// The cluster in the last response from each address. A rival that is only restarting must still count.
    clusters: Vec<(String, Option<ClusterId>)>,
}

impl<'a> Rivals<'a> {
    pub(super) fn new(setup: &'a Setup, roster: &'a Roster) -> Self {
        let clusters = roster.others().into_iter().map(|address| (address, None)).collect();
        Self { setup, roster, clusters }
    }

    /// Asks all other addresses, and describes a rival of the cluster `own`.
    pub(super) async fn find(&mut self, own: ClusterId) -> Option<String> {
        let Self { setup, roster, .. } = *self;
        let updates = self.clusters.iter_mut().map(|(address, cluster)| async move {
            if let Some(report) = inquiry::ask(setup, address).await {
                *cluster = roster.cluster_in(report);
            } else if let Ok(view) = view_of(&setup.seams, address).await {
                // This namenode has no list. Its view is empty while it starts.
                *cluster = ClusterId::from_slice(&view.cluster_id).or(*cluster);
            }
        });
        join_all(updates).await;
        self.clusters.iter().find_map(|(address, cluster)| {
            let rival = cluster.filter(|cluster| *cluster != own)?;
            Some(format!(
                "its directory holds cluster {own}, but {address} has cluster {rival}; stop the namenodes of the \
                 unwanted cluster, move their directories aside, and start them with the same --join (if they stay \
                 stopped, restart this namenode)"
            ))
        })
    }
}

/// Reports rivals that were unreachable at the start, and fails `/readyz?synced` for them. The namenode keeps serving,
/// because their responses are not authenticated.
pub(super) async fn watch(setup: &Setup, roster: &Roster) -> Infallible {
    let mut rivals = Rivals::new(setup, roster);
    loop {
        sleep(WATCH_INTERVAL).await;
        let Some(own) = ClusterId::from_slice(&setup.role.view().cluster_id) else { continue };
        let found = rivals.find(own).await;
        let was_known = setup.role.has_rival.swap(found.is_some(), Ordering::Relaxed);
        if let Some(why) = found.filter(|_| !was_known) {
            warn!(why, "this namenode's list names a second cluster");
        }
    }
}
