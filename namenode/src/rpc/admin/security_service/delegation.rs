//! Issues, renews and cancels delegation tokens.

use std::sync::Arc;

use bytes::Bytes;
use doldam_proto::FsError;
use doldam_proto::security::AccessKey;
use doldam_proto::security::derived_key::{Claim, KEY_ID_BYTES};
use doldam_proto::wire::kerberos_command::Change;
use doldam_proto::wire::{AddToken, TokenChange, TokenRecord};

use super::Logins;
use super::{LOGIN_ENDED, invalid, no_state};
use crate::callers::{KerberosUser, PresentedKey, Proof};
use crate::engine::namespace::security::kerberos::{NOT_ALLOWED, UNKNOWN_TOKEN};
use crate::engine::records::tokens;
use crate::rpc::entry::guard::{KnownKey, token_key};
use crate::security::kerberos::commit;
use crate::security::kerberos::policy::Policy;

fn refuse(why: impl Into<String>) -> FsError {
    FsError::NotAllowed { path: "delegation token".to_owned(), why: why.into(), cause: None }
}

/// Checks that `key` is a Kerberos login. If a token sufficed, its holder could keep access forever.
fn logged_in<'a>(
    key: Option<&'a PresentedKey>,
    done: &str,
) -> Result<(&'a PresentedKey, &'a KerberosUser), FsError> {
    key.filter(|key| key.is_kerberos_login())
        .and_then(|key| Some((key, key.kerberos.as_deref()?)))
        .ok_or_else(|| {
            refuse(format!("a delegation token can be {done} only with a Kerberos login"))
        })
}

impl Logins {
    /// Returns the policy, or `None` if Kerberos is not allowed.
    pub(super) async fn kerberos_policy(&self) -> Result<Option<Arc<Policy>>, FsError> {
        let kerberos = &self.role.security.kerberos;
        self.driver.read(|tables| Ok(kerberos.policy(tables)?)).await
    }

    /// Stores a token for the caller who presented `key`. `renewer` is a user, a principal, or empty.
    pub(in crate::rpc) async fn get_delegation_token(
        &self,
        key: Option<&PresentedKey>,
        renewer: &str,
    ) -> Result<(TokenRecord, AccessKey), FsError> {
        let (key, login) = logged_in(key, "issued")?;
        let owner = key.user.as_str();
        let policy = self.kerberos_policy().await?.ok_or_else(|| refuse(NOT_ALLOWED))?;
        let renewer = match renewer {
            "" => String::new(),
            name => policy.short_name(name).map_err(|bad| invalid("renewer", &bad.to_string()))?,
        };
        let issued_ms = self.seams.clock.wall_ms();
        let max_ms = issued_ms + policy.settings.token_max_lifetime_ms;
        let token = TokenRecord {
            owner: owner.to_owned(),
            id: Bytes::copy_from_slice(&self.seams.random.next_id()[..KEY_ID_BYTES]),
            principal: login.principal.clone(),
            real_user: login.real_user.clone().unwrap_or_default(),
            renewer,
            issued_ms,
            expires_ms: max_ms.min(issued_ms + policy.settings.token_renew_interval_ms),
            max_ms,
            salt: self.seams.random.next_u64(),
            ..TokenRecord::default()
        };
        let issued = token_key(&self.signer_for(key, &self.secrets_for_tokens().await?)?, &token);
        let command = AddToken { token: Some(token.clone()), authenticator: None };
        commit(&self.driver, Change::AddToken(command)).await?;
        if login.proof == Proof::LoginKey {
            // A client can delay its request after the guard has checked it, and so outlast the deletion of all of its
            // tokens. Any later deletion includes the new token.
            let current =
                KnownKey::with_id(&self.gate, owner, &key.hash.as_bytes()[..KEY_ID_BYTES]);
            if current
                .map_err(|_| no_state())?
                .is_none_or(|known| known.presented().hash != key.hash)
            {
                return Err(refuse(LOGIN_ENDED));
            }
        }
        Ok((token, issued))
    }

    /// Returns the record of a genuine delegation token.
    async fn delegation_token(&self, token: &AccessKey) -> Result<TokenRecord, FsError> {
        let signer = self.credential_key().await?;
        let id = Claim::of(token).key_id;
        let stored = self.driver.read(|tables| Ok(tokens::get(tables, &token.user, &id)?)).await?;
        stored
            .filter(|record| !record.is_sign_in && token_key(&signer, record) == *token)
            .ok_or_else(|| invalid("token", UNKNOWN_TOKEN))
    }

    /// Renews `token` for the caller who presented `key`, and returns its new expiry.
    pub(in crate::rpc) async fn renew_delegation_token(
        &self,
        key: Option<&PresentedKey>,
        token: &AccessKey,
    ) -> Result<u64, FsError> {
        let user = logged_in(key, "renewed")?.0.user.as_str();
        let TokenRecord { owner, id, renewer, .. } = self.delegation_token(token).await?;
        if renewer.is_empty() {
            return Err(refuse(format!(
                "{user} cannot renew this token, because it has no renewer"
            )));
        }
        if renewer != user {
            return Err(refuse(format!(
                "{user} cannot renew this token, because its renewer is {renewer}"
            )));
        }
        commit(&self.driver, Change::RenewToken(TokenChange { owner, id })).await?;
        Ok(self.delegation_token(token).await?.expires_ms)
    }

    /// Cancels `token` for the caller who presented `key`.
    pub(in crate::rpc) async fn cancel_delegation_token(
        &self,
        key: Option<&PresentedKey>,
        token: &AccessKey,
    ) -> Result<(), FsError> {
        let user = &key
            .ok_or_else(|| refuse("a delegation token can be cancelled only after a login"))?
            .user;
        let TokenRecord { owner, id, renewer, .. } = self.delegation_token(token).await?;
        if ![&owner, &renewer].contains(&user) {
            return Err(refuse(format!(
                "{user} cannot cancel this token; only its owner or renewer can"
            )));
        }
        commit(&self.driver, Change::CancelToken(TokenChange { owner, id })).await
    }
}
