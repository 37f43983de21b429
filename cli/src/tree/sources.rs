//! Processes the paths of a command line independently, so that one failure does not stop the others.

use std::path::Path;

use futures::stream::{self, LocalBoxStream, Stream, StreamExt};

use crate::error::CommandError;
use crate::exit_code::{ExitCode, Tally};
use crate::session::Session;
use crate::transfer::destination::{Names, Source, are_apart, share_last_component};
use crate::tree::remote_tree::RemoteEntry;

/// Counts the results for several paths, and reports each failure immediately.
#[derive(Default)]
pub(crate) struct Outcomes {
    tally: Tally,
}

impl Outcomes {
    /// Counts `result` as a success or a failure, and returns its value. A failure is reported on standard error.
    ///
    /// # Errors
    /// Fails if the error is a failure to write standard output, which ends the command.
    pub(crate) fn take<T>(
        &mut self,
        session: &Session,
        result: Result<T, CommandError>,
    ) -> Result<Option<T>, CommandError> {
        match result {
            Ok(value) => {
                self.tally.add_done();
                Ok(Some(value))
            }
            Err(error @ CommandError::Output(_)) => Err(error),
            Err(error) => {
                self.fail(session, &error);
                Ok(None)
            }
        }
    }

    /// Reports and counts a failure.
    pub(crate) fn fail(&mut self, session: &Session, error: &CommandError) {
        self.tally.add_failure(error.exit_code());
        session.messages.report_failure(error, self.tally.failed());
    }

    /// Counts a success if no failure has occurred since the failure count was `failed`. Use it after processing a
    /// directory, so that even an empty one counts.
    pub(crate) fn done_unless_failed_since(&mut self, failed: u64) {
        if self.tally.failed() == failed {
            self.tally.add_done();
        }
    }

    /// The next entry of `found`. Missing paths and failed expansions are reported and counted.
    pub(crate) async fn next<T>(
        &mut self,
        session: &Session,
        found: &mut (impl Stream<Item = Result<T, CommandError>> + Unpin),
    ) -> Option<T> {
        loop {
            match found.next().await? {
                Ok(entry) => return Some(entry),
                Err(error) => self.fail(session, &error),
            }
        }
    }

    /// Peeks at up to two entries of `found`, which is enough to tell whether there are several.
    pub(crate) async fn look_ahead<T: Clone + 'static>(
        &mut self,
        session: &Session,
        found: &mut LocalBoxStream<'static, Result<T, CommandError>>,
    ) -> Vec<T> {
        self.look_at_first(2, session, found).await
    }

    /// Like [`look_ahead`](Self::look_ahead), but peeks at up to `count` entries.
    async fn look_at_first<T: Clone + 'static>(
        &mut self,
        count: usize,
        session: &Session,
        found: &mut LocalBoxStream<'static, Result<T, CommandError>>,
    ) -> Vec<T> {
        let mut first = Vec::new();
        while first.len() < count
            && let Some(entry) = self.next(session, found).await
        {
            first.push(entry);
        }
        let rest = std::mem::replace(found, stream::empty().boxed_local());
        *found = stream::iter(first.clone()).map(Ok).chain(rest).boxed_local();
        first
    }

    /// Returns a lower bound for the number of sources, which decides whether the target must be a directory. `first`
    /// is the result of [`look_ahead`](Self::look_ahead) for the arguments `typed`. An argument that has already failed
    /// counts as a source.
    pub(crate) fn count_sources<S, T>(&self, typed: &[S], first: &[T]) -> usize {
        typed.len().max(first.len() + usize::from(self.tally.failed() > 0))
    }

    /// Turns each source in `found` whose name collides with another one in the target into an error. If two arguments
    /// have the same last component, collisions are reported before anything is copied.
    pub(crate) async fn reject_name_collisions<S: Source + Clone + 'static>(
        &mut self,
        session: &Session,
        found: &mut LocalBoxStream<'static, Result<S, CommandError>>,
        count: usize,
        typed: &[impl AsRef<Path>],
        names: Names,
    ) {
        // A single source may be renamed, so its own name need not be valid in the target.
        if count == 1 || are_apart(typed) {
            return;
        }
        let all = std::mem::replace(found, stream::empty().boxed_local());
        *found = names.admit_all(all);
        if share_last_component(typed) {
            self.look_at_first(typed.len(), session, found).await;
        }
    }

    /// Adds the successes and failures of a transfer.
    pub(crate) fn add(&mut self, tally: Tally) {
        self.tally = self.tally.plus(tally);
    }

    /// The counts so far.
    pub(crate) fn tally(&self) -> Tally {
        self.tally
    }

    /// The exit code of the whole command.
    pub(crate) fn exit_code(&self) -> ExitCode {
        self.tally.exit_code()
    }
}

/// Checks that `entry` is a file.
///
/// # Errors
/// Fails if it is a directory.
pub(crate) fn must_be_file(action: &str, entry: &RemoteEntry) -> Result<(), CommandError> {
    if entry.status.is_dir() {
        return Err(CommandError::request(
            format!("cannot {action} {}: it is a directory", entry.path),
            "name a file, or a pattern such as DIRECTORY/*",
        ));
    }
    Ok(())
}
