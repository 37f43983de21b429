//! The line that a server prints when it is ready. Scripts wait for this line and parse it.

use std::fmt;

use serde::Serialize;

/// A server that is ready.
#[derive(Debug, Serialize)]
pub(crate) struct ReadyRecord {
    /// `namenode`, `datanode`, `web`, `s3` or `mount`.
    pub(crate) ready: &'static str,
    /// `HOST:PORT` on which it listens, or the mount point.
    pub(crate) address: String,
    /// `HOST:PORT` of its web UI or status page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) http: Option<String>,
    /// Whether the web UI or S3 is served over HTTPS; absent if not.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) https: bool,
    /// `HOST:PORT` of its metrics-only listener.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) metrics: Option<String>,
}

impl fmt::Display for ReadyRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} ready at {}", self.ready, self.address)?;
        if let Some(http) = &self.http {
            let scheme = if self.https { "https" } else { "http" };
            write!(formatter, ", web UI at {scheme}://{http}/")?;
        }
        if let Some(metrics) = &self.metrics {
            write!(formatter, ", metrics at http://{metrics}/metrics")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_line_is_easy_to_parse() {
        let mut ready = ReadyRecord {
            ready: "namenode",
            address: "a:1".into(),
            http: None,
            https: false,
            metrics: None,
        };
        assert_eq!(ready.to_string(), "namenode ready at a:1");
        ready.http = Some("a:2".into());
        assert!(ready.to_string().ends_with("http://a:2/"));
    }
}
