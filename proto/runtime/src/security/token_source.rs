//! Where a server gets its join token: a fixed one, or a *watched* file, which is read again for each attempt.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use doldam_proto::id::ClusterId;
use doldam_proto::security::JoinToken;

use crate::disk::{Disk, read_file_bounded};
use crate::tasks::run_blocking;

const FILE_BYTES_MAX: u64 = 4096;

/// A server's join token, or the file in which one is expected.
#[derive(Clone)]
pub struct TokenSource {
    disk: Arc<dyn Disk>,
    fixed: Option<JoinToken>,
    watched: Option<PathBuf>,
}

impl TokenSource {
    /// Uses `token` if there is one, and otherwise watches `file`.
    pub fn new(disk: &Arc<dyn Disk>, token: Option<&JoinToken>, file: Option<&Path>) -> Self {
        let watched = file.filter(|_| token.is_none()).map(Path::to_owned);
        Self { disk: Arc::clone(disk), fixed: token.cloned(), watched }
    }

    /// Returns whether there is a token or a watched file.
    pub fn is_given(&self) -> bool {
        self.fixed.is_some() || self.is_watched()
    }

    /// Returns whether another token may appear, so that a refusal is not final.
    pub fn is_watched(&self) -> bool {
        self.watched.is_some()
    }

    /// Returns the token, unless its file is missing, unreadable or malformed now.
    pub async fn current(&self) -> Option<JoinToken> {
        self.read(None).await.ok()
    }

    /// Returns the token, or the reason why there is none. A watched token must be for the cluster `ours`, if it is
    /// known.
    pub(super) async fn read(&self, ours: Option<ClusterId>) -> Result<JoinToken, String> {
        let Some(path) = &self.watched else {
            return self.fixed.clone().ok_or_else(|| "no join token was given".to_owned());
        };
        let disk = Arc::clone(&self.disk);
        let file = path.clone();
        let bytes = run_blocking(move || read_file_bounded(disk.as_ref(), &file, FILE_BYTES_MAX))
            .await
            .unwrap_or_else(|panicked| Err(std::io::Error::other(panicked)));
        let name = path.display();
        let bytes = bytes.map_err(|cause| format!("cannot read {name}: {cause}"))?;
        if bytes.trim_ascii().is_empty() {
            return Err(format!("{name} is empty"));
        }
        let token = String::from_utf8_lossy(&bytes).parse::<JoinToken>();
        let token = token.map_err(|bad| format!("{name}: {bad}"))?;
        match ours.filter(|ours| *ours != token.cluster) {
            Some(ours) => Err(format!(
                "{name} is for cluster {}, but this server belongs to cluster {ours}",
                token.cluster
            )),
            None => Ok(token),
        }
    }
}
