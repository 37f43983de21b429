//! Options and value parsers that several commands share.
//!
//! A flag overrides the environment (`DOLDAM_*`), which overrides the configuration file ([`crate::config`]), which
//! overrides the defaults.

pub(crate) mod hedge;
pub(crate) mod permission_change;

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};
use doldam_proto::account::{BadAccount, check_account};
use doldam_proto::block::BlockBytes;
use doldam_proto::file::Durability;
use doldam_proto::limits::REPLICATION_MAX;
use doldam_proto::path::{FsPath, PathError};
use doldam_runtime::config::{ByteSize, HumanDuration};

use crate::args::hedge::HedgeChoice;

/// The standard OpenTelemetry variable that names the trace collector.
#[cfg(feature = "otlp")]
pub(crate) const OTLP_ENDPOINT_VARIABLE: &str = "OTEL_EXPORTER_OTLP_ENDPOINT";

/// Options of every subcommand.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Global options")]
pub(crate) struct GlobalArgs {
    /// Where the namenode listens; several addresses are separated by commas.
    ///
    /// Without it the configuration file decides, and without that 127.0.0.1:8020.
    #[arg(long, global = true, env = "DOLDAM_NAMENODE", value_name = "HOST:PORT[,HOST:PORT]")]
    #[arg(value_delimiter = ',', value_parser = parse_address)]
    pub(crate) namenode: Vec<String>,

    /// On whose behalf to act; nothing proves it [default: the user that runs this].
    #[arg(long, global = true, env = "DOLDAM_USER", value_name = "NAME", value_parser = parse_account)]
    pub(crate) user: Option<String>,

    /// Permissions that new files and directories do not get, in octal [default: 022].
    #[arg(long, global = true, env = "DOLDAM_UMASK", value_name = "BITS", value_parser = parse_umask)]
    pub(crate) umask: Option<u32>,

    /// Configuration file (TOML).
    ///
    /// Without it `$XDG_CONFIG_HOME/doldam/config.toml`, then /etc/doldam/config.toml, if there.
    #[arg(long, global = true, env = "DOLDAM_CONFIG", value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,

    /// Print one JSON object per line, also for errors.
    #[arg(long, global = true, env = "DOLDAM_JSON")]
    #[arg(value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) json: bool,

    /// Print results and errors only: no progress, no summaries.
    #[arg(long, short, global = true, env = "DOLDAM_QUIET", conflicts_with = "verbose")]
    #[arg(value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) quiet: bool,

    /// Say more; twice for debugging. `DOLDAM_LOG` sets it by module.
    #[arg(long, short, global = true, action = clap::ArgAction::Count)]
    pub(crate) verbose: u8,

    /// Send traces of requests to this collector, by OTLP over gRPC, such as `http://127.0.0.1:4317`.
    #[cfg(feature = "otlp")]
    #[arg(long, global = true, env = OTLP_ENDPOINT_VARIABLE, value_name = "URL")]
    pub(crate) otlp: Option<String>,

    /// Whether to colour; `auto` does on a terminal unless `NO_COLOR` is set.
    #[arg(long, global = true, value_name = "WHEN", default_value = "auto", env = "DOLDAM_COLOR")]
    pub(crate) color: ColorChoice,

    /// Longest wait for one answer of a server, such as 10s.
    #[arg(long, global = true, env = "DOLDAM_TIMEOUT", value_name = "DURATION")]
    #[arg(value_parser = parse_duration)]
    pub(crate) timeout: Option<Duration>,

    /// When to ask a second replica for bytes that the first one owes: after the first delay at the
    /// earliest, the second one at the latest, as reads took lately; or `off` [default: 50ms..400ms].
    #[arg(long, global = true, env = "DOLDAM_HEDGE", value_name = "MIN..MAX")]
    pub(crate) hedge: Option<HedgeChoice>,

    /// Names of this host, separated by commas; replicas on it are read and written first [default:
    /// its name, and its address on the way to the namenode].
    #[arg(long, global = true, env = "DOLDAM_CLIENT_HOST", value_name = "HOST[,HOST]")]
    pub(crate) client_host: Option<String>,

    /// Rack of this host, such as /r1; replicas on it are read next [default: that of a datanode on
    /// this host].
    #[arg(long, global = true, env = "DOLDAM_RACK", value_name = "RACK")]
    pub(crate) client_rack: Option<String>,

    /// Threads of a client command [default: as many as processors, 4 at most].
    #[arg(long, global = true, env = "DOLDAM_THREADS", value_name = "COUNT", hide = true)]
    #[arg(value_parser = clap::value_parser!(u8).range(1..=64))]
    pub(crate) threads: Option<u8>,

