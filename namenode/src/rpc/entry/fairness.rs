//! Shares the namenode's memory, connections and processors between its users.
//!
//! - Each call is charged to its user's share of one memory budget, from its headers until its response is sent.
//! - A user who makes most of the calls waits in a [`Lane`] of their own, so other users' calls pass them.
//! - On a secured cluster, each [connection](UserConnection) counts towards its user's share.
//!
//! Servers and superusers may use the whole budget, and never wait. Without credentials, the claimed name is the user.

mod connection;
mod lanes;

use std::sync::Arc;

use doldam_proto::FsError;
use doldam_proto::account::{NOBODY, USER_KEY, decode_account};
use doldam_proto::limits::GRPC_MESSAGE_BYTES_MAX;
use doldam_proto::wire::Caller;
use doldam_runtime::clock::Clock;
use doldam_runtime::descriptors::Budget;
use doldam_runtime::grpc::metered::{self, MeterError};
use doldam_runtime::grpc::{CONNECTIONS_MAX, Incoming};
use doldam_runtime::security::Session;
use doldam_runtime::shares::{Holder, Share, Shares};
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::request::Parts;
use tonic::codegen::http::{Request, Response};

pub(crate) use self::connection::UserConnection;
use self::lanes::{Lane, Lanes};
use super::field_limit;
use super::services::{Answer, method_of};
use crate::callers::User;

/// The memory for the requests and responses of all users' calls.
const BUDGET_BYTES: usize = 64 << 20;
/// The charge for a call apart from its messages: its task, its headers and the first frame of its request.
const CALL_BYTES: usize = 16 << 10;
/// The charge for a call that streams its response, one message at a time.
const STREAM_BYTES: usize = 2 << 20;

pub(crate) struct Fairness {
    memory: Shares,
    connections: Shares,
    lanes: Mutex<Lanes>,
    clock: Arc<dyn Clock>,
    refusals: Counter,
}

impl Fairness {
    pub(crate) fn new(clock: Arc<dyn Clock>, refusals: Counter) -> Self {
        let connections = Shares::new(Budget::of_server().grpc_connections().min(CONNECTIONS_MAX));
        Self {
            memory: Shares::new(BUDGET_BYTES),
            connections,
            lanes: Mutex::default(),
            clock,
            refusals,
        }
    }

    /// Runs an authorized gRPC call of a user with `serve`, unless it exceeds the user's share.
    pub(in crate::rpc) async fn serve(
        &self,
        request: Request<Incoming>,
        serve: impl FnOnce(Request<Body>) -> Answer,
    ) -> Result<Response<Body>, Status> {
        let (mut head, body) = request.into_parts();
        let holder = holder_of(&head);
        let session = head.extensions.get::<Arc<Session>>().cloned();
        let connection = session.as_ref().and_then(|session| session.attached::<UserConnection>());
        if connection.is_some_and(|connection| !connection.join(&self.connections, &holder)) {
            return Err(self.refusal("connections").into());
        }
        let refuse = |error| {
            if let MeterError::Failed(status) = error {
                return status;
            }
            connection.inspect(|connection| connection.pause());
            self.refusal("memory for calls").into()
        };
        let is_streamed = matches!(method_of(&head.uri).1, "Fsck" | "Watch");
        let base = if is_streamed { STREAM_BYTES } else { CALL_BYTES };
        let mut share =
            self.memory.try_take(&holder, base).ok_or_else(|| refuse(MeterError::OverBudget))?;
        let body = metered::receive(body, &mut share, GRPC_MESSAGE_BYTES_MAX, field_limit::check)
            .await
            .map_err(refuse)?;
        let Ok(response) = if method_of(&head.uri).1 == "Batch" {
            // Each call in it takes its own turn.
            head.extensions.insert(holder);
            serve(Request::from_parts(head, body)).await
        } else {
            self.in_turn(&holder, serve(Request::from_parts(head, body))).await
        };
        let (head, body) = response.into_parts();
        // A change whose response is refused has been applied. Its retry gets the outcome from the retry cache.
        let body = if is_streamed {
            metered::hold(body, share)
        } else {
            metered::send(body, share, CALL_BYTES).await.map_err(refuse)?
        };
        Ok(Response::from_parts(head, body))
    }

    /// Runs `call`, after the earlier calls of `holder` if that user is making most of the calls.
    pub(in crate::rpc) async fn in_turn<F: Future + Unpin>(
        &self,
        holder: &Holder,
        call: F,
    ) -> F::Output {
        let lane: Option<Arc<Lane>> = self.lanes.lock().note_call(self.clock.now(), holder);
        match lane {
            Some(lane) => lane.run(call).await,
            None => call.await,
        }
    }

    /// Charges the `count` calls of a batch to the share of `holder`.
    pub(in crate::rpc) fn charge_calls(
        &self,
        holder: &Holder,
        count: usize,
    ) -> Result<Share, FsError> {
        self.memory
            .try_take(holder, count * CALL_BYTES)
            .ok_or_else(|| self.refusal("memory for calls"))
    }

    /// Returns an empty share of the memory budget, for a connection that charges its own buffers.
    pub(in crate::rpc) fn empty_share(&self, holder: &Holder) -> Share {
        self.memory.try_take(holder, 0).expect("nothing always fits")
    }

    /// Counts a connection towards the share of `holder`. Returns `None` if that is used up.
    pub(in crate::rpc) fn connection(&self, holder: &Holder) -> Option<Share> {
        self.connections.try_take(holder, 1)
    }

    /// Counts a refused call, and returns its error, after which clients retry.
    pub(in crate::rpc) fn refusal(&self, resource: &str) -> FsError {
        self.refusals.inc();
        FsError::Unavailable {
            why: format!(
                "this user's share of its {resource} is used up; make fewer calls at a time"
            ),
        }
    }
}

/// Returns the holder whose shares the calls of an authenticated user are charged to.
pub(in crate::rpc) fn holder_for(caller: &Caller) -> Holder {
    if caller.superuser { Holder::Privileged } else { Holder::User(caller.user.as_str().into()) }
}

fn holder_of(head: &Parts) -> Holder {
    if let Some(user) = head.extensions.get::<User>() {
        return holder_for(&user.caller);
    }
    let claimed =
        head.headers.get(USER_KEY).and_then(|value| decode_account(value.as_bytes()).ok());
    Holder::User(claimed.as_deref().unwrap_or(NOBODY).into())
}
