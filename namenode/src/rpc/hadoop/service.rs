//! The gRPC calls that gateways and datanodes make on behalf of Hadoop clients.

use std::sync::Arc;

use doldam_proto::wire;
use doldam_proto::wire::hadoop_service_server::HadoopService;
use tonic::{Request, Response, Status};

use super::HadoopContext;
use super::block_reports::Pipelines;
use crate::audit::Origin;
use crate::callers::Callers;
use crate::callers::own_client_id;
use crate::metrics::Method;
use crate::rpc::responder::Responder;
use crate::rpc::service::service;
use crate::rpc::{Leader, Parts};

/// Implements the gRPC `HadoopService`.
pub(in crate::rpc) struct HadoopApi {
    callers: Arc<Callers>,
    responder: Arc<Responder>,
    pipelines: Arc<Pipelines>,
    hadoop: Arc<HadoopContext>,
}

impl HadoopApi {
    pub(in crate::rpc) fn new(leader: &Leader, parts: &Parts, hadoop: &Arc<HadoopContext>) -> Self {
        Self {
            callers: Arc::clone(&leader.callers),
            responder: Arc::clone(&parts.responder),
            pipelines: Arc::clone(&parts.pipelines),
            hadoop: Arc::clone(hadoop),
        }
    }
}

service!(
    impl HadoopService for HadoopApi {
        async fn call(
            &self,
            request: Request<wire::HadoopCallRequest>,
        ) -> Result<Response<wire::HadoopCallResponse>, Status> {
            let (metadata, extensions, mut call) = request.into_parts();
            let caller = self.callers.claimed(&metadata, &extensions)?;
            if let Some(request) = &mut call.request {
                request.client_id = own_client_id(&caller, &request.client_id);
            }
            let origin = Origin::of_call(&metadata, &extensions);
            let response =
                match self.hadoop.invoke(&origin, call.request, &call.method, call.body, false).await? {
                    Ok(body) => wire::HadoopCallResponse { body, ..Default::default() },
                    Err(exception) => wire::HadoopCallResponse {
                        exception_class: exception.class,
                        exception_message: exception.message,
                        ..Default::default()
                    },
                };
            Ok(Response::new(response))
        }

        async fn resume_block(
            &self,
            request: Request<wire::ResumeBlockRequest>,
        ) -> Result<Response<wire::ResumeBlockResponse>, Status> {
            let sender = self.pipelines.checked_sender(&request);
            self.responder.answer(Method::RecoverBlock, self.pipelines.resume_as(sender, request.into_inner())).await
        }

        async fn report_block(
            &self,
            request: Request<wire::ReportBlockRequest>,
        ) -> Result<Response<wire::ReportBlockResponse>, Status> {
            let sender = self.pipelines.checked_sender(&request);
            let request = request.into_inner();
            let method = if request.finalized { Method::CommitBlocks } else { Method::Flush };
            self.responder.answer(method, self.pipelines.report_block(sender, request)).await
        }

        async fn extend_login(
            &self,
            request: Request<wire::ExtendLoginRequest>,
        ) -> Result<Response<wire::ExtendLoginResponse>, Status> {
            let wire::ExtendLoginRequest { user, token_id } = request.get_ref();
            let extended = self.responder.answer(Method::Hello, self.pipelines.extend_login(user, token_id)).await?;
            Ok(extended.map(|token_expires_ms| wire::ExtendLoginResponse { token_expires_ms }))
        }
    }
);
