//! Reports the HDFS metadata that could not be copied, and counts it for the exit code.

use std::cell::RefCell;
use std::collections::BTreeMap;

use crate::error::CommandError;
use crate::exit_code::{ExitCode, Tally};
use crate::output::messages::Messages;
use crate::output::size::counted;

/// Metadata that a copy from HDFS may lack.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub(in crate::command::sync) enum Metadata {
    /// Access control lists.
    Acls,
    /// Extended attributes, which are never copied.
    Xattrs,
    /// Owners and groups.
    Owners,
}

impl Metadata {
    fn noun(self) -> &'static str {
        match self {
            Self::Acls => "ACL",
            Self::Xattrs => "extended attributes",
            Self::Owners => "ownership",
        }
    }

    fn next_step(self) -> &'static str {
        match self {
            Self::Acls => "fix the ACL in the source, or add --ignore acls",
            Self::Xattrs => "set those you need with `doldam setfattr`, and add --ignore xattrs",
            Self::Owners => {
                "pass a superuser as --user, fix invalid names in the source, or add --ignore owners"
            }
        }
    }
}

/// The number of entries that lack each kind of metadata.
pub(in crate::command::sync) struct Omissions {
    messages: Messages,
    counts: RefCell<BTreeMap<Metadata, u64>>,
}

impl Omissions {
    pub(in crate::command::sync) fn new(messages: &Messages) -> Self {
        Self { messages: messages.clone(), counts: RefCell::default() }
    }

    /// Reports that the copy of `uri` lacks `metadata`.
    pub(super) fn report(&self, metadata: Metadata, uri: &str, why: &str) {
        let mut counts = self.counts.borrow_mut();
        let count = counts.entry(metadata).or_default();
        *count += 1;
        let what = format!("cannot preserve the {} of {uri}: {why}", metadata.noun());
        self.messages.report_failure(&CommandError::request(what, metadata.next_step()), *count);
    }

    /// Prints how many entries lack each kind of metadata. If any do, the returned tally makes the command exit with
    /// the code for partial success.
    pub(in crate::command::sync) fn finish(&self) -> Tally {
        let mut tally = Tally::default();
        for (metadata, count) in self.counts.take() {
            let entries = counted(count, "entry", "entries");
            self.messages.warn(&format!("not preserved: the {} of {entries}", metadata.noun()));
            tally.add_done();
            tally.add_failure(ExitCode::Partial);
        }
        tally
    }
}
