//! The operations on delegation tokens, and a token's form in URLs.

use axum::http::request::Parts;
use axum::response::Response;
use data_encoding::BASE64URL_NOPAD;
use doldam_hadoop::delegation::{self, Scheme};
use doldam_hadoop::exception::class;
use doldam_hadoop::wire;
use doldam_proto::security::AccessKey;
use doldam_web::gateway::Caller;
use serde_json::{Value, json};

use crate::Call;
use crate::error::Error;
use crate::json::{empty, respond};
use crate::parameters::Parameters;

pub(crate) fn from_url(text: &str) -> Option<Vec<u8>> {
    BASE64URL_NOPAD.decode(text.trim_end_matches('=').as_bytes()).ok()
}

/// Returns the `delegation` parameter that carries `key`.
pub(crate) fn for_url(key: &AccessKey) -> String {
    BASE64URL_NOPAD.encode(&delegation::token(key, Scheme::Swebhdfs, "", 0))
}

/// Whether `request` names an operation on tokens. A read-only server allows them, because jobs that read need them.
pub(crate) fn is_named_by(request: &Parts) -> bool {
    let parameters = Parameters::parse(request.uri.query().unwrap_or_default());
    let is_on_token = |op: &str| op.to_ascii_uppercase().ends_with("DELEGATIONTOKEN");
    parameters.is_ok_and(|parameters| parameters.text("op").is_some_and(is_on_token))
}

fn is_secured(call: &Call<'_>) -> bool {
    call.parts.extensions.get::<Caller>().is_some()
}

/// Issues a token for a Kerberos login. As in HDFS, the default renewer is the caller.
pub(crate) async fn get(call: &Call<'_>) -> Result<Value, Error> {
    if !is_secured(call) {
        return Ok(json!({"Token": null}));
    }
    let renewer = call.parameters.text("renewer").unwrap_or(&call.user).to_owned();
    let response: wire::GetTokenResponse =
        call.change("getDelegationToken", wire::GetTokenRequest { renewer }).await?;
    let Some(mut token) = response.token else { return Ok(json!({"Token": null})) };
    if let Some(kind) = call.parameters.text("kind") {
        // A token for Hadoop RPC has another password.
        let key = delegation::access_key(&delegation::encode(&token));
        if let Some(key) = key.filter(|_| kind == "HDFS_DELEGATION_TOKEN") {
            token.password = delegation::password(&key, &token.identifier).to_vec().into();
        }
        kind.clone_into(&mut token.kind);
    }
    call.parameters.text("service").unwrap_or_default().clone_into(&mut token.service);
    Ok(json!({"Token": {"urlString": BASE64URL_NOPAD.encode(&delegation::encode(&token))}}))
}

pub(crate) async fn renew(call: &Call<'_>, op: &str) -> Result<Response, Error> {
    let response: wire::RenewTokenResponse =
        call.change("renewDelegationToken", request(call, op)?).await?;
    Ok(respond(json!({"long": response.expires_ms})))
}

pub(crate) async fn cancel(call: &Call<'_>, op: &str) -> Result<Response, Error> {
    call.change("cancelDelegationToken", request(call, op)?).await.map(empty)
}

fn request(call: &Call<'_>, op: &str) -> Result<wire::TokenRequest, Error> {
    if !is_secured(call) {
        return Err(Error::unsupported(op, "only a Kerberos login has delegation tokens"));
    }
    let token = from_url(call.parameters.required("token")?).and_then(|it| delegation::decode(&it));
    let malformed = || Error::new(class::INVALID_TOKEN, "the parameter `token` is not a token");
    Ok(wire::TokenRequest { token: token.ok_or_else(malformed)? })
}
