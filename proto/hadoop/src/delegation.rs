//! Delegation tokens, in Hadoop's `Writable` encoding.
//!
//! Hadoop's client loads a token file from `HADOOP_TOKEN_FILE_LOCATION`, and picks the token whose service names the
//! server. Every token carries a [derived key](doldam_proto::security::derived_key):
//!
//! - Over WebHDFS, the client sends the whole token in the `delegation` parameter. Its password is the key as text.
//! - Over Hadoop RPC, the client sends only the identifier, and proves that it knows the password. The identifier holds
//!   the key's claim, from which the namenode computes the key and then the password.
//!
//! A *stored* token is one that a Kerberos user has asked for. Its key has the same shape, with the token's number as
//! the key's id, and the time beyond which it cannot be renewed as the expiry.

use doldam_proto::account::check_account;
use doldam_proto::security::AccessKey;
use doldam_proto::security::derived_key::Claim;

use crate::wire;

/// The signature and the version of a token file.
pub const FILE_HEADER: &[u8] = b"HDTS\0";

/// The protocol that a token is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scheme {
    /// Hadoop RPC.
    Hdfs,
    /// WebHDFS over HTTPS.
    Swebhdfs,
}

/// What an identifier tells clients besides its claim. A namenode never relies on it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Details {
    /// The user who may renew the token. If it is empty, YARN neither renews nor cancels the token.
    pub renewer: String,
    /// The proxy user who asked for the token, or empty.
    pub real_user: String,
    /// When the token was issued. Spark derives the renewal interval from it.
    pub issued_ms: u64,
}

/// Builds a token file with a token of the derived key `key` for each of the `services`. `issued_ms` is only for
/// display.
pub fn token_file(key: &AccessKey, services: &[(Scheme, String)], issued_ms: u64) -> Vec<u8> {
    let mut file = FILE_HEADER.to_vec();
    put_number(&mut file, services.len() as u64);
    for (scheme, service) in services {
        put_bytes(&mut file, service.as_bytes());
        file.extend(token(key, *scheme, service, issued_ms));
    }
    // The token file ends with its number of secret keys, which is zero.
    put_number(&mut file, 0);
    file
}

/// Encodes one token. The `delegation` parameter is the Base64 form of these bytes.
pub fn token(key: &AccessKey, scheme: Scheme, service: &str, issued_ms: u64) -> Vec<u8> {
    let token = assemble(key, identifier(&Claim::of(key), issued_ms), scheme);
    encode(&wire::Token { service: service.to_owned(), ..token })
}

/// Returns the stored token with `key`. The client fills in the service.
pub fn stored_token(key: &AccessKey, details: &Details, scheme: Scheme) -> wire::Token {
    let claim = Claim::of(key);
    // Hadoop's logs name a token by its sequence number, which must fit a Java `int`.
    let sequence = big_endian(&claim.key_id) & 0x7fff_ffff;
    assemble(key, encode_identifier(&claim, details, sequence), scheme)
}

fn assemble(key: &AccessKey, identifier: Vec<u8>, scheme: Scheme) -> wire::Token {
    let (password, kind) = match scheme {
        Scheme::Hdfs => (password(key, &identifier).to_vec(), "HDFS_DELEGATION_TOKEN"),
        Scheme::Swebhdfs => (key.expose().into_bytes(), "SWEBHDFS delegation"),
    };
    wire::Token {
        identifier: identifier.into(),
        password: password.into(),
        kind: kind.to_owned(),
        service: String::new(),
    }
}

/// Returns whether the password of `token` proves `key`, in either scheme.
pub fn is_of(token: &wire::Token, key: &AccessKey) -> bool {
    // `blake3::Hash` compares in constant time.
    let found = blake3::hash(&token.password);
    found == blake3::hash(&password(key, &token.identifier))
        || found == blake3::hash(key.expose().as_bytes())
}

