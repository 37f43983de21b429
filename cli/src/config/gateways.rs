//! The sections `[s3]` and `[web]`. The gateways take the namenodes' addresses from `[client]`.

use std::path::PathBuf;

use doldam_client::FsPath;
use serde::{Deserialize, Serialize};

use crate::error::CommandError;

/// The port on which `doldam web` listens if its address has none.
pub(crate) const WEB_PORT_DEFAULT: u16 = 8080;
/// The port on which `doldam s3` listens if its address has none.
pub(crate) const S3_PORT_DEFAULT: u16 = 8022;

/// Settings of `doldam s3`.
#[derive(Debug, Default, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct S3Section {
    /// `HOST[:PORT]` to listen on. Default: `127.0.0.1:8022`.
    pub(crate) listen: Option<String>,
    /// Directory of the cluster whose directories are the buckets. Default: `/`.
    pub(crate) root: Option<String>,
    /// Domains under which `BUCKET.DOMAIN` is the address of a bucket.
    pub(crate) domains: Vec<String>,
    /// Whether the parts of a multipart upload are always copied into blocks of the default size. Default: `false`.
    pub(crate) copy_parts: Option<bool>,
    /// Whether every change is rejected. Default: `false`.
    pub(crate) read_only: Option<bool>,
    /// `HOST:PORT` of a listener that serves only `/metrics` and the health checks; disabled by default.
    pub(crate) metrics_listen: Option<String>,
    /// Whether everyone who reaches this gateway is admitted without credentials. Otherwise, a server of an open
    /// cluster listens only on loopback, and admits only its own account and root. Default: `false`.
    pub(crate) insecure: Option<bool>,
    /// Directory for the certificate. Set it only on a secured cluster.
    pub(crate) dir: Option<PathBuf>,
    /// File with the join token for a secured cluster. It is needed only until this gateway has its certificate.
    pub(crate) join_token_file: Option<PathBuf>,
    /// Further host names of this gateway. The built-in HTTPS certificate includes them.
    pub(crate) http_names: Vec<String>,
    /// PEM file with a certificate chain for HTTPS, instead of the built-in certificate.
    pub(crate) https_certificate: Option<PathBuf>,
    /// PEM file with the private key of `https_certificate`.
    pub(crate) https_key: Option<PathBuf>,
}

impl S3Section {
    /// Parses `root`.
    pub(crate) fn root_path(&self) -> Result<FsPath, CommandError> {
        FsPath::parse(self.root.as_deref().unwrap_or("/")).map_err(|why| {
            CommandError::request(
                format!("invalid `root` in [s3]: {why}"),
                "write an absolute path, such as /buckets",
            )
        })
    }
}

/// Settings of `doldam web`.
#[derive(Debug, Default, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct WebSection {
    /// `HOST[:PORT]` to listen on. Default: `127.0.0.1:8080`.
    pub(crate) listen: Option<String>,
    /// Whether every change is rejected. Default: `false`.
    pub(crate) read_only: Option<bool>,
    /// `HOST:PORT` of a listener that serves only `/metrics` and the health checks; disabled by default.
    pub(crate) metrics_listen: Option<String>,
    /// Whether everyone who reaches this gateway is admitted without credentials. Otherwise, a server of an open
    /// cluster listens only on loopback, and admits only its own account and root. Default: `false`.
    pub(crate) insecure: Option<bool>,
    /// Directory for the certificate. Set it only on a secured cluster.
    pub(crate) dir: Option<PathBuf>,
    /// File with the join token for a secured cluster. It is needed only until this gateway has its certificate.
    pub(crate) join_token_file: Option<PathBuf>,
    /// Further host names of this gateway. The built-in HTTPS certificate includes them.
    pub(crate) http_names: Vec<String>,
    /// PEM file with a certificate chain for HTTPS, instead of the built-in certificate.
    pub(crate) https_certificate: Option<PathBuf>,
    /// PEM file with the private key of `https_certificate`.
    pub(crate) https_key: Option<PathBuf>,
}

/// Parses a domain of the S3 gateway.
pub(crate) fn parse_domain(text: &str) -> Result<String, &'static str> {
    let name = text.trim().trim_end_matches('.');
    let is_name =
        doldam_proto::security::is_host_name(name) && name.parse::<std::net::IpAddr>().is_err();
    is_name
        .then(|| name.to_owned())
        .ok_or("expected a host name without a port, such as s3.example.com")
}
