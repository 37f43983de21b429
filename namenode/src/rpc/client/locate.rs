//! The `Locate` call, which returns a file's block locations with the best replica first.

use std::sync::Arc;

use doldam_proto::block::LocatedBlock;
use doldam_proto::id::{BlockId, InodeId, NodeId};
use doldam_proto::node::NodeAddress;
use doldam_proto::path::FsPath;
use doldam_proto::{FsError, wire};
use doldam_runtime::Seams;

use super::catch_up::DeferredFlushes;
use super::catch_up::IfUnknown;
use super::rebuilders::{add_rebuilders, pieces};
use super::require_capability;
use super::tokens::BlockTokens;
use super::tokens::token_user;
use crate::control::shared_state::ClusterState;
use crate::driver::Driver;
use crate::engine::cluster::Cluster;
use crate::engine::cluster::topology::normal_rack;
use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::access::{self, Operation, Protocol};
use crate::engine::namespace::view::{self, Block};
use crate::engine::placement::SeededRng;
use crate::engine::records::inodes;
use crate::engine::tables::Tables;
use crate::role::Role;
use crate::rpc::{Leader, check_text, rng};

/// The size from which datanodes mostly bypass the page cache when they write a block.
const LARGE_BLOCK_BYTES: u64 = 16 << 20;

/// Tells readers where the replicas of blocks and stripes are.
pub(in crate::rpc) struct Locator {
    pub(super) driver: Driver,
    pub(super) cluster_state: Arc<ClusterState>,
    pub(super) seams: Seams,
    pub(super) role: Arc<Role>,
    pub(super) tokens: Arc<BlockTokens>,
    pub(super) flushes: Arc<DeferredFlushes>,
}

impl Locator {
    pub(in crate::rpc) fn new(
        leader: &Leader,
        tokens: &Arc<BlockTokens>,
        flushes: &Arc<DeferredFlushes>,
    ) -> Self {
        Self {
            driver: leader.driver.clone(),
            cluster_state: Arc::clone(&leader.cluster_state),
            seams: leader.seams.clone(),
            role: Arc::clone(&leader.role),
            tokens: Arc::clone(tokens),
            flushes: Arc::clone(flushes),
        }
    }

    pub(in crate::rpc) async fn locate(
        &self,
        caller: wire::Caller,
        request: wire::LocateRequest,
    ) -> Result<wire::LocateResponse, FsError> {
        let path = view::parse_path(&request.path)?;
        check_text("client_host", &request.client_host)?;
        let wanted_rack = rack_of(&request)?;
        let offset = request.offset;
        let max = request.max_blocks;
        let expected = InodeId(request.expected_inode_id);
        let bucket =
            (!request.bucket.is_empty()).then(|| view::parse_path(&request.bucket)).transpose()?;
        let located = self.flushes.read_current(IfUnknown::Fail, |tables, open| {
            if request.of_part {
                require_capability(request.with_pieces)?;
                let located = view::locate_part(tables, &caller, expected, offset, max)?;
                return Ok((located, None, false));
            }
            if expected.0 != 0 && path == FsPath::of_inode(expected) {
                let located = locate_inode(tables, &caller, &request)?;
                open.note(&located.status);
                return Ok((located, None, request.with_pieces));
            }
            let object = bucket.as_ref().map(|bucket| {
                access::check(tables, &caller, Protocol::Native, Operation::Stat, &path)?;
                view::object(tables, &path, false, false)
                    .map_err(|error| view::explain_missing(tables, &caller, bucket, &path, error))
            });
            let object = object.transpose()?.map(|(info, _)| Box::new(info));
            let allowed = access::check(tables, &caller, Protocol::Native, Operation::Read, &path);
            if allowed.is_err()
                && object.is_none()
                && let Some(tail) = tail_to_rewrite(tables, &caller, &path, expected)
            {
                return Ok((tail, None, false));
            }
            let by_path = allowed.and_then(|()| view::locate(tables, &path, offset, max, expected));
            if let Ok(located) = &by_path {
                open.note(&located.status);
            }
            let located = if request.hold && !path.has_snapshot() {
                self.hold_file(tables, &caller, &request, by_path)?
            } else {
                by_path?
            };
            Ok((located, object, request.with_pieces))
        });
        let (located, object, with_pieces) = located.await?;
        self.cluster_state.reads.note(&located.status, self.seams.clock.wall_ms());
        let rack = wanted_rack.as_deref();
        let response =
            self.locations_for(&caller, &request.client_host, rack, located, with_pieces);
        Ok(wire::LocateResponse { object, ..response })
    }

