//! The client's side of the logins to a namenode and to a datanode.

use bytes::{Bytes, BytesMut};
use data_encoding::BASE64;
use doldam_hadoop::digest::{Quality, Response, Session, Side};
use doldam_hadoop::exception::Exception;
use doldam_hadoop::handshake::{AES_CTR, Keystream, MAGIC};
use doldam_hadoop::wire::encryption_key_response::Key;
use doldam_hadoop::wire::handshake::{Cipher, Outcome};
use doldam_hadoop::wire::sasl::State;
use doldam_hadoop::{delegation, wire};
use doldam_kerberos::Protection;
use doldam_kerberos::testing::Ticket;
use doldam_proto::security::AccessKey;
use doldam_proto::security::derived_key::Claim;
use prost::Message;

use super::connection::{Connection, Encryption, Layer};
use super::{Error, encode};

/// A delegation token for Hadoop RPC.
#[derive(Debug, Clone)]
pub struct Token {
    /// The part that the client sends.
    pub identifier: Vec<u8>,
    /// The part that the client proves.
    pub password: [u8; 32],
}

impl Token {
    /// Returns the token of a derived key.
    pub fn of(key: &AccessKey) -> Self {
        let identifier = delegation::identifier(&Claim::of(key), 1 << 40);
        Self { password: delegation::password(key, &identifier), identifier }
    }

    /// Returns the token that a namenode has issued over Hadoop RPC.
    pub fn issued(token: &wire::Token) -> Self {
        let password = token.password[..].try_into().unwrap_or_default();
        Self { identifier: token.identifier.to_vec(), password }
    }
}

/// A Kerberos login.
#[derive(Debug, Clone)]
pub struct Kerberos {
    /// The real user's ticket for the namenode.
    pub ticket: Ticket,
    /// The user to act for.
    pub do_as: Option<String>,
}

/// Returns the response to a DIGEST-MD5 `challenge`, and the session that it leads to.
pub fn respond(challenge: &[u8], user: &str, password: &[u8]) -> (Bytes, Session) {
    respond_with(challenge, user, password, Quality::Privacy)
}

