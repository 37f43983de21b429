//! Issues S3 credentials, and exchanges the signature of an S3 request for a derived key.
//!
//! A gateway cannot fetch secrets. It can only act for a user whose recent signature it has seen.

use std::time::Duration;

use doldam_proto::error::status::unauthenticated;
use doldam_proto::security::derived_key::Claim;
use doldam_proto::security::s3_key::S3KeyId;
use doldam_proto::{FsError, wire};
use doldam_runtime::security::signature::{Verdict, verify};
use tonic::{Extensions, Request, Response, Status};

use crate::callers::PresentedKey;
use crate::engine::features::Level;
use crate::engine::records::security;
use crate::metrics::Method;
use crate::rpc::Context;
use crate::rpc::entry::guard::{KnownKey, Refusal};
use crate::security::authority;

/// How long a gateway may act for a user after a signature. One upload or download must end within this time.
const SESSION_LIFETIME: Duration = Duration::from_hours(24);
/// A session's expiry is a multiple of this, so that a gateway gets the same key for consecutive requests.
const SESSION_STEP: Duration = Duration::from_mins(10);

/// The result of checking a signature.
enum SignIn {
    Genuine(wire::SignInResponse),
    WrongSignature,
    Refused(Status),
}

impl Context {
    async fn credential_key(&self) -> Result<doldam_proto::security::Secret, FsError> {
        self.driver.require_level(Level::Object, "S3")?;
        let secrets = self.secrets_for_tokens().await?;
        Ok(authority::credential_key(&self.gate.role.security.keyring, &secrets)?
            .expect("the secrets include it"))
    }

    pub(super) async fn s3_key(&self, key: PresentedKey) -> Result<wire::S3KeyResponse, FsError> {
        let hash = key.hash.as_bytes();
        let id = S3KeyId::new(key.user, std::array::from_fn(|index| hash[index]));
        let secret_access_key = id.secret(&self.credential_key().await?, hash);
        Ok(wire::S3KeyResponse { access_key_id: id.text(), secret_access_key })
    }

    /// Handles `SignIn`, and audits it as a call of the user whose key it names.
    pub(super) async fn sign_in(
        &self,
        request: Request<wire::SignInRequest>,
    ) -> Result<Response<wire::SignInResponse>, Status> {
        let (metadata, mut extensions, request) = request.into_parts();
        let checked =
            self.answer(Method::SignIn, self.check_signature(&request, &mut extensions)).await;
        let (result, failure) = match checked.map(Response::into_inner) {
            Ok(SignIn::Genuine(response)) => (Ok(response), None),
            Ok(SignIn::WrongSignature) => {
                (Ok(wire::SignInResponse::default()), Some(unauthenticated("wrong signature")))
            }
            Ok(SignIn::Refused(status)) | Err(status) => (Err(status.clone()), Some(status)),
        };
        if failure.as_ref().is_some_and(|status| status.code() == tonic::Code::Unauthenticated) {
            self.gate.role.security.refusals.inc();
        }
        if let Some(audit) = &self.audit {
            audit.end(audit.begin(Method::SignIn, &metadata, &extensions, &[]), failure.as_ref());
        }
        result.map(Response::new)
    }

    /// Checks a signature, and adds the key and the user that it proves to `audited`.
    async fn check_signature(
        &self,
        request: &wire::SignInRequest,
        audited: &mut Extensions,
    ) -> Result<SignIn, FsError> {
        if request.string_to_sign.is_empty() {
            let (field, why) = ("string_to_sign".to_owned(), "is empty".to_owned());
            return Err(FsError::InvalidArgument { field, why });
        }
        let unknown =
            || Ok(SignIn::Refused(unauthenticated("the access key is unknown or was revoked")));
        let Some(id) = S3KeyId::parse(&request.access_key_id) else { return unknown() };
        let signer = self.credential_key().await?;
        let user = self.driver.read(|tables| Ok(security::user(tables, &id.user)?)).await?;
        let Some(key) = user.and_then(|user| KnownKey::with_id(user, &id.key_id)) else {
            return unknown();
        };
        let (hash, now_ms) = (key.presented().hash, self.seams.clock.wall_ms());
        audited.insert(key.presented());
        let secret = id.secret(&signer, hash.as_bytes());
        let Verdict::Genuine(signing_key) =
            verify(&secret, &request.string_to_sign, &request.signature, now_ms)
        else {
            return Ok(SignIn::WrongSignature);
        };
        match key.admit(&self.gate) {
            Ok(user) => drop(audited.insert(user)),
            Err(Refusal::ByState(status) | Refusal::Certain(status)) => {
                return Ok(SignIn::Refused(status));
            }
            Err(Refusal::NoState) => return unknown(),
        }
        let expires_ms = (now_ms + SESSION_LIFETIME.as_millis() as u64)
            .next_multiple_of(SESSION_STEP.as_millis() as u64);
        let session = Claim::new(id.user, id.key_id, expires_ms).sign(&signer, hash.as_bytes());
        Ok(SignIn::Genuine(wire::SignInResponse {
            session_secret: session.secret.0.to_vec().into(),
            signing_key: signing_key.map(|key| key.expose().to_vec().into()).unwrap_or_default(),
        }))
    }
}
