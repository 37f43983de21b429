//! Tells a namenode that was restored from a backup about the parity blocks that are newer than the backup.
//!
//! Their conversions have deleted replicas that the backup still lists. From the manifests, the namenode learns how to
//! rebuild those blocks.

use std::ops::Range;
use std::sync::Arc;

use doldam_proto::erasure::{MANIFEST_BYTES, Manifest};
use doldam_proto::id::{BlockId, Generation};
use doldam_proto::wire::AdoptStripe;
use doldam_runtime::limit::Limit;
use doldam_runtime::tasks::run_blocking;
use tracing::warn;

use crate::blocks::store::BlockStore;
use crate::engine::replica::ReplicaKey;
use crate::namenode_calls;
use crate::node::Node;

/// The number of replicas that are listed at a time.
const PAGE: Limit = Limit::new("datanode.offer_page", 1024);

/// Offers each parity block with one of the `ids`. Cancel-safe.
pub(crate) async fn offer_parity(node: &Node, ids: Range<u64>) {
    let mut after = ReplicaKey { block: BlockId(ids.start), generation: Generation(0) };
    while after.block.0 < ids.end {
        let page = node.store.map.replicas_after(after, PAGE.get());
        let Some((last, _)) = page.last() else { return };
        after = *last;
        for (key, length) in page {
            if key.block.0 < ids.end && Manifest::may_end(length) {
                let store = Arc::clone(&node.store);
                if let Ok(Some(offer)) = run_blocking(move || read_offer(&store, key)).await {
                    namenode_calls::offer_parity(node, offer).await;
                }
            }
        }
        tokio::task::yield_now().await;
    }
}

/// Returns the offer for a replica, if it ends with a manifest.
fn read_offer(store: &BlockStore, key: ReplicaKey) -> Option<AdoptStripe> {
    let unreadable = |cause: &dyn std::fmt::Display| warn!(%key, %cause, "cannot read a manifest");
    let replica = store.replicas.open(key).inspect_err(|cause| unreadable(cause)).ok()?;
    let mut manifest = vec![0; MANIFEST_BYTES];
    let read = replica.data.read_exact_at(&mut manifest, replica.length - MANIFEST_BYTES as u64);
    read.inspect_err(|cause| unreadable(cause)).ok()?;
    // A user's file may hold a copy of a parity block, but not under that block's id.
    Manifest::decode(&manifest).filter(|it| it.parity.contains(&key.block))?;
    let chaining_value = replica.sidecar.header().value.to_bytes();
    Some(AdoptStripe { block_id: key.block.0, chaining_value, manifest: manifest.into() })
}
