//! The configuration file, with its sections `[client]`, `[namenode]`, `[datanode]`, `[s3]` and `[web]`.
//!
//! ```toml
//! [client]
//! namenode = "nn1"
//!
//! [namenode]
//! dead_after = "30s"
//!
//! [datanode]
//! rack = "/r1"
//! ```

mod coerce;
pub(crate) mod gateways;
mod normalize;

use std::path::{Path, PathBuf};
use std::time::Duration;

use doldam_client::Durability;
use doldam_datanode::DatanodeConfig;
use doldam_namenode::NamenodeConfig;
use doldam_runtime::config::{ByteSize, CONFIG_VARIABLE, ConfigError, find_config, load_toml};
use serde::Deserialize;

use self::gateways::{S3Section, WebSection};
use crate::args::hedge::HedgeChoice;
use crate::args::wait::Wait;
use crate::args::{GlobalArgs, ParallelArgs, WriteArgs, parse_umask};
use crate::error::CommandError;

/// The namenode address that is used if none is configured.
pub(crate) const NAMENODE_DEFAULT: &str = "127.0.0.1:8020";
/// The port on which a datanode listens if its address has none.
pub(crate) const DATANODE_PORT_DEFAULT: u16 = 8030;

/// The contents of the configuration file.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct ConfigFile {
    /// Settings of client commands.
    pub(crate) client: ClientSection,
    /// Settings of `doldam namenode` and `doldam local`.
    pub(crate) namenode: NamenodeConfig,
    /// Whether `[namenode]` has `cache_bytes`, even with the default value.
    #[serde(skip)]
    pub(crate) sets_cache_bytes: bool,
    /// Settings of `doldam datanode` and `doldam local`.
    pub(crate) datanode: DatanodeConfig,
    /// Settings of `doldam s3`.
    pub(crate) s3: S3Section,
    /// Settings of `doldam web`.
    pub(crate) web: WebSection,
}

/// Settings of client commands.
#[derive(Debug, Default, Clone, PartialEq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct ClientSection {
    /// `HOST[:PORT]` of each namenode, as a list or a string. `namenode` is an alias. Default: `127.0.0.1:8020`.
    pub(crate) namenodes: Vec<String>,
    /// Credentials file for a secured cluster.
    pub(crate) credentials: Option<PathBuf>,
    /// User to act as. Default: the current user.
    pub(crate) user: Option<String>,
    /// Permission bits to clear on new files and directories, as an octal string. Default: `"022"`.
    pub(crate) umask: Option<String>,
    /// Maximum wait for each server response. A plain number means seconds.
    pub(crate) timeout: Option<Wait>,
    /// Replication factor of new files. Default: the directory's or the cluster's setting.
    pub(crate) replication: Option<u32>,
    /// Minimum number of replicas that each written block must reach. Default: the cluster's minimum.
    pub(crate) min_replication: Option<u32>,
    /// Block size of new files. Default: the directory's or the cluster's setting.
    pub(crate) block_size: Option<ByteSize>,
    /// Replicas that are synced to disk before a write is acknowledged: `all` (the default), `one` or `memory`.
    pub(crate) durability: Option<Durability>,
    /// Number of files, and of blocks of each file, to transfer concurrently.
    pub(crate) parallel: Option<u16>,
    /// Minimum and maximum delay before a hedged read, or `off`. Default: `"50ms..400ms"`.
    pub(crate) hedge: Option<HedgeChoice>,
    /// Comma-separated names of this host, used to prefer local replicas.
    pub(crate) host: Option<String>,
    /// Rack of this host, used to prefer nearby replicas.
    pub(crate) rack: Option<String>,
    /// Whether `rm` and `sync --delete` move entries to the trash. Default: `true`.
    pub(crate) trash: Option<bool>,
}