    /// Orders the replicas of each block for a reader on `hosts`, and adds its block tokens.
    fn locations_for(
        &self,
        caller: &wire::Caller,
        hosts: &str,
        rack: Option<&str>,
        located: view::Located,
        with_pieces: bool,
    ) -> wire::LocateResponse {
        let mut rng = rng(&self.seams);
        let cluster = self.cluster_state.cluster();
        let rack = rack.unwrap_or_else(|| cluster.rack_of_host(hosts));
        let blocks = located.blocks.into_iter().map(|block| {
            let mut replicas = best_first(&cluster, &block, hosts, rack, &mut rng);
            add_rebuilders(&cluster, &block, &mut replicas);
            let pieces = if with_pieces { pieces(&cluster, &block) } else { Vec::new() };
            wire::LocatedBlock { pieces, ..self::located(&cluster, &block, replicas) }
        });
        let mut blocks: Vec<_> = blocks.collect();
        let status = Some(located.status.into());
        let client_rack = rack.to_owned();
        drop(cluster);
        let user = token_user(caller);
        for block in &mut blocks {
            self.tokens.allow_reading(user.as_deref(), block);
            block
                .pieces
                .iter_mut()
                .for_each(|piece| self.tokens.allow_reading(user.as_deref(), piece));
        }
        wire::LocateResponse { status, blocks, client_rack, cuts: located.cuts, object: None }
    }

    /// Holds the file that was located by its path. If that was refused, locates the file that `caller` already holds.
    fn hold_file(
        &self,
        tables: &dyn Tables,
        caller: &wire::Caller,
        request: &wire::LocateRequest,
        by_path: Result<view::Located, NamespaceError>,
    ) -> Result<view::Located, NamespaceError> {
        let now = self.cluster_state.now();
        let is_renewal = request.expected_inode_id != 0;
        let mut holds = self.cluster_state.holds.lock();
        match by_path {
            Ok(located) => {
                holds.grant(now, tables, caller, &located, is_renewal)?;
                Ok(located)
            }
            Err(refusal @ NamespaceError::Refused(_)) if is_renewal => {
                holds.locate(now, tables, caller, request)?.ok_or(refusal)
            }
            Err(error) => Err(error),
        }
    }
}

/// Locates the file that `request` expects at its current path, which neither the result nor an error discloses.
fn locate_inode(
    tables: &dyn Tables,
    caller: &wire::Caller,
    request: &wire::LocateRequest,
) -> Result<view::Located, NamespaceError> {
    let inode = InodeId(request.expected_inode_id);
    let missing = || NamespaceError::from(FsError::NotFound { path: request.path.clone() });
    let conceal = |error: NamespaceError| {
        if matches!(error, NamespaceError::Refused(_)) { missing() } else { error }
    };
    let path = access::find_by_id(tables, caller, inode)?.ok_or_else(missing)?;
    let mut located =
        view::locate(tables, &path, request.offset, request.max_blocks, inode).map_err(conceal)?;
    located.status.path.clone_from(&request.path);
    Ok(located)
}

/// Locates the block in a stripe that an append or a truncation must rewrite, if `caller` may append. That needs no
/// permission to read. The pieces of a split block also hold other blocks, so they are not disclosed.
fn tail_to_rewrite(
    tables: &dyn Tables,
    caller: &wire::Caller,
    path: &FsPath,
    expected: InodeId,
) -> Option<view::Located> {
    access::check(tables, caller, Protocol::Native, Operation::Append, path).ok()?;
    let inode = view::locate(tables, path, 0, 1, expected).ok()?.status.inode;
    let end = inodes::get(tables, inode).ok()??.file?.pending?.least_length;
    let located = view::locate(tables, path, end.checked_sub(1)?, 1, expected).ok()?;
    let is_kept = |block: &Block| block.stripe.is_some() && !end.is_multiple_of(block.block_bytes);
    (located.status.being_written && located.blocks.iter().all(is_kept)).then_some(located)
}

