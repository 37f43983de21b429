//! User and group names, and the gRPC metadata that names a call's user.
//!
//! The name in that metadata is not authenticated: the receiver takes it as given.

use crate::limits::ACCOUNT_BYTES_MAX;

/// The gRPC metadata key that carries the calling user's name.
pub const USER_KEY: &str = "doldam-user";
/// The gRPC metadata key with which a gateway forwards its own caller's address, as `IP:PORT`.
pub const FORWARDED_FOR_KEY: &str = "doldam-forwarded-for";
/// The user name for a call that does not specify one.
pub const NOBODY: &str = "nobody";

/// The error for an invalid user or group name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "a user or group name must have 1 to {ACCOUNT_BYTES_MAX} ASCII letters, digits or symbols, without `:` and `,`"
)]
pub struct BadAccount;

/// Validates a user or group name. It must be visible ASCII, so that it is safe in headers, logs and lists, and must
/// not contain the separators `:` and `,`.
///
/// # Errors
/// Fails if the name is empty, too long or has a forbidden character.
pub fn check_account(name: &str) -> Result<(), BadAccount> {
    let fits = |byte: u8| byte.is_ascii_graphic() && byte != b':' && byte != b',';
    let is_good = (1..=ACCOUNT_BYTES_MAX).contains(&name.len()) && name.bytes().all(fits);
    if is_good { Ok(()) } else { Err(BadAccount) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_short_and_visible_and_separate_nothing() {
        let longest = "a".repeat(ACCOUNT_BYTES_MAX);
        for name in ["ann", "1000", "hdfs/host@REALM", "DOMAIN\\ann", "svc$", NOBODY, &longest] {
            assert_eq!(check_account(name), Ok(()), "{name}");
        }
        let too_long = "a".repeat(ACCOUNT_BYTES_MAX + 1);
        for name in ["", "a b", "a:b", "a,b", "a\n", "müller", &too_long] {
            assert_eq!(check_account(name), Err(BadAccount), "{name:?}");
        }
    }
}
