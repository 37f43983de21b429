//! Protections against malicious web sites. Any site that a user visits can make the browser send requests to this
//! server, with that user's session. Two checks prevent abuse:
//!
//! * **Cross-site changes are rejected.** Browsers identify the page that sends a modifying request (`Origin`,
//!   `Sec-Fetch-Site`), and that page must belong to this server. Other clients send neither header and are accepted.
//! * **DNS rebinding is rejected.** A site could make its own name resolve to this server, which would let it read as
//!   well. The `Host` header must therefore be an IP address, a name that cannot be registered publicly, or a name
//!   that the operator has configured.

use axum::http::{HeaderMap, StatusCode, header};

use crate::error::HttpError;

/// Domain suffixes that cannot be registered in the public DNS.
const PRIVATE_SUFFIXES: &[&str] = &[".localhost", ".local", ".internal", ".home.arpa"];

/// The configured host names that requests may use in their `Host` header.
#[derive(Debug, Clone, Default)]
pub(crate) struct AllowedHosts(Vec<String>);

impl AllowedHosts {
    /// Allows `names`, in addition to IP addresses and names that cannot be registered publicly.
    pub(crate) fn new(names: Vec<String>) -> Self {
        Self(names.into_iter().map(|name| name.to_ascii_lowercase()).collect())
    }

    /// Checks the `Host` header of a request.
    ///
    /// # Errors
    ///
    /// Returns status 421 if the host name is not allowed.
    pub(crate) fn check(&self, headers: &HeaderMap) -> Result<(), HttpError> {
        let called = text(headers, header::HOST.as_str()).unwrap_or_default();
        if !self.contains(called) {
            return Err(HttpError::new(
                StatusCode::MISDIRECTED_REQUEST,
                format!("the host name {called} is not allowed on this server"),
                format!(
                    "use the server's IP address, or start the server with --http-name {}",
                    host(called)
                ),
            ));
        }
        Ok(())
    }

    fn contains(&self, called: &str) -> bool {
        let name = host(called).to_ascii_lowercase();
        // A missing `Host` header also passes, because browsers always send one.
        let nobody_elses =
            !name.contains('.') || PRIVATE_SUFFIXES.iter().any(|end| name.ends_with(end));
        nobody_elses || name.parse::<std::net::Ipv4Addr>().is_ok() || self.0.contains(&name)
    }
}

/// Checks that a modifying request was not sent by another site's page.
///
/// # Errors
///
/// Returns status 403 for a cross-site request.
pub(crate) fn check_site(headers: &HeaderMap) -> Result<(), HttpError> {
    let called = text(headers, header::HOST.as_str()).unwrap_or_default();
    let other_site =
        text(headers, "sec-fetch-site").is_some_and(|site| site != "same-origin" && site != "none");
    let other_page = text(headers, header::ORIGIN.as_str()).is_some_and(|origin| {
        let page = origin.split_once("://").map_or("", |(_, page)| page);
        !page.eq_ignore_ascii_case(called)
    });
    if other_site || other_page {
        return Err(HttpError::new(
            StatusCode::FORBIDDEN,
            "cross-site changes are not allowed",
            "use this server's web UI, or a client such as curl",
        ));
    }
    Ok(())
}

fn text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name).map(|value| value.to_str().unwrap_or("?"))
}

/// Strips the port and any trailing dot from `HOST:PORT`. A bracketed IPv6 address becomes `[]`, which is allowed like
/// any other name without a dot.
fn host(called: &str) -> &str {
    let name = called.rsplit_once(':').map_or(called, |(name, _port)| name);
    if name.starts_with('[') { "[]" } else { name.trim_end_matches('.') }
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;

    use super::*;

    fn status(pairs: &[(&'static str, &'static str)], changes: bool) -> u16 {
        let pairs = pairs.iter().map(|(name, value)| {
            (header::HeaderName::from_static(name), HeaderValue::from_static(value))
        });
        let names = AllowedHosts::new(vec!["Files.example.com".to_owned()]);
        let headers = pairs.collect();
        let site = if changes { check_site(&headers) } else { Ok(()) };
        names.check(&headers).and(site).map_or_else(|error| error.status.as_u16(), |()| 200)
    }

    #[test]
    fn a_foreign_host_header_is_rejected_even_for_reads() {
        let by_name = |name| status(&[("host", name)], false);
        for own in [
            "127.0.0.1:8021",
            "10.0.0.1",
            "[::1]:8021",
            "[::ffff:1.2.3.4]",
            "localhost:8021",
            "namenode",
            "nn.cluster.internal:8021",
            "FILES.example.com:443",
            "files.example.com.",
        ] {
            assert_eq!(by_name(own), 200, "{own}");
        }
        for other in
            ["evil.example:8021", "10.0.0.1.evil.example", "localhost.evil.example", "1.2.3"]
        {
            assert_eq!(by_name(other), 421, "{other}");
        }
        assert_eq!(status(&[], true), 200, "no browser");
    }

    #[test]
    fn cross_origin_requests_cannot_make_changes() {
        let (host, here) = (("host", "10.0.0.1:8021"), ("origin", "http://10.0.0.1:8021"));
        assert_eq!(status(&[host], true), 200, "curl");
        assert_eq!(status(&[host, here], true), 200);
        assert_eq!(status(&[host, here, ("sec-fetch-site", "same-origin")], true), 200);
        for other in ["http://10.0.0.1", "http://10.0.0.1:8022", "https://evil.example", "null"] {
            assert_eq!(status(&[host, ("origin", other)], true), 403, "{other}");
            assert_eq!(status(&[host, ("origin", other)], false), 200, "it cannot read the answer");
        }
        for site in ["cross-site", "same-site"] {
            assert_eq!(status(&[host, here, ("sec-fetch-site", site)], true), 403, "{site}");
        }
    }
}
