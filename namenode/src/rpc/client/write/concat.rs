//! The `Concat` call, which completes a write that concatenates files.

use doldam_proto::FsError;
use doldam_proto::wire::command::Change;
use doldam_proto::wire::{self, Caller, outcome};

use super::Writes;
use crate::rpc::{note_commits, request_of, wrong_outcome};

impl Writes {
    pub(in crate::rpc) async fn concat(
        &self,
        caller: Caller,
        request: wire::ConcatRequest,
    ) -> Result<wire::ConcatResponse, FsError> {
        let (asked, client) = request_of(caller, request.request)?;
        let wire::ConcatRequest { inode_id, target, sources, length, commits, .. } = request;
        self.placer.check_commits(client, inode_id, &commits)?;
        let told = commits.clone();
        let command = wire::ConcatCommand { inode_id, target, sources, length, commits: told };
        let outcome = match self.driver.propose(Some(asked), Change::Concat(command)).await {
            Ok(outcome) => outcome,
            Err(error) => return Err(self.takeover.with_lease_time(error).await),
        };
        let Some(outcome::Kind::Complete(joined)) = outcome.kind else {
            return Err(wrong_outcome());
        };
        note_commits(&self.cluster_state, &commits);
        Ok(wire::ConcatResponse {
            status: joined.status,
            under_replicated_blocks: joined.under_replicated_blocks,
        })
    }
}
