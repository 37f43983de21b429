//! Options and value parsers that several commands share.
//!
//! A flag overrides the environment (`DOLDAM_*`), which overrides the configuration file ([`crate::config`]), which
//! overrides the defaults.

pub(crate) mod cluster_path;
pub(crate) mod environment;
pub(crate) mod hedge;
pub(crate) mod local_path;
pub(crate) mod permission_change;
pub(crate) mod wait;

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};
use doldam_proto::account::{BadAccount, check_account};
use doldam_proto::block::BlockBytes;
use doldam_proto::file::Durability;
use doldam_proto::limits::REPLICATION_MAX;
use doldam_runtime::address::{namenode_address, with_default_port};
use doldam_runtime::config::{ByteSize, HumanDuration};

use crate::args::cluster_path::ClusterPath;
use crate::args::hedge::HedgeChoice;

/// The standard OpenTelemetry variable that names the trace collector.
#[cfg(feature = "otlp")]
pub(crate) const OTLP_ENDPOINT_VARIABLE: &str = "OTEL_EXPORTER_OTLP_ENDPOINT";

/// Options shared by all subcommands.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Global options")]
#[expect(clippy::struct_excessive_bools, reason = "independent flags")]
pub(crate) struct GlobalArgs {
    /// Connect to the namenode at this address; separate several addresses with commas.
    ///
    /// The default port is 8020. Defaults to the configuration file's setting, then to 127.0.0.1:8020.
    #[arg(long, global = true, env = "DOLDAM_NAMENODE", value_name = "HOST[:PORT]")]
    #[arg(value_delimiter = ',', value_parser = parse_namenode)]
    pub(crate) namenode: Vec<String>,

    /// Whether `namenode` came from the command line, rather than from the environment.
    #[arg(skip)]
    pub(crate) namenode_is_flag: bool,

    /// The subcommand's options that a flag or an environment variable has set. They override the configuration file.
    #[arg(skip)]
    pub(crate) given: Vec<String>,

