//! Fuzzes the parsers of access keys, join tokens, credentials files and block tokens.

use bytes::Bytes;
use doldam_hadoop::delegation::{self, Scheme};
use doldam_proto::id::{BlockId, ClusterId, NodeId};
use doldam_proto::security::block_token::{MasterKey, Operation, Token, Wanted};
use doldam_proto::security::{AccessKey, JoinToken, Secret, ServerRole, bearer};
use doldam_proto::wire::{AccessClaims, TokenNode};
use doldam_runtime::security::Credentials;

/// A CA certificate, in DER.
const ROOT: &[u8] = include_bytes!("root.der");
const CLUSTER: ClusterId = ClusterId([3; 16]);
const MASTER: MasterKey = MasterKey { id: 1, secret: Secret([5; 32]) };

fn key() -> AccessKey {
    AccessKey { user: "ann".to_owned(), secret: Secret([7; 32]) }
}

/// Parses an access key or a join token from plain text, from an `Authorization` header and from a Hadoop token.
pub fn secret(bytes: &[u8]) {
    if let Some(key) = delegation::access_key(bytes) {
        assert_eq!(
            delegation::access_key(&delegation::token(&key, Scheme::Swebhdfs, "", 0)),
            Some(key)
        );
    }
    let Ok(text) = str::from_utf8(bytes) else { return };
    let text = bearer(text).unwrap_or(text);
    if let Ok(key) = text.parse::<AccessKey>() {
        assert_eq!(key.expose().parse(), Ok(key));
    }
    if let Ok(token) = text.parse::<JoinToken>() {
        assert_eq!(token.expose().parse(), Ok(token));
    }
}

pub(super) fn secret_seeds() -> Vec<Vec<u8>> {
    let token = JoinToken {
        cluster: CLUSTER,
        pin: [4; 32],
        role: ServerRole::Datanode,
        secret: key().secret,
    };
    let hadoop = delegation::token(&key(), Scheme::Swebhdfs, "host:8021", 1 << 40);
    vec![key().expose().into(), format!("Bearer {}", token.expose()).into(), hadoop]
}

/// Parses a credentials file.
pub fn credentials(bytes: &[u8]) {
    match String::from_utf8_lossy(bytes).parse::<Credentials>() {
        Ok(parsed) => {
            let again: Credentials = parsed.expose().parse().unwrap();
            assert_eq!(
                (again.cluster, again.key, again.roots),
                (parsed.cluster, parsed.key, parsed.roots)
            );
        }
        Err(error) => assert!(error.to_string().len() < 200, "the error repeats the input"),
    }
}

pub(super) fn credentials_seeds() -> Vec<Vec<u8>> {
    let namenodes = vec!["a:1".to_owned(), "b:2".to_owned()];
    let roots = vec![Bytes::from_static(ROOT)];
    let text = Credentials { cluster: CLUSTER, namenodes, key: key(), roots }.expose();
    vec![text.replace('\n', "\r\n").into(), text.into()]
}

fn claims() -> AccessClaims {
    let nodes = [1, 2].map(|node_id| TokenNode { node_id, address: format!("node{node_id}:8030") });
    AccessClaims {
        key_id: MASTER.id,
        operation: Operation::Read.into(),
        block_id: 9,
        user: "ann".to_owned(),
        expires_ms: 2000,
        nodes: nodes.into(),
        ..AccessClaims::default()
    }
}

/// Parses a block token. The token may pass verification only with the claims that were signed.
pub fn block_token(bytes: &[u8]) {
    let Ok(token) = Token::decode(&Bytes::copy_from_slice(bytes)) else { return };
    let wanted = Wanted {
        operation: token.claims().operation(),
        block: BlockId(token.claims().block_id),
        write: None,
    };
    let keys = [MASTER.for_node(NodeId(1))];
    let results = [
        token.check(wanted, NodeId(1), &keys, 0),
        token.check_addresses(wanted, &keys, 0),
        MASTER.verify(&token),
    ];
    if results.iter().any(Result::is_ok) {
        assert_eq!(*token.claims(), claims());
    }
}

pub(super) fn block_token_seeds() -> Vec<Vec<u8>> {
    vec![MASTER.sign(claims()).into()]
}
