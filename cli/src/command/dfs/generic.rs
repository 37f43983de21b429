//! Applies Hadoop's site files, generic options (`-D`, `-fs`, `-conf`) and `HADOOP_USER_NAME` to the session.

use std::env;

use doldam_client::Permissions;
use doldam_proto::limits::REPLICATION_MAX;

use super::failure::{Failure, Outcome};
use super::location;
use crate::args::permission_change::PermissionChange;
use crate::args::{local_path, parse_account, parse_block_bytes, parse_umask};
use crate::hadoop::configuration::{Properties, namenodes_of};
use crate::hadoop::site::{Site, current_name};
use crate::session::Session;

const FILE_SYSTEM: &str = "fs.defaultFS";
const REPLICATION: &str = "dfs.replication";
const BLOCK_SIZE: &str = "dfs.blocksize";
const UMASK: &str = "fs.permissions.umask-mode";
const APPLIED: [&str; 4] = [FILE_SYSTEM, REPLICATION, BLOCK_SIZE, UMASK];
/// Prefixes of the properties that define nameservices.
const NAMESERVICES: [&str; 3] =
    ["dfs.nameservices", "dfs.ha.namenodes.", "dfs.namenode.rpc-address."];
/// Prefixes of properties that tune Hadoop's Java client or other services, and do not change a result.
const TUNING: &[&str] = &[
    "dfs.client.",
    "dfs.client-",
    "io.file.buffer.size",
    "ipc.",
    "mapred.",
    "mapreduce.",
    "yarn.",
];

/// Storage settings that were given as properties. They override the environment variables of the native commands.
#[derive(Debug, Default, Clone)]
pub(super) struct Storage {
    /// `dfs.replication`.
    pub(super) replication: Option<u32>,
    /// `dfs.blocksize`, in bytes.
    pub(super) block_bytes: Option<u64>,
    /// All properties, which may define nameservices.
    pub(super) site: Properties,
}

impl Storage {
    /// Returns the namenodes to use for the `HOST:PORT` of a URI. If the port is the default one, the host may be a
    /// nameservice that the properties define.
    pub(super) fn namenodes(
        &self,
        address: String,
        configured: &[String],
    ) -> Result<Vec<String>, String> {
        let name = address.strip_suffix(&format!(":{}", location::DEFAULT_PORT));
        let members = name.map(|name| namenodes_of(&self.site, name)).transpose()?.flatten();
        Ok(members.unwrap_or_else(|| location::with_standbys(address, configured)))
    }
}

/// Applies the generic options at the start of `words`, and returns the remaining words.
pub(super) fn apply<'w>(
    session: &mut Session,
    words: &'w [String],
) -> Outcome<(Storage, &'w [String])> {
    if session.global.json {
        return Err(Failure::usage("dfs cannot print JSON; remove --json and DOLDAM_JSON"));
    }
    choose_user(session, words.len())?;
    let (mut typed, mut rest) = (Vec::new(), words);
    let mut site =
        Site::from_environment(|text| session.messages.warn(text)).map_err(Failure::Message)?;
    while let Some((word, after)) = rest.split_first() {
        let value = || after.first().ok_or_else(|| Failure::Usage(format!("{word} needs a value")));
        match word.as_str() {
            "-D" => typed.push(value()?.clone()),
            "-fs" => typed.push(format!("fs.defaultFS={}", value()?)),
            "-conf" => {
                let file = value()?;
                let failed = |why: String| Failure::Message(format!("-conf {file}: {why}"));
                local_path::file(file.into()).and_then(|file| site.read(&file)).map_err(failed)?;
            }
            "-archives" | "-files" | "-jt" | "-libjars" | "-tokenCacheFile" => {
                return Err(Failure::Usage(format!("Option {word} is not supported")));
            }
            _ => {
                let Some(property) = word.strip_prefix("-D") else { break };
                typed.push(property.to_owned());
                rest = after;
                continue;
            }
        }
        rest = &after[1..];
    }
    for property in typed {
        let malformed = || Failure::Usage(format!("-D {property}: expected KEY=VALUE"));
        let (key, value) = property.split_once('=').ok_or_else(malformed)?;
        let is_known = APPLIED.contains(&current_name(key)) || site.refers_to(key);
        if !is_known && !TUNING.iter().chain(&NAMESERVICES).any(|prefix| key.starts_with(prefix)) {
            return Err(Failure::Usage(format!("-D {key}: this property is not supported")));
        }
        site.set(key, value);
    }
    let mut storage = Storage { site: site.properties(), ..Storage::default() };
    for key in APPLIED {
        match storage.site.get(key).cloned() {
            Some(value) if site.is_explicit(key) => set(session, &mut storage, key, &value),
            Some(value) => set_default(session, &mut storage, key, &value),
            None => Ok(()),
        }
        .map_err(Failure::Usage)?;
    }
    session.settings.replication = storage.replication.or(session.settings.replication);
    session.settings.block_bytes = storage.block_bytes.or(session.settings.block_bytes);
    Ok((storage, rest))
}

