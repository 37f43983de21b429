//! The `BeginPatch` call, which starts a write that replaces some blocks of a file.

use doldam_proto::FsError;
use doldam_proto::id::BlockId;
use doldam_proto::wire::command::Change;
use doldam_proto::wire::{self, Caller, outcome};

use super::Writes;
use super::placement::{BlockToPlace, check_placement_fields};
use crate::engine::cluster::capacity::Writer;
use crate::engine::namespace::view;
use crate::rpc::client::tokens::token_user;
use crate::rpc::{check_text, request_of, wrong_outcome};

impl Writes {
    pub(in crate::rpc) async fn begin_patch(
        &self,
        caller: Caller,
        request: wire::BeginPatchRequest,
    ) -> Result<wire::BeginPatchResponse, FsError> {
        let path = view::parse_path(&request.path)?;
        let user = token_user(&caller);
        let (asked, client) = request_of(caller, request.request)?;
        check_text("holder", &request.holder)?;
        check_placement_fields(&request.client_host, &[])?;
        self.cluster_state.leases().renew(client, self.cluster_state.now());
        // The command checks the file, and the client asks again for a block that could not be placed.
        let (status, _) = self.driver.peek(|tables| view::stat(tables, &path));
        let status = status.ok();
        let mut first_targets = Vec::new();
        if let Some(status) = status.as_ref().filter(|_| request.near_block_id != 0) {
            let wish = BlockToPlace {
                writer: Writer { owner: &status.owner, ..Writer::default() },
                replicas: status.replication as usize,
                block_bytes: status.block_bytes,
                may_be_small: request.first_index == 0,
                client_host: &request.client_host,
                excluded: &[],
                holders: &[],
            };
            let near = BlockId(request.near_block_id);
            let placed = self.placer.place_near(path.as_str(), near, &wish).await;
            first_targets = placed.unwrap_or_default();
        }
        let wire::BeginPatchRequest { path: text, holder, file, first_index, .. } = request;
        let command = wire::BeginPatchCommand {
            path: text,
            holder,
            file,
            first_index,
            first_targets,
            backed_up: self.driver.backed_up(),
        };
        let change = |_| Change::BeginPatch(command.clone());
        let outcome = self.takeover.propose_or_take_over(asked, client, &path, change).await?;
        let Some(outcome::Kind::Create(begun)) = outcome.kind else {
            return Err(wrong_outcome());
        };
        let first = status.filter(|_| begun.block_id != 0).map(|status| {
            let (id, bytes) = (BlockId(begun.block_id), status.block_bytes);
            self.allocated(
                user.as_deref(),
                id,
                begun.generation,
                first_index,
                &begun.targets,
                bytes,
            )
        });
        Ok(wire::BeginPatchResponse { inode_id: begun.inode_id, first })
    }
}
