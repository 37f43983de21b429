//! A workload client that changes files in its own directory and takes snapshots of it.

use std::sync::Arc;

use doldam_client::{Client, ClientError, CopyOptions, ErrorKind, FsError};
use doldam_runtime::random::{Random, SeededRandom};
use tokio::io::AsyncWriteExt;

use super::{Load, Shared};
use crate::cluster::content::bytes;
use crate::oracle::{Change, Content, Ticket};

/// The number of distinct file names that each writer uses.
const NAMES: u64 = 10;
const BLOCK_BYTES: u64 = 64 << 10;
/// The maximum number of snapshots of a writer's directory. Their names are the numbers below this.
const SNAPSHOTS: u64 = 3;

/// Returns the path of a writer's directory.
pub(super) fn directory(writer: u64) -> String {
    format!("/w{writer}")
}

/// Returns the name and the path of each snapshot that `directory` may have.
pub(super) fn snapshots(directory: &str) -> Vec<(String, String)> {
    (0..SNAPSHOTS).map(|name| (name.to_string(), format!("{directory}/.snapshot/{name}"))).collect()
}

pub(super) struct Writer {
    index: u64,
    client: Client,
    random: SeededRandom,
    load: Load,
    written: u64,
}

impl Writer {
    pub(super) fn new(index: u64, client: Client, random: SeededRandom, load: Load) -> Self {
        Self { index, client, random, load, written: 0 }
    }

    /// Runs random operations until the workload stops.
    pub(super) async fn run(mut self, shared: Arc<Shared>) {
        while !shared.is_stopping() {
            let path = self.any_path();
            let is_file = shared.history().possible(&path)[0].is_file();
            match self.random.below(13) {
                0..=4 => self.write(&shared, path).await,
                5..=6 if is_file => self.rename(&shared, path).await,
                7 if is_file => self.delete(&shared, path).await,
                8 if is_file => self.copy(&shared, path).await,
                9 => self.snapshot(&shared).await,
                _ => drop(self.look(&shared, &path).await),
            }
        }
    }

    fn any_path(&self) -> String {
        format!("{}/{}", directory(self.index), self.random.below(NAMES))
    }

    async fn write(&mut self, shared: &Shared, path: String) {
        self.written += 1;
        let content = bytes(self.index << 32 | self.written, self.any_length());
        let change = Change::Write { path: path.clone(), content: Content::of(&content) };
        let ticket = shared.history().begin(change);
        let written = self.put(&path, &content).await;
        self.written(shared, ticket, written, path).await;
    }

    async fn copy(&self, shared: &Shared, from: String) {
        let to = self.any_path();
        if to == from {
            return;
        }
        let files = vec![(from.clone(), to.clone())];
        let ticket = shared.history().begin(Change::Copy { files });
        let options = CopyOptions { overwrite: true, ..CopyOptions::default() };
        let copied = self.client.copy(&from, &to, options).await.map(drop);
        self.written(shared, ticket, copied, to).await;
    }

    /// Records the outcome of a write or copy. Unlike other changes, it may legitimately fail, because too few
    /// datanodes may be available.
    async fn written(
        &self,
        shared: &Shared,
        ticket: Ticket,
        answer: Result<(), ClientError>,
        path: String,
    ) {
        match answer {
            Ok(()) => shared.done(ticket),
            Err(error) if is_open(&error) => self.settle(shared, ticket, &error, &[path]).await,
            Err(error) if error.kind() == ErrorKind::Damaged || is_block_mismatch(&error) => {
                shared.violation(&path, format!("a writer was told: {error}"));
            }
            // The client library guarantees that a failed write leaves nothing visible. Later reads verify that.
            Err(error) => {
                shared.history().refused(ticket);
                shared.failed(&error);
            }
        }
    }

    /// Picks a random file length. At least half of the files fit in one block.
    fn any_length(&self) -> usize {
        let most = if self.random.below(2) == 0 { BLOCK_BYTES } else { self.load.bytes_max };
        1 + self.random.below(most) as usize
    }

