//! Authenticates HTTP requests on a secured cluster.
//!
//! The web server has no privileges of its own. It forwards the caller's access key to the namenode, which checks it
//! for every request. The key comes from an `Authorization` header, a browser's [session](crate::sessions) or a WebHDFS
//! token.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use axum::http::request::Parts;
use axum::http::{HeaderValue, StatusCode, header};
use bytes::Bytes;
use data_encoding::BASE64;
use doldam_client::{Client, Credentials};
use doldam_proto::account::NOBODY;
use doldam_proto::security::{AccessKey, Secret, bearer};
use doldam_runtime::http::{Mode, RemoteAddress, Transport};
use doldam_runtime::security::Identity;
use doldam_runtime::tasks::spawn_detached;

use crate::Web;
use crate::error::HttpError;
use crate::gateway::forwarding;

/// The maximum number of access keys whose clients are cached. Reusing clients matters because the namenode keeps state
/// for each client for some time.
const CLIENTS_MAX: usize = 1024;
const SEND_A_KEY: &str = "log in, or send the `key` of a credentials file in the header \
                          `Authorization: Bearer KEY` or as the password";

/// The maximum number of failed logins that are being reported to the namenode. Further ones are not audited.
pub(crate) const LOGIN_REPORTS_MAX: usize = 4;

/// The authenticated user of a request. It is a request extension.
#[derive(Debug, Clone)]
pub struct Caller {
    /// The key that the namenode has accepted.
    pub key: AccessKey,
    /// Whether the user bypasses all permission checks.
    pub is_superuser: bool,
    pub(crate) client: Client,
}

/// A cache of one client per recently valid access key, most recently used first. The clients share their connections.
#[derive(Default)]
pub(crate) struct Clients(Mutex<Known>);

#[derive(Default)]
struct Known {
    /// The root certificates that the cached clients trust. The cache is cleared when they change.
    roots: Vec<Bytes>,
    clients: VecDeque<(AccessKey, Client)>,
}

impl Clients {
    fn lock(&self) -> MutexGuard<'_, Known> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the cached client of `key` with `true`. If there is none, returns another key's client with `false`, so
    /// that the caller can reuse its connections.
    fn find(&self, key: &AccessKey, roots: &[Bytes]) -> Option<(Client, bool)> {
        let mut known = self.lock();
        if known.roots != roots {
            *known = Known { roots: roots.to_vec(), clients: VecDeque::new() };
        }
        let own = known.clients.iter().find(|(other, _)| other == key);
        own.or(known.clients.front()).map(|(_, client)| (client.clone(), own.is_some()))
    }

    fn keep(&self, key: &AccessKey, client: &Client, roots: &[Bytes]) {
        let mut known = self.lock();
        if known.roots == roots {
            known.clients.retain(|(other, _)| other != key);
            known.clients.truncate(CLIENTS_MAX - 1);
            known.clients.push_front((key.clone(), client.clone()));
        }
    }

    /// Whether a namenode has recently accepted `key`.
    pub(crate) fn contains(&self, key: &AccessKey) -> bool {
        self.lock().clients.iter().any(|(other, _)| other == key)
    }

    pub(crate) fn any(&self) -> Option<Client> {
        self.lock().clients.front().map(|(_, client)| client.clone())
    }
}

pub(crate) fn transport(request: &Parts) -> Transport {
    request.extensions.get().cloned().unwrap_or_default()
}

/// Whether `request` may act without credentials.
pub fn is_open(request: &Parts) -> bool {
    let Transport { mode, is_encrypted, .. } = transport(request);
    mode == Mode::Open || (mode == Mode::Permissive && !is_encrypted)
}

/// Returns the bearer token of an `Authorization` header, or the password of basic authentication. The user name is
/// ignored, because an access key contains its own.
fn secret_of(header: &HeaderValue) -> String {
    let value = header.to_str().unwrap_or_default();
    let password = || {
        let (_, encoded) =
            value.split_once(' ').filter(|(scheme, _)| scheme.eq_ignore_ascii_case("basic"))?;
        let decoded = String::from_utf8(BASE64.decode(encoded.trim().as_bytes()).ok()?).ok()?;
        Some(decoded.split_once(':')?.1.to_owned())
    };
    bearer(value).map(str::to_owned).or_else(password).unwrap_or_default()
}

/// Whether `request` has an access key in its `Authorization` header, which takes precedence over a cookie.
pub(crate) fn has_key_in_header(request: &Parts) -> bool {
    let value = request.headers.get(header::AUTHORIZATION);
    value.is_some_and(|value| secret_of(value).parse::<AccessKey>().is_ok())
}

/// Like [`has_key_in_header`], but the key may be damaged.
pub(crate) fn claims_key(request: &Parts) -> bool {
    let value = request.headers.get(header::AUTHORIZATION);
    value.is_some_and(|value| secret_of(value).trim().starts_with("doldam-key-"))
}

