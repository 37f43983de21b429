//! Sends concurrent calls for small files together, because gRPC costs more than the namenode's work on such a call.
//!
//! A call leaves immediately unless [`IN_FLIGHT_MAX`] requests are in flight. Otherwise it joins a batch, which leaves
//! when one of them ends. Only a call's first attempt is batched, and never with the call of another user.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use doldam_proto::limits::BATCH_CALLS_MAX;
use doldam_proto::wire::{self, BatchedMethod};
use doldam_runtime::tasks::spawn_detached;
use doldam_runtime::telemetry::{TRACE_KEY, extract_trace};
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::timeout;
use tonic::codegen::http::HeaderMap;
use tonic::metadata::MetadataMap;
use tonic::{Code, Extensions, Request, Response, Status};

use super::{Endpoint, method};

/// The number of requests in flight from which calls are batched. Reads and changes count separately.
const IN_FLIGHT_MAX: usize = 2;
/// How long a batch waits for the requests in flight, which may be slow for reasons of their own.
const WAIT_MAX: Duration = Duration::from_millis(5);
/// The size above which a request is sent alone. It keeps a batch below the limit of a gRPC message.
const REQUEST_BYTES_MAX: usize = 4 << 10;

type Outcome = Result<Response<Bytes>, Status>;
/// A call, and the receiver of its outcome.
type Waiting = (wire::BatchedCall, oneshot::Sender<Outcome>);

/// The batches for one namenode.
#[derive(Debug, Default)]
pub(super) struct Batches {
    reads: Queue,
    changes: Queue,
}

#[derive(Debug)]
struct Queue {
    in_flight: Semaphore,
    open: Mutex<OpenBatch>,
}

#[derive(Debug, Default)]
struct OpenBatch {
    /// The headers of the last call without its trace id. They identify the user and the leader's epoch.
    headers: HeaderMap,
    calls: Option<mpsc::Sender<Waiting>>,
}

impl Default for Queue {
    fn default() -> Self {
        Self { in_flight: Semaphore::new(IN_FLIGHT_MAX), open: Mutex::default() }
    }
}

impl Batches {
    fn queue(&self, method: BatchedMethod) -> &Queue {
        use BatchedMethod::{GetXattrs, Locate, Stat};
        if matches!(method, Locate | Stat | GetXattrs) { &self.reads } else { &self.changes }
    }
}

fn batched_method(path: &str) -> Option<BatchedMethod> {
    let methods = [
        (method::LOCATE.path, BatchedMethod::Locate),
        (method::CREATE.path, BatchedMethod::Create),
        (method::COMPLETE.path, BatchedMethod::Complete),
        (method::MKDIR.path, BatchedMethod::Mkdir),
        (method::STAT.path, BatchedMethod::Stat),
        (method::GET_XATTRS.path, BatchedMethod::GetXattrs),
        (method::CHANGE_ENTRY.path, BatchedMethod::ChangeEntry),
    ];
    methods.into_iter().find_map(|(known, method)| (known == path).then_some(method))
}

/// Like [`method::send`], but the request may be sent in a batch.
pub(super) async fn send(
    endpoint: &Arc<Endpoint>,
    path: &'static str,
    request: Request<Bytes>,
) -> Outcome {
    let batches = &endpoint.batches;
    let fits = request.get_ref().len() <= REQUEST_BYTES_MAX;
    let method = batched_method(path).filter(|_| fits);
    let permit = method.and_then(|method| batches.queue(method).in_flight.try_acquire().ok());
    if let Some(method) = method.filter(|_| permit.is_none())
        && let Some(outcome) = join(endpoint, method, &request)
    {
        match outcome
            .await
            .map_err(|_| Status::cancelled("the batch has no result for the call"))?
        {
            // During an upgrade, the namenode may not know the method as part of a batch.
            Err(refusal)
                if refusal.code() == Code::InvalidArgument
                    && refusal.message().contains("unknown method") => {}
            outcome => return outcome,
        }
    }
    method::send(endpoint.channel(), path, request).await
}

/// Adds a call to the open batch, or opens one. Returns `None` if the previous call had other headers: in a gateway
/// with many users, a call would wait for a batch that nobody joins.
fn join(
    endpoint: &Arc<Endpoint>,
    method: BatchedMethod,
    request: &Request<Bytes>,
) -> Option<oneshot::Receiver<Outcome>> {
    let mut headers = request.metadata().clone().into_headers();
    headers.remove(TRACE_KEY);
    let trace = extract_trace(request.metadata()).to_string();
    let call =
        wire::BatchedCall { method: method.into(), request: request.get_ref().clone(), trace };
    let (reply, outcome) = oneshot::channel();
    let mut open = endpoint.batches.queue(method).open.lock();
    if open.headers != headers {
        *open = OpenBatch { headers, calls: None };
        return None;
    }
    let left_over = match &open.calls {
        Some(calls) => {
            calls.try_send((call, reply)).err().map(mpsc::error::TrySendError::into_inner)
        }
        None => Some((call, reply)),
    };
    if let Some(first) = left_over {
        let (calls, others) = mpsc::channel(BATCH_CALLS_MAX - 1);
        open.calls = Some(calls);
        drop(spawn_detached("batch", send_batch(Arc::clone(endpoint), headers, first, others)));
    }
    Some(outcome)
}

/// Sends one batch in its turn. It ends early if all callers stop waiting.
async fn send_batch(
    endpoint: Arc<Endpoint>,
    headers: HeaderMap,
    first: Waiting,
    mut others: mpsc::Receiver<Waiting>,
) {
    let _permit =
        timeout(WAIT_MAX, endpoint.batches.queue(first.0.method()).in_flight.acquire()).await;
    others.close();
    let mut waiting = vec![first];
    while others.recv_many(&mut waiting, BATCH_CALLS_MAX).await > 0 {}
    let (calls, mut replies): (Vec<_>, Vec<_>) =
        waiting.into_iter().filter(|(_, reply)| !reply.is_closed()).unzip();
    let request = Request::from_parts(
        MetadataMap::from_headers(headers),
        Extensions::new(),
        wire::BatchRequest { calls },
    );
    let response = tokio::select! {
        biased;
        _ = join_all(replies.iter_mut().map(oneshot::Sender::closed)) => return,
        response = method::BATCH.send(endpoint.channel(), request) => response,
    };
    match response.map(Response::into_parts) {
        Ok((headers, response, _)) => {
            for (reply, result) in replies.into_iter().zip(response.results) {
                _ = reply.send(outcome_of(result, headers.clone())); // The caller may have stopped waiting.
            }
        }
        Err(status) => {
            for reply in replies {
                _ = reply.send(Err(status.clone()));
            }
        }
    }
}

fn outcome_of(result: wire::BatchedResult, headers: MetadataMap) -> Outcome {
    match Code::from(result.code) {
        Code::Ok => Ok(Response::from_parts(headers, result.response, Extensions::new())),
        code => {
            Err(Status::with_details_and_metadata(code, result.message, result.details, headers))
        }
    }
}