/// Converts a block and its replica locations to the message that is sent to readers.
pub(in crate::rpc) fn located(
    cluster: &Cluster,
    block: &Block,
    replicas: Vec<NodeAddress>,
) -> wire::LocatedBlock {
    let mut located = wire::LocatedBlock::from(LocatedBlock {
        id: block.id,
        generation: block.generation,
        index: block.index,
        offset: block.offset,
        length: block.length,
        chaining_value: block.chaining_value,
        replicas,
    });
    add_external_addresses(cluster, &mut located.replicas);
    located
}

/// Fills in each datanode's external address, for clients outside the cluster's network.
pub(in crate::rpc) fn add_external_addresses(cluster: &Cluster, nodes: &mut [wire::NodeAddress]) {
    for node in nodes {
        cluster.external_address(NodeId(node.node_id)).clone_into(&mut node.external_address);
    }
}

/// Returns the reader's normalized rack, if the request specifies one.
fn rack_of(request: &wire::LocateRequest) -> Result<Option<String>, FsError> {
    if request.client_rack.is_empty() {
        return Ok(None);
    }
    normal_rack(&request.client_rack).map(Some).map_err(|why| FsError::InvalidArgument {
        field: "client_rack".to_owned(),
        why: why.to_owned(),
    })
}

/// Sorts a block's good replicas: live datanodes first, then suspect (stale) ones, then dead ones, and by distance
/// within each class. Corrupt replicas are listed only if there is no good one, because parts of them may still be
/// readable.
///
/// Equally near replicas are shuffled to spread the load. For a large block the order is fixed for each reader's host,
/// so that repeated reads reach the same datanode's page cache.
pub(in crate::rpc) fn best_first(
    cluster: &Cluster,
    block: &Block,
    hosts: &str,
    rack: &str,
    rng: &mut SeededRng,
) -> Vec<NodeAddress> {
    let mut holders = block.good.clone();
    if holders.is_empty() {
        holders.clone_from(&block.bad);
    }
    match host_order(hosts, block.id, block.length) {
        Some(mut fixed) => {
            holders.sort_unstable();
            fixed.shuffle(&mut holders);
        }
        None => rng.shuffle(&mut holders),
    }
    let mut holders: Vec<NodeAddress> =
        holders.into_iter().filter_map(|node| cluster.address(node)).collect();
    holders.sort_by_key(|node| (node.state, node.nearness(hosts, rack)));
    holders
}

/// Returns a seeded generator that gives readers on `hosts` a fixed replica order for this block. Returns `None` if the
/// block is small or the host is unknown.
fn host_order(hosts: &str, block: BlockId, length: u64) -> Option<SeededRng> {
    let mix = |seed: u64, byte: u8| seed.wrapping_mul(257).wrapping_add(u64::from(byte));
    let reader = SeededRng::new(hosts.bytes().fold(0, mix)).next_u64();
    (!hosts.is_empty() && length >= LARGE_BLOCK_BYTES).then(|| SeededRng::new(reader ^ block.0))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn the_replicas_of_large_blocks_are_spread_over_hosts_and_blocks() {
        let first = |host: u64, block: u64| {
            let mut replicas = [1, 2, 3];
            let order = host_order(&format!("h{host}"), BlockId(block), LARGE_BLOCK_BYTES);
            order.unwrap().shuffle(&mut replicas);
            replicas[0]
        };
        assert_eq!((0..20).map(|host| first(host, 7)).collect::<BTreeSet<_>>().len(), 3);
        assert_eq!((0..20).map(|block| first(7, block)).collect::<BTreeSet<_>>().len(), 3);
        assert!(host_order("h", BlockId(1), LARGE_BLOCK_BYTES - 1).is_none());
        assert!(host_order("", BlockId(1), LARGE_BLOCK_BYTES).is_none());
    }
}