/// Returns the `Writable` form of `token`.
pub fn encode(token: &wire::Token) -> Vec<u8> {
    let wire::Token { identifier, password, kind, service } = token;
    let mut bytes = Vec::new();
    for field in [&identifier[..], &password[..], kind.as_bytes(), service.as_bytes()] {
        put_bytes(&mut bytes, field);
    }
    bytes
}

/// Parses the `Writable` form of a token.
pub fn decode(mut bytes: &[u8]) -> Option<wire::Token> {
    let mut field = || take_bytes(&mut bytes).map(<[u8]>::to_vec);
    Some(wire::Token {
        identifier: field()?.into(),
        password: field()?.into(),
        kind: String::from_utf8(field()?).ok()?,
        service: String::from_utf8(field()?).ok()?,
    })
}

/// Encodes the identifier of a token that is derived from an access key. It has no renewer.
pub fn identifier(claim: &Claim, issued_ms: u64) -> Vec<u8> {
    encode_identifier(claim, &Details { issued_ms, ..Details::default() }, 0)
}

/// Hadoop's fields are: version, owner, renewer, real user, issue time, latest expiry, sequence number and master key
/// id. Clients ignore the key's id, which follows them.
fn encode_identifier(claim: &Claim, details: &Details, sequence: u64) -> Vec<u8> {
    let mut identifier = vec![0];
    for name in [&claim.user, &details.renewer, &details.real_user] {
        put_bytes(&mut identifier, name.as_bytes());
    }
    for number in [details.issued_ms, claim.expires_ms, sequence, 0] {
        put_number(&mut identifier, number);
    }
    identifier.extend(claim.key_id);
    identifier
}

/// Returns the content of an identifier, or `None` if Doldam did not write it.
pub fn decode_identifier(identifier: &[u8]) -> Option<(Claim, Details)> {
    let mut rest = identifier.strip_prefix(&[0])?;
    let mut name = || str::from_utf8(take_bytes(&mut rest)?).ok().map(str::to_owned);
    let user = name().filter(|it| check_account(it).is_ok())?;
    let details =
        Details { renewer: name()?, real_user: name()?, issued_ms: take_number(&mut rest)? };
    let expires_ms = take_number(&mut rest)?;
    let _sequence = take_number(&mut rest)?;
    Some((Claim::new(user, rest.strip_prefix(&[0])?.try_into().ok()?, expires_ms), details))
}

/// Returns the claim in an identifier, or `None` if Doldam did not write it.
pub fn claim_of(identifier: &[u8]) -> Option<Claim> {
    Some(decode_identifier(identifier)?.0)
}

/// Returns the issue time and the expiry of a [`token_file`], or `None` if Doldam did not write its first token.
pub fn validity_of(file: &[u8]) -> Option<(u64, u64)> {
    let mut rest = file.strip_prefix(FILE_HEADER)?;
    let (_count, _service) = (take_number(&mut rest)?, take_bytes(&mut rest)?);
    let (claim, details) = decode_identifier(take_bytes(&mut rest)?)?;
    Some((details.issued_ms, claim.expires_ms))
}

/// Returns the password for Hadoop RPC. It covers every byte of the identifier.
pub fn password(key: &AccessKey, identifier: &[u8]) -> [u8; 32] {
    blake3::keyed_hash(&key.secret.0, identifier).into()
}

/// Returns the key in a WebHDFS [`token`], if it has one. A stored token file may hold a permanent access key.
pub fn access_key(mut token: &[u8]) -> Option<AccessKey> {
    let _identifier = take_bytes(&mut token)?;
    str::from_utf8(take_bytes(&mut token)?).ok()?.parse().ok()
}

/// Appends a number in Hadoop's variable-length encoding. A number below 128 is one byte. Otherwise the first byte is
/// -112 minus the count of the big-endian bytes after it.
fn put_number(out: &mut Vec<u8>, number: u64) {
    if number < 128 {
        return out.push(number as u8);
    }
    let skipped = number.leading_zeros() as usize / 8;
    out.push(0x88 + skipped as u8);
    out.extend_from_slice(&number.to_be_bytes()[skipped..]);
}

fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_number(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

fn take_number(input: &mut &[u8]) -> Option<u64> {
    match *input.split_off_first()? {
        short @ ..128 => Some(short.into()),
        first @ 0x88..=0x8f => input.split_off(..usize::from(0x90 - first)).map(big_endian),
        _ => None,
    }
}

fn big_endian(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0, |number, byte| number << 8 | u64::from(*byte))
}

fn take_bytes<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = take_number(input)?.try_into().ok()?;
    input.split_off(..length)
}

#[cfg(test)]
mod tests {
    use doldam_proto::security::Secret;

    use super::*;

    #[test]
    fn a_token_file_states_its_validity() {
        let key = AccessKey { user: "ann".to_owned(), secret: Secret([7; 32]) };
        let file = token_file(&key, &[(Scheme::Hdfs, "nn:8020".to_owned())], 1000);
        assert_eq!(validity_of(&file), Some((1000, Claim::of(&key).expires_ms)));
        assert_eq!(validity_of(&file[..20]), None);
    }

    fn stored_key(signer: u8) -> AccessKey {
        Claim::new("ann".to_owned(), [0, 1, 0x80, 0, 0, 9], 256).sign(&Secret([signer; 32]), &[])
    }

    #[test]
    fn a_stored_token_has_the_fields_that_yarn_reads() {
        let details =
            Details { renewer: "yarn".to_owned(), real_user: "hive".to_owned(), issued_ms: 5 };
        let token = stored_token(&stored_key(1), &details, Scheme::Hdfs);
        let expected = b"\0\x03ann\x04yarn\x04hive\x05\x8e\x01\0\x09\0\0\x01\x80\0\0\x09";
        assert_eq!(token.identifier, &expected[..]);
        assert_eq!(decode_identifier(expected), Some((Claim::of(&stored_key(1)), details)));
        let bytes = encode(&token);
        assert_eq!(decode(&bytes), Some(token));
        assert!((0..bytes.len()).all(|length| decode(&bytes[..length]).is_none()));
    }

    #[test]
    fn a_token_of_either_scheme_proves_only_its_own_key() {
        for scheme in [Scheme::Hdfs, Scheme::Swebhdfs] {
            let token = stored_token(&stored_key(1), &Details::default(), scheme);
            assert!(is_of(&token, &stored_key(1)) && !is_of(&token, &stored_key(2)));
        }
    }

    #[test]
    fn numbers_have_the_encoding_of_hadoop() {
        for (number, expected) in
            [(127, &[127][..]), (128, &[0x8f, 128]), (65536, &[0x8d, 1, 0, 0])]
        {
            let mut bytes = Vec::new();
            put_number(&mut bytes, number);
            assert_eq!(bytes, expected);
            assert_eq!(take_number(&mut &bytes[..]), Some(number));
        }
    }

    #[test]
    fn a_token_carries_its_key_and_no_prefix_of_it_does() {
        for user in ["a".to_owned(), "b".repeat(64)] {
            let key = AccessKey { user, secret: Secret([7; 32]) };
            let bytes = token(&key, Scheme::Swebhdfs, "", 1 << 40);
            assert_eq!(access_key(&bytes), Some(key));
            let password_end = bytes.len() - "SWEBHDFS delegation".len() - 2;
            assert!((0..password_end).all(|length| access_key(&bytes[..length]).is_none()));
        }
    }

    #[test]
    fn an_identifier_states_its_claim_and_one_of_hdfs_has_none() {
        let claim = Claim::new("ann".to_owned(), [1; 6], 1 << 41);
        let bytes = identifier(&claim, 1 << 40);
        assert_eq!(claim_of(&bytes), Some(claim));
        assert!((0..bytes.len()).all(|length| claim_of(&bytes[..length]).is_none()));
    }
}
