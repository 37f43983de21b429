//! Creates many names at once during the faults, so that the client batches its calls.

use std::cell::{Cell, RefCell};

use doldam_client::{Client, ClientError, FsError};
use futures::future::join_all;

use crate::simulation::Violation;

const DIRECTORY: &str = "/bursts";
const PROMISE: &str = "a batched call is applied once, and gets its own result";
const NAMES_PER_BURST: u64 = 12;

#[derive(Debug, Default)]
pub(super) struct Bursts {
    names: Cell<u64>,
    acknowledged: RefCell<Vec<String>>,
    wrong: RefCell<Option<String>>,
}

impl Bursts {
    pub(super) async fn add(&self, client: &Client) -> Result<(), ClientError> {
        client.mkdir(DIRECTORY, true).await?;
        let first = self.names.replace(self.names.get() + NAMES_PER_BURST);
        let create = async |number: u64| {
            // Every third name has no parent, so that a batch has both kinds of results.
            let has_parent = !number.is_multiple_of(3);
            let path = format!("{DIRECTORY}/{}{number}", if has_parent { "" } else { "missing/" });
            let created = create(client, &path, number.is_multiple_of(2)).await;
            match (created.as_ref().map_err(ClientError::refusal), has_parent) {
                (Ok(true), true) => self.acknowledged.borrow_mut().push(path),
                (Ok(_) | Err(Some(FsError::AlreadyExists { .. })), _)
                | (Err(Some(FsError::NotFound { .. })), true) => {
                    self.wrong.replace(Some(format!("{path}: {created:?}")));
                }
                (Err(_), _) => {}
            }
        };
        join_all((first..first + NAMES_PER_BURST).map(create)).await;
        Ok(())
    }

    /// Checks that all acknowledged names exist, and deletes them.
    pub(super) async fn check(&self, client: &Client) -> Result<Option<Violation>, ClientError> {
        let acknowledged = self.acknowledged.borrow().clone();
        for path in acknowledged {
            match client.stat(&path).await {
                Err(ClientError::Refused(FsError::NotFound { .. })) => {
                    return Ok(Some(Violation::new(PROMISE, format!("{path} is lost"))));
                }
                status => drop(status?),
            }
        }
        self.acknowledged.take();
        client.mkdir(DIRECTORY, true).await?;
        client.delete(DIRECTORY, true).await?;
        Ok(self.wrong.take().map(|what| Violation::new(PROMISE, what)))
    }
}

/// Creates a directory or an empty file. Returns whether the responses are those for a new `path`.
async fn create(client: &Client, path: &str, is_directory: bool) -> Result<bool, ClientError> {
    if is_directory {
        return client.mkdir(path, false).await;
    }
    let written = client.create(path).parents(false).open().await?.close().await?.status;
    Ok(written.path == path && client.open(path).await?.status().inode == written.inode)
}
