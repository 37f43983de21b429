//! Stores the file of an HTML form, and responds as the form asks.

use axum::body::Body;
use axum::http::StatusCode;
use axum::response::Response;
use doldam_proto::object::etag;
use doldam_runtime::http::Transport;

use super::{Call, Reply, set};
use crate::form::Form;
use crate::request::{encode, encode_path};
use crate::xml::Document;

impl Call<'_> {
    pub(super) async fn post_object(&self, form: Form, body: &mut Body) -> Reply {
        let mut expected = self.expected(body)?;
        expected.lengths = form.lengths;
        let host = self.header("host")?.unwrap_or_default();
        let stored = self.store_object(body, expected).await?;

        let etag = etag(&[], Some(&stored.tag));
        let is_encrypted =
            self.parts.extensions.get::<Transport>().is_some_and(|it| it.is_encrypted);
        let scheme = if is_encrypted { "https" } else { "http" };
        let mut location = format!(
            "{scheme}://{host}{}/{}",
            self.parts.uri.path().trim_end_matches('/'),
            encode_path(&form.key)
        );
        let is_url = |url: &String| {
            ["http://", "https://"].iter().any(|it| url.starts_with(it))
                && !url.contains(char::is_control)
        };
        let mut response = Response::default();
        let status = match (form.redirect.filter(is_url), form.status.as_deref()) {
            (Some(url), _) => {
                let (page, fragment) = url.split_at(url.find('#').unwrap_or(url.len()));
                let separator = if page.contains('?') { '&' } else { '?' };
                location = format!(
                    "{page}{separator}bucket={}&key={}&etag=%22{etag}%22{fragment}",
                    self.bucket,
                    encode(&form.key)
                );
                StatusCode::SEE_OTHER
            }
            (None, Some("201")) => {
                let mut document = Document::without_namespace("PostResponse");
                document
                    .field("Location", &location)
                    .field("Bucket", &self.bucket)
                    .field("Key", &form.key)
                    .etag(&etag);
                response = document.into_response();
                StatusCode::CREATED
            }
            (None, Some("200")) => StatusCode::OK,
            (None, _) => StatusCode::NO_CONTENT,
        };
        *response.status_mut() = status;
        response.headers_mut().extend(stored.response().into_parts().0.headers);
        set(&mut response, "location", location);
        Ok(response)
    }
}