pub(crate) fn unauthorized(error: impl Into<String>) -> HttpError {
    HttpError::new(StatusCode::UNAUTHORIZED, error, SEND_A_KEY)
}

impl Web {
    /// Checks the credentials of `request` and adds its [`Caller`] as an extension, unless the request needs no
    /// credentials. `token` is an access key that the protocol sends outside the headers.
    ///
    /// # Errors
    ///
    /// Returns status 401 if the credentials are missing or invalid, 403 for plain HTTP, and 503 if no leader can check
    /// them or the user has too many requests in progress.
    pub async fn authenticate(
        &self,
        request: &mut Parts,
        token: Option<AccessKey>,
    ) -> Result<(), HttpError> {
        let Transport { is_encrypted, mode, identity } = transport(request);
        // Do not yet reject an `Authorization` header that is not an access key, because a proxy may use the header for
        // its own credentials.
        let header = request
            .headers
            .get(header::AUTHORIZATION)
            .map(|value| secret_of(value).parse::<AccessKey>());
        let has_key = token.is_some() || matches!(header, Some(Ok(_)));
        if mode == Mode::Open || (is_open(request) && !has_key) {
            return self.admit(request);
        }
        if !is_encrypted {
            let next_step = if has_key {
                "use https://, and revoke the access key, which was sent unencrypted"
            } else {
                "use https:// or swebhdfs:// on the same port, with an access key"
            };
            let error = "this cluster is secured, and does not accept plain HTTP";
            return Err(HttpError::new(StatusCode::FORBIDDEN, error, next_step));
        }
        let from_url = token.is_some() && !matches!(header, Some(Ok(_)));
        let key = match (header, token.or_else(|| self.shared.sessions.key_of(request))) {
            (Some(Ok(key)), _) | (_, Some(key)) => Ok(key),
            (Some(Err(bad)), None) => Err(bad.to_string()),
            (None, None) => {
                Err("this cluster is secured, and the request has no access key".to_owned())
            }
        };
        let key = key.map_err(|why| {
            self.report_failed_login(request, identity.clone());
            unauthorized(why)
        })?;
        let identity = identity.ok_or_else(HttpError::starting)?;
        let caller =
            self.verify(request.extensions.get().copied(), key, from_url, &identity).await?;
        request.extensions.insert(caller);
        self.admit(request)
    }

    /// Presents a key of zeros in the background, so that the namenode's audit log records a request without a key.
    fn report_failed_login(&self, request: &Parts, identity: Option<Arc<Identity>>) {
        let permit = Arc::clone(&self.shared.login_reports).try_acquire_owned();
        let (Some(identity), Ok(permit)) = (identity, permit) else { return };
        let (web, remote) = (self.clone(), request.extensions.get().copied());
        drop(spawn_detached("report failed login", async move {
            let key = AccessKey { user: NOBODY.to_owned(), secret: Secret([0; 32]) };
            _ = web.verify(remote, key, false, &identity).await; // The refusal is the purpose of the call.
            drop(permit);
        }));
    }

    pub(crate) async fn verify(
        &self,
        remote: Option<RemoteAddress>,
        key: AccessKey,
        from_url: bool,
        identity: &Arc<Identity>,
    ) -> Result<Caller, HttpError> {
        let cluster = identity.cluster().ok_or_else(HttpError::starting)?;
        self.shared.identity.get_or_init(|| Arc::clone(identity));
        let roots = identity.roots();
        let found = self.shared.clients.find(&key, &roots);
        let was_valid = matches!(found, Some((_, true)));
        let ask = async {
            let client = match found {
                Some((client, true)) => client,
                Some((other, false)) => other.with_access_key(&key)?,
                None => {
                    let namenodes = Vec::new();
                    let key = key.clone();
                    let roots = roots.clone();
                    let credentials = Credentials { cluster, namenodes, key, roots };
                    let builder = self.builder()?.connecting_for(remote.map(|remote| remote.0));
                    builder.credentials(credentials).connect().await?
                }
            };
            let user = forwarding(&client, remote).authenticate(from_url).await?;
            Ok((client, user.superuser))
        };
        match self.shared.outage.read(self, Box::pin(ask)).await {
            Ok((client, is_superuser)) => {
                self.shared.clients.keep(&key, &client, &roots);
                Ok(Caller { key, is_superuser, client })
            }
            // Replace the error, because it names the namenodes, which an unauthenticated caller must not learn.
            Err(error) if error.status == StatusCode::SERVICE_UNAVAILABLE && !was_valid => {
                let why = "cannot check the access key, because no leader responds";
                Err(HttpError::new(
                    error.status,
                    why,
                    "try again, and check `doldam admin members`",
                ))
            }
            Err(error) => Err(error),
        }
    }
}
