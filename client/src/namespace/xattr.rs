//! Extended attributes: user-defined names and values on files and directories.

use std::collections::BTreeMap;

use bytes::Bytes;
use doldam_proto::path::FsPath;
use doldam_proto::wire;

use crate::client::{Client, parse};
use crate::error::ClientError;

/// Whether setting an extended attribute may create it, replace it, or both.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum XattrMode {
    /// Creates the attribute or replaces its value.
    #[default]
    Any,
    /// Fails if the attribute already exists.
    Create,
    /// Fails if the attribute does not exist.
    Replace,
}

impl From<XattrMode> for wire::XattrMode {
    fn from(mode: XattrMode) -> Self {
        match mode {
            XattrMode::Any => Self::Unspecified,
            XattrMode::Create => Self::Create,
            XattrMode::Replace => Self::Replace,
        }
    }
}

impl Client {
    /// Sets the extended attribute `name` of a file or directory. Attributes survive a rename and are deleted with the
    /// file.
    ///
    /// Names must start with `user.`, or for a superuser with `trusted.` or `raw.`, and are limited to 255 bytes.
    /// Values are limited to 64 KiB, and each file or directory to 32 attributes.
    ///
    /// If the future is dropped, the attribute may or may not have been set. With [`XattrMode::Any`], the call is
    /// idempotent.
    ///
    /// # Errors
    /// Fails if the path does not exist, a limit is exceeded, or the condition of `mode` is not met.
    pub async fn set_xattr(
        &self,
        path: impl AsRef<str>,
        name: &str,
        value: impl Into<Bytes>,
        mode: XattrMode,
    ) -> Result<(), ClientError> {
        let path = parse(path.as_ref())?;
        self.metadata().set_xattr(&path, name, value.into(), mode.into()).await
    }

    /// Removes the extended attribute `name`.
    ///
    /// If the future is dropped, the attribute may or may not have been removed. If it was, repeating the call fails.
    ///
    /// # Errors
    /// Fails if the path or the attribute does not exist.
    pub async fn remove_xattr(&self, path: impl AsRef<str>, name: &str) -> Result<(), ClientError> {
        self.metadata().remove_xattr(&parse(path.as_ref())?, name).await
    }

    /// Returns the value of the extended attribute `name`, or `None` if it is not set. Cancel-safe.
    ///
    /// # Errors
    /// Fails if the path does not exist.
    pub async fn xattr(
        &self,
        path: impl AsRef<str>,
        name: &str,
    ) -> Result<Option<Bytes>, ClientError> {
        let path: FsPath = parse(path.as_ref())?;
        Ok(self.metadata().xattrs(&path, name).await?.remove(name))
    }

    /// Returns all extended attributes of a file or directory. Cancel-safe.
    ///
    /// # Errors
    /// Fails if the path does not exist.
    pub async fn xattrs(
        &self,
        path: impl AsRef<str>,
    ) -> Result<BTreeMap<String, Bytes>, ClientError> {
        self.metadata().xattrs(&parse(path.as_ref())?, "").await
    }
}
