//! Directory policies: quotas, and the default replication factor and block size for new files.

use doldam_proto::FsError;
use doldam_proto::wire::command::Change;
use doldam_proto::wire::{self, Caller};

use super::files::Files;
use crate::rpc::request_of;

impl Files {
    pub(super) async fn set_policy(
        &self,
        caller: Caller,
        request: wire::SetPolicyRequest,
    ) -> Result<wire::SetPolicyResponse, FsError> {
        let (asked, _) = request_of(caller, request.request)?;
        let command = wire::SetPolicyCommand {
            path: request.path,
            names_quota: request.names_quota,
            space_quota: request.space_quota,
            replication: request.replication,
            block_bytes: request.block_bytes,
            counts_itself: false,
        };
        self.driver.propose(Some(asked), Change::SetPolicy(command)).await?;
        Ok(wire::SetPolicyResponse {})
    }
}
