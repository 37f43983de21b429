//! Checks the permissions for a recursive delete as HDFS does: read, write and execute on every non-empty directory.
//!
//! The tree may be large, so it is read page by page before the delete is proposed. Changes made in between are not
//! seen.

use doldam_proto::FsError;
use doldam_proto::file::FileStatus;
use doldam_proto::path::FsPath;
use doldam_proto::permissions::Access;
use doldam_proto::wire::{Caller, ListRequest};

use super::Context;
use crate::engine::namespace::view;

impl Context {
    /// Fails with `AccessDenied` unless `caller` may delete everything under `path`. Succeeds if the path does not
    /// exist.
    pub(super) async fn check_subtree(
        &self,
        caller: &Caller,
        path: &FsPath,
    ) -> Result<(), FsError> {
        if caller.superuser {
            return Ok(());
        }
        match self.check_directory(caller, path).await {
            Err(FsError::NotFound { .. } | FsError::NotADirectory { .. }) => Ok(()),
            checked => checked,
        }
    }

    async fn check_directory(&self, caller: &Caller, path: &FsPath) -> Result<(), FsError> {
        let has_entries = |status: &FileStatus| status.below.is_some_and(|below| below.names() > 0);
        let status = self.driver.read(|tables| {
            let status = view::stat(tables, path)?;
            if has_entries(&status) {
                for access in [Access::Read, Access::Write, Access::Enter] {
                    view::check_read(tables, caller, path, Some(access))?;
                }
            }
            Ok(status)
        });
        let has_directories = status.await?.below.is_some_and(|below| below.directories > 0);
        let mut next = has_directories.then(String::new);
        while let Some(start_after) = next {
            tokio::task::yield_now().await;
            let request = ListRequest { path: path.to_string(), start_after, max_entries: 0 };
            let page = self.list_page(caller, request).await?;
            for entry in page.entries.iter().filter(|entry| has_entries(entry)) {
                let child = view::parse_path(&format!("{path}/{}", entry.path))?;
                Box::pin(self.check_subtree(caller, &child)).await?;
            }
            next = page.entries.last().filter(|_| page.more).map(|last| last.path.clone());
        }
        Ok(())
    }
}
