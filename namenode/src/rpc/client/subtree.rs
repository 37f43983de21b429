//! Checks the permissions on a whole tree, for a content summary.
//!
//! The tree may be large, so it is read page by page. Changes made in between may not be seen.

use doldam_proto::FsError;
use doldam_proto::file::{DirectoryTotals, FileStatus};
use doldam_proto::path::FsPath;
use doldam_proto::wire::Caller;

use crate::engine::namespace::access::{self, Operation, Protocol};
use crate::engine::namespace::view;
use crate::engine::tables::Tables;
use crate::rpc::Context;

/// The number of entries that a content summary reads per acquisition of the namespace lock.
const SUMMARY_PAGE: u32 = 64;
/// The number of pages that one call reads for summaries that its client did not request.
const UNREQUESTED_PAGES: usize = 4096;

impl Context {
    /// Returns the content summary of `path`, which is empty for a file. Fails with `AccessDenied` if an authenticated
    /// `caller` may not list every directory in it. Only directories whose summary is withheld are traversed.
    pub(in crate::rpc) async fn summarize(
        &self,
        caller: &Caller,
        path: &FsPath,
    ) -> Result<DirectoryTotals, FsError> {
        self.traverse(caller, path, &mut std::iter::repeat(())).await
    }

    /// Adds the withheld summaries that `caller` may see, for a client of release a0d672ed, which expects one in every
    /// directory's status. The `statuses` have names relative to `parent`, or absolute paths. The work is limited, so
    /// that a listing does not time out.
    pub(super) async fn add_summaries(
        &self,
        caller: &Caller,
        parent: Option<&str>,
        statuses: impl IntoIterator<Item = &mut FileStatus>,
    ) -> Result<(), FsError> {
        let mut pages = std::iter::repeat_n((), UNREQUESTED_PAGES);
        for status in statuses {
            if !status.is_dir() || status.below.is_some() {
                continue;
            }
            let path = match parent {
                Some(parent) => view::parse_path(&format!("{parent}/{}", status.path))?,
                None => view::parse_path(&status.path)?,
            };
            status.below = match Box::pin(self.traverse(caller, &path, &mut pages)).await {
                Ok(totals) => Some(totals),
                Err(
                    FsError::AccessDenied { .. }
                    | FsError::NotAllowed { .. }
                    | FsError::NotFound { .. },
                ) => None,
                Err(error) => return Err(error),
            };
        }
        Ok(())
    }

    /// Computes a summary, and takes one item from `pages` for each read.
    async fn traverse(
        &self,
        caller: &Caller,
        path: &FsPath,
        pages: &mut impl Iterator<Item = ()>,
    ) -> Result<DirectoryTotals, FsError> {
        // The directories being traversed, each with the name after which its listing continues.
        let mut levels = vec![(path.clone(), String::new())];
        let mut totals = None;
        while let Some((directory, after)) = levels.last_mut() {
            if pages.next().is_none() {
                let why = "the tree is too large to summarize in this call".to_owned();
                return Err(FsError::NotAllowed { path: path.to_string(), why });
            }
            let visit = |tables: &dyn Tables| {
                access::check(tables, caller, Protocol::Native, Operation::Summarize, directory)?;
                let seen = view::stat_for(tables, caller, directory)?;
                if totals.is_none() {
                    let status = view::stat(tables, directory)?;
                    if status.is_dir() && status.below.is_none() {
                        let why = "specify one of these snapshots".to_owned();
                        return Err(FsError::NotAllowed { path: status.path, why }.into());
                    }
                    totals = Some(status.below.unwrap_or_default());
                }
                if !seen.is_dir() || seen.below.is_some() {
                    return Ok(None);
                }
                let page = view::list_for(tables, caller, directory, after, SUMMARY_PAGE)?;
                let withheld =
                    page.entries.iter().find(|entry| entry.is_dir() && entry.below.is_none());
                let last = page.entries.last().filter(|_| page.more);
                Ok(withheld.or(last).map(|next| (next.path.clone(), withheld.is_some())))
            };
            match self.driver.read(visit).await {
                Ok(Some((name, descends))) => {
                    let child = view::parse_path(&format!("{directory}/{name}"))?;
                    *after = name;
                    levels.extend(descends.then(|| (child, String::new())));
                }
                Ok(None) => drop(levels.pop()),
                Err(FsError::NotFound { .. }) if levels.len() > 1 => drop(levels.pop()),
                Err(error) => return Err(error),
            }
            tokio::task::yield_now().await;
        }
        Ok(totals.unwrap_or_default())
    }
}
