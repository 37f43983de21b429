//! Interprets the paths in a server's settings, and finds the settings that differ between two configurations.

use std::path::{Path, PathBuf};

use doldam_namenode::NamenodeConfig;
use serde::Serialize;
use serde_json::Value;

use crate::args::local_path;
use crate::error::CommandError;
use crate::output::messages::Messages;

/// Expands the `paths` of the setting `name`.
///
/// # Errors
/// Fails if a path cannot be expanded.
pub(crate) fn expand<'a>(
    name: &str,
    paths: impl IntoIterator<Item = &'a mut PathBuf>,
) -> Result<(), CommandError> {
    for path in paths {
        *path = local_path::directory(path.clone()).map_err(|why| {
            CommandError::request(
                format!("invalid `{name}` \"{}\": {why}", path.display()),
                "write an absolute path in the configuration file",
            )
        })?;
    }
    Ok(())
}

/// Expands the paths of a namenode, except its directory.
///
/// # Errors
/// Fails if a path cannot be expanded.
pub(crate) fn expand_namenode(config: &mut NamenodeConfig) -> Result<(), CommandError> {
    expand("backup_dir", &mut config.backup_dir)?;
    expand("audit_log", &mut config.audit_log)?;
    expand("join_token_file", &mut config.join_token_file)?;
    expand("https_certificate", &mut config.https_certificate)?;
    expand("https_key", &mut config.https_key)
}

/// Warns if a start from another working directory would unexpectedly miss `dir`.
pub(crate) fn warn_if_relative(messages: &Messages, dir: &Path, is_from_file: bool) {
    if local_path::is_ambiguous(dir) || (is_from_file && dir.is_relative()) {
        let absolute = std::path::absolute(dir).unwrap_or_default();
        messages.warn(&format!(
            "\"{}\" means {} only in this working directory; use the absolute path",
            dir.display(),
            absolute.display()
        ));
    }
}

/// Returns the names of the settings that differ.
pub(crate) fn differences<T: Serialize>(one: &T, other: &T) -> Vec<String> {
    let table = |config| {
        if let Ok(Value::Object(table)) = serde_json::to_value(config) {
            table
        } else {
            serde_json::Map::new()
        }
    };
    let (one, other) = (table(one), table(other));
    let names = one.keys().chain(other.keys().filter(|name| !one.contains_key(*name)));
    names.filter(|name| one.get(*name) != other.get(*name)).cloned().collect()
}
