//! Hadoop's generic options (`-D`, `-fs`, `-conf`) and `HADOOP_USER_NAME`, applied to the session's settings.

use std::env;

use doldam_proto::limits::REPLICATION_MAX;

use super::failure::{Failure, Outcome};
use super::location;
use crate::args::{parse_account, parse_block_bytes, parse_umask};
use crate::hadoop::configuration::{Properties, namenodes_of, properties_in};
use crate::session::Session;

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
    /// All properties of the `-conf` files, which may define nameservices.
    pub(super) site: Properties,
}

impl Storage {
    /// Returns the namenodes to use for the `HOST:PORT` of a URI. If the port is the default one, the host may be a
    /// nameservice that a `-conf` file defines.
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
    let (mut storage, mut typed, mut rest) = (Storage::default(), Vec::new(), words);
    let mut files = Vec::new();
    while let Some((word, after)) = rest.split_first() {
        let value = || after.first().ok_or_else(|| Failure::Usage(format!("{word} needs a value")));
        match word.as_str() {
            "-D" => typed.push(value()?.clone()),
            "-fs" => typed.push(format!("fs.defaultFS={}", value()?)),
            "-conf" => {
                let file = value()?;
                let failed = |why: String| Failure::Usage(format!("-conf {file}: {why}"));
                let properties = read_properties(file).map_err(failed)?;
                storage.site.extend(properties.clone());
                files.push((file, properties));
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
    // Apply the properties only after all files are read, because one file may define the nameservice that another
    // uses.
    for (file, properties) in files {
        for (key, value) in properties {
            // Ignore unknown keys, because the file also configures Hadoop's servers.
            let applied = set(session, &mut storage, &key, &value);
            applied.map_err(|why| Failure::Usage(format!("-conf {file}: {why}")))?;
        }
    }
    for property in typed {
        let malformed = || Failure::Usage(format!("-D {property}: expected KEY=VALUE"));
        let (key, value) = property.split_once('=').ok_or_else(malformed)?;
        let is_known = set(session, &mut storage, key, value.trim()).map_err(Failure::Usage)?;
        if !is_known && !TUNING.iter().any(|prefix| key.starts_with(prefix)) {
            return Err(Failure::Usage(format!("-D {key}: this property is not supported")));
        }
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

/// Applies one property, and returns whether its key is known.
fn set(
    session: &mut Session,
    storage: &mut Storage,
    key: &str,
    value: &str,
) -> Result<bool, String> {
    let invalid = |why: String| format!("invalid {key}: {why}");
    match key {
        "fs.defaultFS" | "fs.default.name" => {
            let address = location::namenode_of(value).map_err(invalid)?;
            let namenodes = storage.namenodes(address, &session.settings.namenodes);
            session.settings.namenodes = namenodes.map_err(invalid)?;
        }
        "dfs.replication" => {
            let count = value.parse().ok().filter(|count| (1..=REPLICATION_MAX).contains(count));
            let why = || invalid(format!("{value} is not from 1 to {REPLICATION_MAX}"));
            storage.replication = Some(count.ok_or_else(why)?);
        }
        "dfs.blocksize" | "dfs.block.size" => {
            // Hadoop's suffixes are binary: `128m` is 128MiB.
            let mut size = value.to_ascii_uppercase();
            if size.ends_with(['K', 'M', 'G']) {
                size.push_str("iB");
            }
            storage.block_bytes = Some(parse_block_bytes(&size).map_err(invalid)?);
        }
        "fs.permissions.umask-mode" => {
            session.settings.umask = Some(parse_umask(value).map_err(invalid)?);
        }
        _ => return Ok(false),
    }
    Ok(true)
}

/// Reads the property names and values from a file such as `core-site.xml`.
fn read_properties(file: &str) -> Result<Vec<(String, String)>, String> {
    let text = std::fs::read_to_string(file).map_err(|error| error.to_string())?;
    let document = roxmltree::Document::parse(&text).map_err(|error| error.to_string())?;
    if document.descendants().any(|node| node.tag_name().name() == "include") {
        return Err("XInclude is not supported; pass each file with -conf".to_owned());
    }
    Ok(properties_in(&document))
}
