//! The namenode's administration calls.

use std::pin::pin;

use doldam_proto::FsError;
use doldam_proto::limits::GRPC_MESSAGE_BYTES_MAX;
use doldam_proto::wire::backup_service_client::BackupServiceClient;
use doldam_proto::wire::{self, admin_service_client::AdminServiceClient};
use doldam_runtime::grpc::Channel;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt};
use tokio::time::Instant;
use tonic::{Request, Response, Status};

use super::method::{self, Method};
use super::retry::Retry;
use super::{Endpoint, Metadata, bad_answer, within_deadline};
use crate::admin::{BalanceReport, ClusterReport, ClusterStatus, DatanodeReport, RepairReport};
use crate::error::{ClientError, NamenodeFailure};

pub(super) type Messages<A> = BoxStream<'static, Result<A, ClientError>>;
type StreamCall<A> = BoxFuture<'static, Result<Response<tonic::Streaming<A>>, Status>>;

pub(super) fn service(endpoint: &Endpoint) -> AdminServiceClient<Channel> {
    AdminServiceClient::new(endpoint.channel())
        .max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX)
        .max_encoding_message_size(GRPC_MESSAGE_BYTES_MAX)
}

/// Returns the next message, or `None` if the namenode has marked the stream as complete.
async fn next_message<A>(messages: &mut tonic::Streaming<A>) -> Result<Option<A>, Status> {
    let message = messages.message().await?;
    if message.is_none() && messages.trailers().await?.is_none() {
        return Err(Status::unavailable("the stream was interrupted"));
    }
    Ok(message)
}

impl Metadata {
    pub(crate) async fn report(&self) -> Result<ClusterReport, ClientError> {
        Ok(self.cluster_status().await?.report)
    }

    pub(crate) async fn cluster_status(&self) -> Result<ClusterStatus, ClientError> {
        let request = wire::ReportRequest {};
        let answer = self.call_admin(self.reading("report"), &method::REPORT, request);
        let report = answer.await?;
        self.external.learn(report.datanodes.iter().filter_map(|datanode| datanode.node.as_ref()));
        report.try_into()
    }

    pub(crate) async fn repair(
        &self,
        request: wire::RepairRequest,
    ) -> Result<RepairReport, ClientError> {
        self.call_admin(self.reading("repair"), &method::REPAIR, request).await?.try_into()
    }

    pub(crate) async fn explain(
        &self,
        request: wire::ExplainRequest,
    ) -> Result<wire::ExplainResponse, ClientError> {
        self.call_admin(self.reading("explain"), &method::EXPLAIN, request).await
    }

    pub(crate) async fn set_node_mode(
        &self,
        request: wire::SetNodeModeRequest,
    ) -> Result<DatanodeReport, ClientError> {
        let answer =
            self.call_admin(self.changing("set node mode"), &method::SET_NODE_MODE, request);
        let node = answer.await?.node.ok_or_else(|| bad_answer("no datanode"))?;
        node.try_into()
    }

    pub(crate) async fn balance(
        &self,
        request: wire::BalanceRequest,
    ) -> Result<BalanceReport, ClientError> {
        let answer = self.call_admin(self.changing("balance"), &method::BALANCE, request);
        let answer = answer.await?;
        Ok(answer.status.unwrap_or_default().into())
    }

    pub(crate) async fn discard_unknown(&self) -> Result<u64, ClientError> {
        let request = wire::DiscardUnknownRequest {};
        let answer =
            self.call_admin(self.changing("confirm restore"), &method::DISCARD_UNKNOWN, request);
        Ok(answer.await?.replicas)
    }

    pub(crate) async fn forget_node(
        &self,
        request: wire::ForgetNodeRequest,
    ) -> Result<wire::ForgetNodeResponse, ClientError> {
        self.call_admin(self.changing("forget node"), &method::FORGET_NODE, request).await
    }

    pub(crate) async fn scale_nodes(
        &self,
        request: wire::ScaleNodesRequest,
    ) -> Result<wire::ScaleNodesResponse, ClientError> {
        self.call_admin(self.changing("scale nodes"), &method::SCALE_NODES, request).await
    }