/// The result of merging flags, environment variables and [`ClientSection`], which documents the fields in detail.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Settings {
    /// `HOST:PORT` of each namenode; never empty.
    pub(crate) namenodes: Vec<String>,
    /// User to act as, if not the current user.
    pub(crate) user: Option<String>,
    /// Permission bits to clear on new files and directories.
    pub(crate) umask: Option<u32>,
    /// Maximum wait for each server response.
    pub(crate) timeout: Option<Duration>,
    /// Replication factor of new files.
    pub(crate) replication: Option<u32>,
    /// Minimum number of replicas that each written block must reach.
    pub(crate) min_replication: Option<u32>,
    /// Block size of new files.
    pub(crate) block_bytes: Option<u64>,
    /// Replicas that are synced before a write is acknowledged.
    pub(crate) durability: Durability,
    /// Number of concurrent files, and of concurrent blocks per file.
    pub(crate) parallel: Option<usize>,
    /// When to read from a second replica.
    pub(crate) hedge: Option<HedgeChoice>,
    /// Comma-separated names of this host.
    pub(crate) host: Option<String>,
    /// Rack of this host.
    pub(crate) rack: Option<String>,
    /// Whether `rm` and `sync --delete` move entries to the trash.
    pub(crate) trash: bool,
}

impl ConfigFile {
    /// Loads `explicit`, or else the first default file that exists. Without a file, returns the defaults.
    ///
    /// # Errors
    /// Fails if `explicit` does not exist, or the file is invalid.
    pub(crate) fn load(explicit: Option<&Path>) -> Result<Self, CommandError> {
        let found = match explicit {
            Some(path) => Some(path.to_owned()),
            None => find_config(|name| std::env::var_os(name)),
        };
        let Some(path) = found else { return Ok(Self::default()) };
        let mut sets_cache_bytes = false;
        let loaded = load_toml(&path, |root| {
            sets_cache_bytes =
                root.get("namenode").is_some_and(|it| it.get_ref().get("cache_bytes").is_some());
            normalize::document(root)
        });
        loaded.map(|file| Self { sets_cache_bytes, ..file }).map_err(|error| {
            let is_from_variable = std::env::var_os(CONFIG_VARIABLE).is_some_and(|set| set == path);
            let origin = if is_from_variable { CONFIG_VARIABLE } else { "--config" };
            let what = match &error {
                ConfigError::Read { source, .. } => format!("{error}: {source}"),
                ConfigError::TooLarge { .. } => error.to_string(),
                ConfigError::Invalid { .. } => format!("invalid configuration: {error}"),
            };
            CommandError::request(what, format!("fix the file, or name another one with {origin}"))
        })
    }
}

impl Settings {
    /// Merges the flags and environment variables with the file.
    pub(crate) fn merge(global: &GlobalArgs, file: &ClientSection) -> Self {
        let namenodes = [&global.namenode, &file.namenodes].into_iter().find(|n| !n.is_empty());
        Self {
            namenodes: namenodes.cloned().unwrap_or_else(|| vec![NAMENODE_DEFAULT.to_owned()]),
            user: global.user.clone().or_else(|| file.user.clone()),
            // The file's umask was validated when the file was loaded.
            umask: global.umask.or_else(|| parse_umask(file.umask.as_deref()?).ok()),
            timeout: global.timeout.or(file.timeout.map(|timeout| timeout.0)),
            replication: file.replication,
            min_replication: global.min_replication.or(file.min_replication),
            block_bytes: file.block_size.map(|size| size.0),
            durability: file.durability.unwrap_or_default(),
            parallel: file.parallel.map(usize::from),
            hedge: global.hedge.or(file.hedge),
            host: global.client_host.clone().or_else(|| file.host.clone()),
            rack: global.client_rack.clone().or_else(|| file.rack.clone()),
            trash: file.trash.unwrap_or(true),
        }
    }

    /// Overrides the storage settings with a command's options.
    pub(crate) fn with_write(mut self, typed: &WriteArgs) -> Self {
        self.replication = typed.replication.or(self.replication);
        self.block_bytes = typed.block_size.or(self.block_bytes);
        self.durability = typed.durability.map_or(self.durability, Into::into);
        self
    }

    /// Overrides the concurrency setting with a command's `--parallel` option.
    pub(crate) fn with_parallel(mut self, typed: &ParallelArgs) -> Self {
        self.parallel = typed.parallel.map(usize::from).or(self.parallel);
        self
    }
}
