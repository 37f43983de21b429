//! The namenode calls for owners, permissions and extended attributes.

use std::collections::BTreeMap;

use bytes::Bytes;
use doldam_proto::path::FsPath;
use doldam_proto::permissions::Permissions;
use doldam_proto::wire;

use super::Metadata;
use super::calls::{call, change};
use crate::error::ClientError;

/// The attributes to change. A field that is empty, `None` or 0 is left unchanged.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Attributes<'a> {
    pub(crate) permissions: Option<Permissions>,
    pub(crate) owner: &'a str,
    pub(crate) group: &'a str,
    pub(crate) accessed_ms: u64,
}

impl Metadata {
    pub(crate) async fn set_attributes(
        &self,
        path: &FsPath,
        attributes: Attributes<'_>,
    ) -> Result<(), ClientError> {
        let guard = self.requests.begin();
        let request = wire::SetAttributesRequest {
            request: guard.id(),
            path: path.to_string(),
            permissions: attributes.permissions.map(Permissions::bits),
            owner: attributes.owner.to_owned(),
            group: attributes.group.to_owned(),
            accessed_ms: attributes.accessed_ms,
        };
        let trace = self.new_trace();
        change!(self.SET_ATTRIBUTES("set attributes", self.timeouts(), &trace, request)).await?;
        Ok(())
    }

    pub(crate) async fn set_xattr(
        &self,
        path: &FsPath,
        name: &str,
        value: Bytes,
        mode: wire::XattrMode,
    ) -> Result<(), ClientError> {
        let guard = self.requests.begin();
        let request = wire::SetXattrRequest {
            request: guard.id(),
            path: path.to_string(),
            name: name.to_owned(),
            value,
            mode: mode as i32,
        };
        let trace = self.new_trace();
        change!(self.SET_XATTR("set attribute", self.timeouts(), &trace, request)).await?;
        Ok(())
    }

    pub(crate) async fn remove_xattr(&self, path: &FsPath, name: &str) -> Result<(), ClientError> {
        let guard = self.requests.begin();
        let (path, name) = (path.to_string(), name.to_owned());
        let request = wire::RemoveXattrRequest { request: guard.id(), path, name };
        let trace = self.new_trace();
        change!(self.REMOVE_XATTR("remove attribute", self.timeouts(), &trace, request)).await?;
        Ok(())
    }

    /// Returns all extended attributes of `path`, or only `name` if it is not empty.
    pub(crate) async fn xattrs(
        &self,
        path: &FsPath,
        name: &str,
    ) -> Result<BTreeMap<String, Bytes>, ClientError> {
        let request = wire::GetXattrsRequest { path: path.to_string(), name: name.to_owned() };
        let trace = self.new_trace();
        let answer =
            call!(self.GET_XATTRS("get attributes", self.timeouts(), &trace, request)).await?;
        Ok(answer.xattrs.into_iter().map(|xattr| (xattr.name, xattr.value)).collect())
    }
}