    pub(crate) async fn resume_repair(&self) -> Result<wire::ResumeRepairResponse, ClientError> {
        let request = wire::ResumeRepairRequest {};
        self.call_admin(self.changing("resume repair"), &method::RESUME_REPAIR, request).await
    }

    pub(crate) async fn change_disk(
        &self,
        request: wire::ChangeDiskRequest,
    ) -> Result<wire::ChangeDiskResponse, ClientError> {
        self.call_admin(self.changing("change disk"), &method::CHANGE_DISK, request).await
    }

    pub(crate) async fn recover_lease(
        &self,
        request: wire::RecoverLeaseRequest,
    ) -> Result<wire::RecoverLeaseResponse, ClientError> {
        self.call_admin(self.changing("recover lease"), &method::RECOVER_LEASE, request).await
    }

    pub(crate) async fn list_managed(
        &self,
        after: u64,
    ) -> Result<wire::ListManagedResponse, ClientError> {
        self.call_admin(
            self.reading("list"),
            &method::LIST_MANAGED,
            wire::ListManagedRequest { after },
        )
        .await
    }

    pub(crate) async fn set_safe_mode(&self, on: bool) -> Result<(), ClientError> {
        let request = wire::SetSafeModeRequest { on };
        self.call_admin(self.changing("set safe mode"), &method::SET_SAFE_MODE, request)
            .await
            .map(drop)
    }

    fn reading(&self, operation: &'static str) -> Retry<'_> {
        Retry::new(self, operation, self.timeouts())
    }

    fn changing(&self, operation: &'static str) -> Retry<'_> {
        Retry::for_change(self, operation, self.timeouts())
    }

    /// Makes an administrative call. It has no request id, because repeating any of these calls is harmless.
    async fn call_admin<Q, A: Send>(
        &self,
        mut retry: Retry<'_>,
        method: &Method<Q, A>,
        request: Q,
    ) -> Result<A, ClientError> {
        self.call(&mut retry, &self.new_trace(), method, request).await
    }

    pub(crate) fn backup(&self) -> BoxFuture<'_, Result<Messages<wire::BackupPart>, ClientError>> {
        let call = |endpoint: &Endpoint, request| {
            let mut service = BackupServiceClient::new(endpoint.channel());
            async move { service.backup(request).await }.boxed()
        };
        Box::pin(self.stream("backup", wire::BackupRequest {}, call))
    }

    /// Starts a streaming call. Its timeout applies to each message. An interrupted stream ends with an error.
    pub(super) async fn stream<Q: Clone, A: Send + 'static>(
        &self,
        operation: &'static str,
        question: Q,
        call: fn(&Endpoint, Request<Q>) -> StreamCall<A>,
    ) -> Result<Messages<A>, ClientError> {
        let trace = self.new_trace();
        let mut retry = self.reading(operation);
        let (endpoint, messages) = loop {
            let attempt = self.next_attempt(&mut retry, &trace).await?;
            let request = self.addressed(question.clone(), &attempt, &trace);
            let response = pin!(call(&attempt.endpoint, request));
            if let Some(messages) = self.finish(&mut retry, &attempt, response).await? {
                break (attempt.endpoint, messages);
            }
        };
        let (address, limit) = (endpoint.address.clone(), self.config.operation_timeout);
        let broken = move |status: &Status, waited| match FsError::from_status(status) {
            Some(refusal) => ClientError::Refused(refusal),
            None => ClientError::Unreachable {
                operation,
                tried: vec![NamenodeFailure::of(&address, status)],
                waited,
            },
        };
        let messages = futures::stream::unfold(Some(messages), move |messages| {
            let broken = broken.clone();
            async move {
                let mut messages = messages?;
                let began = Instant::now();
                match within_deadline(limit, next_message(&mut messages)).await {
                    Ok(message) => Some((Ok(message?), Some(messages))),
                    Err(status) => Some((Err(broken(&status, began.elapsed())), None)),
                }
            }
        });
        Ok(messages.boxed())
    }
}
