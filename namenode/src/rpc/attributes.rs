//! Handlers for owners, permissions and extended attributes.

use doldam_proto::FsError;
use doldam_proto::wire::command::Change;
use doldam_proto::wire::{self, Caller};

use super::{Context, request_of};
use crate::engine::namespace::access::{self, Operation, Protocol};
use crate::engine::namespace::view;

impl Context {
    pub(super) async fn set_attributes(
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

    pub(super) async fn set_xattr(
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

    pub(super) async fn remove_xattr(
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
        let path = view::parse_path(&request.path)?;
        let xattrs = self.driver.read(|tables| {
            access::check(tables, (&caller, Protocol::Native), Operation::Read, &path)?;
            view::xattrs(tables, &path, &request.name)
        });
        Ok(wire::GetXattrsResponse { xattrs: xattrs.await? })
    }
}
