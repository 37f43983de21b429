//! Names of users and groups, and how a call says whose it is.
//!
//! Nobody proves a name: it is believed as it comes.

use crate::limits::ACCOUNT_BYTES_MAX;

/// The gRPC metadata that names the user of a call.
pub const USER_KEY: &str = "doldam-user";
/// The gRPC metadata in which a gateway names the address of its own caller, as `IP:PORT`.
pub const FORWARDED_FOR_KEY: &str = "doldam-forwarded-for";
/// The user of a call that names none.
pub const NOBODY: &str = "nobody";

/// Not the name of a user or group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "a user or group name must have 1 to {ACCOUNT_BYTES_MAX} ASCII letters, digits or symbols, without `:` and `,`"
)]
pub struct BadAccount;

/// Checks the name of a user or group: visible ASCII, so that it can stand in headers, logs and lists, and none of the
/// signs that separate such names.
///
/// # Errors
/// If it is none.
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
