//! The calls that read and change ACLs.

use doldam_hadoop::exception::{class, message_of};
use doldam_hadoop::{convert, wire};
use doldam_proto::FsError;
use doldam_proto::acl::{AclChange, AclEntry};
use doldam_proto::wire::ChangeAclCommand;
use doldam_proto::wire::command::Change;

use super::{Invocation, Refusal, Reply, or_not_found, parse_path};
use crate::engine::namespace::attributes::acl::{ACL_FIELD, invalid_acl};

fn refusal(path: &str, error: FsError) -> Refusal {
    match &error {
        FsError::InvalidArgument { field, .. } if field == ACL_FIELD => {
            Refusal::saying(class::ACL, format!("{} Path: {path}", message_of(&error)), error)
        }
        _ => or_not_found(error),
    }
}

impl Invocation<'_> {
    pub(super) async fn acl_status(
        &self,
        request: wire::PathRequest,
    ) -> Reply<wire::AclStatusResponse> {
        let path = parse_path(&request.path)?;
        let (status, acl) =
            self.context.files.read_acl(&self.caller, &path).await.map_err(or_not_found)?;
        let wire::FileStatus { owner, group, .. } = convert::file_status(&status, "");
        let acl = wire::acl_status_response::Acl {
            owner,
            group,
            sticky: status.permissions.is_sticky(),
            entries: acl.extension().map(convert::acl_entry).collect(),
            permission: Some(wire::Permission { bits: status.permissions.bits() }),
        };
        Ok(wire::AclStatusResponse { acl })
    }

    pub(super) async fn set_acl(&self, request: wire::AclRequest) -> Reply<wire::Empty> {
        self.change_entries(request, AclChange::Set).await
    }

    pub(super) async fn modify_acl(&self, request: wire::AclRequest) -> Reply<wire::Empty> {
        self.change_entries(request, AclChange::Modify).await
    }

    pub(super) async fn remove_acl_entries(&self, request: wire::AclRequest) -> Reply<wire::Empty> {
        self.change_entries(request, AclChange::Remove).await
    }

    pub(super) async fn remove_acl(&self, request: wire::PathRequest) -> Reply<wire::Empty> {
        self.change_acl(request.path, AclChange::RemoveAll).await
    }

    pub(super) async fn remove_default_acl(
        &self,
        request: wire::PathRequest,
    ) -> Reply<wire::Empty> {
        self.change_acl(request.path, AclChange::RemoveDefault).await
    }

    async fn change_entries(
        &self,
        request: wire::AclRequest,
        change: fn(Vec<AclEntry>) -> AclChange,
    ) -> Reply<wire::Empty> {
        let entries = convert::acl_entries(&request.entries)
            .map_err(|bad| refusal(&request.path, invalid_acl(&bad)))?;
        self.change_acl(request.path, change(entries)).await
    }

    async fn change_acl(&self, path: String, change: AclChange) -> Reply<wire::Empty> {
        parse_path(&path)?;
        let command = ChangeAclCommand { path: path.clone(), change: Some((&change).into()) };
        self.propose_common(Change::ChangeAcl(command))
            .await
            .map_err(|error| refusal(&path, error))?;
        Ok(wire::Empty {})
    }
}
