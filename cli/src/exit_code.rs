//! Exit codes, and their description in `--help`.

/// How a command ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ExitCode {
    /// Success.
    Done = 0,
    /// `test` is false, or `fsck`, `doctor` or `checksum --check` found problems.
    AnswerIsNo = 1,
    /// An argument, path or local file is invalid. A retry fails in the same way.
    BadRequest = 2,
    /// The cluster failed or is unreachable. A retry may succeed.
    ClusterFailed = 3,
    /// Some files succeeded. Each failure is reported on standard error.
    Partial = 4,
    /// The cluster denied permission.
    Denied = 5,
    /// Interrupted by SIGINT, SIGTERM or SIGHUP. Shells use this code for SIGINT.
    Interrupted = 130,
    /// Invalid arguments to `doldam dfs`, as `hdfs dfs` reports them.
    DfsUsage = 255,
}

/// Printed after the list of commands in `doldam --help`.
pub(crate) const EXIT_CODES_HELP: &str = "\
Examples:
  doldam local --dir ~/doldam-data      run a whole cluster on this machine
  doldam put backup.tar /               upload a file
  doldam get /backup.tar copy.tar       download and verify it
  doldam checksum /backup.tar           print its BLAKE3 digest without reading the data

Exit codes:
  0    success
  1    test is false, or fsck, doctor, checksum --check or admin verify found problems
  2    invalid argument, path or local file
  3    the cluster is unreachable or failed; a retry may succeed
  4    partial success; the failures are listed on standard error
  5    permission denied by the cluster
  130  interrupted; no partially written file has its final name
  255  invalid arguments to dfs, which exits with 1 for a failed operation, like hdfs dfs";

impl From<ExitCode> for std::process::ExitCode {
    fn from(code: ExitCode) -> Self {
        Self::from(code as u8)
    }
}

/// Counts the successes and failures of a command that continues after a failure.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Tally {
    done: u64,
    failed: u64,
    worst: Option<ExitCode>,
}

impl Tally {
    /// Counts a success.
    pub(crate) fn add_done(&mut self) {
        self.done += 1;
    }

    /// Counts a failure that would exit with `code` on its own.
    pub(crate) fn add_failure(&mut self, code: ExitCode) {
        self.failed += 1;
        self.worst = self.worst.max(Some(code));
    }

    /// Adds two tallies.
    pub(crate) fn plus(self, other: Self) -> Self {
        Self {
            done: self.done + other.done,
            failed: self.failed + other.failed,
            worst: self.worst.max(other.worst),
        }
    }

    /// The number of failures.
    pub(crate) fn failed(&self) -> u64 {
        self.failed
    }

    /// The exit code of the whole command.
    pub(crate) fn exit_code(&self) -> ExitCode {
        match (self.done, self.worst) {
            (_, None) => ExitCode::Done,
            (0, Some(worst)) => worst,
            (_, Some(_)) => ExitCode::Partial,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_exit_code_is_partial_only_with_both_successes_and_failures() {
        let mut tally = Tally::default();
        assert_eq!(tally.exit_code(), ExitCode::Done);
        tally.add_failure(ExitCode::ClusterFailed);
        tally.add_failure(ExitCode::BadRequest);
        assert_eq!(tally.exit_code(), ExitCode::ClusterFailed, "the worst, if nothing is done");
        tally.add_done();
        assert_eq!(tally.exit_code(), ExitCode::Partial);
        assert_eq!((tally.done, tally.failed), (1, 2));
    }
}
