//! User and group names, and the gRPC metadata that names a call's user.
//!
//! The name in that metadata is not authenticated: the receiver takes it as given.

use std::borrow::Cow;

use data_encoding::HEXLOWER;

use crate::limits::{ACCOUNT_BYTES_MAX, NAME_BYTES_MAX};

/// The gRPC metadata key that carries the calling user's name.
pub const USER_KEY: &str = "doldam-user";
/// The gRPC metadata key with which a gateway forwards its own caller's address, as `IP:PORT`.
pub const FORWARDED_FOR_KEY: &str = "doldam-forwarded-for";
/// The user name for a call that does not specify one.
pub const NOBODY: &str = "nobody";

/// The error for an invalid user or group name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "a user or group name must have 1 to {ACCOUNT_BYTES_MAX} visible characters, without `:`, `,` and surrounding \
     spaces"
)]
pub struct BadAccount;

/// Validates a user or group name. It may be in any script and contain spaces, but no invisible characters and none of
/// the separators `:` and `,`.
///
/// # Errors
/// Fails if the name is empty, too long or has a forbidden character.
pub fn check_account(name: &str) -> Result<(), BadAccount> {
    let is_forbidden = |letter: char| {
        // The ranges are zero-width spaces and the marks that change the direction of text.
        matches!(letter, ':' | ',' | '\u{200b}' | '\u{200e}'..='\u{200f}' | '\u{feff}')
            || matches!(letter, '\u{202a}'..='\u{202e}' | '\u{2060}'..='\u{2069}')
            || letter.is_control()
            || (letter.is_whitespace() && letter != ' ')
    };
    let is_good = (1..=NAME_BYTES_MAX).contains(&name.len())
        && name.chars().count() <= ACCOUNT_BYTES_MAX
        && name.trim() == name
        && !name.contains(is_forbidden);
    if is_good { Ok(()) } else { Err(BadAccount) }
}

/// Returns whether `name` has only visible ASCII characters.
pub fn is_plain_account(name: &str) -> bool {
    name.bytes().all(|byte| byte.is_ascii_graphic())
}

/// Encodes a valid name for gRPC metadata. A name that is not plain becomes a colon and hexadecimal digits.
pub fn encode_account(name: &str) -> Cow<'_, str> {
    if is_plain_account(name) {
        return name.into();
    }
    format!(":{}", HEXLOWER.encode(name.as_bytes())).into()
}

/// Decodes and validates a name from gRPC metadata.
///
/// # Errors
/// Fails unless `value` is the encoding of a valid name.
pub fn decode_account(value: &[u8]) -> Result<Cow<'_, str>, BadAccount> {
    let byte = |pair: &[u8]| {
        let digit = |at: usize| char::from(*pair.get(at)?).to_digit(16);
        Some((digit(0)? * 16 + digit(1)?) as u8)
    };
    let name = match value.strip_prefix(b":") {
        Some(digits) => {
            let bytes = digits.chunks(2).take(NAME_BYTES_MAX + 1).map(byte).collect::<Option<_>>();
            bytes.and_then(|bytes| String::from_utf8(bytes).ok()).map(Cow::from)
        }
        None => str::from_utf8(value).ok().map(Cow::from),
    };
    name.filter(|name| check_account(name).is_ok()).ok_or(BadAccount)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn account_names_round_trip_and_invalid_ones_are_rejected() {
        let longest = "a".repeat(ACCOUNT_BYTES_MAX);
        let plain = ["ann", "1000", "hdfs/host@REALM", "DOMAIN\\ann", "svc$", NOBODY, &longest];
        for name in plain.into_iter().chain(["domain users", "müller", &"김".repeat(64)]) {
            let encoded = encode_account(name);
            assert!(is_plain_account(&encoded));
            assert_eq!(encoded == name, plain.contains(&name));
            assert_eq!(decode_account(encoded.as_bytes()).as_deref(), Ok(name));
        }
        for value in [":", ":6", ":zz", ":ff", ":0a"] {
            assert_eq!(decode_account(value.as_bytes()), Err(BadAccount), "{value}");
        }
        let too_long = "a".repeat(ACCOUNT_BYTES_MAX + 1);
        for name in
            ["", " a", "a\tb", "a:b", "a,b", "a\n", "a\u{202e}b", &"𠀀".repeat(64), &too_long]
        {
            assert_eq!(check_account(name), Err(BadAccount), "{name:?}");
        }
    }
}
