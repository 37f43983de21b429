//! Cleans up `DOLDAM_*` variables: surrounding whitespace is removed, and an empty variable counts as unset.
//!
//! Compose files, systemd units and files with CRLF line endings produce such values. clap, the logger and the
//! configuration loader each read the environment directly, and a process cannot change its own environment without
//! `unsafe`. So if any variable needs cleaning, the process replaces itself (`exec`) before doing anything else.

use std::os::unix::process::CommandExt;
use std::path::Path;

use crate::this_program;

/// Variables that hold a comma-separated list.
const LISTS: [&str; 5] = [
    "DOLDAM_NAMENODE",
    "DOLDAM_NAMENODE_JOIN",
    "DOLDAM_CLIENT_HOST",
    "DOLDAM_DATANODE_DIRS",
    "DOLDAM_HTTP_NAMES",
];
/// The one variable whose empty value has a meaning: no datanode is local to this client.
const MAY_BE_EMPTY: &str = "DOLDAM_CLIENT_HOST";

/// Restarts this program with cleaned `DOLDAM_*` variables, or returns immediately if none needs cleaning.
///
/// # Errors
/// Fails if the program cannot be restarted.
pub(crate) fn normalize() -> Result<(), String> {
    let changes: Vec<(String, Option<String>)> = std::env::vars_os()
        .filter_map(|(name, value)| {
            let name = name.to_str().filter(|name| name.starts_with("DOLDAM_"))?;
            let value = value.to_str()?;
            let cleaned = clean(name, value);
            (cleaned.as_deref() != Some(value)).then(|| (name.to_owned(), cleaned))
        })
        .collect();
    let Some((first, _)) = changes.first() else { return Ok(()) };
    let failed =
        |cause| format!("{first} is empty or padded, and restarting without that failed: {cause}");
    let mut command = this_program::command().map_err(failed)?;
    for (name, value) in &changes {
        match value {
            Some(value) => command.env(name, value),
            None => command.env_remove(name),
        };
    }
    Err(failed(command.exec()))
}

/// Returns the cleaned value, or `None` to unset the variable. Cleaning is idempotent, so the program restarts at most
/// once.
fn clean(name: &str, value: &str) -> Option<String> {
    let is_list = LISTS.contains(&name);
    let items = value.split(|char| is_list && char == ',').map(trim);
    let cleaned = items.filter(|item| !item.is_empty()).collect::<Vec<_>>().join(",");
    (!cleaned.is_empty() || name == MAY_BE_EMPTY).then_some(cleaned)
}

/// Trims whitespace from `item`, unless a file has exactly the untrimmed name. A server must still find a data
/// directory that was created with the whitespace in its name.
fn trim(item: &str) -> &str {
    let trimmed = item.trim();
    if trimmed != item && Path::new(item).exists() { item } else { trimmed }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cleaning_is_idempotent_and_keeps_existing_paths() {
        let directory = tempfile::tempdir().unwrap();
        let padded = format!("{}/data\r", directory.path().display());
        std::fs::create_dir(&padded).unwrap();
        for (name, value, expected) in [
            ("DOLDAM_USER", " ann\r", Some("ann")),
            ("DOLDAM_USER", " ", None),
            ("DOLDAM_LOG", "info, a=debug ", Some("info, a=debug")),
            ("DOLDAM_DATANODE_DIRS", "/d1, /d2,", Some("/d1,/d2")),
            ("DOLDAM_CLIENT_HOST", " ", Some("")),
            ("DOLDAM_NAMENODE_DIR", &padded, Some(&*padded)),
        ] {
            assert_eq!(clean(name, value).as_deref(), expected, "{name}={value:?}");
            if let Some(cleaned) = expected {
                assert_eq!(clean(name, cleaned).as_deref(), expected);
            }
        }
    }
}
