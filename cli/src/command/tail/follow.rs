//! `tail -f`: what is added to files, for as long as somebody reads it.
//!
//! Files are followed by name, as `tail -F` does: one that is replaced, or deleted and made again, is printed from its
//! start. What a writer has not flushed is not there yet.

use std::time::Duration;

use bytes::Bytes;
use doldam_client::{Client, ClientError, ErrorKind, FileStatus, FsPath, InodeId};

use super::CHUNK_BYTES;
use crate::command::head::title;
use crate::error::CommandError;
use crate::output::sink::Sink;
use crate::session::Session;
use crate::tree::remote_tree::look_at_all;

/// A file, and how much of it is printed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Followed {
    path: FsPath,
    /// None while nothing is at the path.
    inode: Option<InodeId>,
    printed: u64,
    /// It was said that it cannot be read, and it has not been read since.
    has_failed: bool,
}

/// What a look at a file shows.
#[derive(Debug, PartialEq, Eq)]
enum Seen {
    Nothing,
    More,
    /// From its start: it was cut, or is another one now.
    Anew,
    Gone,
}

impl Followed {
    /// All of the file as `status` has it is printed.
    pub(super) fn new(path: &FsPath, status: &FileStatus) -> Self {
        let (path, inode, printed) = (path.clone(), Some(status.inode), status.length);
        Self { path, inode, printed, has_failed: false }
    }

    fn look(&mut self, status: Option<&FileStatus>) -> Seen {
        let Some(status) = status.filter(|status| !status.is_dir()) else {
            return if self.inode.take().is_some() { Seen::Gone } else { Seen::Nothing };
        };
        if self.inode != Some(status.inode) || status.length < self.printed {
            (self.inode, self.printed) = (Some(status.inode), 0);
            return Seen::Anew;
        }
        if status.length > self.printed { Seen::More } else { Seen::Nothing }
    }

    /// Looks at it, and says what has become of it; returns whether there is anything to print.
    fn has_news(&mut self, session: &Session, status: Option<&FileStatus>) -> bool {
        match self.look(status) {
            Seen::Nothing => false,
            Seen::More => true,
            Seen::Anew => {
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

    /// Says why it cannot be read, once until it can. Each look tries again.
    fn fail(&mut self, session: &Session, error: ClientError) {
        if !std::mem::replace(&mut self.has_failed, true) {
            let error = CommandError::cluster("read", &self.path)(error);
            session.messages.warn(&format!("{}; retrying", error.one_line()));
        }
    }
}

/// Looks at `files` again and again, and prints what is new. Ends when nobody reads any more: a cluster that does not
/// answer is waited for, and so is a file that cannot be read, while the others go on.
///
/// # Errors
/// If the cluster refuses to say what is there.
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
        let statuses = match look_at_all(client, &paths).await {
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
            if !file.has_news(session, status.as_ref()) {
                continue;
            }
            let title = (paths.len() > 1 && titled != Some(index)).then(|| title(&file.path, 1));
            let printed = file.printed;
            match print_new(client, file, title, sink).await {
                Ok(true) => file.has_failed = false,
                Ok(false) => return Ok(()),
                // The next look shows what has become of it.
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

/// Prints what is new of `file`, the title before it; returns whether anyone still reads.
async fn print_new(
    client: &Client,
    file: &mut Followed,
    mut title: Option<Bytes>,
    sink: &mut Sink,
) -> Result<bool, ClientError> {
    let reader = client.open(&file.path).await?;
    if Some(reader.status().inode) != file.inode {
        return Ok(true); // The next look shows it.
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
            (Some(status(1, 9)), Seen::Anew),
            (Some(status(2, 20)), Seen::Anew),
            (None, Seen::Gone),
            (None, Seen::Nothing),
            (Some(status(3, 0)), Seen::Anew),
            (Some(status(3, 0)), Seen::Nothing),
        ] {
            assert_eq!(file.look(found.as_ref()), seen, "{found:?}");
        }
    }
}
