//! Logs a Hadoop client in with its token or its Kerberos ticket, and checks that login again for each call.

use std::sync::Arc;

use doldam_hadoop::delegation;
use doldam_hadoop::digest::{Nonce, Quality, Response, Session};
use doldam_hadoop::exception::{Exception, class};
use doldam_hadoop::rpc::Offer;
use doldam_kerberos::{Identity, Protection, SKEW_MS_MAX};
use doldam_proto::FsError;
use doldam_proto::security::AccessKey;
use doldam_proto::security::derived_key::Claim;
use doldam_proto::wire::Caller;
use parking_lot::Mutex;
use tonic::Code;

use crate::audit::Origin;
use crate::callers::{Derivation, PresentedKey};
use crate::engine::records::security;
use crate::rpc::Gate;
use crate::rpc::entry::guard::{KnownKey, Refusal, kerberos};
use crate::security::kerberos::NO_KEYTAB;

const NEW_TOKEN: &str = "run `doldam admin hadoop-conf --with-token --output DIR`, and set HADOOP_CONF_DIR=DIR and \
                         HADOOP_TOKEN_FILE_LOCATION=DIR/token";
const NO_PRINCIPAL: &str = "this namenode's keytab has no usable principal for hdfs://; use swebhdfs://, or ask an \
                            administrator to check `doldam admin security status`";
const UNKNOWN: &str = "the token was revoked, was altered, or is of another cluster";
/// It has the words by which administrators know this failure from HDFS.
pub(super) const NOT_STORED: &str = "the token can't be found in cache: it was cancelled, has expired, was altered, or \
                                     is of another cluster";
const NOT_ALLOWED: &str = "this cluster does not accept tokens over hdfs://; use swebhdfs://, or ask an administrator \
                           to run `doldam admin security allow hadoop-tokens`";

/// Returns the refusal of a client that has not logged in.
pub(super) fn no_credentials(gate: &Gate) -> Exception {
    if kerberos::offer(gate).service.is_some() {
        let message = "this Doldam cluster is secured, and the client has sent neither a Kerberos ticket nor a token \
                       for this address; run `kinit`, and set hadoop.security.authentication to kerberos";
        return Exception::new(class::ACCESS_CONTROL, message);
    }
    let cause = "this Doldam cluster is secured, and the client has no token for this address";
    if gate.role.peek(security::allows_kerberos) == Some(true) {
        let lack = if gate.role.security.kerberos.has_keytab() { NO_PRINCIPAL } else { NO_KEYTAB };
        let message = format!("{cause}; Kerberos is allowed, but {lack}");
        return Exception::new(class::ACCESS_CONTROL, message);
    }
    let message =
        format!("{cause}; {NEW_TOKEN}, or use swebhdfs:// with `doldam admin hadoop-token`");
    Exception::new(class::ACCESS_CONTROL, message)
}

fn starting() -> Exception {
    (&FsError::Unavailable { why: "the namenode is starting".to_owned() }).into()
}

/// Returns the exception for a refused ticket, or for a refused proxy user.
pub(super) fn ticket_refused(refusal: Refusal) -> Exception {
    match refusal {
        Refusal::ByState(status) if status.code() != Code::Unauthenticated => {
            Exception::new(class::AUTHORIZATION, status.message())
        }
        Refusal::Certain(status) | Refusal::ByState(status) => {
            Exception::new(class::ACCESS_CONTROL, status.message())
        }
        Refusal::NoState => starting(),
    }
}

pub(super) fn quality(protection: Protection) -> Quality {
    match protection {
        Protection::Authentication => Quality::Authentication,
        Protection::Integrity => Quality::Integrity,
        Protection::Privacy => Quality::Privacy,
    }
}

/// Returns the logins that a secured namenode offers. A follower fails without metadata or a needed principal, because
/// a client that misses its method or its protection in the offer does not try another namenode.
pub(super) fn offer(gate: &Gate) -> Result<Offer, Exception> {
    let record = gate.role.peek(security::get).flatten();
    let is_ready = record.is_some_and(|record| {
        record.kerberos.is_empty() || gate.role.security.kerberos.service().is_some()
    });
    let may_lag = gate.serving().is_none();
    if !is_ready && may_lag {
        return Err(starting());
    }
    let offer = kerberos::offer(gate);
    Ok(Offer {
        nonce: gate.role.security.seams.random.next_id(),
        qualities: offer.protections.into_iter().map(quality).collect(),
        // Kerberos may be allowed in a part of the log that this member lacks.
        kerberos: if may_lag { gate.role.security.kerberos.service() } else { offer.service },
    })
}