    /// Authenticate to a secured cluster with this credentials file. It also supplies the default namenodes.
    #[arg(
        long,
        global = true,
        env = "DOLDAM_CREDENTIALS",
        value_name = "FILE",
        hide_env_values = true
    )]
    pub(crate) credentials: Option<PathBuf>,

    /// Act as this user on an open cluster, which does not authenticate the name [default: the current user].
    #[arg(long, global = true, env = "DOLDAM_USER", value_name = "NAME", value_parser = parse_account)]
    pub(crate) user: Option<String>,

    /// Clear these permission bits (octal) on new files and directories [default: 022].
    #[arg(long, global = true, env = "DOLDAM_UMASK", value_name = "BITS", value_parser = parse_umask)]
    pub(crate) umask: Option<u32>,

    /// Read settings from this TOML file.
    ///
    /// Defaults to `$XDG_CONFIG_HOME/doldam/config.toml`, then to /etc/doldam/config.toml, if they exist.
    #[arg(long, global = true, env = "DOLDAM_CONFIG", value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,

    /// Treat `*`, `?`, `[` and `{` in paths as ordinary characters, never as a pattern.
    ///
    /// Use this in scripts that handle arbitrary file names. Without it, a path with `*`, `?` or `{a,b}` that does not
    /// exist is expanded as a pattern. It does not affect `find -name` or `sync --exclude`.
    #[arg(long, global = true, env = "DOLDAM_LITERAL")]
    #[arg(value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) literal: bool,

    /// Also expand a name that has only brackets, such as `part-[0-9]`, as a pattern. This overrides --literal.
    #[arg(long, global = true)]
    pub(crate) glob: bool,

    /// Print results and errors as JSON, one object per line.
    #[arg(long, global = true, env = "DOLDAM_JSON")]
    #[arg(value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) json: bool,

    /// Print only results and errors, without progress or summaries.
    #[arg(long, short, global = true, env = "DOLDAM_QUIET", conflicts_with = "verbose")]
    #[arg(value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) quiet: bool,

    /// Print more detail; repeat for debug output. `DOLDAM_LOG` sets the level per module.
    #[arg(long, short, global = true, action = clap::ArgAction::Count)]
    pub(crate) verbose: u8,

    /// Send request traces to this OTLP collector over gRPC, such as `http://127.0.0.1:4317`.
    #[cfg(feature = "otlp")]
    #[arg(long, global = true, env = OTLP_ENDPOINT_VARIABLE, value_name = "URL")]
    pub(crate) otlp: Option<String>,

    /// Choose when to use colour; `auto` uses it on a terminal unless `NO_COLOR` is set.
    #[arg(long, global = true, value_name = "WHEN", default_value = "auto", env = "DOLDAM_COLOR")]
    pub(crate) color: ColorChoice,

    /// Wait at most this long for each server response, such as 10s. A plain number means seconds.
    #[arg(long, global = true, env = "DOLDAM_TIMEOUT", value_name = "DURATION")]
    #[arg(value_parser = wait::parse_wait)]
    pub(crate) timeout: Option<Duration>,

    /// Read from a second replica if the first has not responded after a delay. The delay adapts to recent read
    /// latency, between MIN and MAX; `off` disables hedged reads [default: 50ms..400ms].
    #[arg(long, global = true, env = "DOLDAM_HEDGE", value_name = "MIN..MAX")]
    pub(crate) hedge: Option<HedgeChoice>,

    /// Identify this host by these comma-separated names, to read and write local replicas first [default: the host
    /// name, and the local address of the connection to the namenode].
    #[arg(long, global = true, env = "DOLDAM_CLIENT_HOST", value_name = "HOST[,HOST]")]
    pub(crate) client_host: Option<String>,

    /// Set this host's rack, such as /r1, to prefer its replicas after local ones when reading [default: the rack of a
    /// datanode on this host].
    #[arg(long, global = true, env = "DOLDAM_RACK", value_name = "RACK")]
    pub(crate) client_rack: Option<String>,

    /// Fail a write if any block reaches fewer replicas than this [default: the cluster's minimum].
    #[arg(long, global = true, env = "DOLDAM_MIN_REPLICATION", value_name = "COUNT")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=i64::from(REPLICATION_MAX)))]
    pub(crate) min_replication: Option<u32>,

    /// Run a client command on this many threads [default: the number of processors, at most 4].
    #[arg(long, global = true, env = "DOLDAM_THREADS", value_name = "COUNT", hide = true)]
    #[arg(value_parser = clap::value_parser!(u8).range(1..=64))]
    pub(crate) threads: Option<u8>,

    /// The subcommand's options that were read from the environment: the name of each, and its variable.
    #[arg(skip)]
    pub(crate) from_environment: Vec<(String, String)>,

    /// Whether standard error carries a JSON log, which must not be mixed with other output.
    #[arg(skip)]
    pub(crate) logs_json: bool,
}

/// When to use colour.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum ColorChoice {
    /// Use colour on a terminal.
    Auto,
    /// Always use colour.
    Always,
    /// Never use colour.
    Never,
}

/// Storage options for new files.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct WriteArgs {
    /// Store this many replicas of each block; more replicas survive more failures [default: the directory's or the
    /// cluster's setting].
    #[arg(long, env = "DOLDAM_REPLICATION", value_name = "COUNT")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=i64::from(REPLICATION_MAX)))]
    pub(crate) replication: Option<u32>,

    /// Use this block size, a power of two from 64KiB to 1GiB [default: the directory's or the cluster's setting].
    #[arg(long, env = "DOLDAM_BLOCK_SIZE", value_name = "SIZE")]
    #[arg(value_parser = parse_block_bytes)]
    pub(crate) block_size: Option<u64>,

    /// Choose how many replicas are synced to disk before the write is acknowledged [default: all].
    #[arg(long, env = "DOLDAM_DURABILITY", value_name = "LEVEL")]
    pub(crate) durability: Option<DurabilityChoice>,
}

/// How many replicas are synced to disk before a write is acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum DurabilityChoice {
    /// Sync every replica. Survives a power failure of all nodes.
    All,
    /// Sync the first replica. The others are synced within seconds.
    One,
    /// Do not wait for a sync. Survives process crashes, but not a simultaneous power failure of all nodes.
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

