//! Snapshots of directories. They are read like any directory, at `DIRECTORY/.snapshot/NAME`.

use crate::client::{Client, parse};
use crate::error::ClientError;

impl Client {
    /// Makes a snapshot of the directory at `path`: at once, whatever is below it. Nothing is copied.
    ///
    /// If the future is dropped half-way, it is open whether it was made. If it was, doing it again fails, as the name
    /// is taken.
    ///
    /// # Errors
    /// If nothing or a file is there, or it has a snapshot `name` already.
    pub async fn create_snapshot(
        &self,
        path: impl AsRef<str>,
        name: &str,
    ) -> Result<(), ClientError> {
        self.metadata().create_snapshot(&parse(path.as_ref())?, name).await
    }

    /// Deletes a snapshot of the directory at `path`. What only it had is freed in the background.
    ///
    /// If the future is dropped half-way, it is open whether this was done. If it was, doing it again fails.
    ///
    /// # Errors
    /// If there is no such snapshot.
    pub async fn delete_snapshot(
        &self,
        path: impl AsRef<str>,
        name: &str,
    ) -> Result<(), ClientError> {
        self.metadata().delete_snapshot(&parse(path.as_ref())?, name).await
    }
}
