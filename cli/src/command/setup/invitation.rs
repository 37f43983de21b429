//! The file that `setup invite` writes for `setup join`.

use std::fs::File;
use std::io::{Read, stdin};
use std::path::Path;

use doldam_client::security::JoinToken;
use serde::{Deserialize, Serialize};

use super::plan::{Server, parse_host};
use crate::args::parse_address;
use crate::error::CommandError;

const FILE_BYTES_MAX: u64 = 4 << 20;

/// What one machine needs to join a cluster.
#[derive(Deserialize, Serialize)]
pub(super) struct Invitation {
    pub(super) host: String,
    pub(super) namenodes: Vec<String>,
    /// A join token for each of the machine's servers, in the order in which they start.
    pub(super) tokens: Vec<String>,
    /// The sections of the configuration file, without the settings of one machine.
    pub(super) settings: toml::Table,
    /// Whether the machine's namenode was a member when the file was written.
    #[serde(default)]
    pub(super) is_member: bool,
    /// When the tokens expire, in milliseconds since the Unix epoch.
    #[serde(default)]
    pub(super) expires_ms: u64,
    /// The restored backup, if the datanodes that could have had a newer one were not running.
    pub(super) assumed_newest: Option<BackupId>,
    /// Whether a backup was restored on the assumption that no namenode has intact metadata.
    #[serde(default)]
    pub(super) assumes_all_lost: bool,
}

/// Identifies a backup on the datanodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, Serialize)]
pub(super) struct BackupId {
    pub(super) number: u64,
    pub(super) history: u64,
}

impl Invitation {
    /// Returns the text of the file, including its secrets.
    pub(super) fn expose(&self) -> String {
        format!("{}\n", serde_json::json!(self))
    }

    /// Reads and checks the file, or standard input for `-`, and also returns its decoded tokens. An error never quotes
    /// the content.
    pub(super) fn read(path: &Path) -> Result<(Self, Vec<JoinToken>), CommandError> {
        let mut bytes = Vec::new();
        let read = if path == "-" {
            stdin().take(FILE_BYTES_MAX).read_to_end(&mut bytes)
        } else {
            File::open(path).and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut bytes))
        };
        read.map_err(CommandError::local("read", path))?;
        Self::decode(&bytes).ok_or_else(|| {
            CommandError::request(
                format!("{} is not a join file, or is damaged", path.display()),
                "create one with `doldam setup invite` on a machine of the cluster",
            )
        })
    }

    fn decode(bytes: &[u8]) -> Option<(Self, Vec<JoinToken>)> {
        let file: Self = serde_json::from_slice(bytes).ok()?;
        let tokens = file.tokens.iter().map(|text| text.parse().ok());
        let tokens = tokens.collect::<Option<Vec<JoinToken>>>()?;
        let servers = Server::all_on(&file.host, &file.namenodes);
        let is_valid = parse_host(&file.host).is_ok_and(|host| host == file.host)
            && !file.namenodes.is_empty()
            && file.namenodes.iter().all(|address| parse_address(address).is_ok())
            && tokens.iter().map(|token| token.role).eq(servers.iter().copied().map(Server::role));
        is_valid.then_some((file, tokens))
    }
}
