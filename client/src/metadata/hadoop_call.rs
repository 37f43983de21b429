//! Calls of Hadoop's `ClientProtocol`, which the namenode accepts over gRPC for gateways.

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use doldam_proto::limits::GRPC_MESSAGE_BYTES_MAX;
use doldam_proto::wire::{self, hadoop_service_client::HadoopServiceClient};

use super::Metadata;
use super::requests::RequestGuard;
use super::retry::Retry;
use crate::error::ClientError;
use crate::forwarded::{HadoopCallKind, HadoopResponse};

/// The timeout of one attempt of a call that copies data. A retry would start the copy again.
const MOVE_DATA_TIMEOUT: Duration = Duration::from_hours(1);

impl Metadata {
    pub(crate) async fn hadoop_call(
        &self,
        kind: HadoopCallKind,
        method: &'static str,
        body: Bytes,
    ) -> Result<HadoopResponse, ClientError> {
        let (guard, mut retry) = if kind == HadoopCallKind::Read {
            (None, Retry::new(self, method, self.timeouts()))
        } else {
            (Some(self.requests.begin()), Retry::for_change(self, method, self.timeouts()))
        };
        let request = wire::HadoopCallRequest {
            request: guard.as_ref().and_then(RequestGuard::id),
            method: method.to_owned(),
            body,
        };
        let trace = self.new_trace();
        let response = loop {
            let mut attempt = self.next_attempt(&mut retry, &trace).await?;
            if kind == HadoopCallKind::MoveData {
                attempt.within = MOVE_DATA_TIMEOUT;
            }
            let mut service = HadoopServiceClient::new(attempt.endpoint.channel())
                .max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX)
                .max_encoding_message_size(GRPC_MESSAGE_BYTES_MAX);
            let response = pin!(service.call(self.addressed(request.clone(), &attempt, &trace)));
            if let Some(response) = self.finish(&mut retry, &attempt, response).await? {
                break response;
            }
        };
        if response.exception_class.is_empty() {
            return Ok(HadoopResponse::Success(response.body));
        }
        Ok(HadoopResponse::Exception {
            class: response.exception_class,
            message: response.exception_message,
        })
    }
}
