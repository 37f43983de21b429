//! Tracks the files that a command stored with fewer replicas than requested, and warns about them.

use std::sync::{Arc, Mutex, PoisonError};

use doldam_client::{Client, WriteReport};
use futures::StreamExt;

use crate::output::messages::Messages;
use crate::output::size::counted;

/// Counts the under-replicated files of one command. Clones share the count.
#[derive(Debug, Clone, Default)]
pub(crate) struct Shortfalls(Arc<Mutex<Option<Worst>>>);

/// The file with the fewest replicas so far, and the number of under-replicated files.
#[derive(Debug)]
struct Worst {
    path: String,
    reached: Option<u32>,
    wanted: u32,
    files: u64,
}

impl Shortfalls {
    /// Returns the lowest number of replicas among the written blocks, and counts the file if it is under-replicated.
    /// `None` means that it is under-replicated, but the namenode did not report the number.
    pub(crate) async fn note(
        &self,
        client: &Client,
        path: &str,
        report: &WriteReport,
    ) -> Option<u32> {
        let wanted = report.status.replication;
        if report.under_replicated_blocks == 0 {
            return Some(wanted);
        }
        let file = client.fsck(path, false).next().await.and_then(Result::ok);
        let reached = file.and_then(|file| file.blocks.iter().map(|block| block.live).min());
        if reached.is_none_or(|reached| reached < wanted) {
            self.add(Worst { path: path.to_owned(), reached, wanted, files: 1 });
        }
        reached
    }

    fn add(&self, file: Worst) {
        let mut worst = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let files = worst.as_ref().map_or(0, |worst| worst.files) + 1;
        let fewest = worst
            .take()
            .into_iter()
            .chain([file])
            .min_by_key(|file| file.reached.unwrap_or(u32::MAX));
        *worst = fewest.map(|fewest| Worst { files, ..fewest });
    }

    /// Prints one warning for all counted files, if there are any.
    pub(crate) fn warn(&self, messages: &Messages) {
        if let Some(warning) = self.warning() {
            messages.warn(&warning);
        }
    }

    fn warning(&self) -> Option<String> {
        let Worst { path, reached, wanted, files } =
            self.0.lock().unwrap_or_else(PoisonError::into_inner).take()?;
        let others = match files - 1 {
            0 => String::new(),
            others => format!(" and {}", counted(others, "more file", "more files")),
        };
        let reached =
            reached.map_or_else(String::new, |reached| format!(" ({reached} of {wanted})"));
        Some(format!(
            "{path}{others}: stored with fewer replicas than requested{reached}, because too few datanodes were \
             available; the cluster re-replicates when it can, and --min-replication makes such a write fail"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_warning_names_the_file_with_the_fewest_replicas_and_counts_the_others() {
        let shortfalls = Shortfalls::default();
        assert_eq!(shortfalls.warning(), None);
        for (path, reached) in [("/a", Some(2)), ("/b", Some(1)), ("/c", None)] {
            shortfalls.add(Worst { path: path.to_owned(), reached, wanted: 3, files: 1 });
        }
        let warning = shortfalls.warning().unwrap();
        let start = "/b and 2 more files: stored with fewer replicas than requested (1 of 3)";
        assert!(warning.starts_with(start), "{warning}");
    }
}
