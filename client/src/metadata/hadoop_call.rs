//! Calls of Hadoop's `ClientProtocol`, which the namenode accepts over gRPC for gateways.

use std::time::Duration;

use bytes::Bytes;
use doldam_proto::wire;

use super::requests::RequestGuard;
use super::retry::Retry;
use super::{Metadata, method};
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
        if kind == HadoopCallKind::MoveData {
            retry.fix_attempt_timeout(MOVE_DATA_TIMEOUT);
        }
        let response =
            self.call(&mut retry, &self.new_trace(), &method::HADOOP_CALL, request).await?;
        if response.exception_class.is_empty() {
            return Ok(HadoopResponse::Success(response.body));
        }
        Ok(HadoopResponse::Exception {
            class: response.exception_class,
            message: response.exception_message,
        })
    }
}
