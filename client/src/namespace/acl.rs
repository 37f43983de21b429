//! POSIX access control lists.

use doldam_proto::acl::{Acl, AclChange};
use doldam_proto::file::FileStatus;

use crate::client::{Client, parse};
use crate::error::ClientError;

impl Client {
    /// Returns the ACL of a file or directory. If it has none, the result has the three entries that its permissions
    /// express. Cancel-safe.
    ///
    /// # Errors
    /// Fails if the path does not exist.
    pub async fn acl(&self, path: impl AsRef<str>) -> Result<Acl, ClientError> {
        self.metadata().acl(&parse(path.as_ref())?).await
    }

    /// Like [`acl`](Self::acl), but makes no request if the path's `status` shows that it has no ACL.
    ///
    /// # Errors
    /// Fails if the path no longer exists.
    pub async fn acl_of(
        &self,
        path: impl AsRef<str>,
        status: &FileStatus,
    ) -> Result<Acl, ClientError> {
        self.metadata().acl_of(&parse(path.as_ref())?, status).await
    }

    /// Changes the ACL of a file or directory, and with it the permission bits. Only the owner or a superuser may.
    ///
    /// If the future is dropped, the ACL may or may not have changed. The call is idempotent.
    ///
    /// ```no_run
    /// # use doldam_client::{AclChange, AclEntry, Client};
    /// # async fn example(client: Client) -> Result<(), Box<dyn std::error::Error>> {
    /// let entries = AclEntry::parse_list("group:analysts:r-x,default:group:analysts:r-x", true)?;
    /// client.change_acl("/warehouse", &AclChange::Modify(entries)).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Fails if the path does not exist, or the result would be invalid: a file with a default ACL, or more than 32
    /// entries in one scope.
    pub async fn change_acl(
        &self,
        path: impl AsRef<str>,
        change: &AclChange,
    ) -> Result<(), ClientError> {
        self.metadata().change_acl(&parse(path.as_ref())?, change).await
    }
}
