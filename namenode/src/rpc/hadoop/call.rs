//! Runs one call of a Hadoop RPC connection, or sends its client to the leader.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use doldam_hadoop::exception::{Exception, class, message_of};
use doldam_hadoop::rpc::{CLIENT_PROTOCOL, Call, GROUPS_PROTOCOL, HA_PROTOCOL};
use doldam_hadoop::wire::safe_mode_request::Action;
use doldam_hadoop::wire::service_state_response::State;
use doldam_hadoop::wire::{SafeModeRequest, ServiceStateResponse};
use doldam_proto::FsError;
use doldam_proto::wire::RequestId;
use doldam_runtime::net::BoxFuture;
use prost::Message;
use tokio::time::timeout;

use super::login::{self, Login};
use super::{Forwarded, client_id};
use crate::audit::Origin;
use crate::callers::{PresentedKey, own_client_id};
use crate::rpc::entry::guard::token_cannot;
use crate::rpc::{Gate, Serving};

/// How long a follower holds the call of a client that is cut off from the leader.
const HANDOVER_WAIT: Duration = Duration::from_millis(450);
/// `admin hadoop-conf` allows very many retries, for [slow calls](super::slow_calls). After this many, including
/// failovers, a temporary failure is reported as a permanent one.
const RETRIES_MAX: i32 = 400;

/// Returns the result of `call`, or `None` if it is unknown whether the call took effect.
///
/// `stale` is the connection's login, if this member was not leading when it was checked. It may have been cancelled
/// in a part of the log that the member has applied only since.
pub(super) async fn invoke(
    gate: &Gate,
    origin: &Origin,
    stale: Option<&Login>,
    call: &Call,
) -> Option<Result<Bytes, Exception>> {
    if let Some(result) = answer_here(gate, call) {
        return Some(result);
    }
    let request = request_id(origin, call);
    let retries = call.id.retries.unwrap_or(0);
    let invoked = async {
        let serving = match gate.serving() {
            Some(serving) => serving,
            None => match forward(gate, origin, call) {
                Some(sent) => {
                    return Ok(sent
                        .await?
                        .map_err(|(class, message)| Exception { class, message }));
                }
                None => Box::pin(await_leadership(gate, origin, request.as_ref())).await?,
            },
        };
        if gate.role.security.is_required() && !origin.is_hadoop_login {
            return Ok(Err(login::no_credentials(gate)));
        }
        let current = match stale.map(|login| login.origin(gate)).transpose() {
            Ok(current) => current,
            Err(refusal) => return Ok(Err(refusal)),
        };
        let origin = current.as_deref().unwrap_or(origin);
        let note_served = || gate.role.reach.note_served(&origin.client);
        note_served();
        let hadoop = &serving.hadoop;
        let invoked = hadoop.invoke(
            origin,
            request.clone(),
            &call.method,
            call.body.clone(),
            call.is_from_java,
        );
        match &request {
            Some(request) => {
                hadoop
                    .slow_calls
                    .run(&origin.user, request, retries > 0, invoked, note_served)
                    .await
            }
            None => invoked.await,
        }
    };
    match invoked.await {
        Ok(result) => Some(result),
        Err(FsError::AnswerLost) => None,
        Err(error @ FsError::Unavailable { .. }) if retries >= RETRIES_MAX => {
            Some(Err(Exception::new(class::IO, error.to_string())))
        }
        Err(error) => Some(Err(Exception::from(&error))),
    }
}

/// Returns the result of a call that needs no leader.
fn answer_here(gate: &Gate, call: &Call) -> Option<Result<Bytes, Exception>> {
    let state = |ready| {
        let state = if gate.serving().is_some() { State::Active } else { State::Standby };
        Ok(ServiceStateResponse { state: state.into(), ready }.encode_to_vec().into())
    };
    Some(match (call.protocol.as_str(), call.method.as_str()) {
        (CLIENT_PROTOCOL, "getHAServiceState") => state(None),
        (HA_PROTOCOL, "getServiceStatus") => state(Some(true)),
        (HA_PROTOCOL, "monitorHealth") => check_health(gate),
        (HA_PROTOCOL, _) => {
            let message =
                "Doldam elects its leader; to choose another, run `doldam admin handover`";
            Err(Exception::new(class::UNSUPPORTED, message))
        }
        (CLIENT_PROTOCOL, _) | (GROUPS_PROTOCOL, "getGroupsForUser") => return None,
        (protocol, _) => {
            let message = format!("Unknown protocol: {}", protocol.escape_debug());
            Err(Exception::new(class::NO_SUCH_PROTOCOL, message))
        }
    })
}

fn check_health(gate: &Gate) -> Result<Bytes, Exception> {
    let message = "this namenode is not healthy; see its /health page";
    if crate::health::is_healthy(&gate.role) {
        Ok(Bytes::new())
    } else {
        Err(Exception::new(class::IO, message))
    }
}

/// Passes a call on to the leader, if it is one that `hdfs dfsadmin` expects every namenode to answer.
fn forward<'a>(
    gate: &'a Gate,
    origin: &'a Origin,
    call: &Call,
) -> Option<BoxFuture<'a, Forwarded>> {
    let method = ["setSafeMode", "saveNamespace"].into_iter().find(|name| *name == call.method)?;
    // The leader learns only the caller's name, and not how the caller has logged in.
    let is_query = method == "setSafeMode"
        && SafeModeRequest::decode(call.body.clone())
            .is_ok_and(|request| request.action() == Action::Get);
    let has_token = origin.key.as_ref().is_some_and(PresentedKey::is_token);
    if !is_query && (has_token || origin.caller.as_ref().is_some_and(|caller| !caller.superuser)) {
        let what = "administer the cluster";
        let why = if has_token {
            token_cannot(what)
        } else {
            message_of(&FsError::SuperuserOnly { user: origin.user.clone(), what: what.to_owned() })
        };
        let refusal = (class::ACCESS_CONTROL.to_owned(), why);
        return Some(Box::pin(std::future::ready(Ok(Err(refusal)))));
    }
    Some(gate.data_mover.get()?.forward(&origin.user, method, call.body.clone()))
}

/// Like [`Gate::leader`]. If the client cannot reach the leader, first waits briefly for a handover to this member.
async fn await_leadership(
    gate: &Gate,
    origin: &Origin,
    request: Option<&RequestId>,
) -> Result<Arc<Serving>, FsError> {
    let seen = gate.role.changes();
    if let Some(((term, leader), request)) = gate.role.other_leader().zip(request)
        && gate.role.reach.note_redirect(&origin.client, request, term, leader)
    {
        _ = timeout(HANDOVER_WAIT, gate.role.changed_since(seen)).await;
    }
    gate.leader().await
}

/// Derives the retry cache key of a call. A retry repeats the client id, the call id and the request. The sequence
/// number includes the request's checksum, so that a client that reuses a call id does not get another call's outcome.
fn request_id(origin: &Origin, call: &Call) -> Option<RequestId> {
    if call.id.client.is_empty() {
        return None;
    }
    let content = crc32c::crc32c_append(crc32c::crc32c(call.method.as_bytes()), &call.body);
    let chosen = client_id("rpc:", &call.id.client).to_bytes();
    Some(RequestId {
        client_id: origin
            .caller
            .as_ref()
            .map(|caller| own_client_id(caller, &chosen))
            .unwrap_or(chosen),
        sequence: (u64::from(call.id.number.cast_unsigned()) + 1) << 32 | u64::from(content),
        answered_below: 0,
        ignores_quotas: false,
        fence: None,
    })
}
