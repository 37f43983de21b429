//! Holds what sign-ins need, and derives keys from the credential key.

use std::sync::Arc;
use std::time::Duration;

use doldam_proto::FsError;
use doldam_proto::security::Secret;
use doldam_proto::security::derived_key::Claim;
use doldam_proto::wire;
use doldam_runtime::Seams;

use super::{LOGIN_ENDED, TOKEN_LIFETIME_MAX};
use crate::audit::AuditLog;
use crate::callers::{Callers, PresentedKey, User};
use crate::driver::Driver;
use crate::role::Role;
use crate::rpc::responder::Responder;
use crate::rpc::{Gate, Leader};
use crate::security::authority;

/// Checks sign-ins, and issues keys, sessions and delegation tokens.
pub(in crate::rpc) struct Logins {
    pub(super) driver: Driver,
    pub(super) seams: Seams,
    pub(super) role: Arc<Role>,
    pub(super) gate: Arc<Gate>,
    pub(super) callers: Arc<Callers>,
    pub(super) audit: Option<Arc<AuditLog>>,
    pub(super) responder: Arc<Responder>,
}

impl Logins {
    pub(in crate::rpc) fn new(leader: &Leader, responder: &Arc<Responder>) -> Self {
        Self {
            driver: leader.driver.clone(),
            seams: leader.seams.clone(),
            role: Arc::clone(&leader.role),
            gate: Arc::clone(&leader.gate),
            callers: Arc::clone(&leader.callers),
            audit: leader.audit.clone(),
            responder: Arc::clone(responder),
        }
    }

    /// Returns the cluster's secrets, if they include the credential key.
    pub(super) async fn secrets_for_tokens(&self) -> Result<wire::Secrets, FsError> {
        let secrets = self.role.security.record(&self.driver).await?.secrets;
        let why = "the leader has not created the credential key yet".to_owned();
        secrets
            .filter(|secrets| secrets.credential_key.is_some())
            .ok_or(FsError::Unavailable { why })
    }

    /// Returns the credential key, to sign new credentials for the caller who presented `key`.
    ///
    /// A client can delay its request after the guard has checked it. That must not carry a login past a rotation.
    pub(super) fn signer_for(
        &self,
        key: &PresentedKey,
        secrets: &wire::Secrets,
    ) -> Result<Secret, FsError> {
        let signer = authority::credential_key(&self.role.security.keyring, secrets)?
            .expect("the secrets include it");
        if key
            .kerberos
            .as_ref()
            .and_then(|login| login.signer)
            .is_some_and(|hash| hash != signer.hash())
        {
            let path = format!("user {}", key.user);
            return Err(FsError::NotAllowed { path, why: LOGIN_ENDED.to_owned(), cause: None });
        }
        Ok(signer)
    }

    pub(in crate::rpc) async fn derive_key(
        &self,
        user: User,
        key: PresentedKey,
        lifetime: Duration,
    ) -> Result<wire::DeriveKeyResponse, FsError> {
        if lifetime.is_zero() || lifetime > TOKEN_LIFETIME_MAX {
            let why = "must be from 1ms to 366d".to_owned();
            return Err(FsError::InvalidArgument { field: "lifetime".to_owned(), why });
        }
        let secrets = self.secrets_for_tokens().await?;
        let signer = self.signer_for(&key, &secrets)?;
        let mut expires_ms = self.seams.clock.wall_ms() + lifetime.as_millis() as u64;
        if user.key_expires_ms != 0 {
            expires_ms = expires_ms.min(user.key_expires_ms);
        }
        let hash = key.hash.as_bytes();
        let claim = Claim::new(key.user, std::array::from_fn(|index| hash[index]), expires_ms);
        let secret = claim.sign(&signer, hash).secret.0.to_vec().into();
        Ok(wire::DeriveKeyResponse {
            secret,
            expires_ms,
            allows_hadoop_tokens: secrets.allows_hadoop_tokens,
        })
    }
}