fn respond_with(
    challenge: &[u8],
    user: &str,
    password: &[u8],
    quality: Quality,
) -> (Bytes, Session) {
    let challenge = String::from_utf8_lossy(challenge);
    let nonce = challenge
        .split("nonce=\"")
        .nth(1)
        .and_then(|rest| rest.split('"').next())
        .unwrap_or_default();
    let (client_nonce, uri) = ("abc".to_owned(), "/default".to_owned());
    let response = Response {
        user: user.to_owned(),
        nonce: nonce.to_owned(),
        client_nonce,
        uri,
        quality,
        ..Response::default()
    };
    let session = response.session(password);
    let fields = format!(r#"username="{user}",nonce="{nonce}",cnonce="abc",digest-uri="/default""#);
    let qop = quality.directive();
    (format!("{fields},qop={qop},cipher=3des,response={}", session.proof()).into(), session)
}

/// Returns the second message of a handshake with a datanode, and the session that it leads to.
pub fn request(challenge: &[u8], key: &Key) -> (wire::Handshake, Session) {
    let user = format!("{} {} {}", key.key_id, key.pool_id, BASE64.encode(&key.nonce));
    let (response, session) = respond(challenge, &user, &key.secret);
    let ciphers = vec![Cipher { suite: AES_CTR, ..Cipher::default() }];
    (wire::Handshake { payload: Some(response), ciphers, ..wire::Handshake::default() }, session)
}

fn violation(what: &str) -> Error {
    Error::Protocol(format!("the server's login has no valid {what}"))
}

async fn receive_sasl(connection: &mut Connection) -> Result<wire::Sasl, Error> {
    let (header, body) = connection.response().await?;
    if header.outcome() != wire::response_header::Outcome::Success {
        return Err(Error::Remote(Exception::new(
            header.exception_class(),
            header.exception_message(),
        )));
    }
    wire::Sasl::decode(body).map_err(|_| violation("SASL message"))
}

/// Logs in on a new connection to a namenode. The connection context must follow.
///
/// # Errors
/// Returns [`Error::Remote`] if the namenode refuses the token.
pub async fn to_namenode(connection: &mut Connection, token: &Token) -> Result<(), Error> {
    with_token(connection, token, Protection::Privacy).await
}

/// Starts a login on a new connection to a namenode, and returns the methods on offer.
///
/// # Errors
/// Fails if the namenode makes no offer.
pub async fn negotiate(connection: &mut Connection) -> Result<Vec<wire::sasl::Method>, Error> {
    connection
        .send(&[encode::preamble(true), encode::sasl(State::Negotiate, None)].concat())
        .await?;
    Ok(receive_sasl(connection).await?.methods)
}

/// Like [`to_namenode`]. It chooses `protection`, even if that is not on offer.
pub(super) async fn with_token(
    connection: &mut Connection,
    token: &Token,
    protection: Protection,
) -> Result<(), Error> {
    let quality = match protection {
        Protection::Authentication => Quality::Authentication,
        Protection::Integrity => Quality::Integrity,
        Protection::Privacy => Quality::Privacy,
    };
    let methods = negotiate(connection).await?;
    let challenge = methods.first().ok_or_else(|| violation("method"))?.challenge();
    let (response, session) =
        respond_with(challenge, &BASE64.encode(&token.identifier), &token.password, quality);
    connection.send(&encode::sasl(State::Initiate, Some(response))).await?;
    if receive_sasl(connection).await?.token != Some(session.confirmation()) {
        return Err(violation("confirmation"));
    }
    let layer = session.has_layer().then(|| Layer::Token(Box::new(session.layer(Side::Client))));
    connection.encryption = layer.map(|layer| Encryption::Wrapped(layer, BytesMut::new()));
    Ok(())
}

/// Like [`to_namenode`], with Kerberos. It chooses `protection`, even if that is not on offer.
///
/// # Errors
/// Returns [`Error::Remote`] if the namenode refuses the ticket.
pub async fn with_ticket(
    connection: &mut Connection,
    ticket: &Ticket,
    protection: Protection,
) -> Result<(), Error> {
    if negotiate(connection).await?.iter().all(|method| method.name != "KERBEROS") {
        return Err(violation("offer of Kerberos"));
    }
    let (mut initiator, first) = ticket.sasl(protection);
    connection.send(&encode::sasl_of("KERBEROS", State::Initiate, Some(first.into()))).await?;
    for _ in 0..2 {
        let challenge = receive_sasl(connection).await?;
        let response = initiator.step(challenge.token()).map_err(|_| violation("challenge"))?;
        connection.send(&encode::sasl(State::Response, Some(response.into()))).await?;
    }
    let last = receive_sasl(connection).await?;
    if last.state() != State::Success || last.token.is_some() {
        return Err(violation("confirmation"));
    }
    let layer = initiator.layer().map(|halves| Layer::Kerberos(Box::new(halves)));
    connection.encryption = layer.map(|layer| Encryption::Wrapped(layer, BytesMut::new()));
    Ok(())
}

async fn receive_handshake(connection: &mut Connection) -> Result<wire::Handshake, Error> {
    let message: wire::Handshake = connection.message().await?;
    match message.outcome() {
        Outcome::Success => Ok(message),
        outcome => Err(Error::Failed(format!("{outcome:?}: {}", message.message()))),
    }
}

/// Logs in on a new connection to a datanode.
///
/// # Errors
/// Returns [`Error::Failed`] if the datanode refuses the key.
pub async fn to_datanode(connection: &mut Connection, key: &Key) -> Result<(), Error> {
    connection
        .send(&[&MAGIC[..], &wire::Handshake::default().encode_length_delimited_to_vec()].concat())
        .await?;
    let (request, session) = request(receive_handshake(connection).await?.payload(), key);
    connection.send(&request.encode_length_delimited_to_vec()).await?;
    let accepted = receive_handshake(connection).await?;
    let cipher =
        accepted.ciphers.first().filter(|_| accepted.payload == Some(session.confirmation()));
    let cipher = cipher.ok_or_else(|| violation("confirmation"))?;
    let mut layer = session.layer(Side::Client);
    let mut keystream = |key: &[u8], iv: &[u8]| {
        let key = layer.unwrap(key).ok().and_then(|key| key.try_into().ok());
        key.zip(iv.try_into().ok())
            .map(|(key, iv)| Keystream::new(key, iv))
            .ok_or_else(|| violation("key"))
    };
    let sending = keystream(cipher.in_key(), cipher.in_iv())?;
    let receiving = keystream(cipher.out_key(), cipher.out_iv())?;
    connection.encryption = Some(Encryption::Counter { sending, receiving });
    Ok(())
}
