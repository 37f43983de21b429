//! The gRPC service for datanode registration and heartbeats.

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;

use doldam_proto::id::NodeId;
use doldam_proto::wire;
use doldam_proto::wire::datanode_service_server::DatanodeService;
use doldam_proto::wire::{DatanodeMessage, NamenodeMessage};
use doldam_runtime::grpc::Peer;
use futures::Stream;
use parking_lot::RwLock;
use tonic::{Request, Response, Status, Streaming};

use super::heartbeat_stream::{self, Heartbeats};
use super::registration::Registrar;
use super::restore_guard::RestoreGuard;
use crate::metrics::Method;
use crate::rpc::client::locate::Locator;
use crate::rpc::entry::guard::Server;
use crate::rpc::hadoop::DatanodeHosts;
use crate::rpc::responder::Responder;
use crate::rpc::service::service;
use crate::rpc::{Leader, Parts};

/// Implements the gRPC `DatanodeService`.
pub(in crate::rpc) struct DatanodeApi {
    hosts: Arc<RwLock<DatanodeHosts>>,
    responder: Arc<Responder>,
    locator: Arc<Locator>,
    restore_guard: Arc<RestoreGuard>,
    registrar: Registrar,
    heartbeats: Arc<Heartbeats>,
}

impl DatanodeApi {
    pub(in crate::rpc) fn new(leader: &Leader, parts: &Parts) -> Self {
        Self {
            hosts: Arc::clone(&leader.hosts),
            responder: Arc::clone(&parts.responder),
            locator: Arc::clone(&parts.locator),
            restore_guard: Arc::clone(&parts.restore_guard),
            registrar: Registrar::new(leader, parts),
            heartbeats: Arc::new(Heartbeats::new(leader, parts)),
        }
    }
}

type HeartbeatStream = Pin<Box<dyn Stream<Item = Result<NamenodeMessage, Status>> + Send>>;

service!(
    impl DatanodeService for DatanodeApi {
        type HeartbeatStream = HeartbeatStream;

        async fn register(
            &self,
            request: Request<wire::RegisterRequest>,
        ) -> Result<Response<wire::RegisterResponse>, Status> {
            let peer =
                request.extensions().get().and_then(|Peer(peer)| peer.parse::<SocketAddr>().ok());
            let register = async {
                let enrolled = enrolled_node(&request);
                self.registrar.check_identity(enrolled, &request.get_ref().node_uuid).await?;
                self.registrar.check_history(enrolled, request.get_ref()).await?;
                self.registrar.check_encryption(&request.get_ref().version).await?;
                self.registrar.register(request.into_inner()).await
            };
            let response = self.responder.answer(Method::Register, register).await?;
            if let Some(peer) = peer {
                self.hosts.write().note(NodeId(response.get_ref().node_id), peer.ip());
            }
            Ok(response)
        }

        async fn offer_parity(
            &self,
            request: Request<wire::AdoptStripe>,
        ) -> Result<Response<wire::OfferParityResponse>, Status> {
            self.responder.answer(Method::OfferParity, self.restore_guard.adopt_stripe(request.into_inner())).await
        }

        async fn locate_stripe(
            &self,
            request: Request<wire::LocateStripeRequest>,
        ) -> Result<Response<wire::LocateStripeResponse>, Status> {
            let enrolled = enrolled_node(&request);
            self.responder.answer(Method::LocateStripe, self.locator.locate_stripe(enrolled, request.into_inner()))
                .await
        }

        async fn heartbeat(
            &self,
            request: Request<Streaming<DatanodeMessage>>,
        ) -> Result<Response<HeartbeatStream>, Status> {
            let enrolled = enrolled_node(&request);
            let orders = heartbeat_stream::orders(Arc::clone(&self.heartbeats), enrolled, request.into_inner());
            Ok(Response::new(Box::pin(orders)))
        }
    }
);

/// Returns the datanode whose certificate the caller presented, if any.
fn enrolled_node<Q>(request: &Request<Q>) -> Option<NodeId> {
    request.extensions().get().map(|Server(server)| NodeId(server.node_id))
}
