//! Gives the last block of a file replicas again, for a client that cannot safely replace a block in a stripe.
//!
//! That can take longer than a client waits for one attempt. So it outlives the call, and a retry waits for it.

use std::collections::BTreeMap;
use std::sync::Arc;

use doldam_proto::FsError;
use doldam_proto::path::FsPath;
use doldam_runtime::tasks::spawn_detached;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::rpc::{Gate, Leader};

/// The most rewrites that run or wait at a time.
const REWRITES_MAX: usize = 256;

type Outcome = watch::Receiver<Option<Result<(), FsError>>>;

/// Rewrites the last blocks of erasure-coded files before an append.
pub(in crate::rpc) struct TailRewrites {
    gate: Arc<Gate>,
    stopping: CancellationToken,
    /// The rewrites in progress, by user and path.
    running: Arc<Mutex<BTreeMap<(String, String), Outcome>>>,
}

impl TailRewrites {
    pub(in crate::rpc) fn new(leader: &Leader) -> Self {
        Self {
            gate: Arc::clone(&leader.gate),
            stopping: leader.stopping.clone(),
            running: Arc::default(),
        }
    }

    /// Rewrites the last block of a file. Returns why the append must start over, or why it has failed.
    pub(super) async fn rewrite_tail(&self, user: &str, path: &FsPath) -> FsError {
        let rewritten = async {
            let mut outcome = self.join_rewrite(user, path)?;
            let outcome =
                outcome.wait_for(Option::is_some).await.ok().and_then(|outcome| outcome.clone());
            outcome.ok_or_else(|| FsError::Unavailable { why: "it is stopping".to_owned() })?
        };
        let why = "was in a stripe, and has been rewritten".to_owned();
        rewritten.await.err().unwrap_or(FsError::BlockMismatch { block: 0, generation: 0, why })
    }

    /// Whether the file is being rewritten for `user`. It is then open, and its last block is a new one.
    pub(super) fn is_rewriting(&self, user: &str, path: &FsPath) -> bool {
        self.running.lock().contains_key(&(user.to_owned(), path.to_string()))
    }

    fn join_rewrite(&self, user: &str, path: &FsPath) -> Result<Outcome, FsError> {
        let mover = Arc::clone(self.gate.mover()?);
        let key = (user.to_owned(), path.to_string());
        let mut running = self.running.lock();
        if let Some(outcome) = running.get(&key) {
            return Ok(outcome.clone());
        }
        if running.len() >= REWRITES_MAX {
            let why = format!("{REWRITES_MAX} appends to erasure-coded files are being prepared");
            return Err(FsError::Unavailable { why });
        }
        let (sender, outcome) = watch::channel(None);
        running.insert(key.clone(), outcome.clone());
        let all = Arc::clone(&self.running);
        let stopping = self.stopping.clone();
        spawn_detached("tail rewrite", async move {
            let result = stopping.run_until_cancelled(mover.reopen(&key.0, &key.1)).await;
            all.lock().remove(&key);
            sender.send_replace(result);
        });
        Ok(outcome)
    }
}
