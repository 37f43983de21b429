//! The keys with which a cluster unlocks the data directories of a machine that has lost its own key.
//!
//! Each cluster key yields a recovery key, so every saved `cluster.key` has them. Each recovery key yields a key for
//! each datanode, which opens no other datanode's directories.

use doldam_proto::id::NodeUuid;
use doldam_proto::wire::ClusterKey;

/// Recovery keys of a whole cluster, each with the id of the cluster key that it comes from.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct RecoveryKeys(pub Vec<ClusterKey>);

impl RecoveryKeys {
    /// Derives the recovery key of each of the `cluster_keys`.
    pub fn of_cluster_keys(cluster_keys: &[ClusterKey]) -> Self {
        Self(derive(cluster_keys, "doldam disk recovery key 1", &[]))
    }

    /// Derives the keys of the datanode `node`.
    pub fn for_node(&self, node: NodeUuid) -> NodeRecoveryKeys {
        NodeRecoveryKeys(derive(&self.0, "doldam datanode recovery key 1", &node.0))
    }
}

/// The recovery keys of one datanode.
#[derive(Clone, Default)]
pub struct NodeRecoveryKeys(pub Vec<ClusterKey>);

fn derive(keys: &[ClusterKey], context: &str, suffix: &[u8]) -> Vec<ClusterKey> {
    let derive = |key: &ClusterKey| {
        let secret = blake3::derive_key(context, &[&key.secret, suffix].concat());
        ClusterKey { id: key.id, secret: secret.to_vec().into() }
    };
    keys.iter().map(derive).collect()
}

impl std::fmt::Debug for RecoveryKeys {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("RecoveryKeys(..)")
    }
}

impl std::fmt::Debug for NodeRecoveryKeys {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("NodeRecoveryKeys(..)")
    }
}
