//! Decides whether this namenode handles a call or redirects the caller to the leader.

use std::sync::{Arc, OnceLock};

use doldam_proto::FsError;
use parking_lot::RwLock;

use super::fairness::Fairness;
use super::services::Serving;
use crate::member::Member;
use crate::role::{Leading, Role};
use crate::rpc::DataMover;

/// The services that belong to this namenode's current [`Role`].
///
/// A service is stored before the role announces it, and removed after the role has withdrawn it. So a caller that the
/// role wakes finds the service.
pub(crate) struct Gate {
    pub(crate) role: Arc<Role>,
    serving: RwLock<Option<Arc<Serving>>>,
    member: RwLock<Option<Arc<Member>>>,
    pub(in crate::rpc) fairness: Fairness,
    pub(crate) data_mover: OnceLock<Arc<dyn DataMover>>,
}

impl std::fmt::Debug for Gate {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Gate").finish_non_exhaustive()
    }
}

impl Gate {
    pub(crate) fn new(role: Arc<Role>) -> Self {
        let security = &role.security;
        Self {
            fairness: Fairness::new(
                Arc::clone(&security.seams.clock),
                security.share_refusals.clone(),
            ),
            serving: RwLock::default(),
            member: RwLock::default(),
            data_mover: OnceLock::new(),
            role,
        }
    }

    pub(crate) fn serving(&self) -> Option<Arc<Serving>> {
        self.role.leading()?;
        self.serving.read().clone().filter(|serving| !serving.driver.has_ended())
    }

    pub(crate) fn start_serving(&self, serving: Serving) {
        let Serving { driver, cluster_state, .. } = &serving;
        let leading = Leading { driver: driver.clone(), cluster_state: Arc::clone(cluster_state) };
        self.replace_serving(Some(Arc::new(serving)));
        self.role.set_leading(Some(Arc::new(leading)));
    }

    pub(crate) fn stop_serving(&self) {
        self.role.set_leading(None);
        self.replace_serving(None);
    }

    /// Makes all calls wait until this namenode is serving.
    pub(crate) fn hold(&self) {
        self.role.hold();
        self.replace_serving(None);
    }

    /// The former services are dropped after the lock is released.
    fn replace_serving(&self, serving: Option<Arc<Serving>>) {
        let former = std::mem::replace(&mut *self.serving.write(), serving);
        drop(former);
    }

    pub(crate) fn member(&self) -> Option<Arc<Member>> {
        self.member.read().clone()
    }

    pub(crate) fn enter(&self, member: Arc<Member>) {
        let store = Arc::clone(&member.parts.store);
        *self.member.write() = Some(member);
        self.role.enter(store);
    }

    /// Forgets the services, the leader and the group after this namenode has stopped running.
    pub(crate) fn leave(&self) {
        self.role.leave();
        self.replace_serving(None);
        *self.member.write() = None;
    }

    pub(in crate::rpc) fn mover(&self) -> Result<&Arc<dyn DataMover>, FsError> {
        let mover = self.data_mover.get();
        mover.ok_or_else(|| FsError::Unavailable { why: "it cannot move data yet".to_owned() })
    }

    /// Returns this namenode's services if it is serving, or else the error of [`Role::leader`].
    pub(in crate::rpc) async fn leader(&self) -> Result<Arc<Serving>, FsError> {
        self.role.leader(|| self.serving()).await
    }
}
