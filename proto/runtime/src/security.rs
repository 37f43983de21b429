//! TLS between the processes of a secured cluster.
//!
//! A user has [`Credentials`], and a server has an `Identity`. Each provides a [`Tls`], which wraps a network so that
//! every connection verifies the role of its peer. A [`Session`] tells a server which peer has connected.
//!
//! Certificates name roles, not hosts: see [`doldam_proto::security`].

mod credentials;
#[cfg(feature = "server")]
mod enrollment;
#[cfg(feature = "server")]
mod https_client;
#[cfg(feature = "server")]
mod identity;
mod net;
#[cfg(feature = "server")]
pub mod secret_file;
#[cfg(feature = "server")]
#[cfg(feature = "server")]
pub mod signature;
mod stream;
mod tls;
#[cfg(feature = "server")]
mod token_source;
mod verify;

use std::time::Duration;

pub use self::credentials::{Credentials, CredentialsError};
#[cfg(feature = "server")]
pub use self::enrollment::{EnrollError, Enrollment, Readmission, ServerDescription};
#[cfg(feature = "server")]
#[doc(hidden)]
pub use self::https_client::https_request;
#[cfg(feature = "server")]
pub use self::identity::Identity;
pub use self::tls::{BadCertificate, HttpsCertificate, Session, Tls};
#[cfg(feature = "server")]
pub use self::token_source::TokenSource;
pub use self::verify::{PeerCertificate, key_id, pin_of};

/// The first byte of a TLS connection. No other protocol on Doldam's ports starts with it.
pub const TLS_FIRST_BYTE: u8 = 0x16;
/// How long a server waits for a TLS handshake.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