/// Takes the user name from `HADOOP_USER_NAME`, unless the global `--user` option was given. Scripts set this variable
/// for single commands, so it overrides `DOLDAM_USER`.
///
/// The last `word_count` arguments of the process belong to the `dfs` verb, so they are not searched for `--user`.
fn choose_user(session: &mut Session, word_count: usize) -> Outcome {
    let mut before = env::args_os().rev().skip(word_count);
    let has_flag = before.any(|word| word.to_string_lossy().split('=').next() == Some("--user"));
    let name = env::var_os("HADOOP_USER_NAME").unwrap_or_default();
    if !has_flag && !name.is_empty() {
        let name = parse_account(&name.to_string_lossy());
        let name = name.map_err(|why| Failure::Usage(format!("HADOOP_USER_NAME: {why}")))?;
        session.settings.user = Some(name);
    }
    Ok(())
}

/// Applies a property from `HADOOP_CONF_DIR`. Doldam's own settings override it, because during a migration the site
/// files still describe the old cluster.
fn set_default(
    session: &mut Session,
    storage: &mut Storage,
    key: &str,
    value: &str,
) -> Result<(), String> {
    let (settings, before) = (session.settings.clone(), storage.clone());
    let is_set = |name| env::var_os(name).is_some_and(|value| !value.is_empty());
    let has_own = match key {
        FILE_SYSTEM => {
            !session.global.namenode.is_empty()
                || !session.file.client.namenodes.is_empty()
                || session.credentials.is_some()
        }
        REPLICATION => settings.replication.is_some() || is_set("DOLDAM_REPLICATION"),
        BLOCK_SIZE => settings.block_bytes.is_some() || is_set("DOLDAM_BLOCK_SIZE"),
        _ => settings.umask.is_some(),
    };
    let applied = set(session, storage, key, value);
    if has_own {
        let agrees = match key {
            FILE_SYSTEM => {
                session.settings.namenodes.iter().any(|it| settings.namenodes.contains(it))
            }
            REPLICATION => storage.replication == settings.replication,
            BLOCK_SIZE => storage.block_bytes == settings.block_bytes,
            _ => session.settings.umask == settings.umask,
        };
        (session.settings, *storage) = (settings, before);
        if applied.is_err() || !agrees {
            session.messages.warn(&format!(
                "Doldam's own setting overrides {key} = {value} in HADOOP_CONF_DIR"
            ));
        }
        return Ok(());
    }
    match applied {
        // Ignoring this one could make private files readable.
        Err(why) if key == UMASK => return Err(format!("HADOOP_CONF_DIR: {why}")),
        Err(why) => {
            session.messages.warn(&format!("ignoring a property in HADOOP_CONF_DIR: {why}"));
        }
        Ok(()) => {}
    }
    Ok(())
}

/// Applies one of the [`APPLIED`] properties.
fn set(session: &mut Session, storage: &mut Storage, key: &str, value: &str) -> Result<(), String> {
    let invalid = |why: String| format!("invalid {key}: {why}");
    match key {
        FILE_SYSTEM => {
            let address = location::namenode_of(value).map_err(invalid)?;
            let namenodes = storage.namenodes(address, &session.settings.namenodes);
            session.settings.namenodes = namenodes.map_err(invalid)?;
        }
        REPLICATION => {
            let count = value.parse().ok().filter(|count| (1..=REPLICATION_MAX).contains(count));
            let why = || invalid(format!("{value} is not from 1 to {REPLICATION_MAX}"));
            storage.replication = Some(count.ok_or_else(why)?);
        }
        BLOCK_SIZE => {
            // Hadoop's suffixes are binary: `128m` is 128MiB.
            let mut size = value.to_ascii_uppercase();
            if size.ends_with(['K', 'M', 'G']) {
                size.push_str("iB");
            }
            storage.block_bytes = Some(parse_block_bytes(&size).map_err(invalid)?);
        }
        _ => {
            session.settings.umask = Some(
                parse_umask(value)
                    .or_else(|why| symbolic_umask(value).ok_or(why))
                    .map_err(invalid)?,
            );
        }
    }
    Ok(())
}

/// Parses a umask such as `u=rwx,g=rx,o=`, which lists the permissions that are granted.
fn symbolic_umask(text: &str) -> Option<u32> {
    let granted: PermissionChange =
        text.replace(' ', "").parse().ok().filter(|_| text.contains(['=', '+', '-']))?;
    Some(!granted.apply(Permissions::new(0)?, true).bits() & 0o777)
}
