//! Client settings: timeouts, limits and identity.

use std::time::Duration;

use doldam_proto::account::{check_account, encode_account};
use doldam_proto::limits::{BLOCK_BYTES_MIN, REPLICATION_MAX, TEXT_BYTES_MAX, WRITE_WINDOW_BYTES};
use doldam_runtime::security::Credentials;
use doldam_runtime::user::system_user;
use tonic::metadata::AsciiMetadataValue;

use crate::error::ClientError;

/// Client settings. The defaults suit a cluster in one data centre.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientConfig {
    /// How long [`connect`](crate::Client::connect) tries to reach the leader. The default of 5 s outlasts an election.
    pub connect_timeout: Duration,
    /// The total timeout of one metadata operation, including all retries. Default 30 s.
    pub operation_timeout: Duration,
    /// The timeout of one attempt of a metadata operation, after which it is retried. Default 10 s.
    pub attempt_timeout: Duration,
    /// How long to retry allocating a block while no datanode is available, as happens just after the cluster starts.
    /// Default 5 s.
    pub placement_timeout: Duration,
    /// The timeout for connecting to a datanode. Default 3 s.
    pub datanode_connect_timeout: Duration,
    /// How long a datanode may send nothing before the read fails over to another replica. Default 5 s.
    pub read_timeout: Duration,
    /// The timeout for a pipeline's acknowledgements, per datanode in the pipeline. A datanode therefore times out on
    /// its successor before the client does, and reports which one failed. Default 10 s.
    pub write_timeout: Duration,
    /// The timeout for syncing a block to stable storage after its last byte was sent, per datanode in the pipeline.
    /// Default 60 s.
    pub sync_timeout: Duration,
    /// How long to wait for an acknowledgement before probing each datanode of the pipeline. Must not be 0. Default 500
    /// ms.
    ///
    /// The probe times out after eight times the latency of the other datanodes, limited to between 1 and 3 s. A
    /// datanode that times out is replaced, and temporarily gets no new blocks from this client.
    pub probe_after: Duration,
    /// A datanode whose throughput is this many times below the median of the others is removed from a pipeline that it
    /// delays. 0 turns this off. Default 8.
    pub slow_node_factor: u32,
    /// How long a datanode must exceed `slow_node_factor` before it is removed from the pipeline. Default 5 s.
    pub slow_node_after: Duration,
    /// How long an idle pipeline stays open. The next write resumes the block with a new pipeline. Must be below
    /// `write_timeout`. Default 5 s.
    pub stall_timeout: Duration,
    /// The number of HTTP/2 connections to the namenode. More than one helps when dozens of calls are in flight.
    /// Default 1.
    pub metadata_channels: usize,
    /// The maximum number of sent bytes that a [`FileWriter`](crate::FileWriter) retains, so that it can rewrite a
    /// block even if all its datanodes fail. If a block is larger, its first bytes are released once the whole pipeline
    /// has them. Recovering such a block needs one surviving datanode. At least 8 MiB (the write window) plus 64 KiB.
    /// Default 160 MiB.
    pub retained_bytes_max: u64,
    /// How many consecutive pipelines may fail without progress before the write of a block fails. Default 8.
    pub block_attempts_max: u32,
    /// The number of ranges that one [`read_ranges`](crate::FileReader::read_ranges) fetches concurrently. Default 4.
    pub read_parallel: usize,
    /// The user for permission checks. Defaults to the user of the credentials, or else to the user that runs this
    /// process. An unsecured cluster does not authenticate the name.
    pub user: Option<String>,
    /// The credentials for a secured cluster. With them every connection uses TLS. Default none.
    pub credentials: Option<Credentials>,
    /// The permission bits to clear from 0666 for new files, and from 0777 for new directories. A default ACL
    /// overrides it. Default 022.
    pub umask: u32,
    /// Whether uploads, downloads and concatenations disregard the permissions of their sources, as Hadoop does.
    /// Default false: a copy is never more open than its source.
    pub ignore_source_permissions: bool,
    /// The lease holder's name, shown to other writers. Defaults to the host name and the process id.
    pub holder: Option<String>,
    /// Whether to read from a second replica when the first is slow. Default true.
    pub hedged_reads: bool,
    /// The minimum delay before a hedged read. Default 50 ms.
    pub hedge_delay_min: Duration,
    /// The maximum delay before a hedged read. Within these limits, the delay is three times a high percentile of
    /// recent read latency. If two of three replicas are unresponsive, a read stalls for about twice this value.
    /// Default 400 ms.
    pub hedge_delay_max: Duration,
    /// The comma-separated names under which datanodes on this host are known; their replicas are preferred. Defaults
    /// to the host name and the local address of the connection to the namenode. An empty string prefers no host.
    pub client_host: Option<String>,
    /// The rack of this client, whose replicas are preferred after local ones. Defaults to the rack of a datanode on
    /// this host, if there is one.
    pub client_rack: Option<String>,
    /// Fewest replicas that each block written by this client must reach, 1 to 16. A write that reaches fewer fails
    /// with [`ClientError::BlockUnwritable`]. The cluster's own minimum applies too. Default 1.
    pub min_replication: u32,
    /// Smallest file, in bytes, that [`get_file`](crate::Client::get_file) writes with direct I/O, as long as the local
    /// disk is fast. `None` always uses the page cache. Default 256 MiB.
    pub direct_io_from: Option<u64>,
}

