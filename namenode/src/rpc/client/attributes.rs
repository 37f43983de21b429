//! Handlers for owners, permissions, ACLs and extended attributes.

use doldam_proto::FsError;
use doldam_proto::acl::Acl;
use doldam_proto::file::FileStatus;
use doldam_proto::path::FsPath;
use doldam_proto::wire::command::Change;
use doldam_proto::wire::{self, Caller};

use super::files::Files;
use crate::engine::namespace::access::{self, Operation, Protocol};
use crate::engine::namespace::attributes::xattr::{is_restricted, needs_superuser};
use crate::engine::namespace::view;
use crate::rpc::request_of;

impl Files {
    pub(in crate::rpc) async fn set_attributes(
        &self,
        caller: Caller,
        request: wire::SetAttributesRequest,
    ) -> Result<wire::SetAttributesResponse, FsError> {
        let (asked, _) = request_of(caller, request.request)?;
        let wire::SetAttributesRequest { path, permissions, owner, group, accessed_ms, .. } =
            request;
        let command = wire::SetAttributesCommand { path, permissions, owner, group, accessed_ms };
        self.driver.propose(Some(asked), Change::SetAttributes(command)).await?;
        Ok(wire::SetAttributesResponse {})
    }

    pub(in crate::rpc) async fn set_xattr(
        &self,
        caller: Caller,
        request: wire::SetXattrRequest,
    ) -> Result<wire::SetXattrResponse, FsError> {
        let (asked, _) = request_of(caller, request.request)?;
        let wire::SetXattrRequest { path, name, value, mode, .. } = request;
        let command = wire::SetXattrCommand { path, name, value, mode };
        self.driver.propose(Some(asked), Change::SetXattr(command)).await?;
        Ok(wire::SetXattrResponse {})
    }

    pub(in crate::rpc) async fn remove_xattr(
        &self,
        caller: Caller,
        request: wire::RemoveXattrRequest,
    ) -> Result<wire::RemoveXattrResponse, FsError> {
        let (asked, _) = request_of(caller, request.request)?;
        let wire::RemoveXattrRequest { path, name, .. } = request;
        let command = wire::RemoveXattrCommand { path, name };
        self.driver.propose(Some(asked), Change::RemoveXattr(command)).await?;
        Ok(wire::RemoveXattrResponse {})
    }

    pub(super) async fn get_xattrs(
        &self,
        caller: Caller,
        request: wire::GetXattrsRequest,
    ) -> Result<wire::GetXattrsResponse, FsError> {
        if !caller.superuser && is_restricted(&request.name) {
            return Err(needs_superuser(&caller.user));
        }
        let mut xattrs = self.read_xattrs(&caller, &request.path, &request.name).await?;
        xattrs.retain(|xattr| caller.superuser || !is_restricted(&xattr.name));
        Ok(wire::GetXattrsResponse { xattrs })
    }

    /// Returns the attribute `name`, or all if it is empty. They include those that only superusers may see.
    pub(in crate::rpc) async fn read_xattrs(
        &self,
        caller: &Caller,
        path: &str,
        name: &str,
    ) -> Result<Vec<wire::Xattr>, FsError> {
        let path = view::parse_path(path)?;
        let read = self.driver.read(|tables| {
            access::check(tables, caller, Protocol::Native, Operation::Read, &path)?;
            view::xattrs(tables, &path, name)
        });
        read.await
    }

    pub(in crate::rpc) async fn change_acl(
        &self,
        caller: Caller,
        request: wire::ChangeAclRequest,
    ) -> Result<wire::ChangeAclResponse, FsError> {
        let (asked, _) = request_of(caller, request.request)?;
        let command = wire::ChangeAclCommand { path: request.path, change: request.change };
        self.driver.propose(Some(asked), Change::ChangeAcl(command)).await?;
        Ok(wire::ChangeAclResponse {})
    }

    pub(super) async fn get_acl(
        &self,
        caller: Caller,
        request: wire::GetAclRequest,
    ) -> Result<wire::GetAclResponse, FsError> {
        let (status, acl) = self.read_acl(&caller, &view::parse_path(&request.path)?).await?;
        Ok(wire::GetAclResponse {
            status: Some(status.into()),
            entries: acl.extension().map(Into::into).collect(),
        })
    }

    pub(in crate::rpc) async fn read_acl(
        &self,
        caller: &Caller,
        path: &FsPath,
    ) -> Result<(FileStatus, Acl), FsError> {
        let read = self.driver.read(|tables| {
            access::check(tables, caller, Protocol::Native, Operation::Stat, path)?;
            Ok((view::stat_for(tables, caller, path)?, view::acl(tables, path)?))
        });
        read.await
    }
}
