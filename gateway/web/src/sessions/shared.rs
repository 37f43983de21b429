//! Sessions that the namenodes store. The secret that stands in for the access key is a hash of the cookie.
//! After a Kerberos login, the leader chooses the secret, and the cookie contains it.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use axum::http::StatusCode;
use axum::http::request::Parts;
use data_encoding::BASE64URL_NOPAD;
use doldam_client::Cause;
use doldam_client::{Client, ClientError};
use doldam_proto::account::check_account;
use doldam_proto::security::{AccessKey, SESSION_LIFETIME, Secret};
use doldam_runtime::Seams;
use doldam_runtime::http::RemoteAddress;
use doldam_runtime::security::Identity;
use doldam_runtime::tasks::spawn_detached;
use tokio::time::{sleep, timeout};
use tracing::warn;

use crate::Web;
use crate::authentication::{transport, unauthorized};
use crate::error::HttpError;
use crate::gateway::forwarding;

/// How long a login or a logout waits for the leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const ENDING_MAX: usize = 256;
/// The share of [`ENDING_MAX`] for cookies that this server has never accepted, which anyone can invent.
const UNKNOWN_MAX: usize = 32;
const COOKIE_PREFIX: &str = "doldam-session-1.";
const KERBEROS_PREFIX: &str = "doldam-kerberos-1.";
struct Logout {
    key: AccessKey,
    /// Whether this server has accepted the session before.
    is_known: bool,
}

/// The sessions whose logout the leader has not confirmed yet. This server already refuses them.
#[derive(Default)]
pub(super) struct Ending(Mutex<Vec<Logout>>);

impl Ending {
    fn lock(&self) -> MutexGuard<'_, Vec<Logout>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn contains(&self, key: &AccessKey) -> bool {
        self.lock().iter().any(|it| it.key == *key)
    }

    /// Adds `key`, and returns whether it is new.
    fn add(&self, key: &AccessKey, is_known: bool) -> Result<bool, HttpError> {
        let mut keys = self.lock();
        if keys.iter().any(|it| it.key == *key) {
            return Ok(false);
        }
        let unknown = keys.iter().filter(|it| !it.is_known).count();
        if keys.len() >= ENDING_MAX || (!is_known && unknown >= UNKNOWN_MAX) {
            let error = "the session was not ended, because too many logouts wait for the leader";
            let next_step = "log out again later, or revoke the access key";
            return Err(HttpError::new(StatusCode::SERVICE_UNAVAILABLE, error, next_step));
        }
        keys.push(Logout { key: key.clone(), is_known });
        Ok(true)
    }
}

fn secret_of(cookie: &[u8]) -> Secret {
    Secret(blake3::derive_key("doldam web session 1", cookie))
}

/// Returns the cookie of the session that the leader has started for a Kerberos login.
pub(super) fn kerberos_cookie(key: &AccessKey) -> String {
    format!("{KERBEROS_PREFIX}{}", key.expose())
}

/// Returns the key that a cookie stands for. No login makes that an access key, which a logout could not end.
pub(super) fn key_of(value: &str) -> Option<AccessKey> {
    if let Some(key) = value.strip_prefix(KERBEROS_PREFIX) {
        return key.parse().ok();
    }
    let cookie = BASE64URL_NOPAD.decode(value.strip_prefix(COOKIE_PREFIX)?.as_bytes()).ok()?;
    let (_random, user) = cookie.split_first_chunk::<32>()?;
    let user = str::from_utf8(user).ok().filter(|user| check_account(user).is_ok())?;
    Some(AccessKey { user: user.to_owned(), secret: secret_of(&cookie) })
}

/// Starts a session of `user`, and returns the value of its cookie. Returns `None` if the namenodes did not store it.
pub(super) async fn start(client: &Client, user: &str) -> Result<Option<String>, HttpError> {
    let random = Seams::system().random;
    let ids = [random.next_id(), random.next_id()];
    let cookie = [ids.as_flattened(), user.as_bytes()].concat();
    let secret = secret_of(&cookie);
    let stored = timeout(LEADER_TIMEOUT, client.start_session(&secret)).await;
    let cause = match stored {
        Ok(Ok(())) => {
            return Ok(Some(format!("{COOKIE_PREFIX}{}", BASE64URL_NOPAD.encode(&cookie))));
        }
        // A token may log in, but a stored session would have the rights of its access key.
        Ok(Err(ClientError::Unauthenticated { why, cause }))
            if cause != Some(Cause::LimitedKey) =>
        {
            return Err(unauthorized(why));
        }
        Ok(Err(error)) => error.to_string(),
        Err(elapsed) => elapsed.to_string(),
    };
    warn!(user, cause, "the namenodes did not store a session; only this server accepts it");
    Ok(None)
}

/// Ends the session `key`. Returns 204 once the leader has confirmed that, or 202 if this server is still trying.
pub(super) async fn end(
    web: &Web,
    request: &Parts,
    key: AccessKey,
) -> Result<StatusCode, HttpError> {
    let identity = transport(request).identity.ok_or_else(HttpError::starting)?;
    if !web.shared.sessions.ending.add(&key, web.shared.clients.contains(&key))? {
        return Ok(StatusCode::ACCEPTED);
    }
    let web = web.clone();
    let remote = request.extensions.get::<RemoteAddress>().copied();
    let task = spawn_detached("end session", async move {
        let retry = async {
            while !try_to_end(&web, remote, &key, &identity).await {
                sleep(RETRY_INTERVAL).await;
            }
        };
        // After this time, the session has expired.
        _ = timeout(SESSION_LIFETIME, Box::pin(retry)).await;
        web.shared.sessions.ending.lock().retain(|other| other.key != key);
    });
    let has_ended = matches!(timeout(LEADER_TIMEOUT, task).await, Ok(Ok(())));
    Ok(if has_ended { StatusCode::NO_CONTENT } else { StatusCode::ACCEPTED })
}

/// Returns whether there is nothing left to do: the session has ended, or the leader refuses it.
async fn try_to_end(
    web: &Web,
    remote: Option<RemoteAddress>,
    key: &AccessKey,
    identity: &Arc<Identity>,
) -> bool {
    let attempt = async {
        let caller = web.verify(remote, key.clone(), false, identity).await?;
        let client = forwarding(&caller.client, remote);
        client.end_session(&key.secret).await?;
        Ok::<(), HttpError>(())
    };
    Box::pin(attempt).await.err().is_none_or(|error| error.status == StatusCode::UNAUTHORIZED)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(number: usize) -> AccessKey {
        AccessKey { user: format!("user{number}"), secret: Secret([1; 32]) }
    }

    #[test]
    fn invented_cookies_leave_room_for_real_logouts() {
        let ending = Ending::default();
        let added = (0..ENDING_MAX).filter(|number| ending.add(&key(*number), false).is_ok());
        assert_eq!(added.count(), UNKNOWN_MAX);
        assert_eq!(ending.add(&key(ENDING_MAX), true), Ok(true));
    }

    #[test]
    fn an_access_key_is_not_a_cookie_under_either_prefix() {
        let text = key(0).expose();
        assert_eq!(key_of(&text), None);
        assert_ne!(key_of(&text.replace("doldam-key-1.", COOKIE_PREFIX)), Some(key(0)));
    }
}
