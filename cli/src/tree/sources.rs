//! The paths of a command line, each on its own: one that is wrong does not stop the others.

use std::path::Path;

use futures::stream::{self, LocalBoxStream, Stream, StreamExt};

use crate::error::CommandError;
use crate::exit_code::{ExitCode, Tally};
use crate::session::Session;
use crate::transfer::destination::{Names, Source, are_apart, end_alike};
use crate::tree::remote_tree::RemoteEntry;

/// What became of several paths; prints failures as they come.
#[derive(Default)]
pub(crate) struct Outcomes {
    tally: Tally,
}

impl Outcomes {
    /// Counts `result`; a failure is said on standard error. Returns the value, if there is one.
    ///
    /// # Errors
    /// If standard output failed, since then nothing else makes sense.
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

    /// Says and counts a failure.
    pub(crate) fn fail(&mut self, session: &Session, error: &CommandError) {
        self.tally.add_failure(error.exit_code());
        session.messages.one_of_many(error, self.tally.failed());
    }

    /// Counts a directory as done, be it empty, unless something failed since there were `failed` failures.
    pub(crate) fn done_unless_failed_since(&mut self, failed: u64) {
        if self.tally.failed() == failed {
            self.tally.add_done();
        }
    }

    /// The next entry that is `found`. What is not there, and where a pattern cannot be followed, is said and counted.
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

    /// The first two entries that are `found`, or as many as there are; they stay in it. Two tell whether there are
    /// several.
    pub(crate) async fn look_ahead<T: Clone + 'static>(
        &mut self,
        session: &Session,
        found: &mut LocalBoxStream<'static, Result<T, CommandError>>,
    ) -> Vec<T> {
        self.look_at_first(2, session, found).await
    }

    /// As [`look_ahead`](Self::look_ahead), for the first `count`.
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

    /// How many sources go to one target: one, or several, for which it must be a directory. They are `typed`, and
    /// `first` is what [`look_ahead`](Self::look_ahead) found of them; what failed until then may be another.
    pub(crate) fn count_sources<S, T>(&self, typed: &[S], first: &[T]) -> usize {
        typed.len().max(first.len() + usize::from(self.tally.failed() > 0))
    }

    /// Of the `count` sources that are `found`, leaves those that have a name of their own among the `names` in the
    /// target. If two that are `typed` end alike the others are told before anything is done, else when they are met.
    pub(crate) async fn keep_apart<S: Source + Clone + 'static>(
        &mut self,
        session: &Session,
        found: &mut LocalBoxStream<'static, Result<S, CommandError>>,
        count: usize,
        typed: &[impl AsRef<Path>],
        names: Names,
    ) {
        // One source may well have a name that the target could not take.
        if count == 1 || are_apart(typed) {
            return;
        }
        let all = std::mem::replace(found, stream::empty().boxed_local());
        *found = names.admit_all(all);
        if end_alike(typed) {
            self.look_at_first(typed.len(), session, found).await;
        }
    }

    /// Adds what a transfer counted.
    pub(crate) fn add(&mut self, tally: Tally) {
        self.tally = self.tally.plus(tally);
    }

    /// So far.
    pub(crate) fn tally(&self) -> Tally {
        self.tally
    }

    /// The code of the whole.
    pub(crate) fn exit_code(&self) -> ExitCode {
        self.tally.exit_code()
    }
}

/// A file where a file is needed.
///
/// # Errors
/// If it is a directory.
pub(crate) fn must_be_file(action: &str, entry: &RemoteEntry) -> Result<(), CommandError> {
    if entry.status.is_dir() {
        return Err(CommandError::request(
            format!("cannot {action} {}: it is a directory", entry.path),
            "name a file, or a pattern such as DIRECTORY/*",
        ));
    }
    Ok(())
}
