//! Executes the oracle's `Change`s with a real client, and classifies the responses for the oracle.

use doldam_client::{
    Client, ClientError, ConcatOptions, CopyOptions, Durability, FsError, PolicyChange,
    WriteOptions,
};
use doldam_runtime::tasks::with_causes;
use tokio::io::AsyncWriteExt;

use super::Violation;
use super::workload::Actor;
use crate::simulation::oracle::content::ContentId;
use crate::simulation::oracle::history::Answer;
use crate::simulation::oracle::tree::{Change, Node, defaults_for};

impl Actor {
    /// Requests `change`, which affects only paths that no other client changes, and returns its outcome.
    ///
    /// # Errors
    /// Fails if the namenode responds with `BlockMismatch`. No fault may make the client and the namenode disagree
    /// about a file's blocks.
    pub async fn change(
        &self,
        client: &Client,
        change: &Change,
        durability: Durability,
    ) -> Result<Answer, Violation> {
        self.world().histories.borrow_mut()[self.number()].asks(change);
        for content in self.copied(change) {
            self.world().contents.borrow_mut().copies(content);
        }
        match self.ask(client, change, durability).await {
            Ok(()) => Ok(Answer::Done),
            Err(error) => {
                let who = format!("c{}", self.number());
                self.world().trace.line(&who, format_args!("{}", with_causes(&error)));
                if let Some(FsError::BlockMismatch { .. }) = error.refusal() {
                    return Err(Violation::new("retries change nothing", with_causes(&error)));
                }
                Ok(answer_of(&error))
            }
        }
    }

    async fn ask(
        &self,
        client: &Client,
        change: &Change,
        durability: Durability,
    ) -> Result<(), ClientError> {
        let real = |path: &str| self.real_path(path);
        match change {
            Change::Mkdir { path } => client.mkdir(path, false).await.map(drop),
            Change::Put { path, content, replication, overwrite } => {
                let (block_bytes, bytes) = {
                    let contents = self.world().contents.borrow();
                    (contents.get(*content).block_bytes, contents.bytes(*content))
                };
                let who = format!("c{}", self.number());
                self.world()
                    .trace
                    .line(&who, format_args!("puts {content:?} to {path}: {durability}"));
                let is_left_out = replication.is_none() && self.is_default(path, block_bytes);
                let options = WriteOptions {
                    replication: *replication,
                    block_bytes: (!is_left_out).then_some(block_bytes),
                    durability,
                    overwrite: *overwrite,
                    ..WriteOptions::default()
                };
                put(client, path, &bytes, options).await
            }
            Change::Delete { path, recursive } => client.delete(real(path), *recursive).await,
            Change::Rename { from, to, replace } => client.rename(real(from), to, *replace).await,
            Change::Replicate { path, replication } => {
                client.set_replication(path, *replication).await.map(drop)
            }
            Change::SetDefaults { path, defaults } => {
                let change = PolicyChange {
                    replication: Some(defaults.replication.unwrap_or(0)),
                    block_bytes: Some(defaults.block_bytes.unwrap_or(0)),
                    ..PolicyChange::default()
                };
                client.set_policy(path, change).await
            }
            Change::SetModified { path, modified_ms } => {
                client.set_modified(path, *modified_ms).await
            }
            Change::Snapshot { path, name } => client.create_snapshot(path, name).await,
            Change::DeleteSnapshot { path, name } => client.delete_snapshot(path, name).await,
            Change::Copy { from, to, overwrite } => {
                let options = CopyOptions { overwrite: *overwrite, ..CopyOptions::default() };
                client.copy(real(from), to, options).await.map(drop)
            }
            Change::Concat { target, source, .. } => {
                client.concat(target, &[source], ConcatOptions::default()).await.map(drop)
            }
            Change::Trash { path, recursive, to } => {
                let moved = client.trash(path, *recursive).await?;
                self.world().trash.borrow_mut()[self.number()].is_at(to, moved.as_str());
                Ok(())
            }
            Change::Note { path } => self.write_note(client, path).await,
        }
    }

    /// Returns whether `block_bytes` is the default block size for a new file at `path`, in every namespace state that
    /// the oracle considers possible.
    fn is_default(&self, path: &str, block_bytes: u64) -> bool {
        let histories = self.world().histories.borrow();
        let mut states = histories[self.number()].states().iter();
        states.all(|state| defaults_for(state, path).1 == block_bytes)
    }

    /// Returns the contents that `change` may duplicate. The result is empty unless it is a copy.
    fn copied(&self, change: &Change) -> Vec<ContentId> {
        let Change::Copy { from, .. } = change else { return Vec::new() };
        let histories = self.world().histories.borrow();
        let found = histories[self.number()].states().iter().filter_map(|state| state.get(from));
        let content = |node: &Node| match node {
            Node::File { content, .. } => Some(*content),
            Node::Folder(_) => None,
        };
        found.filter_map(content).collect()
    }

    /// Tells the oracle that the file contents written by `change` were acknowledged, if `answer` says so. From then
    /// on, they must not be lost.
    pub(super) fn note_content(&self, change: &Change, answer: Answer) {
        let written = match change {
            Change::Put { content, .. } | Change::Concat { joined: content, .. }
                if answer == Answer::Done =>
            {
                vec![*content]
            }
            // A copy that failed also counts as acknowledged, because the source file still holds the content.
            Change::Copy { .. } if answer != Answer::Unknown => self.copied(change),
            _ => Vec::new(),
        };
        for content in written {
            self.world().contents.borrow_mut().acknowledge(content, self.world().now());
        }
    }
}

async fn put(
    client: &Client,
    path: &str,
    bytes: &[u8],
    options: WriteOptions,
) -> Result<(), ClientError> {
    // These may use a spare block.
    if (1..=64 << 10).contains(&bytes.len()) {
        return client.create(path).options(options).write(bytes).await.map(drop);
    }
    let mut writer = client.create(path).options(options).open().await?;
    // A write error is returned again by `close`, with its cause.
    let _ = writer.write_all(bytes).await;
    writer.close().await.map(drop)
}

/// Classifies `error` by whether the change was refused, failed, or may have been applied.
pub(super) fn answer_of(error: &ClientError) -> Answer {
    match error {
        ClientError::Refused(refusal) if refusal.is_safe_mode() => Answer::Failed,
        ClientError::Refused(refusal) => match refusal {
            FsError::NotFound { .. }
            | FsError::AlreadyExists { .. }
            | FsError::NotADirectory { .. }
            | FsError::IsADirectory { .. }
            | FsError::DirectoryNotEmpty { .. }
            | FsError::NotAllowed { .. }
            | FsError::AccessDenied { .. }
            | FsError::NamesQuotaExceeded { .. }
            | FsError::SpaceQuotaExceeded { .. } => Answer::Refused,
            FsError::LeaseHeld { .. }
            | FsError::LeaseLost { .. }
            | FsError::NoDatanodes { .. }
            | FsError::BlockMismatch { .. } => Answer::Failed,
            _ => Answer::Unknown,
        },
        ClientError::BlockUnwritable { .. } => Answer::Failed,
        ClientError::Earlier(cause) => answer_of(cause),
        _ => Answer::Unknown,
    }
}