/// Runs `check`. Any member can accept a login, but only the confirmed leader refuses one, because a follower may not
/// know its key, token or rule yet.
pub(super) async fn decide<T>(
    gate: &Gate,
    check: impl Fn() -> Result<T, Exception>,
) -> Result<T, Exception> {
    if let Ok(accepted) = check() {
        return Ok(accepted);
    }
    let confirmed = async {
        let serving = gate.leader().await?;
        let driver = &serving.driver;
        let ticket = driver.ticket();
        let checked = check();
        // The change behind a refusal must be durable, and this term must have lasted beyond the check.
        serving.driver.until_durable().await?;
        driver.confirm(ticket).await.map(|()| checked)
    };
    confirmed.await.map_err(|error: FsError| Exception::from(&error))?
}

/// The kind of a token, as its identifier states it. It only selects the advice in a refusal.
#[derive(Clone, Copy)]
enum Kind {
    Derived,
    Stored,
}

impl Kind {
    fn invalid(self, cause: &str) -> Exception {
        let advice = match self {
            Self::Derived => NEW_TOKEN,
            Self::Stored => "get a new one with a Kerberos login",
        };
        Exception::new(class::INVALID_TOKEN, format!("{cause}; {advice}"))
    }

    fn unknown(self) -> Exception {
        self.invalid(match self {
            Self::Derived => UNKNOWN,
            Self::Stored => NOT_STORED,
        })
    }

    fn refused(self, refusal: Refusal) -> Exception {
        match refusal {
            Refusal::Certain(status) | Refusal::ByState(status) => self.invalid(status.message()),
            Refusal::NoState => starting(),
        }
    }
}

/// What a connection has proved.
enum Credential {
    Token(AccessKey, Kind),
    Ticket { identity: Identity, do_as: Option<String> },
}

/// Returns the last time at which a ticket is accepted.
fn end_ms(identity: &Identity) -> u64 {
    identity.expires_ms.saturating_add(SKEW_MS_MAX)
}

impl Credential {
    fn check(&self, gate: &Gate, peer: &str) -> Result<(Caller, PresentedKey), Exception> {
        let (caller, key) = match self {
            Self::Token(key, kind) => {
                let known = KnownKey::find(gate, key).map_err(|refusal| kind.refused(refusal))?;
                let known = known.ok_or_else(|| kind.unknown())?;
                let key = known.presented();
                (known.admit(gate).map_err(|refusal| kind.refused(refusal))?.caller, key)
            }
            Self::Ticket { identity, do_as } => {
                let principal = identity.client.as_str();
                let expires_ms = end_ms(identity);
                if expires_ms < gate.role.security.seams.clock.wall_ms() {
                    let why = format!("the Kerberos ticket of {principal} has expired");
                    return Err(Exception::new(class::ACCESS_CONTROL, why));
                }
                let admitted = kerberos::admit_ticket(gate, principal, do_as.as_deref(), peer);
                let (caller, mut key) = admitted.map_err(ticket_refused)?;
                key.derivation =
                    key.derivation.map(|derivation| Derivation { expires_ms, ..derivation });
                (caller, key)
            }
        };
        if key.derivation.is_none_or(|derivation| !derivation.allows_hadoop_tokens) {
            return Err(Exception::new(class::ACCESS_CONTROL, NOT_ALLOWED));
        }
        Ok((caller, key))
    }
}

/// The token or the ticket with which a connection has logged in.
pub(super) struct Login {
    /// The effective user at the time of the login.
    pub(super) caller: Caller,
    credential: Credential,
    /// The credential key at the time of a login with a ticket. The thief of a keytab can choose a ticket's expiry, so
    /// a rotation must end the connection too.
    signer: Option<blake3::Hash>,
    quality: Quality,
    peer: Arc<str>,
    /// The last origin of a ticket's call, and the version of the security records that it was checked against.
    checked: Mutex<Option<(Arc<()>, Arc<Origin>)>>,
}

fn signer_of(key: &PresentedKey) -> Option<blake3::Hash> {
    key.kerberos.as_ref()?.signer
}

impl Login {
    fn new(
        gate: &Gate,
        credential: Credential,
        quality: Quality,
        peer: &Arc<str>,
    ) -> Result<Self, Exception> {
        let (caller, key) = credential.check(gate, peer)?;
        let (signer, peer) = (signer_of(&key), Arc::clone(peer));
        Ok(Self { caller, credential, signer, quality, peer, checked: Mutex::default() })
    }

    /// Logs in the client with `identity`, who has named `do_as` in the connection context.
    pub(super) fn of_ticket(
        gate: &Gate,
        identity: &Identity,
        do_as: Option<&str>,
        quality: Quality,
        peer: &Arc<str>,
    ) -> Result<Self, Exception> {
        let do_as = do_as.map(str::to_owned);
        Self::new(gate, Credential::Ticket { identity: identity.clone(), do_as }, quality, peer)
    }

