//! The `Explain` call, which reports each block of a file with its replica locations, placement and repair status.

use doldam_proto::FsError;
use doldam_proto::id::{BlockId, NodeId};
use doldam_proto::node::NodeAddress;
use doldam_proto::wire::{self, Caller};

use super::file_survey::FileSurvey;
use super::fsck::health_of;
use super::report::Reports;
use crate::control::repair_queries::RepairView;
use crate::engine::cluster::Cluster;
use crate::engine::namespace::access::{self, Operation, Protocol};
use crate::engine::namespace::view::{self, Block, Stripe};
use crate::engine::placement::rack_aware::RULE;
use crate::engine::repair::assess::Assessment;
use crate::engine::repair::policy::rack_repair;
use crate::rpc::client::locate::located;

/// The maximum number of blocks in one response.
const BLOCKS_MAX: u32 = 256;
/// The maximum number of running block copies in one response.
const COPIES_MAX: usize = 1000;

impl Reports {
    /// Describes up to `blocks_max` blocks of a file, starting at `first_block`.
    pub(super) async fn explain(
        &self,
        caller: Caller,
        request: wire::ExplainRequest,
    ) -> Result<wire::ExplainResponse, FsError> {
        let path = view::parse_path(&request.path)?;
        let max = request.blocks_max.min(BLOCKS_MAX) as usize;
        let found = self.driver.read(|tables| {
            access::check(tables, &caller, Protocol::Native, Operation::Explain, &path)?;
            let status = view::stat(tables, &path)?;
            let inode = status.inode;
            let first = request.first_block;
            let blocks = view::file_blocks_below(tables, &path, inode, first, max)?;
            Ok((
                status,
                blocks,
                FileSurvey::begin(&self.cluster_state, &self.seams, tables, &path, inode)?,
            ))
        });
        let (status, blocks, mut survey) = found.await?;
        if status.is_dir() {
            return Err(FsError::IsADirectory { path: path.to_string() });
        }
        if let Some(survey) = &mut survey {
            survey.find_shared(&self.cluster_state, &blocks).await;
        }
        let mut explained = {
            let cluster = self.cluster_state.cluster();
            if let Some(survey) = &mut survey {
                for block in &blocks {
                    survey.add(block, &cluster, |_| true);
                }
            }
            blocks.iter().map(|block| explain(block, &cluster)).collect::<Vec<_>>()
        };
        // Skip the query if there are no blocks, because an empty list would select all blocks that wait for repair.
        if !blocks.is_empty() {
            let about: Vec<BlockId> = blocks.iter().map(|block| block.id).collect();
            let repair = self.repair_view(0, COPIES_MAX, about).await?;
            for (block, explained) in blocks.iter().zip(&mut explained) {
                self.add_repair(explained, block.id, &repair);
            }
        }
        let status = Some(status.into());
        let rule = RULE.to_owned();
        Ok(wire::ExplainResponse {
            status,
            blocks: explained,
            rule,
            erasure: survey.map(|survey| survey.finish(&self.cluster_state)),
        })
    }

    fn add_repair(&self, explained: &mut wire::ExplainedBlock, id: BlockId, repair: &RepairView) {
        let waiting = repair.waiting.iter().find(|(why, _)| why.block.id == id);
        explained.waiting = waiting.map(|(why, path)| self.waiting(why, path.as_deref()));
        let copies = repair.copies.iter().filter(|(task, _)| task.block == id);
        explained.copies = copies.map(|(task, age)| self.copy(task, *age)).collect();
    }
}

/// Describes a block's replicas and health. `add_repair` fills in the repair status.
fn explain(block: &Block, cluster: &Cluster) -> wire::ExplainedBlock {
    let assessment = Assessment::of(block, cluster);
    let addresses = |nodes: &[NodeId]| -> Vec<NodeAddress> {
        nodes.iter().filter_map(|node| cluster.address(*node)).collect()
    };
    wire::ExplainedBlock {
        block: Some(located(cluster, block, addresses(&block.good))),
        bad_replicas: addresses(&block.bad).into_iter().map(Into::into).collect(),
        health: health_of(&assessment, cluster) as i32,
        live: assessment.live.len() as u32,
        placement: match block.stripe.as_ref().zip(assessment.stripe.as_ref()) {
            Some((stripe, assessed)) if assessed.is_protected => in_stripe(stripe, assessed.margin),
            Some(_) | None => rack_repair::in_words(&block.good, cluster),
        },
        being_written: block.being_written,
        ..wire::ExplainedBlock::default()
    }
}

/// Describes how well parity protects a member of `stripe`.
fn in_stripe(stripe: &Stripe, margin: Option<usize>) -> String {
    let state = match margin {
        None => "has too few live blocks to rebuild the others".to_owned(),
        Some(0) => "survives no further failure".to_owned(),
        Some(1) => "survives the failure of any one datanode".to_owned(),
        Some(margin) => format!("survives the failure of any {margin} datanodes"),
    };
    format!("in stripe {} ({}), which {state}", stripe.id, stripe.scheme)
}
