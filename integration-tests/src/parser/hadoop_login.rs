//! Fuzzes the logins of Hadoop clients, and the decryption of their calls.

use bytes::{Bytes, BytesMut};
use data_encoding::BASE64;
use doldam_hadoop::digest::{self, Nonce, Response, Session, Side};
use doldam_hadoop::handshake::{self, Request};
use doldam_hadoop::transfer::decode_message;
use doldam_hadoop::wire::sasl::State;
use doldam_hadoop::{delegation, rpc, wire};
use doldam_proto::security::derived_key::Claim;
use doldam_proto::wire::{BlockKey, DatanodeLogin};
use prost::Message;

use crate::hadoop_client::{encode, login};

const NONCE: Nonce = [3; 16];
const PASSWORD: &[u8] = b"password";
const MESSAGES: [&[u8]; 3] = [b"first", b"", b"the third has more than one block"];

fn block_key() -> BlockKey {
    BlockKey { id: 1, own: Bytes::new(), shared: Bytes::from_static(&[4; 32]) }
}

fn granted() -> DatanodeLogin {
    DatanodeLogin {
        user: "ann".to_owned(),
        access_key: vec![5; 6].into(),
        serial: 2,
        expires_ms: 1 << 40,
        ..DatanodeLogin::default()
    }
}

fn identifier() -> Vec<u8> {
    delegation::identifier(&Claim::new("ann".to_owned(), [5; 6], 1 << 41), 1 << 40)
}

/// Parses the input as each message of a login. Only the identity that has the password may be accepted.
pub fn hadoop_login(bytes: &[u8]) {
    if let Some(claim) = delegation::claim_of(bytes) {
        assert_eq!(delegation::claim_of(&delegation::identifier(&claim, 0)), Some(claim));
    }
    if let Ok(response) = Response::parse(bytes) {
        let named = response.token_identifier();
        assert!(response.verify(&NONCE, PASSWORD).is_none() || named == Some(identifier()));
    }
    if let Ok(Some((_, taken))) = handshake::decode_opening(bytes) {
        assert!(taken <= bytes.len());
    }
    if let Ok(Some((message, _))) = decode_message::<wire::Handshake>(bytes)
        && let Ok(request) = Request::parse(&message)
        && let Some(accepted) = request.accept(&NONCE, &block_key(), [[0; 16]; 4])
    {
        assert_eq!(accepted.login, granted());
    }
}

fn logged_in() -> (Bytes, Session) {
    login::respond(&digest::challenge(&NONCE), &BASE64.encode(&identifier()), PASSWORD)
}

pub(super) fn hadoop_login_seeds() -> Vec<Vec<u8>> {
    let key = handshake::encryption_key(&block_key(), "pool".to_owned(), &granted(), 0);
    let (request, _) = login::request(&digest::challenge(&NONCE), &key);
    let opening =
        [&handshake::MAGIC[..], &wire::Handshake::default().encode_length_delimited_to_vec()]
            .concat();
    vec![identifier(), logged_in().0.into(), opening, request.encode_length_delimited_to_vec()]
}

/// Decrypts wrapped frames. Only the messages that the client has sent may come out, in their order.
pub fn hadoop_wrapped(bytes: &[u8]) {
    let (mut layer, mut input) = (logged_in().1.layer(Side::Server), BytesMut::from(bytes));
    let mut expected = MESSAGES.into_iter();
    while let Ok(Some(message)) = rpc::take_wrapped(&mut input)
        && let Ok(text) = layer.unwrap(&message)
    {
        assert_eq!(Some(&text[..]), expected.next());
    }
}

pub(super) fn hadoop_wrapped_seeds() -> Vec<Vec<u8>> {
    let mut layer = logged_in().1.layer(Side::Client);
    let frames = MESSAGES.map(|text| encode::sasl(State::Wrap, Some(layer.wrap(text).into())));
    vec![frames[0].clone(), frames.concat()]
}
