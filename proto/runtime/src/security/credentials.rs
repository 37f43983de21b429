//! A user's credentials file: the access key, the cluster's CA and the namenodes' addresses.
//!
//! The file has `name = value` lines and PEM certificates. PEM parsers skip those lines, so the file also serves as a
//! CA file, as in `curl --cacert FILE`.

use std::fmt::Write;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::str::FromStr;

use bytes::Bytes;
use data_encoding::BASE64;
use doldam_proto::id::ClusterId;
use doldam_proto::security::{AccessKey, has_secret};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

use super::verify::pin_of;

const FILE_BYTES_MAX: u64 = 64 << 10;

/// A user's credentials for a secured cluster. `Debug` does not show the secret.
#[derive(Clone, PartialEq, Eq)]
pub struct Credentials {
    /// The id of the cluster that issued these credentials.
    pub cluster: ClusterId,
    /// The cluster's namenodes when the credentials were issued, as `HOST:PORT`.
    pub namenodes: Vec<String>,
    /// The access key that proves the user's identity.
    pub key: AccessKey,
    /// The cluster's CA certificates, in DER.
    pub roots: Vec<Bytes>,
}

/// An error from loading credentials. The messages never include the contents of the credentials.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CredentialsError {
    /// The file cannot be read.
    #[error("cannot read the credentials file {}", path.display())]
    Read {
        /// The path of the credentials file.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The text is not a valid credentials file.
    #[error("invalid credentials: {0}")]
    Invalid(String),
}

fn invalid(why: impl ToString) -> CredentialsError {
    CredentialsError::Invalid(why.to_string())
}

impl Credentials {
    /// Reads a credentials file, which may be a pipe. This call blocks.
    ///
    /// # Errors
    /// Fails if the file cannot be read or is invalid.
    pub fn read(path: impl AsRef<Path>) -> Result<Self, CredentialsError> {
        let (path, mut bytes) = (path.as_ref(), Vec::new());
        let name = path.to_string_lossy();
        if has_secret(&name) {
            return Err(invalid(
                "expected the path of a credentials file, but got an access key or a token",
            ));
        }
        std::fs::File::open(path)
            .and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes))
            .map_err(|source| CredentialsError::Read { path: path.to_owned(), source })?;
        let text = str::from_utf8(&bytes).map_err(|_| invalid("the file is not UTF-8 text"));
        text.and_then(str::parse).map_err(|error| match error {
            CredentialsError::Invalid(why) => invalid(format!("{name}: {why}")),
            other => other,
        })
    }

    /// Returns the text of a credentials file, including the secret key.
    pub fn expose(&self) -> String {
        let Self { cluster, namenodes, key, .. } = self;
        format!(
            "# Doldam credentials of {} (key {}). Keep this file private.\n\
             cluster = {cluster}\nnamenodes = {}\nkey = {}\n{}",
            key.user,
            key.id(),
            namenodes.join(","),
            key.expose(),
            self.roots_pem()
        )
    }

    /// Returns the CA certificates in PEM format. They are not secret.
    pub fn roots_pem(&self) -> String {
        let mut text = String::new();
        for root in &self.roots {
            text.push_str("-----BEGIN CERTIFICATE-----\n");
            for line in root.chunks(48) {
                _ = writeln!(text, "{}", BASE64.encode(line)); // Writing to a string cannot fail.
            }
            text.push_str("-----END CERTIFICATE-----\n");
        }
        text
    }
}

impl FromStr for Credentials {
    type Err = CredentialsError;

    fn from_str(text: &str) -> Result<Self, CredentialsError> {
        if text.len() as u64 > FILE_BYTES_MAX {
            return Err(invalid(format!("they exceed {FILE_BYTES_MAX} bytes")));
        }
        let lines: Vec<&str> = text.trim_start_matches('\u{feff}').lines().map(str::trim).collect();
        let field = |name: &str| {
            let pairs = lines.iter().filter_map(|line| line.split_once('='));
            let mut values = pairs.filter(|(found, _)| found.trim() == name);
            match (values.next(), values.next()) {
                (Some((_, value)), None) => Ok(value.trim().trim_matches('"')),
                (Some(_), Some(_)) => Err(invalid(format!("`{name}` appears twice"))),
                (None, _) => Err(invalid(format!(
                    "`{name}` is missing; expected the output of `doldam admin key create`"
                ))),
            }
        };
        let key = field("key")?.parse().map_err(invalid)?;
        let cluster = ClusterId::from_hex(field("cluster")?);
        let cluster = cluster.ok_or_else(|| invalid("`cluster` is not 32 hexadecimal digits"))?;
        let namenodes = field("namenodes")?.split(',').map(str::trim).filter(|it| !it.is_empty());
        let namenodes = namenodes.map(str::to_owned).collect();
        let pem = lines.join("\n");
        let roots = CertificateDer::pem_slice_iter(pem.as_bytes()).map(|root| {
            root.ok().filter(|root| pin_of(root).is_some()).map(|root| root.to_vec().into())
        });
        let roots = roots.collect::<Option<Vec<Bytes>>>().filter(|roots| !roots.is_empty());
        let roots = roots.ok_or_else(|| invalid("the CA certificate is missing or damaged"))?;
        Ok(Self { cluster, namenodes, key, roots })
    }
}

impl std::fmt::Debug for Credentials {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut debug = formatter.debug_struct("Credentials");
        debug.field("cluster", &self.cluster).field("user", &self.key.user).finish_non_exhaustive()
    }
}
