//! Keeps the connection of a slow copy or completion alive, as S3 does.
//!
//! After a few seconds, the response starts with the status 200 and continues with spaces. Its document then reports
//! the result, which may be an error. All SDKs check for that.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::header;
use axum::http::request::Parts;
use axum::response::Response;
use doldam_runtime::tasks::spawn_detached;
use futures::future::{BoxFuture, ready};
use futures::{StreamExt, stream};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::{Call, Reply};
use crate::error::{Code, S3Error};
use crate::xml::{CONTENT_TYPE, DECLARATION, Document};

/// The longest silence. Clients give up after 30 s or more.
const INTERVAL: Duration = Duration::from_secs(10);
/// How long such work waits for its turn among that of all users.
const TURN_TIMEOUT: Duration = Duration::from_mins(10);

type Outcome = Result<Document, S3Error>;

impl Call<'_> {
    /// Runs `work` in its user's turn. It continues even if the client disconnects.
    pub(super) async fn keeping_alive(
        self,
        work: impl for<'c> FnOnce(&'c Call<'c>) -> BoxFuture<'c, Outcome> + Send + 'static,
    ) -> Reply {
        let Self { gateway, parts, query, bucket, name, version, user, id } = self;
        let gateway = Arc::clone(gateway);
        let parts = Parts::clone(parts);
        let request_id = id.to_owned();
        let running = spawn_detached("S3 copy", async move {
            let _turn = gateway.web.job(&parts, TURN_TIMEOUT).await?;
            let call = Call {
                gateway: &gateway,
                parts: &parts,
                query,
                bucket,
                name,
                version,
                user,
                id: &request_id,
            };
            work(&call).await.map_err(|error| error.under(&gateway.options.root))
        });
        respond(running, id.to_owned()).await
    }
}

async fn respond(mut running: JoinHandle<Outcome>, id: String) -> Reply {
    if let Some(outcome) = wait(&mut running).await {
        return outcome.map(Document::into_response);
    }
    let rest = stream::unfold(Some((running, id)), |state| async {
        let (mut running, id) = state?;
        let Some(outcome) = wait(&mut running).await else {
            return Some((" ".to_owned(), Some((running, id))));
        };
        let mut text = outcome.unwrap_or_else(|error| error.document(&id)).finish();
        Some((text.split_off(DECLARATION.len()), None))
    });
    let text = stream::once(ready(DECLARATION.to_owned())).chain(rest).map(Ok::<_, Infallible>);
    let mut response = Response::new(Body::from_stream(text));
    response.headers_mut().insert(header::CONTENT_TYPE, CONTENT_TYPE);
    Ok(response)
}

async fn wait(running: &mut JoinHandle<Outcome>) -> Option<Outcome> {
    let ended = timeout(INTERVAL, running).await.ok()?;
    Some(ended.unwrap_or_else(|_| Err(Code::InternalError.because("the request failed"))))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::xml::tree::Element;

    #[tokio::test(start_paused = true)]
    async fn a_late_error_arrives_as_a_valid_document_after_the_status_200() {
        let failing = |after| {
            spawn_detached("test", async move {
                tokio::time::sleep(after).await;
                Err(Code::QuotaExceeded.because("full"))
            })
        };
        assert!(respond(failing(INTERVAL / 2), String::new()).await.is_err());
        let response = respond(failing(INTERVAL * 7 / 2), String::new()).await.unwrap();
        let body = axum::body::to_bytes(response.into_body(), usize::MAX).await.unwrap();
        assert!(body.starts_with(format!("{DECLARATION}  <Error>").as_bytes()), "{body:?}");
        assert_eq!(Element::parse(&body, "Error").unwrap().required("Code"), Ok("QuotaExceeded"));
    }
}
