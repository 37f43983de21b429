//! Determines the name of the operating system user that runs this process.

use crate::tasks::inline;

/// The system's user database.
const ACCOUNTS_FILE: &str = "/etc/passwd";

/// Returns the name of the user that runs this process, as `id -un` prints it. If the user is not in `/etc/passwd`,
/// such as one from a directory service, falls back to `LOGNAME` or `USER`, and then to the numeric user id. The
/// simulator always gets the same name.
pub fn system_user() -> String {
    if inline::is_entered() {
        return "simulator".to_owned();
    }
    let id = rustix::process::geteuid();
    let accounts = std::fs::read_to_string(ACCOUNTS_FILE).unwrap_or_default();
    let said = || {
        let variables = ["LOGNAME", "USER"].iter().filter_map(|name| std::env::var(name).ok());
        variables.into_iter().find(|name| !name.is_empty())
    };
    name_in(&accounts, &id.as_raw().to_string())
        .map(ToOwned::to_owned)
        .or_else(said)
        .unwrap_or_else(|| if id.is_root() { "root".to_owned() } else { id.as_raw().to_string() })
}

/// Returns the name of the user `id` in `/etc/passwd`, or else the number.
pub(crate) fn name_of(id: u32) -> String {
    let accounts = std::fs::read_to_string(ACCOUNTS_FILE).unwrap_or_default();
    let id = id.to_string();
    name_in(&accounts, &id).unwrap_or(&id).to_owned()
}

/// Returns the home directory of the user `name` in `/etc/passwd`.
pub fn home_of(name: &str) -> Option<String> {
    let accounts = std::fs::read_to_string(ACCOUNTS_FILE).ok()?;
    let line = accounts.lines().find(|line| line.split(':').next() == Some(name))?;
    line.split(':').nth(5).map(ToOwned::to_owned)
}

/// Finds the name of the user `id` in `/etc/passwd` lines (`name:password:id:...`).
fn name_in<'a>(accounts: &'a str, id: &str) -> Option<&'a str> {
    accounts.lines().find_map(|line| {
        let mut fields = line.split(':');
        let name = fields.next().filter(|name| !name.is_empty())?;
        (fields.nth(1) == Some(id)).then_some(name)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_is_found_by_number() {
        let accounts = "root:x:0:0::/root:/bin/sh\n\n#\nann:x:1000:100:Ann:/home/ann:/bin/sh\n";
        assert_eq!(name_in(accounts, "1000"), Some("ann"));
        assert_eq!(name_in(accounts, "0"), Some("root"));
        assert_eq!(name_in(accounts, "100"), None, "that is a group");
    }
}