impl Default for ClientConfig {
    fn default() -> Self {
        Self {
            connect_timeout: Duration::from_secs(5),
            operation_timeout: Duration::from_secs(30),
            attempt_timeout: Duration::from_secs(10),
            placement_timeout: Duration::from_secs(5),
            datanode_connect_timeout: Duration::from_secs(3),
            read_timeout: Duration::from_secs(5),
            write_timeout: Duration::from_secs(10),
            sync_timeout: Duration::from_mins(1),
            probe_after: Duration::from_millis(500),
            slow_node_factor: 8,
            slow_node_after: Duration::from_secs(5),
            stall_timeout: Duration::from_secs(5),
            metadata_channels: 1,
            retained_bytes_max: 160 << 20,
            block_attempts_max: 8,
            read_parallel: 4,
            user: None,
            credentials: None,
            umask: 0o022,
            ignore_source_permissions: false,
            holder: None,
            hedged_reads: true,
            hedge_delay_min: Duration::from_millis(50),
            hedge_delay_max: Duration::from_millis(400),
            client_host: None,
            client_rack: None,
            min_replication: 1,
            direct_io_from: Some(256 << 20),
        }
    }
}

impl ClientConfig {
    /// Returns the validated user name that is sent with each request.
    pub(crate) fn user_name(&self) -> Result<AsciiMetadataValue, ClientError> {
        let name = self.user.clone().unwrap_or_else(system_user);
        let refuse = |why: String| ClientError::InvalidOption { option: "user", why };
        check_account(&name).map_err(|bad| refuse(format!("{name:?}: {bad}")))?;
        encode_account(&name).parse().map_err(|bad| refuse(format!("{name:?}: {bad}")))
    }

    /// Rejects invalid settings.
    pub(crate) fn validate(&self) -> Result<(), ClientError> {
        let refuse = |option, why: String| Err(ClientError::InvalidOption { option, why });
        if self.metadata_channels == 0 || self.metadata_channels > 64 {
            return refuse(
                "metadata_channels",
                format!("{} is not in 1..=64", self.metadata_channels),
            );
        }
        if let (Some(user), Some(Credentials { key, .. })) = (&self.user, &self.credentials)
            && *user != key.user
        {
            return refuse(
                "user",
                format!("is {user}, but the credentials are those of {}", key.user),
            );
        }
        if self.read_parallel == 0 || self.read_parallel > 256 {
            return refuse("read_parallel", format!("{} is not in 1..=256", self.read_parallel));
        }
        if !(1..=REPLICATION_MAX).contains(&self.min_replication) {
            let why = format!("{} is not in 1..={REPLICATION_MAX}", self.min_replication);
            return refuse("min_replication", why);
        }
        if self.block_attempts_max == 0 {
            return refuse("block_attempts_max", "must be at least 1".to_owned());
        }
        let needed = BLOCK_BYTES_MIN + WRITE_WINDOW_BYTES;
        if self.retained_bytes_max < needed {
            let why = format!("{} is below the minimum of {needed}", self.retained_bytes_max);
            return refuse("retained_bytes_max", why);
        }
        let texts = [
            ("holder", &self.holder),
            ("client_host", &self.client_host),
            ("client_rack", &self.client_rack),
        ];
        for (option, text) in texts {
            let bytes = text.as_ref().map_or(0, String::len);
            if bytes > TEXT_BYTES_MAX {
                return refuse(option, format!("has {bytes} bytes; the limit is {TEXT_BYTES_MAX}"));
            }
        }
        if self.umask > 0o777 {
            return refuse("umask", format!("{:o} is not from 0 to 777", self.umask));
        }
        if self.slow_node_factor == 1 {
            let why = "must be at least 2, or 0 to keep slow datanodes".to_owned();
            return refuse("slow_node_factor", why);
        }
        if self.probe_after.is_zero() {
            return refuse("probe_after", "must not be 0".to_owned());
        }
        if self.hedge_delay_min > self.hedge_delay_max || self.hedge_delay_max.is_zero() {
            let (min, max) = (self.hedge_delay_min, self.hedge_delay_max);
            return refuse(
                "hedge_delay_max",
                format!("{max:?} is 0 or below hedge_delay_min, {min:?}"),
            );
        }
        if self.stall_timeout >= self.write_timeout {
            return refuse("stall_timeout", "must be below write_timeout".to_owned());
        }
        Ok(())
    }
}
