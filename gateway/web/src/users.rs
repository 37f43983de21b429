//! `/api/users` and `/api/keys`: the users of a secured cluster, and their access keys.
//!
//! These routes make the same calls as the CLI, with the caller's key, so the namenode authorizes and audits them.

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use axum::http::request::Parts;
use doldam_client::Client;
use doldam_client::security::User;
use doldam_runtime::config::HumanDuration;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::authentication::{Caller, has_key_in_header};
use crate::error::{HttpError, bad_request};
use crate::selection::{Order, Page, PageOptions, Selection};
use crate::{Web, query};

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct NewKey {
    user: String,
    expires_in: Option<String>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct OldKey {
    user: String,
    id: String,
}

/// Returns the authenticated user, unless this server cannot serve the request.
fn caller<'a>(web: &Web, parts: &'a Parts) -> Result<&'a Caller, HttpError> {
    if web.read_only && !parts.method.is_safe() {
        return Err(HttpError::read_only(&parts.method));
    }
    parts.extensions.get().ok_or_else(|| {
        bad_request("there are no users: the cluster is not secured, or the request is not HTTPS")
    })
}

/// Responds to `GET /api/users`, in order of the names.
pub(crate) async fn list(
    State(web): State<Web>,
    parts: Parts,
) -> Result<Json<Page<User>>, HttpError> {
    caller(&web, &parts)?;
    let PageOptions { filter, after, limit } = query(&parts)?;
    let list = async {
        let mut selection = Selection::new(Order::Asc, &filter, &after, limit)?;
        let _turn = web.scan(&parts).await?;
        let client = web.client_for(&parts).await?;
        let mut name = String::new();
        loop {
            let users = client.list_users(&name).await?;
            if users.is_empty() {
                return Ok(Json(selection.finish()));
            }
            for user in users {
                name.clone_from(&user.name);
                selection.offer((String::new(), name.clone()), &name, user)?;
            }
        }
    };
    web.shared.outage.read(&web, Box::pin(list)).await
}

/// Fails unless the user exists, because a key for a mistyped name would create a user.
async fn require_user(client: &Client, name: &str) -> Result<(), HttpError> {
    let mut after = name.to_owned();
    after.pop();
    while after.as_str() < name {
        let mut users = client.list_users(&after).await?;
        if users.iter().any(|user| user.name == name) {
            return Ok(());
        }
        let Some(last) = users.pop() else { break };
        after = last.name;
    }
    let next_step = "check the name, or create the user with `doldam admin user create`";
    Err(HttpError::new(StatusCode::NOT_FOUND, format!("user {name}: no such user"), next_step))
}

/// Responds to `POST /api/keys` like `doldam --json admin key create`.
pub(crate) async fn create_key(
    State(web): State<Web>,
    parts: Parts,
) -> Result<(StatusCode, Json<Value>), HttpError> {
    let is_superuser = caller(&web, &parts)?.is_superuser;
    // The namenode cannot refuse a session that only this server stores, because it sees that session's access key.
    if !has_key_in_header(&parts) {
        let next_step = "send a superuser's access key with the request";
        return Err(HttpError::new(
            StatusCode::FORBIDDEN,
            "a session cannot create keys",
            next_step,
        ));
    }
    let NewKey { user, expires_in } = query(&parts)?;
    let lifetime = match expires_in.map(|text| text.parse::<HumanDuration>()) {
        None => None,
        Some(Ok(HumanDuration(lifetime))) if !lifetime.is_zero() => Some(lifetime),
        Some(_) => {
            let error = bad_request("invalid lifetime of the key");
            return Err(error.with_next_step("give a duration with a unit, such as 12h or 90d"));
        }
    };
    let create = async {
        let client = web.client_for(&parts).await?;
        // Anyone else goes straight to the call that the namenode refuses and audits.
        if is_superuser {
            require_user(&client, &user).await?;
        }
        let credentials = client.create_access_key(&user, lifetime).await?;
        let created = json!({
            "user": user,
            "id": credentials.key.id(),
            "key": credentials.key.expose(),
            "credentials": credentials.expose(),
        });
        Ok((StatusCode::CREATED, Json(created)))
    };
    web.shared.outage.change(&web, Box::pin(create)).await
}

/// Responds to `DELETE /api/keys`.
pub(crate) async fn revoke_key(
    State(web): State<Web>,
    parts: Parts,
) -> Result<StatusCode, HttpError> {
    caller(&web, &parts)?;
    let OldKey { user, id } = query(&parts)?;
    let revoke = async {
        web.client_for(&parts).await?.revoke_access_key(&user, Some(id.as_str())).await?;
        Ok(StatusCode::NO_CONTENT)
    };
    web.shared.outage.change(&web, Box::pin(revoke)).await
}
