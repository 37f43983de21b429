//! Handlers that create, rename and delete snapshots. The ordinary read calls also read snapshots.

use doldam_proto::FsError;
use doldam_proto::wire::command::Change;
use doldam_proto::wire::{self, Caller};

use super::files::Files;
use crate::engine::namespace::access::Protocol;
use crate::rpc::request_of;

impl Files {
    pub(in crate::rpc) async fn create_snapshot(
        &self,
        caller: Caller,
        request: wire::CreateSnapshotRequest,
    ) -> Result<wire::CreateSnapshotResponse, FsError> {
        let (asked, _) = request_of(caller, request.request)?;
        let wire::CreateSnapshotRequest { path, name, .. } = request;
        self.flushes.catch_up_for_snapshot(&asked.caller, Protocol::Native, &path).await?;
        let change = Change::CreateSnapshot(wire::CreateSnapshotCommand { path, name });
        self.driver.propose(Some(asked), change).await?;
        Ok(wire::CreateSnapshotResponse {})
    }

    pub(in crate::rpc) async fn rename_snapshot(
        &self,
        caller: Caller,
        request: wire::RenameSnapshotRequest,
    ) -> Result<wire::RenameSnapshotResponse, FsError> {
        let (asked, _) = request_of(caller, request.request)?;
        let wire::RenameSnapshotRequest { path, from, to, .. } = request;
        let change = wire::hadoop_command::Change::RenameSnapshot(wire::RenameSnapshotCommand {
            path,
            from,
            to,
        });
        self.driver.propose_hadoop(Some(asked.request), Some(asked.caller), None, change).await?;
        Ok(wire::RenameSnapshotResponse {})
    }

    pub(in crate::rpc) async fn delete_snapshot(
        &self,
        caller: Caller,
        request: wire::DeleteSnapshotRequest,
    ) -> Result<wire::DeleteSnapshotResponse, FsError> {
        let (asked, _) = request_of(caller, request.request)?;
        let wire::DeleteSnapshotRequest { path, name, .. } = request;
        let change = Change::DeleteSnapshot(wire::DeleteSnapshotCommand { path, name });
        self.driver.propose(Some(asked), change).await?;
        Ok(wire::DeleteSnapshotResponse {})
    }
}
