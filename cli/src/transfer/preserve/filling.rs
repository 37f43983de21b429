//! Delays setting a directory's preserved attributes until all its contents are copied. If they were set earlier, the
//! permissions could block the remaining copies, and each new entry would change the modification time.

use std::cell::Cell;
use std::convert::Infallible;
use std::future::Future;
use std::pin::pin;

use futures::StreamExt;
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;

use crate::error::CommandError;
use crate::exit_code::Tally;
use crate::output::messages::Messages;

/// A guard that each entry holds until it is copied, to delay setting its directory's attributes. It is the sender of a
/// channel that carries no messages, and that closes when the last guard is dropped.
pub(crate) type DirectoryGuard = mpsc::Sender<Infallible>;

/// The stream of directories that a walk has entered, and whose attributes are still to be set.
pub(crate) type Filling<T> = UnboundedReceiverStream<Directory<T>>;

/// A directory whose contents are still being copied.
pub(crate) struct Directory<T> {
    /// The attributes to set when its contents are copied.
    kept: T,
    /// The channel that closes when all guards of this directory are dropped.
    inside: mpsc::Receiver<Infallible>,
    /// The guard of its parent directory, which must be finished after this one.
    above: Option<DirectoryGuard>,
}

/// The directories that a walk has entered and not yet left, with their paths relative to the walk's root.
pub(crate) struct DirectoryStack<T> {
    open: Vec<(String, DirectoryGuard)>,
    entered: mpsc::UnboundedSender<Directory<T>>,
}

/// Creates a directory stack, which successive walks can share, and the stream of directories entered on it. Pass the
/// stream to [`finish_beside`].
pub(crate) fn way<T>() -> (DirectoryStack<T>, Filling<T>) {
    let (entered, filling) = mpsc::unbounded_channel();
    (DirectoryStack { open: Vec::new(), entered }, UnboundedReceiverStream::new(filling))
}

impl<T> DirectoryStack<T> {
    /// Moves to the entry at the `/`-separated path `relative`, leaving all directories that do not contain it. Returns
    /// the guard that the entry must hold until it is copied.
    pub(crate) fn go_to(&mut self, relative: &str) -> Option<DirectoryGuard> {
        while self.open.pop_if(|(directory, _)| !is_in(relative, directory)).is_some() {}
        self.guard()
    }

    /// A guard of the innermost directory that the walk is in.
    pub(crate) fn guard(&self) -> Option<DirectoryGuard> {
        self.open.last().map(|(_, inside)| inside.clone())
    }

    /// The path of the innermost directory that the walk is in.
    pub(crate) fn innermost(&self) -> Option<&str> {
        self.open.last().map(|(directory, _)| directory.as_str())
    }

    /// Enters the directory at `relative`, after `go_to` has moved to it. `kept` holds the attributes to set when its
    /// contents are copied.
    pub(crate) fn enter(&mut self, relative: &str, kept: T) {
        let above = self.guard();
        let (inside, everybody) = mpsc::channel(1);
        self.open.push((relative.to_owned(), inside));
        // If the receiver is gone, the command is about to exit anyway.
        drop(self.entered.send(Directory { kept, inside: everybody, above }));
    }
}

/// Whether the entry at `relative` is a descendant of `directory`.
fn is_in(relative: &str, directory: &str) -> bool {
    if directory.is_empty() {
        return !relative.is_empty();
    }
    relative.strip_prefix(directory).is_some_and(|rest| rest.starts_with('/'))
}

/// Runs `transfer`, and concurrently calls `finish` for each directory as soon as its files are copied and its
/// subdirectories are finished. Failures of `finish` are reported and counted. If the cluster is unavailable after the
/// transfer has ended, the remaining directories are skipped.
///
/// # Errors
/// Returns the error of `transfer`.
pub(crate) async fn finish_beside<T>(
    transfer: impl Future<Output = Result<Tally, CommandError>>,
    filling: Filling<T>,
    messages: &Messages,
    finish: &impl AsyncFn(T) -> Result<(), CommandError>,
) -> Result<Tally, CommandError> {
    let finished = filling.map(move |directory| async move {
        let Directory { kept, mut inside, above } = directory;
        inside.recv().await;
        let finished = finish(kept).await;
        // Drop the parent directory's guard only now, because the parent's final permissions may block access to this
        // directory.
        drop(above);
        finished
    });
    let has_ended = Cell::new(false);
    let transfer = async {
        let transferred = transfer.await;
        has_ended.set(true);
        transferred
    };
    let count = async {
        // Concurrency must be unlimited, because a directory may wait for any number of subdirectories to finish.
        // Memory is still bounded: the only pending directories are those that the walk is in, and those with files in
        // flight.
        let mut finished = pin!(finished.buffer_unordered(usize::MAX));
        let mut tally = Tally::default();
        while let Some(finished) = finished.next().await {
            if let Err(error) = finished {
                tally.add_failure(error.exit_code());
                messages.report_failure(&error, tally.failed());
                if has_ended.get() && error.is_cluster_unavailable() {
                    messages.warn("aborted: the permissions and times of other directories may not be set either");
                    break;
                }
            }
        }
        Ok::<_, CommandError>(tally)
    };
    let (transferred, finished) = tokio::try_join!(transfer, count)?;
    Ok(transferred.plus(finished))
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use tokio::task::yield_now;

    use super::*;
    use crate::output::messages::testing::silent;

    #[tokio::test]
    async fn a_directory_is_finished_only_after_all_its_entries() {
        let (mut way, filling) = way();
        let seen = RefCell::new(Vec::new());
        let finish = async |name: &'static str| {
            seen.borrow_mut().push(name);
            let refused = || CommandError::request("refused", "ask somebody else");
            if name == "/a" { Err(refused()) } else { Ok(()) }
        };
        let transfer = async {
            assert!(way.go_to("").is_none());
            way.enter("", "/");
            let beside = way.go_to("a.txt");
            way.go_to("a");
            way.enter("a", "/a");
            let within = way.go_to("a/b").unwrap();
            // Leave `a` and its contents: `ab` is not inside it.
            way.go_to("ab");
            drop(way);
            for _ in 0..3 {
                yield_now().await;
            }
            assert_eq!(*seen.borrow(), [""; 0]);
            drop(within);
            while seen.borrow().is_empty() {
                yield_now().await;
            }
            assert_eq!(*seen.borrow(), ["/a"]);
            drop(beside);
            Ok(Tally::default())
        };
        let tally = finish_beside(transfer, filling, &silent(), &finish).await.unwrap();
        assert_eq!(*seen.borrow(), ["/a", "/"]);
        assert_eq!(tally.failed(), 1);
    }

    #[tokio::test]
    async fn finishing_directories_stops_when_the_cluster_is_unavailable() {
        let (mut way, filling) = way();
        for directory in ["", "a", "a/b"] {
            way.enter(directory, ());
        }
        let asked = Cell::new(0);
        let finish = async |()| {
            asked.set(asked.get() + 1);
            Err::<(), _>(CommandError::Unmet { what: "away".into(), next_step: String::new() })
        };
        let transfer = async {
            drop(way);
            Ok(Tally::default())
        };
        let tally = finish_beside(transfer, filling, &silent(), &finish).await.unwrap();
        assert_eq!((asked.get(), tally.failed()), (1, 1));
    }
}
