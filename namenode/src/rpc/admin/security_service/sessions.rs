//! Starts and ends the sessions of the web UI.

use std::time::Duration;

use doldam_proto::security::derived_key::KEY_ID_BYTES;
use doldam_proto::wire::kerberos_command::Change as KerberosChange;
use doldam_proto::wire::security_command::Change;
use doldam_proto::{FsError, wire};
use tonic::Request;

use super::Logins;
use super::checked;
use crate::callers::PresentedKey;
use crate::security::kerberos;

/// Fails if a session requests a change other than revoking a key, because it could gain access that outlasts it.
/// A Kerberos sign-in cannot revoke keys either, or whoever controls the KDC could lock the administrators out.
pub(super) fn check_change(request: &Request<wire::ManageRequest>) -> Result<(), FsError> {
    let is_revocation =
        matches!(request.get_ref().change, Some(wire::manage_request::Change::RevokeKey(_)));
    match request.extensions().get::<PresentedKey>() {
        Some(key) if key.kerberos.is_some() || (key.is_session && !is_revocation) => {
            Err(FsError::NotAllowed {
                path: format!("user {}", key.user),
                why: format!(
                    "a {} cannot make this change; use an access key",
                    if key.kerberos.is_some() { "Kerberos sign-in" } else { "session" }
                ),
                cause: None,
            })
        }
        _ => Ok(()),
    }
}

impl Logins {
    /// Starts a session of the caller's access key, or ends it if `lifetime` is zero.
    pub(super) async fn set_session(
        &self,
        request: Request<wire::SessionRequest>,
        lifetime: Duration,
    ) -> Result<wire::SessionResponse, FsError> {
        let key: PresentedKey = checked(&request)?;
        // The guard lets a Kerberos sign-in only end itself.
        if key.kerberos.is_some() {
            let id = key.hash.as_bytes()[..KEY_ID_BYTES].to_vec().into();
            let change = KerberosChange::CancelToken(wire::TokenChange { owner: key.user, id });
            kerberos::commit(&self.driver, change).await?;
            return Ok(wire::SessionResponse {});
        }
        let hash = request.into_inner().hash;
        if hash.len() != blake3::OUT_LEN {
            let why = "must have 32 bytes".to_owned();
            return Err(FsError::InvalidArgument { field: "hash".to_owned(), why });
        }
        let change = Change::SetSession(wire::SetSession {
            user: key.user,
            key_hash: key.hash.as_bytes().to_vec().into(),
            hash,
            lifetime_ms: lifetime.as_millis() as u64,
        });
        let security = &self.role.security;
        security.commit(&self.driver, None, change).await?;
        Ok(wire::SessionResponse {})
    }
}
