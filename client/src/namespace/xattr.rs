//! Extended attributes: what users note about files and directories.

use std::collections::BTreeMap;

use bytes::Bytes;
use doldam_proto::path::FsPath;
use doldam_proto::wire;

use crate::client::{Client, parse};
use crate::error::ClientError;

/// Whether a set attribute may be new, or may be there.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum XattrMode {
    /// Both.
    #[default]
    Any,
    /// Refused if it is there.
    Create,
    /// Refused if it is not.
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
    /// Notes `value` under `name` at a file or directory. It stays there when that is renamed, and goes with it.
    ///
    /// Names start with `user.` and have at most 255 bytes, values have at most 64 KiB, and there are at most 32.
    ///
    /// If the future is dropped half-way, it is open whether this was done; with [`XattrMode::Any`] doing it again does
    /// no harm.
    ///
    /// # Errors
    /// If nothing is at the path, a limit is passed, or `mode` says so.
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

    /// Removes the attribute `name`.
    ///
    /// If the future is dropped half-way, it is open whether this was done. If it was, doing it again fails.
    ///
    /// # Errors
    /// If nothing is at the path, or it has no such attribute.
    pub async fn remove_xattr(&self, path: impl AsRef<str>, name: &str) -> Result<(), ClientError> {
        self.metadata().remove_xattr(&parse(path.as_ref())?, name).await
    }

    /// The value of the attribute `name`, if it is there. Cancel-safe.
    ///
    /// # Errors
    /// If nothing is at the path.
    pub async fn xattr(
        &self,
        path: impl AsRef<str>,
        name: &str,
    ) -> Result<Option<Bytes>, ClientError> {
        let path: FsPath = parse(path.as_ref())?;
        Ok(self.metadata().xattrs(&path, name).await?.remove(name))
    }

    /// All attributes of a file or directory. Cancel-safe.
    ///
    /// # Errors
    /// If nothing is at the path.
    pub async fn xattrs(
        &self,
        path: impl AsRef<str>,
    ) -> Result<BTreeMap<String, Bytes>, ClientError> {
        self.metadata().xattrs(&parse(path.as_ref())?, "").await
    }
}
