//! Directories get what they keep when all that goes into them is there. Before, they might refuse the rest, and each
//! new name would change their time.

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

/// Held by whatever goes into a directory, until it is there. Nothing is ever sent.
pub(crate) type DirectoryGuard = mpsc::Sender<Infallible>;

/// Directories that are being filled.
pub(crate) type Filling<T> = UnboundedReceiverStream<Directory<T>>;

/// A directory that is being filled.
pub(crate) struct Directory<T> {
    /// What it is finished with.
    kept: T,
    /// Ends when nobody is inside any more.
    inside: mpsc::Receiver<Infallible>,
    /// It is itself in another.
    above: Option<DirectoryGuard>,
}

/// The directories that a walk is in, by their paths below its root.
pub(crate) struct DirectoryStack<T> {
    open: Vec<(String, DirectoryGuard)>,
    entered: mpsc::UnboundedSender<Directory<T>>,
}

/// A way for walks, one after the other, and the directories that they enter on it: for [`finish_beside`].
pub(crate) fn way<T>() -> (DirectoryStack<T>, Filling<T>) {
    let (entered, filling) = mpsc::unbounded_channel();
    (DirectoryStack { open: Vec::new(), entered }, UnboundedReceiverStream::new(filling))
}

impl<T> DirectoryStack<T> {
    /// Goes on to the entry at `relative`, `/` between the names, and so out of the directories that this is not in.
    /// Returns what the entry is to hold until it is there.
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

    /// Enters the directory at `relative`, to which it has gone; `kept` is what it is finished with.
    pub(crate) fn enter(&mut self, relative: &str, kept: T) {
        let above = self.guard();
        let (inside, everybody) = mpsc::channel(1);
        self.open.push((relative.to_owned(), inside));
        // Where nobody finishes it any more the command is about to end.
        drop(self.entered.send(Directory { kept, inside: everybody, above }));
    }
}

/// Whether the entry at `relative` is in `directory`, or further down.
fn is_in(relative: &str, directory: &str) -> bool {
    if directory.is_empty() {
        return !relative.is_empty();
    }
    relative.strip_prefix(directory).is_some_and(|rest| rest.starts_with('/'))
}

/// Runs `transfer`, and beside it `finish` for each directory as soon as all in it is there, and finished as well. Says
/// and counts what fails of it. Once only directories are left a cluster that is away is not asked for each of them.
///
/// # Errors
/// As `transfer`.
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
        // Not before: the one above may close the way to this one.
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
        // No limit: one directory may have to wait for any number of others. There are as many as a walk is in, and
        // those that the files on their way go into.
        let mut finished = pin!(finished.buffer_unordered(usize::MAX));
        let mut tally = Tally::default();
        while let Some(finished) = finished.next().await {
            if let Err(error) = finished {
                tally.add_failure(error.exit_code());
                messages.one_of_many(&error, tally.failed());
                if has_ended.get() && error.is_cluster_away() {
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
    async fn a_directory_is_finished_when_all_in_it_is_there_and_finished() {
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
            // Past it, and past all that it is in.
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
    async fn a_cluster_that_is_away_is_not_asked_for_each_directory() {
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
