//! The leader's part in the index of [crowded](crowding) blocks: it stores the topology, builds the index for the
//! existing blocks, and reads it.
//!
//! The index omits the blocks that are misplaced only because a datanode is dead, draining or in maintenance. The scans
//! of such a datanode find those.

use std::collections::{BTreeMap, BTreeSet};

use doldam_proto::id::BlockId;
use doldam_proto::wire::command::Change;
use doldam_proto::wire::{FailureDomains, IndexCrowdedCommand};
use doldam_runtime::limit::Limit;

use crate::engine::cluster::Cluster;
use crate::engine::namespace::{crowding, view};
use crate::engine::records::{crowded, meta};
use crate::engine::tables::{StoreError, Tables};

/// The number of blocks that are evaluated for one command.
const BATCH_BLOCKS: Limit = Limit::new("namenode.crowded_batch", 512);

/// Numbers the racks and hosts, so that a new name or address alone changes nothing.
fn domains_of(cluster: &Cluster) -> FailureDomains {
    let mut racks = BTreeMap::new();
    let mut hosts = BTreeMap::new();
    let mut nodes = Vec::<u8>::new();
    for node in cluster.with_forgotten() {
        let id = node.identity.id.0;
        let location = node.identity.location();
        assert!(nodes.len() <= id as usize * 8, "the datanodes are not in order of ids");
        nodes.resize(id as usize * 8, 0);
        nodes.extend(u32::to_be_bytes(*racks.entry(location.rack).or_insert(id)));
        nodes.extend(u32::to_be_bytes(*hosts.entry(location).or_insert(id)));
    }
    let hosts: BTreeSet<_> = cluster.nodes().map(|node| node.identity.location()).collect();
    FailureDomains {
        nodes: nodes.into(),
        has_racks: hosts.first().map(|it| it.rack) != hosts.last().map(|it| it.rack),
        shares_hosts: (2..cluster.nodes().count()).contains(&hosts.len()),
    }
}

/// Returns the first `max` blocks after `after` that may be misplaced. Where the index is incomplete or outdated, that
/// is every block.
pub(super) fn candidates(
    tables: &dyn Tables,
    cluster: &Cluster,
    after: BlockId,
    max: usize,
) -> Result<Vec<BlockId>, StoreError> {
    let end = crowded::indexed_to(tables)?;
    let is_current = |stored| crowding::covers(&stored, &domains_of(cluster));
    if after >= end || !crowded::trusted_domains(tables)?.is_some_and(is_current) {
        return view::blocks_after(tables, after, max);
    }
    let mut blocks = crowded::page(tables, after, max)?;
    blocks.retain(|block| *block <= end);
    blocks.extend(view::blocks_after(tables, end, max - blocks.len())?);
    Ok(blocks)
}

/// Plans the commands that keep the index current. Only one is in flight, so the domains cannot change under a batch.
#[derive(Debug, Default)]
pub(crate) struct Indexer {
    is_waiting: bool,
    /// The index has no superfluous block up to this one.
    swept_to: BlockId,
}

impl Indexer {
    /// Records that the last command was applied or refused.
    pub(crate) fn proposed(&mut self) {
        self.is_waiting = false;
    }

    /// Returns the next command, if there is work.
    pub(crate) fn plan(
        &mut self,
        tables: &dyn Tables,
        cluster: &Cluster,
    ) -> Result<Option<Change>, StoreError> {
        if self.is_waiting {
            return Ok(None);
        }
        let domains = domains_of(cluster);
        let stored = crowded::trusted_domains(tables)?;
        let command = if stored.as_ref() == Some(&domains) {
            self.next_batch(tables, &domains)?
        } else {
            self.swept_to = BlockId(0);
            let is_needed = stored.is_some()
                || domains.has_racks
                || domains.shares_hosts
                || meta::counters(tables)?.sealed_stripes > 0;
            is_needed.then(|| IndexCrowdedCommand { domains: Some(domains), ..Default::default() })
        };
        self.is_waiting = command.is_some();
        Ok(command.map(Change::IndexCrowded))
    }

    /// Evaluates the next blocks that the index does not cover yet, or else the next ones that it lists.
    fn next_batch(
        &mut self,
        tables: &dyn Tables,
        domains: &FailureDomains,
    ) -> Result<Option<IndexCrowdedCommand>, StoreError> {
        let max = BATCH_BLOCKS.get();
        let end_of = |ids: &[BlockId]| ids.get(max - 1).copied().unwrap_or(crowded::COMPLETE);
        let after = crowded::indexed_to(tables)?;
        let mut command = IndexCrowdedCommand { after: after.0, ..Default::default() };
        let ids = if after == crowded::COMPLETE {
            let ids = crowded::page(tables, self.swept_to, max)?;
            self.swept_to = end_of(&ids);
            if ids.is_empty() {
                return Ok(None);
            }
            ids
        } else {
            let ids = view::blocks_after(tables, after, max)?;
            command.last = end_of(&ids).0;
            ids
        };
        for (id, is_crowded) in crowding::evaluate(tables, domains, ids)? {
            if crowded::contains(tables, id)? != is_crowded {
                command.blocks.push(id.0);
            }
        }
        Ok(Some(command))
    }
}
