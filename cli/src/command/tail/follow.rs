//! `tail -f`: prints data as it is appended to files, until standard output is closed.
//!
//! Files are followed by name, as with `tail -F`: a file that is replaced, or deleted and recreated, is printed from
//! its start. Data is visible only after its writer has flushed it.

use std::time::Duration;

use bytes::Bytes;
use doldam_client::{Client, ClientError, ErrorKind, FileStatus, FsPath, InodeId};

use super::CHUNK_BYTES;
use crate::command::head::title;
use crate::error::CommandError;
use crate::output::sink::Sink;
use crate::session::Session;
use crate::tree::remote_tree::stat_all;

/// A followed file, and how many of its bytes have been printed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Followed {
    path: FsPath,
    /// The file's inode, or `None` while no file exists at the path.
    inode: Option<InodeId>,
    printed: u64,
    /// Whether a read error was reported, and no read has succeeded since.
    has_failed: bool,
}

/// How a file has changed since the previous poll.
#[derive(Debug, PartialEq, Eq)]
enum Seen {
    Nothing,
    More,
    /// The file was truncated or replaced, so it is printed from its start.
    Replaced,
    Gone,
}

impl Followed {
    /// Starts following a file that has been printed up to the length in `status`.
    pub(super) fn new(path: &FsPath, status: &FileStatus) -> Self {
        let path = path.clone();
        let inode = Some(status.inode);
        let printed = status.length;
        Self { path, inode, printed, has_failed: false }
    }

    fn look(&mut self, status: Option<&FileStatus>) -> Seen {
        let Some(status) = status.filter(|status| !status.is_dir()) else {
            return if self.inode.take().is_some() { Seen::Gone } else { Seen::Nothing };
        };
        if self.inode != Some(status.inode) || status.length < self.printed {
            (self.inode, self.printed) = (Some(status.inode), 0);
            return Seen::Replaced;
        }
        if status.length > self.printed { Seen::More } else { Seen::Nothing }
    }

    /// Updates the state from `status`, and reports if the file was replaced, truncated or deleted. Returns whether
    /// there is data to print.
    fn has_new_data(&mut self, session: &Session, status: Option<&FileStatus>) -> bool {
        match self.look(status) {
            Seen::Nothing => false,
            Seen::More => true,
            Seen::Replaced => {
                session.messages.note(&format!("{}: file replaced or truncated", self.path));
                true
            }
            Seen::Gone => {
                let path = &self.path;
                session
                    .messages
                    .warn(&format!("{path} no longer exists; waiting for it to reappear"));
                false
            }
        }
    }

    /// Reports a read error, only once until a read succeeds. Every poll retries the read.
    fn fail(&mut self, session: &Session, error: ClientError) {
        if !std::mem::replace(&mut self.has_failed, true) {
            let error = CommandError::cluster("read", &self.path)(error);
            session.messages.warn(&format!("{}; retrying", error.one_line()));
        }
    }
}

/// Polls `files` and prints their new data until standard output is closed. If the cluster is unavailable or a file is
/// unreadable, it keeps retrying, and the other files are still followed.
///
/// # Errors
/// Fails if the cluster refuses the request for the files' status.
pub(super) async fn follow(
    session: &Session,
    client: &Client,
    mut files: Vec<Followed>,
    every: Duration,
    sink: &mut Sink,
) -> Result<(), CommandError> {
    let paths: Vec<FsPath> = files.iter().map(|file| file.path.clone()).collect();
    let mut titled = files.len().checked_sub(1);
    let mut has_said = false;
    while !files.is_empty() && sink.is_open() {
        tokio::time::sleep(every).await;
        let statuses = match stat_all(client, &paths).await {
            Err(error) if error.kind() == ErrorKind::Unavailable => {
                if !std::mem::replace(&mut has_said, true) {
                    session.messages.warn(&format!("{error}; retrying"));
                }
                continue;
            }
            statuses => {
                statuses.map_err(CommandError::cluster("follow", session.cluster_name()))?
            }
        };
        has_said = false;
        for (index, (file, status)) in files.iter_mut().zip(statuses).enumerate() {
            let status = match status {
                Ok(status) => status,
                Err(error) => {
                    file.fail(session, error);
                    continue;
                }
            };
            if !file.has_new_data(session, status.as_ref()) {
                continue;
            }
            let title = (paths.len() > 1 && titled != Some(index)).then(|| title(&file.path, 1));
            let printed = file.printed;
            match print_new(client, file, title, sink).await {
                Ok(true) => file.has_failed = false,
                Ok(false) => return Ok(()),
                // The file was deleted or replaced. The next poll reports that.
                Err(error) if error.is_not_found() || error.kind() == ErrorKind::Stale => {}
                Err(error) => file.fail(session, error),
            }
            if file.printed > printed {
                titled = Some(index);
            }
        }
    }
    Ok(())
}

/// Prints the new data of `file`, preceded by `title`. Returns false if standard output is closed.
async fn print_new(
    client: &Client,
    file: &mut Followed,
    mut title: Option<Bytes>,
    sink: &mut Sink,
) -> Result<bool, ClientError> {
    let reader = client.open(&file.path).await?;
    if Some(reader.status().inode) != file.inode {
        return Ok(true); // The file was replaced. The next poll reports that.
    }
    while file.printed < reader.status().length {
        let chunk = reader.read_at(file.printed, CHUNK_BYTES as usize).await?;
        if chunk.is_empty() {
            break;
        }
        if let Some(title) = title.take()
            && !sink.write(title).await
        {
            return Ok(false);
        }
        file.printed += chunk.len() as u64;
        if !sink.write(chunk).await {
            return Ok(false);
        }
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::entry::testing::file_status;

    #[test]
    fn a_file_is_followed_by_its_name() {
        let status = |inode, length| FileStatus { inode: InodeId(inode), ..file_status(length) };
        let mut file = Followed::new(&FsPath::parse("/a").unwrap(), &status(1, 10));
        for (found, seen) in [
            (Some(status(1, 10)), Seen::Nothing),
            (Some(status(1, 11)), Seen::More),
            (Some(status(1, 9)), Seen::Replaced),
            (Some(status(2, 20)), Seen::Replaced),
            (None, Seen::Gone),
            (None, Seen::Nothing),
            (Some(status(3, 0)), Seen::Replaced),
            (Some(status(3, 0)), Seen::Nothing),
        ] {
            assert_eq!(file.look(found.as_ref()), seen, "{found:?}");
        }
    }
}
