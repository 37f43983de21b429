//! Enforces `min_replication` on requested replication factors, on new pipelines and on committed blocks.

use doldam_proto::FsError;
use doldam_proto::error::PlacementRejection;
use doldam_proto::id::{ClientId, InodeId};
use doldam_proto::wire::BlockCommit;

use crate::engine::namespace::view;
use crate::rpc::Context;

impl Context {
    /// Rejects a replication factor below `min_replication`, which no write could satisfy. Zero selects the default and
    /// is accepted.
    pub(in crate::rpc) fn check_replication(&self, replication: u32) -> Result<(), FsError> {
        let min = self.config.min_replication;
        if replication == 0 || replication >= min {
            return Ok(());
        }
        let why = format!("{replication} is less than the cluster's min_replication, {min}");
        Err(FsError::InvalidArgument { field: "replication".to_owned(), why })
    }

    /// Rejects a pipeline with fewer than `min_replication` datanodes.
    pub(super) fn check_pipeline(&self, path: &str, nodes: usize) -> Result<(), FsError> {
        let min = self.config.min_replication;
        // An empty pipeline passes this check. It is rejected elsewhere, with an error that says why each datanode was
        // unusable.
        if nodes == 0 || nodes >= min as usize {
            return Ok(());
        }
        let refusal = PlacementRejection {
            node: format!("replica {}", nodes + 1),
            reason: format!("min_replication is {min}, but the block can reach only {nodes}"),
        };
        Err(FsError::NoDatanodes { path: path.to_owned(), refusals: vec![refusal] })
    }

    /// Rejects blocks that were written to too few datanodes, before they become part of the file.
    pub(in crate::rpc) async fn check_commits<'a>(
        &self,
        client: ClientId,
        inode: u64,
        commits: impl IntoIterator<Item = &'a BlockCommit>,
    ) -> Result<(), FsError> {
        let fewest = commits.into_iter().map(|commit| commit.node_ids.len()).min().unwrap_or(0);
        if self.check_pipeline("", fewest).is_ok() {
            return Ok(());
        }
        let write =
            self.driver.read(|tables| view::unfinished_write(tables, InodeId(inode))).await?;
        // Without the lease, the command either is a retry that gets its stored outcome, or fails anyway.
        write
            .filter(|it| it.client == client)
            .map_or(Ok(()), |write| self.check_pipeline(&write.path, fewest))
    }
}
