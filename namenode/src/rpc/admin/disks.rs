//! Relays an administrator's change of a data directory to its datanode. The datanode stores the result, so it
//! outlasts a failover.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use doldam_proto::FsError;
use doldam_proto::id::NodeId;
use doldam_proto::wire::{self, DiskResult, order};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::node_mode::NodeAdmin;
use super::node_mode::find;
use crate::rpc::check_text;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// The calls that wait for a datanode's response.
#[derive(Default)]
pub(in crate::rpc) struct DiskOrders {
    next_id: AtomicU64,
    waiting: Mutex<BTreeMap<(NodeId, u64), oneshot::Sender<DiskResult>>>,
}

impl DiskOrders {
    pub(in crate::rpc) fn deliver(&self, node: NodeId, results: Vec<DiskResult>) {
        for result in results {
            if let Some(call) = self.waiting.lock().remove(&(node, result.order_id)) {
                _ = call.send(result); // The call may have timed out.
            }
        }
    }

    fn begin(&self, node: NodeId) -> (u64, oneshot::Receiver<DiskResult>) {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let (sender, result) = oneshot::channel();
        let mut waiting = self.waiting.lock();
        waiting.retain(|_, call| !call.is_closed());
        waiting.insert((node, id), sender);
        (id, result)
    }
}

impl NodeAdmin {
    pub(super) async fn change_disk(
        &self,
        request: wire::ChangeDiskRequest,
    ) -> Result<wire::ChangeDiskResponse, FsError> {
        let wire::ChangeDiskRequest { node, path, drain } = request;
        check_text("node", &node)?;
        check_text("path", &path)?;
        let node = find(&self.cluster_state.cluster(), &node)?.clone();
        let address = node.to_address();
        let refuse =
            |why| FsError::NotAllowed { path: format!("{path} on {address}"), why, cause: None };
        let (order_id, result) = self.disk_orders.begin(address.id);
        let kind = Some(order::Kind::Disk(wire::DiskOrder { path: path.clone(), drain }));
        let order =
            wire::Order { order_id, deadline_ms: RESPONSE_TIMEOUT.as_millis() as u32, kind };
        if !self.cluster_state.links.send(address.id, vec![order]).is_empty() {
            let why = format!("{address} is busy or not connected");
            return Err(FsError::Unavailable { why });
        }
        match timeout(RESPONSE_TIMEOUT, result).await {
            Ok(Ok(DiskResult { disk: None, error, .. })) => {
                check_text("error", &error).and(Err(refuse(error)))
            }
            Ok(Ok(DiskResult { disk, .. })) => {
                Ok(wire::ChangeDiskResponse { node: Some(address.into()), disk })
            }
            Ok(Err(_)) | Err(_) => {
                Err(FsError::Unavailable { why: format!("{address} did not respond") })
            }
        }
    }
}
