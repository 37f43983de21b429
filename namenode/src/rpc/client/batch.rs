//! The `Batch` call, which carries several calls of one user.
//!
//! The calls run concurrently, so their changes share a journal sync. Each is checked, audited, counted and charged to
//! its user like a single call.

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use doldam_proto::FsError;
use doldam_proto::limits::BATCH_CALLS_MAX;
use doldam_proto::wire::{self, BatchedMethod, Caller};
use doldam_runtime::shares::Holder;
use doldam_runtime::telemetry::{TraceId, request_span};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use prost::Message;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status};
use tracing::Instrument;

use super::client_service::ClientApi;
use crate::audit::{AuditPaths, Origin};
use crate::metrics::Method;
use crate::rpc::entry::field_limit;

/// How long a finished call waits for the others. They may be waiting for a lease or for returning datanodes.
const STRAGGLER_WAIT: Duration = Duration::from_millis(250);
/// The maximum total size of the responses. A file with many blocks has a long one.
const RESPONSES_BYTES_MAX: usize = 1 << 20;

/// What the calls of one batch share.
struct Batch<'a> {
    api: &'a ClientApi,
    caller: Result<Caller, FsError>,
    origin: Origin,
    /// The user to whom the calls are charged, unless a server made them.
    holder: Option<&'a Holder>,
    cut_off: CancellationToken,
}

impl ClientApi {
    pub(in crate::rpc) async fn run_batch(
        &self,
        request: Request<wire::BatchRequest>,
    ) -> Result<Response<wire::BatchResponse>, Status> {
        let (metadata, extensions, wire::BatchRequest { calls }) = request.into_parts();
        if calls.len() > BATCH_CALLS_MAX {
            let why = format!("{} calls exceed the limit of {BATCH_CALLS_MAX}", calls.len());
            return Err(FsError::InvalidArgument { field: "calls".to_owned(), why }.into());
        }
        let holder = extensions.get::<Holder>();
        let _share = holder
            .map(|holder| self.gate.fairness.charge_calls(holder, calls.len()))
            .transpose()?;
        let batch = Batch {
            api: self,
            caller: self.callers.of_call(&metadata, &extensions).await,
            origin: Origin::of_call(&metadata, &extensions),
            holder,
            cut_off: CancellationToken::new(),
        };
        Ok(Response::new(wire::BatchResponse { results: batch.run_all(calls).await }))
    }
}

impl Batch<'_> {
    async fn run_all(&self, calls: Vec<wire::BatchedCall>) -> Vec<wire::BatchedResult> {
        let mut results = vec![wire::BatchedResult::default(); calls.len()];
        let start = |(index, call)| async move { (index, self.run(call).await) };
        let mut running: FuturesUnordered<_> = calls.into_iter().enumerate().map(start).collect();
        let mut next = running.next().await;
        let deadline = Instant::now() + STRAGGLER_WAIT;
        let mut bytes = 0;
        while let Some((index, result)) = next {
            bytes += result.as_ref().map_or(0, Bytes::len);
            results[index] = match result {
                Ok(response) if bytes <= RESPONSES_BYTES_MAX => {
                    wire::BatchedResult { response, ..Default::default() }
                }
                Ok(_) => failure(&FsError::AnswerLost.into()),
                Err(status) => failure(&status),
            };
            next = if let Ok(next) = timeout_at(deadline, running.next()).await {
                next
            } else {
                self.cut_off.cancel();
                running.next().await
            };
        }
        results
    }

    async fn run(&self, call: wire::BatchedCall) -> Result<Bytes, Status> {
        field_limit::check(&call.request)?;
        macro_rules! dispatch {
            ($($method:ident $part:ident.$handler:ident $request:ident $audited:ident $name:expr;)*) => {
                match call.method() {
                    $(BatchedMethod::$method => {
                        let request = wire::$request::decode(call.request).map_err(|error| invalid(error.to_string()))?;
                        let mut paths = Vec::new();
                        request.$audited.append_paths(&mut paths);
                        let name: fn(&wire::$request) -> Method = $name;
                        let method = name(&request);
                        let handle = Box::pin(async {
                            Ok(self.api.$part.$handler(self.caller.clone()?, request).await?.encode_to_vec().into())
                        });
                        (method, paths, handle as futures::future::BoxFuture<'_, Result<Bytes, FsError>>)
                    })*
                    BatchedMethod::Unspecified => return Err(invalid(format!("unknown method {}", call.method))),
                }
            };
        }
        let (method, paths, handle) = dispatch! {
            Mkdir files.mkdir MkdirRequest path |_| Method::Mkdir;
            Create writes.create CreateRequest path |_| Method::Create;
            Complete writes.complete CompleteRequest inode_id |_| Method::Complete;
            Locate locator.locate LocateRequest path |_| Method::Locate;
            Stat files.stat StatRequest path |_| Method::Stat;
            GetXattrs files.get_xattrs GetXattrsRequest path |_| Method::GetXattrs;
            ChangeEntry files.change_entry ChangeEntryRequest command super::entries::method_of;
        };
        let ClientApi { audit, gate, .. } = self.api;
        let trace = TraceId::from_peer(&call.trace);
        let origin = || Origin { trace: trace.to_string(), ..self.origin.clone() };
        let audited = audit.as_ref().map(|audit| (audit, audit.begin_for(method, origin(), paths)));
        // A change that is cut off may still be applied. Its retry then gets the outcome from the retry cache.
        let handle = async {
            self.cut_off.run_until_cancelled(handle).await.unwrap_or(Err(FsError::AnswerLost))
        };
        let answer = pin!(
            self.api
                .responder
                .answer(method, handle)
                .instrument(request_span(&trace, method.name()))
        );
        let answered = match self.holder {
            Some(holder) => gate.fairness.in_turn(holder, answer).await,
            None => answer.await,
        };
        if let Some((audit, begun)) = audited {
            if let (Method::Create, Ok(response)) = (method, &answered)
                && let Ok(created) = wire::CreateResponse::decode(Bytes::clone(response.get_ref()))
            {
                audit.end_with(begun, &created);
            } else {
                audit.end(begun, answered.as_ref().err());
            }
        }
        answered.map(Response::into_inner)
    }
}

fn invalid(why: String) -> Status {
    FsError::InvalidArgument { field: "calls".to_owned(), why }.into()
}

fn failure(status: &Status) -> wire::BatchedResult {
    wire::BatchedResult {
        response: Bytes::new(),
        code: status.code().into(),
        message: status.message().to_owned(),
        details: Bytes::copy_from_slice(status.details()),
    }
}
