//! The configuration of a test cluster before it starts.

use std::path::PathBuf;

use super::network::Network;

/// The default settings of test clusters. Timeouts are short but allow for a busy machine. Log segments are small for
/// two reasons: each is preallocated in full, and tests should reach the end of a segment.
const SETTINGS: &str = "\
[datanode]
small_log_bytes = \"2MiB\"
[namenode]
journal_segment_bytes = \"5MiB\"
heartbeat = \"250ms\"
suspect_after = \"2s\"
dead_after = \"4s\"
block_report_interval = \"2s\"
history_keep = \"1s\"
";

/// Short lease limits, for tests that wait until all unneeded replicas are deleted. A write that was aborted while the
/// namenode was down is cleaned up only when its lease expires.
pub const SHORT_LEASES: &str = "lease_soft = \"5s\"\nlease_hard = \"15s\"";

/// For tests that need the leader to stay, or a handover to succeed at the first attempt. A busy machine can exceed the
/// default election timeout, which also limits a handover.
pub const STABLE_LEADER: &str = "election_timeout = \"3s\"";

/// Describes a cluster to start: the servers' data directories, settings and network.
#[derive(Debug)]
#[must_use = "nothing starts before `Cluster::start_as`"]
pub struct Layout {
    pub(super) racks: Vec<String>,
    pub(super) settings: String,
    pub(super) namenodes: Option<usize>,
    pub(super) namenode_dir: Option<PathBuf>,
    pub(super) datanode_dirs: Vec<Vec<PathBuf>>,
    pub(super) network: Option<Network>,
    pub(super) is_secure: bool,
    pub(super) is_encrypted: bool,
}

impl Layout {
    /// Creates a layout with `datanodes` datanodes in one rack, all on loopback, each with a temporary data directory.
    pub fn new(datanodes: usize) -> Self {
        Self::in_racks(&vec!["/r1"; datanodes])
    }

    /// Like [`new`](Self::new), but with one datanode for each entry of `racks`.
    pub fn in_racks(racks: &[&str]) -> Self {
        Self {
            racks: racks.iter().map(|rack| (*rack).to_owned()).collect(),
            settings: SETTINGS.to_owned(),
            namenodes: None,
            namenode_dir: None,
            datanode_dirs: Vec::new(),
            network: None,
            is_secure: false,
            is_encrypted: false,
        }
    }

    /// Adds lines to the section `[namenode]` of the settings.
    pub fn settings(mut self, lines: &str) -> Self {
        self.settings.push_str(lines);
        self.settings.push('\n');
        self
    }

    /// Keeps history for the default time. Otherwise it expires within seconds, so that deleted blocks are freed.
    pub fn lasting_history(mut self) -> Self {
        self.settings = self.settings.replace("history_keep = \"1s\"\n", "");
        self
    }

    /// Adds lines to the section `[datanode]` of the settings.
    pub fn datanode_settings(mut self, lines: &str) -> Self {
        self.settings = self.settings.replace("[namenode]", &format!("{lines}\n[namenode]"));
        self
    }

    /// Lets a datanode stall for ten seconds, for tests whose work starts again whenever one becomes suspect. A killed
    /// datanode still becomes suspect immediately.
    pub fn tolerating_stalls(mut self) -> Self {
        let liveness = "suspect_after = \"2s\"\ndead_after = \"4s\"";
        assert!(self.settings.contains(liveness));
        self.settings =
            self.settings.replace(liveness, "suspect_after = \"10s\"\ndead_after = \"12s\"");
        self
    }

    /// Uses the servers' built-in default settings instead of the shortened test settings.
    pub fn with_default_settings(mut self) -> Self {
        "[datanode]\n[namenode]\n".clone_into(&mut self.settings);
        self
    }

    /// Starts `count` namenodes as one group, each with an HTTP address.
    pub fn namenodes(mut self, count: usize) -> Self {
        self.namenodes = Some(count);
        self
    }

    /// Enables TLS and authentication. Clients and commands act as the user `admin`.
    pub fn secure(mut self) -> Self {
        self.is_secure = true;
        self
    }

    /// Secures the cluster, and gives each datanode its own [machine key](super::Cluster::machine_key).
    pub fn encrypted(self) -> Self {
        Self { is_encrypted: true, ..self.secure() }
    }

    /// Sets the namenode's data directory.
    pub fn namenode_dir(mut self, dir: PathBuf) -> Self {
        self.namenode_dir = Some(dir);
        self
    }

    /// Sets the data directories of each datanode, by index. Datanodes beyond the end of `dirs` get one temporary
    /// directory.
    pub fn datanode_dirs(mut self, dirs: Vec<Vec<PathBuf>>) -> Self {
        self.datanode_dirs = dirs;
        self
    }

    /// Runs each server on its own host in `network`.
    pub fn network(mut self, network: Network) -> Self {
        self.network = Some(network);
        self
    }
}
