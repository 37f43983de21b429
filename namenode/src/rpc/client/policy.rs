//! Directory policies: quotas, and the default replication factor and block size for new files.

use doldam_proto::FsError;
use doldam_proto::file::DirectoryPolicy;
use doldam_proto::path::FsPath;
use doldam_proto::wire::command::Change;
use doldam_proto::wire::{self, Caller};

use crate::engine::namespace::view;
use crate::rpc::{Context, request_of};

impl Context {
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

    /// Returns the replication factor and block size for a new file at `path`. A value of 0 is replaced by the default
    /// of an ancestor directory, or else by the cluster's default.
    pub(super) fn resolve_file_defaults(
        &self,
        path: &FsPath,
        replication: u32,
        block_bytes: u64,
    ) -> Result<(u32, u64), FsError> {
        let mut policy = DirectoryPolicy::default();
        if replication == 0 || block_bytes == 0 {
            // This read need not wait for the journal sync. The command that uses the result is journaled later, so it
            // cannot become durable before the changes read here.
            let (found, _) = self.driver.peek(|tables| Ok(view::inherited_policy(tables, path)?));
            policy = found?;
        }
        let replication = match replication {
            0 => policy.replication.unwrap_or(self.config.default_replication),
            asked => asked,
        };
        let block_bytes = match block_bytes {
            0 => policy.block_bytes.unwrap_or(self.config.default_block_bytes.0),
            asked => asked,
        };
        Ok((replication, block_bytes))
    }
}