/// Concurrency options.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct ParallelArgs {
    /// Transfer this many files, and this many blocks of each file, concurrently.
    #[arg(long, env = "DOLDAM_PARALLEL", value_name = "COUNT")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=64))]
    pub(crate) parallel: Option<u16>,
}

/// The `-r` flag that other tools require for directories.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct RecursiveFlag {
    /// Accepted for compatibility: directories are always copied recursively.
    #[arg(long = "recursive", short = 'r', short_alias = 'R', hide = true)]
    _recursive: bool,
}

/// Parses `HOST:PORT`.
pub(crate) fn parse_address(text: &str) -> Result<String, String> {
    let text = text.trim();
    if text.contains('/') {
        return Err("expected HOST:PORT, without a scheme or a path".to_owned());
    }
    let Some((host, port)) = text.rsplit_once(':') else {
        return Err("expected HOST:PORT; this address has no default port".to_owned());
    };
    if host.is_empty() || host.contains(|c: char| c.is_whitespace() || ",;@\"'".contains(c)) {
        return Err("the host is missing or invalid; expected HOST:PORT".to_owned());
    }
    match port.parse::<u16>() {
        Ok(_) => Ok(text.to_owned()),
        Err(_) => Err(format!("invalid port `{port}`; expected HOST:PORT with a port up to 65535")),
    }
}

/// Parses `HOST[:PORT]` into `HOST:PORT`.
pub(crate) fn parse_address_or_host(text: &str, default_port: u16) -> Result<String, String> {
    refuse_bare_port(text)?;
    parse_address(&with_default_port(text, default_port))
}

/// Parses `HOST[:PORT]` or `hdfs://HOST[:PORT]` into `HOST:PORT`.
pub(crate) fn parse_namenode(text: &str) -> Result<String, String> {
    refuse_bare_port(text)?;
    parse_address(&namenode_address(text))
}

/// Refuses an empty address, and a bare port number, which the resolver would read as an IPv4 address.
fn refuse_bare_port(text: &str) -> Result<(), String> {
    if text.trim().bytes().all(|byte| byte.is_ascii_digit()) {
        return Err("the host is missing; expected HOST or HOST:PORT".to_owned());
    }
    Ok(())
}

/// Parses a user or group name.
pub(crate) fn parse_account(text: &str) -> Result<String, BadAccount> {
    check_account(text).map(|()| text.to_owned())
}

/// Parses an octal umask.
pub(crate) fn parse_umask(text: &str) -> Result<u32, String> {
    let bits = u32::from_str_radix(text.trim(), 8).ok().filter(|bits| *bits <= 0o777);
    bits.ok_or_else(|| format!("invalid umask {text:?}: expected an octal number from 0 to 777"))
}

/// Validates a cluster path, which may be relative or a URI, and returns it unchanged.
///
/// The argument must also be listed in `command/paths.rs`, which resolves it before the command runs.
pub(crate) fn parse_remote(text: &str) -> Result<String, String> {
    ClusterPath::parse(text).map(|_| text.to_owned())
}

/// Parses a size, such as `64KiB`, `128MiB` or `1000`.
pub(crate) fn parse_bytes(text: &str) -> Result<u64, String> {
    text.parse::<ByteSize>().map(|size| size.0).map_err(|error| error.to_string())
}

/// Parses a positive duration, such as `10s` or `500ms`.
pub(crate) fn parse_duration(text: &str) -> Result<Duration, String> {
    match text.parse::<HumanDuration>() {
        Ok(HumanDuration(Duration::ZERO)) => Err("must be longer than 0".to_owned()),
        Ok(duration) => Ok(duration.0),
        Err(error) => Err(error.to_string()),
    }
}

/// Parses a block size. As in the HDFS documentation, `128MB` means 128 MiB. Read as a decimal unit, it would never be
/// a power of two, which a block size must be.
pub(crate) fn parse_block_bytes(text: &str) -> Result<u64, String> {
    let bytes = parse_bytes(text)?;
    let binary = || parse_bytes(text.trim().strip_suffix(['B', 'b'])?).ok();
    let size = BlockBytes::new(bytes).or_else(|| BlockBytes::new(binary()?));
    size.map(BlockBytes::get).ok_or_else(|| {
        "the block size must be a power of two from 64KiB to 1GiB, such as 128MiB".to_owned()
    })
}
