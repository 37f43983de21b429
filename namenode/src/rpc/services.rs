//! Which of the services a request is for.
//!
//! `tonic::service::Routes` would find that out, too, but by a router for any kind of path, which costs a request a
//! dozen allocations.

use std::convert::Infallible;
use std::task::{Context, Poll};

use doldam_proto::wire::admin_service_server::{AdminServiceServer, SERVICE_NAME as ADMIN};
use doldam_proto::wire::backup_service_server::{BackupServiceServer, SERVICE_NAME as BACKUP};
use doldam_proto::wire::client_service_server::{ClientServiceServer, SERVICE_NAME as CLIENT};
use doldam_proto::wire::datanode_service_server::{
    DatanodeServiceServer, SERVICE_NAME as DATANODE,
};
use doldam_runtime::grpc::Incoming;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};
use tonic::codegen::{BoxFuture, Service};

use super::admin_service::AdminApi;
use super::backup_service::BackupApi;
use super::client_service::ClientApi;
use super::datanode_service::DatanodeApi;

/// All of them.
#[derive(Clone)]
pub(crate) struct Services {
    pub(super) client: ClientServiceServer<ClientApi>,
    pub(super) datanode: DatanodeServiceServer<DatanodeApi>,
    pub(super) admin: AdminServiceServer<AdminApi>,
    pub(super) backup: BackupServiceServer<BackupApi>,
}

impl Service<Request<Incoming>> for Services {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<Self::Response, Self::Error>;

    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Incoming>) -> Self::Future {
        // `/doldam.v1.ClientService/Stat`
        let path = request.uri().path().trim_start_matches('/');
        match path.split_once('/').map(|(service, _method)| service) {
            Some(CLIENT) => self.client.call(request),
            Some(DATANODE) => self.datanode.call(request),
            Some(BACKUP) => self.backup.call(request),
            Some(ADMIN) => {
                let answer = self.admin.call(request);
                // Such a call may look at everything there is. What waits gets a task of its own, so that it holds up
                // nothing else on the connection.
                Box::pin(async {
                    tokio::task::yield_now().await;
                    answer.await
                })
            }
            Some(_) | None => Box::pin(async { Ok(Status::unimplemented("").into_http()) }),
        }
    }
}