    /// Whether standard error is a log of JSON objects, which nothing else may come between.
    #[arg(skip)]
    pub(crate) logs_json: bool,
}

/// When to colour.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum ColorChoice {
    /// On a terminal.
    Auto,
    /// Always.
    Always,
    /// Never.
    Never,
}

/// How new files are kept.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct WriteArgs {
    /// Replicas of each block; more replicas survive more failures [default: the cluster's].
    #[arg(long, env = "DOLDAM_REPLICATION", value_name = "COUNT")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=i64::from(REPLICATION_MAX)))]
    pub(crate) replication: Option<u32>,

    /// Bytes of a block, a power of two from 64KiB to 1GiB [default: the cluster's].
    #[arg(long, env = "DOLDAM_BLOCK_SIZE", value_name = "SIZE")]
    #[arg(value_parser = parse_block_bytes)]
    pub(crate) block_size: Option<u64>,

    /// Replicas on stable storage before the file counts as stored [default: all].
    #[arg(long, env = "DOLDAM_DURABILITY", value_name = "LEVEL")]
    pub(crate) durability: Option<DurabilityChoice>,
}

/// How many replicas are on stable storage before a write is acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum DurabilityChoice {
    /// Every replica: survives a power loss of all nodes.
    All,
    /// The first replica; the others follow within seconds.
    One,
    /// None yet: survives the death of processes, not a power loss of all nodes at once.
    Memory,
}

impl From<DurabilityChoice> for Durability {
    fn from(choice: DurabilityChoice) -> Self {
        match choice {
            DurabilityChoice::All => Self::All,
            DurabilityChoice::One => Self::One,
            DurabilityChoice::Memory => Self::Memory,
        }
    }
}

/// How much happens at once.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct ParallelArgs {
    /// Blocks of one file, and files, in flight at once.
    #[arg(long, env = "DOLDAM_PARALLEL", value_name = "COUNT")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=64))]
    pub(crate) parallel: Option<u16>,
}

/// What other tools want to hear before they take a directory.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct RecursiveFlag {
    /// Taken, and not needed: directories go with all that is below them.
    #[arg(long = "recursive", short = 'r', short_alias = 'R', hide = true)]
    _recursive: bool,
}

/// `HOST:PORT`.
pub(crate) fn parse_address(text: &str) -> Result<String, String> {
    let text = text.trim();
    let Some((host, port)) = text.rsplit_once(':') else {
        return Err("an address is HOST:PORT, such as 127.0.0.1:8020".to_owned());
    };
    if host.is_empty() || host.chars().any(|c| c.is_whitespace() || c == '/') {
        return Err("the host is missing or not a name: an address is HOST:PORT".to_owned());
    }
    match port.parse::<u16>() {
        Ok(_) => Ok(text.to_owned()),
        Err(_) => Err(format!("`{port}` is no port; an address is HOST:PORT")),
    }
}

/// The name of a user or group.
pub(crate) fn parse_account(text: &str) -> Result<String, BadAccount> {
    check_account(text).map(|()| text.to_owned())
}

/// Permissions that are not given, in octal.
pub(crate) fn parse_umask(text: &str) -> Result<u32, String> {
    let bits = u32::from_str_radix(text, 8).ok().filter(|bits| *bits <= 0o777);
    bits.ok_or_else(|| format!("{text:?} is not from 0 to 777 in octal"))
}

/// A path in the cluster, kept as typed: a slash at its end may matter.
pub(crate) fn parse_remote(text: &str) -> Result<String, PathError> {
    FsPath::parse(text).map(|_| text.to_owned())
}

/// A size with its unit, such as `64KiB`, `128MiB` or `1000`.
pub(crate) fn parse_bytes(text: &str) -> Result<u64, String> {
    text.parse::<ByteSize>().map(|size| size.0).map_err(|error| error.to_string())
}

/// A duration with its unit, such as `10s` or `500ms`.
pub(crate) fn parse_duration(text: &str) -> Result<Duration, String> {
    match text.parse::<HumanDuration>() {
        Ok(HumanDuration(Duration::ZERO)) => Err("must be longer than 0".to_owned()),
        Ok(duration) => Ok(duration.0),
        Err(error) => Err(error.to_string()),
    }
}

/// A size that a block can have.
pub(crate) fn parse_block_bytes(text: &str) -> Result<u64, String> {
    let bytes = parse_bytes(text)?;
    match BlockBytes::new(bytes) {
        Some(block_bytes) => Ok(block_bytes.get()),
        None => {
            Err(format!("{bytes} bytes is no block size: it is a power of two from 64KiB to 1GiB"))
        }
    }
}
