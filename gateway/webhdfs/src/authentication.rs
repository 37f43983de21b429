//! Determines the user of a WebHDFS request: the owner of its access key on a secured cluster, and otherwise the user
//! named in its parameters.

use axum::http::StatusCode;
use axum::http::request::Parts;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use doldam_client::Client;
use doldam_hadoop::delegation;
use doldam_hadoop::exception::class;
use doldam_web::Web;
use doldam_web::gateway::{BeyondShare, Caller};

use crate::JAVA_CLIENT_HEADER;
use crate::error::Error;
use crate::parameters::Parameters;

const NEW_TOKEN: &str = "create a token file with `doldam admin hadoop-token`, and name it in \
                         HADOOP_TOKEN_FILE_LOCATION";

/// Checks the credentials of `request`, which may be in its `delegation` parameter.
pub(crate) async fn authenticate(web: &Web, request: &mut Parts) -> Result<(), Error> {
    let parameters = Parameters::parse(request.uri.query().unwrap_or_default()).ok();
    let token = parameters.as_ref().and_then(|parameters| parameters.text("delegation"));
    let bytes = token.and_then(|token| URL_SAFE_NO_PAD.decode(token.trim_end_matches('=')).ok());
    let key = bytes.and_then(|bytes| delegation::access_key(&bytes));
    let is_malformed = token.is_some() && key.is_none();
    match web.authenticate(request, key).await {
        Ok(()) => Ok(()),
        // Report an invalid token instead of status 401, because Hadoop's client hides the body of a 401 response.
        Err(error) if error.status == StatusCode::UNAUTHORIZED && token.is_some() => {
            let cause = if is_malformed { "the token is not one of Doldam" } else { &error.error };
            Err(Error::new(class::INVALID_TOKEN, format!("{cause}; {NEW_TOKEN}")))
        }
        Err(error)
            if error.status == StatusCode::UNAUTHORIZED
                && request.headers.contains_key(JAVA_CLIENT_HEADER) =>
        {
            let cause = "this cluster is secured, and the client has no token for this address";
            Err(Error::new(class::ACCESS_CONTROL, format!("{cause}; {NEW_TOKEN}")))
        }
        Err(error) if request.extensions.get::<BeyondShare>().is_some() => Err(error.into()),
        Err(error) if error.status == StatusCode::SERVICE_UNAVAILABLE => {
            Err(Error::without_leader(&error, false))
        }
        Err(error) => Err(error.into()),
    }
}

/// Returns the user of `request`, and a client that acts as that user. `client` is the gateway's client for the
/// request.
pub(crate) fn act_as(
    client: &Client,
    request: &Parts,
    parameters: &Parameters,
) -> Result<(String, Client), Error> {
    if let Some(Caller { key, .. }) = request.extensions.get() {
        // WebHDFS clients send `user.name` even when they authenticate, so ignore it. Only `doas` is a request to act
        // as another user.
        if let Some(other) = parameters.text("doas").filter(|other| *other != key.user) {
            let message = format!("{} cannot act as {other}; use a key of that user", key.user);
            return Err(Error::new(class::ACCESS_CONTROL, message));
        }
        return Ok((key.user.clone(), client.clone()));
    }
    let user = match parameters
        .text("doas")
        .or_else(|| parameters.text("user.name"))
        .or_else(|| parameters.text("ugi"))
    {
        Some(user) => user.to_owned(),
        // A caller with a delegation token expects the token to identify its user. Refuse the request instead of
        // running it as the server's user.
        None if parameters.text("delegation").is_some() => {
            let message = "this cluster issues no delegation tokens; pass user.name instead";
            return Err(Error::new(class::INVALID_TOKEN, message));
        }
        None => client.config().user.clone().unwrap_or_else(doldam_runtime::user::system_user),
    };
    if let Some(only) = client.config().user.as_ref().filter(|only| **only != user) {
        let message = format!("this server was started with --user, so user.name must be {only}");
        return Err(Error::new(class::ACCESS_CONTROL, message));
    }
    let client = client.acting_as(&user)?;
    Ok((user, client))
}
