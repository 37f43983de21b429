//! The namenode calls for owners, permissions, ACLs and extended attributes.

use std::collections::BTreeMap;

use bytes::Bytes;
use doldam_proto::acl::{Acl, AclChange, AclEntry};
use doldam_proto::file::FileStatus;
use doldam_proto::path::FsPath;
use doldam_proto::permissions::Permissions;
use doldam_proto::wire;

use super::calls::{call, change};
use super::{Metadata, bad_answer};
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

    pub(crate) async fn change_acl(
        &self,
        path: &FsPath,
        change: &AclChange,
    ) -> Result<(), ClientError> {
        let guard = self.requests.begin();
        let request = wire::ChangeAclRequest {
            request: guard.id(),
            path: path.to_string(),
            change: Some(change.into()),
        };
        let trace = self.new_trace();
        change!(self.CHANGE_ACL("change ACL", self.timeouts(), &trace, request)).await?;
        Ok(())
    }

    /// Returns the ACL of `path`, without a call if its `status` shows that it has none.
    pub(crate) async fn acl_of(
        &self,
        path: &FsPath,
        status: &FileStatus,
    ) -> Result<Acl, ClientError> {
        if status.permissions.has_acl() {
            self.acl(path).await
        } else {
            Ok(Acl::from_parts(status.permissions, []))
        }
    }

    pub(crate) async fn acl(&self, path: &FsPath) -> Result<Acl, ClientError> {
        let (request, trace) = (wire::GetAclRequest { path: path.to_string() }, self.new_trace());
        let answer = call!(self.GET_ACL("get ACL", self.timeouts(), &trace, request)).await?;
        let status = FileStatus::try_from(
            answer.status.ok_or_else(|| bad_answer("an ACL without a status"))?,
        )?;
        let entries: Result<Vec<AclEntry>, _> =
            answer.entries.iter().map(TryInto::try_into).collect();
        Ok(Acl::from_parts(status.permissions, entries.map_err(|bad| bad_answer(bad.to_string()))?))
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