    /// Refuses a proxy user whose rule depends on groups that the other user lacks. Each call checks that too, but the
    /// connection would already count towards that user's share.
    pub(super) async fn check_proxy(self, gate: &Gate) -> Result<Self, Exception> {
        let Some(serving) = gate.serving() else { return Ok(self) };
        let origin = self.origin(gate)?;
        let checked = serving.callers.check_proxy(origin.key.as_ref()).await;
        if let Err(cause @ FsError::NotAllowed { .. }) = checked {
            return decide(gate, || Err(Exception::new(class::AUTHORIZATION, cause.to_string())))
                .await;
        }
        Ok(self)
    }

    /// Returns the origin of a call, with the user's current groups.
    ///
    /// If the login is no longer valid, the client is told to retry, and so logs in again. It may have newer
    /// credentials by now, and only the leader may refuse it.
    pub(super) fn origin(&self, gate: &Gate) -> Result<Arc<Origin>, Exception> {
        // The check of a ticket depends only on its expiry and on the security records.
        let version = match &self.credential {
            Credential::Ticket { identity, .. }
                if gate.role.security.seams.clock.wall_ms() <= end_ms(identity) =>
            {
                gate.role.peek(|tables| Ok(tables.security_version().cloned())).flatten()
            }
            Credential::Ticket { .. } | Credential::Token(..) => None,
        };
        if let Some((version, (checked, origin))) =
            version.as_ref().zip(self.checked.lock().as_ref())
            && Arc::ptr_eq(version, checked)
        {
            return Ok(Arc::clone(origin));
        }
        let origin = Arc::new(self.check_again(gate)?);
        *self.checked.lock() = version.map(|version| (version, Arc::clone(&origin)));
        Ok(origin)
    }

    fn check_again(&self, gate: &Gate) -> Result<Origin, Exception> {
        let checked = self.credential.check(gate, &self.peer);
        let (caller, key) =
            checked.map_err(|refusal| Exception::new(class::RETRIABLE, refusal.message))?;
        if caller.user != self.caller.user {
            return Err(Exception::new(class::RETRIABLE, "the principal now maps to another user"));
        }
        if signer_of(&key) != self.signer {
            return Err(Exception::new(class::RETRIABLE, "the credential key was rotated"));
        }
        let is_own = |offered| quality(offered) == self.quality;
        if self.quality != Quality::Privacy
            && !kerberos::offer(gate).protections.into_iter().any(is_own)
        {
            let why = "the cluster no longer offers this hadoop.rpc.protection";
            return Err(Exception::new(class::RETRIABLE, why));
        }
        Ok(Origin {
            user: caller.user.clone(),
            caller: Some(caller),
            key: Some(key),
            is_hadoop_login: true,
            client: self.peer.to_string(),
            ..Origin::default()
        })
    }
}

/// A login with a token that is waiting to be checked.
pub(super) struct Attempt {
    identifier: Vec<u8>,
    claim: Claim,
    kind: Kind,
    response: Response,
    nonce: Nonce,
}

impl Attempt {
    /// Parses a client's response to the challenge in `offer`.
    pub(super) fn parse(response: &[u8], offer: &Offer) -> Result<Self, Exception> {
        let response = Response::parse_among(response, &offer.qualities)?;
        let identifier = response.token_identifier().unwrap_or_default();
        let (claim, details) = delegation::decode_identifier(&identifier).ok_or_else(|| {
            let expected = if offer.kerberos.is_some() { Kind::Stored } else { Kind::Derived };
            expected.invalid("the token is not one of Doldam")
        })?;
        let is_derived = identifier == delegation::identifier(&claim, details.issued_ms);
        let kind = if is_derived { Kind::Derived } else { Kind::Stored };
        Ok(Self { identifier, claim, kind, response, nonce: offer.nonce })
    }

    /// Returns the user and the key that the client names, for the audit log.
    pub(super) fn presented(&self) -> PresentedKey {
        let mut hash = [0; 32];
        hash[..self.claim.key_id.len()].copy_from_slice(&self.claim.key_id);
        PresentedKey {
            user: self.claim.user.clone(),
            hash: hash.into(),
            derivation: None,
            is_session: false,
            kerberos: None,
        }
    }

    /// Checks the login against this member's metadata.
    pub(super) fn check(
        &self,
        gate: &Gate,
        peer: &Arc<str>,
    ) -> Result<(Login, Session), Exception> {
        let derived =
            KnownKey::derive(gate, &self.claim).map_err(|refusal| self.kind.refused(refusal))?;
        let (key, _) = derived.ok_or_else(|| self.kind.unknown())?;
        let session =
            self.response.verify(&self.nonce, &delegation::password(&key, &self.identifier));
        let session = session.ok_or_else(|| self.kind.unknown())?;
        Ok((
            Login::new(gate, Credential::Token(key, self.kind), self.response.quality, peer)?,
            session,
        ))
    }
}
