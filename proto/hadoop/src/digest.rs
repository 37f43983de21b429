//! SASL's DIGEST-MD5 (RFC 2831), only with the protection `auth-conf` and the cipher `3des`.
//!
//! The server sends a [`challenge`]. The client's [`Response`] proves that it knows the password. The server's
//! [confirmation](Session::confirmation) proves the same, and a [`Layer`] then encrypts each direction.

mod layer;
#[cfg(test)]
mod tests;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use md5::{Digest, Md5};

pub use self::layer::{Layer, Side};
use crate::{ProtocolError, check_size};

/// The mechanism's name.
pub const MECHANISM: &str = "DIGEST-MD5";
/// The only cipher on offer.
pub const CIPHER: &str = "3des";
const REALM: &str = "doldam";
const PROTECTION: &str = "auth-conf";
/// The limit of RFC 2831.
const RESPONSE_BYTES_MAX: usize = 4096;
const MALFORMED: ProtocolError = ProtocolError::Invalid("the DIGEST-MD5 response is malformed");

/// The random value that makes one login unique.
pub type Nonce = [u8; 16];

/// Returns the server's first message.
pub fn challenge(nonce: &Nonce) -> Bytes {
    let nonce = STANDARD.encode(nonce);
    format!(
        r#"realm="{REALM}",nonce="{nonce}",qop="{PROTECTION}",charset=utf-8,cipher="{CIPHER}",algorithm=md5-sess"#
    )
    .into()
}

/// A client's response to the challenge, not yet verified.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Response {
    /// Names the token or key whose password the client claims to know.
    pub user: String,
    /// The nonce of the challenge, as text.
    pub nonce: String,
    /// The client's own nonce.
    pub client_nonce: String,
    /// The service that the client wants to reach.
    pub uri: String,
    /// The identity to act as. Java repeats `user` here for datanodes. It only enters the digest.
    pub acting_as: Option<String>,
    /// The digest that proves the password.
    pub proof: String,
}

impl Response {
    /// Parses a response.
    ///
    /// # Errors
    /// Fails if it is too long or malformed, or does not choose encryption.
    pub fn parse(bytes: &[u8]) -> Result<Self, ProtocolError> {
        check_size("a DIGEST-MD5 response", bytes.len() as u64, RESPONSE_BYTES_MAX)?;
        let directives =
            directives(str::from_utf8(bytes).map_err(|_| MALFORMED)?).ok_or(MALFORMED)?;
        let optional = |name: &str| {
            let mut found = directives.iter().filter(|it| it.0.eq_ignore_ascii_case(name));
            match (found.next(), found.next()) {
                (first, None) => Ok(first.map(|(_, value)| value.clone())),
                _ => Err(MALFORMED),
            }
        };
        let required = |name: &str| optional(name)?.ok_or(MALFORMED);
        if optional("qop")?.as_deref() != Some(PROTECTION) || required("cipher")? != CIPHER {
            return Err(ProtocolError::Invalid(
                "the client does not encrypt; set hadoop.rpc.protection to privacy",
            ));
        }
        Ok(Self {
            user: required("username")?,
            nonce: required("nonce")?,
            client_nonce: required("cnonce")?,
            uri: required("digest-uri")?,
            acting_as: optional("authzid")?,
            proof: required("response")?,
        })
    }

    /// Returns the identifier of the token that a client of Hadoop RPC names.
    pub fn token_identifier(&self) -> Option<Vec<u8>> {
        STANDARD.decode(&self.user).ok()
    }

    /// Returns the session if this responds to the challenge with `nonce`, and proves `password`.
    pub fn verify(&self, nonce: &Nonce, password: &[u8]) -> Option<Session> {
        let session = self.session(password);
        // `blake3::Hash` compares in constant time.
        let is_proven =
            blake3::hash(session.proof().as_bytes()) == blake3::hash(self.proof.as_bytes());
        (is_proven && self.nonce == STANDARD.encode(nonce)).then_some(session)
    }

    /// Returns the session that follows from `password`, without checking the proof. As in Hadoop, the digest covers
    /// the password's Base64 form.
    pub fn session(&self, password: &[u8]) -> Session {
        let Self { user, nonce, client_nonce, uri, acting_as, .. } = self;
        let secret = Md5::digest(format!("{user}:{REALM}:{}", STANDARD.encode(password)));
        let acting_as = acting_as.as_ref().map(|name| format!(":{name}")).unwrap_or_default();
        let key = Md5::new()
            .chain_update(secret)
            .chain_update(format!(":{nonce}:{client_nonce}{acting_as}"));
        let exchange = format!("{nonce}:00000001:{client_nonce}:{PROTECTION}");
        Session { key: key.finalize().into(), exchange, uri: uri.clone() }
    }
}

/// Splits `name=value,name="value"` into pairs.
fn directives(mut text: &str) -> Option<Vec<(&str, String)>> {
    let mut found = Vec::new();
    loop {
        text = text.trim_start_matches([',', ' ', '\t', '\r', '\n']);
        if text.is_empty() {
            return Some(found);
        }
        let (name, rest) = text.split_once('=')?;
        let mut value = String::new();
        if let Some(quoted) = rest.strip_prefix('"') {
            let mut letters = quoted.chars();
            loop {
                match letters.next()? {
                    '"' => break,
                    '\\' => value.push(letters.next()?),
                    letter => value.push(letter),
                }
            }
            text = letters.as_str();
        } else {
            let (plain, rest) = rest.split_once(',').unwrap_or((rest, ""));
            value.push_str(plain.trim());
            text = rest;
        }
        found.push((name.trim(), value));
    }
}

/// The secret that both sides share after a login.
pub struct Session {
    /// `H(A1)` of the RFC.
    key: [u8; 16],
    exchange: String,
    uri: String,
}

impl Session {
    /// Returns the digest that the client must send.
    pub fn proof(&self) -> String {
        self.digest("AUTHENTICATE")
    }

    /// Returns the server's last message.
    pub fn confirmation(&self) -> Bytes {
        format!("rspauth={}", self.digest("")).into()
    }

    /// Returns the encryption for the end `side` of the connection.
    pub fn layer(&self, side: Side) -> Layer {
        Layer::new(&self.key, side)
    }

    fn digest(&self, method: &str) -> String {
        let request = hex(&Md5::digest(format!("{method}:{}:{:032}", self.uri, 0)));
        hex(&Md5::digest(format!("{}:{}:{request}", hex(&self.key), self.exchange)))
    }
}

fn hex(bytes: &[u8]) -> String {
    data_encoding::HEXLOWER.encode(bytes)
}