    async fn put(&self, path: &str, content: &[u8]) -> Result<(), ClientError> {
        let levels = self.load.durability;
        let durability = levels[self.random.below(levels.len() as u64) as usize];
        let create = self.client.create(path).parents(true).overwrite(true);
        let create = create.block_bytes(BLOCK_BYTES).durability(durability);
        let mut file = create.open().await?;
        // Write in pieces, as applications do.
        for piece in content.chunks(50_000) {
            // After a failed write the file is never completed. The writer keeps the error, and `close` returns it.
            if file.write_all(piece).await.is_err() {
                break;
            }
        }
        file.close().await.map(drop)
    }

    async fn rename(&self, shared: &Shared, from: String) {
        let to = self.any_path();
        if to == from {
            return;
        }
        let change = Change::Rename { from: from.clone(), to: to.clone() };
        let ticket = shared.history().begin(change);
        let renamed = self.client.rename(&from, &to, true).await;
        self.answered(shared, ticket, renamed, &[from, to]).await;
    }

    async fn delete(&self, shared: &Shared, path: String) {
        let paths = vec![path];
        let ticket = shared.history().begin(Change::Delete { paths: paths.clone() });
        let deleted = self.client.delete(&paths[0], false).await;
        self.answered(shared, ticket, deleted, &paths).await;
    }

    /// Picks a random snapshot name, and deletes that snapshot of the writer's directory if it exists, or else creates
    /// it.
    async fn snapshot(&self, shared: &Shared) {
        let directory = directory(self.index);
        let (name, place) = snapshots(&directory).remove(self.random.below(SNAPSHOTS) as usize);
        let shown = shared.history().files_in(&place);
        if !shown.is_empty() {
            let paths: Vec<_> = shown.iter().map(|file| format!("{place}/{file}")).collect();
            let ticket = shared.history().begin(Change::Delete { paths: paths.clone() });
            let deleted = self.client.delete_snapshot(&directory, &name).await;
            return self.answered(shared, ticket, deleted, &paths).await;
        }
        let files = shared.history().files_in(&directory);
        if files.is_empty() {
            return; // Skip it: the oracle cannot tell an empty snapshot from a missing one.
        }
        let at = |place: &str, file| format!("{place}/{file}");
        let paths: Vec<_> = files.iter().map(|file| at(&place, file)).collect();
        let files = files.iter().map(|file| (at(&directory, file), at(&place, file))).collect();
        let ticket = shared.history().begin(Change::Copy { files });
        let made = self.client.create_snapshot(&directory, &name).await;
        self.answered(shared, ticket, made, &paths).await;
    }

    /// Records the outcome of a namespace change. No other client changes this directory, so a refusal is a violation:
    /// either the change was applied twice, or its target was lost.
    async fn answered(
        &self,
        shared: &Shared,
        ticket: Ticket,
        answer: Result<(), ClientError>,
        paths: &[String],
    ) {
        match answer {
            Ok(()) => shared.done(ticket),
            Err(error) if is_open(&error) => self.settle(shared, ticket, &error, paths).await,
            Err(error) => shared.violation(&paths[0], format!("a change was refused: {error}")),
        }
    }

    /// Records that a change has an unknown outcome, and reads its paths until the outcome is known.
    async fn settle(&self, shared: &Shared, ticket: Ticket, error: &ClientError, paths: &[String]) {
        shared.history().unknown(ticket);
        shared.failed(error);
        for path in paths {
            while !self.look(shared, path).await && !shared.is_stopping() {}
        }
    }

    /// Reads one of this writer's files while no change is in progress, and reports the content to the oracle. Returns
    /// whether the read succeeded.
    async fn look(&self, shared: &Shared, path: &str) -> bool {
        let Some(content) = shared.try_read(&self.client, path).await else { return false };
        let verdict = shared.history().observed(path, &content);
        shared.check(verdict);
        true
    }
}

/// Returns whether `error` means that the client and the namenode disagree about a file's blocks, although no other
/// client writes it.
fn is_block_mismatch(error: &ClientError) -> bool {
    matches!(error.refusal(), Some(FsError::BlockMismatch { .. }))
}

/// Returns whether `error` leaves it unknown if the change was applied.
fn is_open(error: &ClientError) -> bool {
    let gone = matches!(error, ClientError::Unreachable { .. });
    gone || matches!(error.refusal(), Some(FsError::Unavailable { .. }))
}
