//! Tests of access keys, join tokens and block tokens.

use bytes::Bytes;

use super::block_token::{MasterKey, Operation, Token, TokenError, Wanted};
use super::*;
use crate::id::{BlockId, Generation};
use crate::wire::{AccessClaims, TokenNode};

fn key() -> AccessKey {
    AccessKey { user: "ann".to_owned(), secret: Secret([7; 32]) }
}

fn join_token() -> JoinToken {
    let (cluster, role) = (ClusterId([1; 16]), ServerRole::Datanode);
    JoinToken { cluster, pin: [2; 32], role, secret: Secret([3; 32]) }
}

#[test]
fn secrets_survive_an_editor_but_not_a_typing_error() {
    let (key, token) = (key(), join_token());
    assert_eq!(format!("\u{feff}{}\r\n", key.expose()).parse(), Ok(key.clone()));
    assert_eq!(format!(" {}\n", token.expose()).parse(), Ok(token.clone()));
    assert_eq!(key.expose().parse::<JoinToken>(), Err(BadSecret::JoinToken));
    assert_eq!(token.expose().parse::<AccessKey>(), Err(BadSecret::AccessKey));
    let text = token.expose();
    for at in 0..text.len() {
        assert!(text[..at].parse::<JoinToken>().is_err(), "cut at {at}");
        let other = if &text[at..=at] == "A" { "B" } else { "A" };
        let mistyped = format!("{}{other}{}", &text[..at], &text[at + 1..]);
        assert!(mistyped.parse::<JoinToken>().is_err(), "changed at {at}");
    }
}

#[test]
fn debug_output_hides_secrets() {
    let shown = format!("{:?} {:?} {:?}", key(), join_token(), master());
    assert!(["7, 7", "3, 3", "9, 9"].iter().all(|secret| !shown.contains(secret)), "{shown}");
}

fn master() -> MasterKey {
    MasterKey { id: 4, secret: Secret([9; 32]) }
}

const WRITE: Wanted =
    Wanted { operation: Operation::Write, block: BlockId(5), write: Some((Generation(2), 1024)) };

fn claims() -> AccessClaims {
    AccessClaims {
        operation: Operation::Write.into(),
        block_id: 5,
        generation: 2,
        block_bytes: 1024,
        expires_ms: 100,
        nodes: [1, 2].map(|node_id| TokenNode { node_id, address: "dn:1".to_owned() }).into(),
        ..AccessClaims::default()
    }
}

fn check(token: &Bytes, wanted: Wanted, node: u32, now_ms: u64) -> Result<(), TokenError> {
    Token::decode(token)?.check(wanted, NodeId(node), &[master().for_node(NodeId(node))], now_ms)
}

#[test]
fn a_block_token_allows_only_what_it_names() {
    let token = master().sign(claims());
    assert_eq!(check(&token, WRITE, 1, 99), Ok(()));
    assert_eq!(check(&token, WRITE, 2, 99), Ok(()));
    assert_eq!(check(&token, WRITE, 3, 99), Err(TokenError::OtherNode));
    assert_eq!(check(&token, WRITE, 1, 100), Err(TokenError::Expired));
    assert_eq!(check(&Bytes::new(), WRITE, 1, 99), Err(TokenError::Missing));
    for (wanted, error) in [
        (Wanted { block: BlockId(6), ..WRITE }, TokenError::OtherBlock),
        (Wanted { operation: Operation::Copy, ..WRITE }, TokenError::OtherOperation),
        (Wanted { write: Some((Generation(3), 1024)), ..WRITE }, TokenError::OtherWrite),
        (Wanted { write: Some((Generation(2), 2048)), ..WRITE }, TokenError::OtherWrite),
    ] {
        assert_eq!(check(&token, wanted, 1, 99), Err(error));
    }
    let foreign = MasterKey { secret: Secret([8; 32]), ..master() };
    assert_eq!(check(&foreign.sign(claims()), WRITE, 1, 99), Err(TokenError::Signature));
    let retired = MasterKey { id: 3, ..master() };
    assert_eq!(check(&retired.sign(claims()), WRITE, 1, 99), Err(TokenError::UnknownKey));
}

#[test]
fn every_changed_bit_of_a_block_token_is_noticed_or_harmless() {
    let token = master().sign(claims());
    let original = Token::decode(&token).unwrap();
    for bit in 0..8 * token.len() {
        let mut changed = token.to_vec();
        changed[bit / 8] ^= 1 << (bit % 8);
        let Ok(changed) = Token::decode(&changed.into()) else { continue };
        let keys = [master().for_node(NodeId(1))];
        let is_accepted = changed.check(WRITE, NodeId(1), &keys, 99).is_ok()
            || changed.check_addresses(WRITE, &keys, 99).is_ok()
            || master().verify(&changed).is_ok();
        assert!(!is_accepted || changed.claims() == original.claims(), "bit {bit}");
    }
}

#[test]
fn a_datanode_cannot_sign_for_another() {
    use prost::Message;
    let stolen = master().for_node(NodeId(1));
    let claims = AccessClaims { key_id: 4, ..claims() }.encode_to_vec();
    for key in [&stolen.own, &stolen.shared] {
        let mac = blake3::keyed_hash(key[..].try_into().unwrap(), &claims);
        let mac = Bytes::copy_from_slice(mac.as_bytes());
        let (claims, macs) = (claims.clone().into(), vec![mac.clone(); 2]);
        let forged = crate::wire::AccessToken { claims, macs, shared_mac: mac };
        let forged = forged.encode_to_vec().into();
        assert_eq!(check(&forged, WRITE, 2, 99), Err(TokenError::Signature));
        assert_eq!(master().verify(&Token::decode(&forged).unwrap()), Err(TokenError::Signature));
    }
}
