//! Gets, renews and cancels stored delegation tokens.
//!
//! YARN acts on the class of a refusal. `InvalidToken` means that the token is permanently gone, so only a confirmed
//! leader reports it. A caller who may not do something gets `AccessControlException`.

use data_encoding::HEXLOWER;
use doldam_hadoop::delegation::{self, Details, Scheme};
use doldam_hadoop::exception::class;
use doldam_hadoop::wire;
use doldam_proto::FsError;
use doldam_proto::security::AccessKey;
use doldam_proto::security::derived_key::Claim;

use super::login::NOT_STORED;
use super::{Invocation, Refusal, Reply, invalid};
use crate::rpc::entry::guard::{self, KnownKey};

fn refusal(cause: FsError) -> Refusal {
    match &cause {
        FsError::InvalidArgument { field, .. } if field == "token" => {
            Refusal::of_class(class::INVALID_TOKEN, cause)
        }
        FsError::NotAllowed { .. } => Refusal::of_class(class::ACCESS_CONTROL, cause),
        _ => cause.into(),
    }
}

impl Invocation<'_> {
    pub(super) async fn get_token(
        &self,
        request: wire::GetTokenRequest,
    ) -> Reply<wire::GetTokenResponse> {
        // As with HDFS without Kerberos, the job then runs with the credentials that it has.
        if self.key.is_none_or(|key| key.kerberos.is_none()) {
            return Ok(wire::GetTokenResponse { token: None });
        }
        let issued = self.context.logins.get_delegation_token(self.key, &request.renewer).await;
        let (record, key) = issued.map_err(refusal)?;
        self.note_subject(&Claim::of(&key));
        let details = Details {
            renewer: record.renewer,
            real_user: record.real_user,
            issued_ms: record.issued_ms,
        };
        let scheme = if self.login.is_some() { Scheme::Hdfs } else { Scheme::Swebhdfs };
        Ok(wire::GetTokenResponse { token: Some(delegation::stored_token(&key, &details, scheme)) })
    }

    pub(super) async fn renew_token(
        &self,
        request: wire::TokenRequest,
    ) -> Reply<wire::RenewTokenResponse> {
        let token = self.key_of(&request.token).await.map_err(refusal)?;
        let renewed = self.context.logins.renew_delegation_token(self.key, &token).await;
        Ok(wire::RenewTokenResponse { expires_ms: renewed.map_err(refusal)? })
    }

    pub(super) async fn cancel_token(&self, request: wire::TokenRequest) -> Reply<wire::Empty> {
        let token = self.key_of(&request.token).await.map_err(refusal)?;
        self.context.logins.cancel_delegation_token(self.key, &token).await.map_err(refusal)?;
        Ok(wire::Empty {})
    }

    /// Returns the key of a genuine token.
    async fn key_of(&self, token: &wire::Token) -> Result<AccessKey, FsError> {
        let claim = delegation::claim_of(&token.identifier)
            .ok_or_else(|| invalid("token", "the token is not one of Doldam"))?;
        self.note_subject(&claim);
        match KnownKey::derive(&self.context.gate, &claim) {
            Ok(Some((key, _))) if delegation::is_of(token, &key) => Ok(key),
            Err(guard::Refusal::NoState) => {
                Err(FsError::Unavailable { why: "the namenode is starting".to_owned() })
            }
            _ => {
                // Wait until the cancellation that may have caused this is durable.
                self.context.driver.until_durable().await?;
                Err(invalid("token", NOT_STORED))
            }
        }
    }

    fn note_subject(&self, claim: &Claim) {
        let id = HEXLOWER.encode(&claim.key_id);
        self.subject.get_or_init(|| vec![claim.user.clone(), id]);
    }
}
