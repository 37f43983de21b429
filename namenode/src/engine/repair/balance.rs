//! The balancer's policy: decides which nodes give up blocks and which receive them, to even out utilization.
//!
//! As in HDFS, a node whose utilization is more than the threshold above the cluster's mean is a source (a *giver*),
//! and one that is as far below is a target (a *taker*). If there are only sources or only targets, all nodes on the
//! other side of the mean take part. That happens when a new, empty node is far below the mean and the others are
//! slightly above it. A block moves only if the move takes neither node past the mean, so balancing terminates.
//!
//! A node's reported usage may or may not reflect a move that still counts as in progress. So a node is a source only
//! if it is too full even after its outgoing moves, and a target only if it has space even after its incoming moves.
//! Otherwise blocks would be moved back and forth.
//!
//! A replica that [shares](crate::engine::cluster::sharing) its disk space never moves.
//!
//! [`moves`] has the balancer's state, and [`run`] chooses the blocks to move.

pub mod automatic;
pub mod moves;
mod rotation;
mod run;

use std::cmp::Reverse;

use doldam_proto::id::NodeId;

/// 100% in parts per million, the unit of utilization.
pub const WHOLE_PPM: u64 = 1_000_000;

/// A datanode's disk usage, as the balancer sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Fill {
    /// The node's id.
    pub node: NodeId,
    /// The bytes used by replicas, as the node last reported.
    pub used: u64,
    /// The bytes of incoming moves, which `used` may or may not include yet.
    pub coming: u64,
    /// The bytes of outgoing moves, which `used` may or may not still include.
    pub going: u64,
    /// The node's capacity for replicas: its used bytes plus its free space.
    pub room: u64,
}

impl Fill {
    /// Returns the bytes that the node would use at a utilization of `ppm`.
    fn at(&self, ppm: u64) -> u64 {
        let bytes = u128::from(self.room) * u128::from(ppm) / u128::from(WHOLE_PPM);
        u64::try_from(bytes).unwrap_or(u64::MAX)
    }

    /// Returns a lower bound on the node's usage once its moves finish.
    fn least(&self) -> u64 {
        self.used.saturating_sub(self.going)
    }

    /// Returns an upper bound on the node's usage once its moves finish.
    fn most(&self) -> u64 {
        self.used.saturating_add(self.coming)
    }

    /// Returns a lower bound on the distance between the node's utilization and `mean_ppm`.
    fn distance(&self, mean_ppm: u64) -> u64 {
        let above = share_ppm(self.least(), self.room).saturating_sub(mean_ppm);
        above.max(mean_ppm.saturating_sub(share_ppm(self.most(), self.room)))
    }
}

/// The bytes that a node must give up or receive to reach the mean utilization.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Side {
    /// The node's id.
    pub node: NodeId,
    /// The bytes to move off or onto the node.
    pub bytes: u64,
}

/// The cluster's current imbalance, and the nodes that balancing involves.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Balance {
    /// The utilization of the whole cluster, in parts per million.
    pub mean_ppm: u64,
    /// The largest distance of any node's utilization from the mean.
    pub farthest_ppm: u64,
    /// The bytes left to move: the total excess above the threshold or the total deficit below it, whichever is larger.
    pub left_bytes: u64,
    /// The source nodes, largest excess first.
    pub givers: Vec<Side>,
    /// The target nodes, largest deficit first.
    pub takers: Vec<Side>,
}

impl Balance {
    /// Returns whether every node is within the threshold of the mean.
    pub fn is_reached(&self) -> bool {
        self.givers.is_empty() && self.takers.is_empty()
    }
}

/// Computes the cluster's imbalance, and chooses the source and target nodes.
pub fn weigh(fills: &[Fill], threshold_ppm: u64) -> Balance {
    let mean_ppm = share_ppm(sum_of(fills, |fill| fill.used), sum_of(fills, |fill| fill.room));
    let (high, low) = (mean_ppm + threshold_ppm, mean_ppm.saturating_sub(threshold_ppm));
    let farthest_ppm = fills.iter().map(|fill| fill.distance(mean_ppm)).max().unwrap_or(0);
    let over = sum_of(fills, |fill| fill.least().saturating_sub(fill.at(high)));
    let under = sum_of(fills, |fill| fill.at(low).saturating_sub(fill.most()));
    let mut balance =
        Balance { mean_ppm, farthest_ppm, left_bytes: over.max(under), ..Balance::default() };
    if farthest_ppm <= threshold_ppm {
        balance.left_bytes = 0;
        return balance;
    }
    let above = |floor| move |fill: &&Fill| share_ppm(fill.least(), fill.room) > floor;
    let below = |ceiling| move |fill: &&Fill| share_ppm(fill.most(), fill.room) < ceiling;
    let givers = |floor| fills.iter().filter(above(floor));
    let takers = |ceiling| fills.iter().filter(below(ceiling));
    let floor = if givers(high).next().is_some() { high } else { mean_ppm };
    let ceiling = if takers(low).next().is_some() { low } else { mean_ppm };
    // The mean is rounded down, so target nodes may be filled to one part per million above it.
    balance.givers = givers(floor)
        .map(|fill| Side { node: fill.node, bytes: fill.least().saturating_sub(fill.at(mean_ppm)) })
        .collect();
    balance.takers = takers(ceiling)
        .map(|fill| Side {
            node: fill.node,
            bytes: fill.at(mean_ppm + 1).saturating_sub(fill.most()),
        })
        .collect();
    for side in [&mut balance.givers, &mut balance.takers] {
        side.sort_by_key(|side| (Reverse(side.bytes), side.node));
    }
    balance
}

fn sum_of(fills: &[Fill], of: impl Fn(&Fill) -> u64) -> u64 {
    fills.iter().map(of).fold(0, u64::saturating_add)
}

fn share_ppm(used: u64, room: u64) -> u64 {
    let share = u128::from(used) * u128::from(WHOLE_PPM) / u128::from(room.max(1));
    u64::try_from(share).unwrap_or(WHOLE_PPM)
}

#[cfg(test)]
mod tests {
    use super::*;

    const PERCENT: u64 = WHOLE_PPM / 100;

    fn fills(used: &[u64]) -> Vec<Fill> {
        let fill = |(node, used): (NodeId, &u64)| fill(node.0, *used, 1000);
        (1..).map(NodeId).zip(used).map(fill).collect()
    }

    fn fill(node: u32, used: u64, room: u64) -> Fill {
        Fill { node: NodeId(node), used, coming: 0, going: 0, room }
    }

    fn nodes(sides: &[Side]) -> Vec<u32> {
        sides.iter().map(|side| side.node.0).collect()
    }

    #[test]
    fn nodes_within_the_threshold_are_left_alone() {
        for used in [&[500, 500, 500][..], &[450, 500, 550], &[0, 0], &[7], &[]] {
            let balance = weigh(&fills(used), 5 * PERCENT);
            assert!(balance.is_reached() && balance.left_bytes == 0, "{used:?}: {balance:?}");
        }
        assert!(!weigh(&fills(&[449, 500, 551]), 5 * PERCENT).is_reached());
    }

    #[test]
    fn the_fullest_node_is_the_first_source_and_the_emptiest_the_first_target() {
        let balance = weigh(&fills(&[900, 100, 700, 300]), 10 * PERCENT);
        assert_eq!((nodes(&balance.givers), nodes(&balance.takers)), (vec![1, 3], vec![2, 4]));
        assert_eq!((balance.mean_ppm, balance.farthest_ppm), (50 * PERCENT, 40 * PERCENT));
        assert_eq!(balance.givers[0].bytes, 400);
        assert_eq!(balance.left_bytes, 300 + 100);
    }

    #[test]
    fn a_new_empty_node_receives_from_all_nodes_above_the_mean() {
        let balance = weigh(&fills(&[400, 400, 400, 0]), 15 * PERCENT);
        assert_eq!(nodes(&balance.takers), [4]);
        assert_eq!(nodes(&balance.givers), [1, 2, 3]);
        let balance = weigh(&fills(&[900, 400, 400, 400]), 15 * PERCENT);
        assert_eq!((nodes(&balance.givers), nodes(&balance.takers)), (vec![1], vec![2, 3, 4]));
    }

    #[test]
    fn moves_within_the_source_and_target_allowances_converge_to_balance() {
        let mut fills = fills(&[1000, 0, 300]);
        for _ in 0..2000 {
            let balance = weigh(&fills, PERCENT);
            if balance.is_reached() {
                return;
            }
            let (from, to) = (balance.givers[0], balance.takers[0]);
            let bytes = 7.min(from.bytes).min(to.bytes);
            assert!(bytes > 0, "{balance:?}");
            fills[from.node.0 as usize - 1].used -= bytes;
            fills[to.node.0 as usize - 1].used += bytes;
        }
        panic!("no end: {fills:?}");
    }

    #[test]
    fn moves_are_not_reversed_while_reported_usage_lags_behind() {
        // Three cases: no node's reported usage reflects the moves yet, only the target's does, or every node's does.
        for (gave, took) in [(400, 0), (400, 300), (300, 300)] {
            let mut fills = fills(&[gave, gave, gave, took]);
            fills[..3].iter_mut().for_each(|fill| fill.going = 100);
            fills[3].coming = 300;
            let balance = weigh(&fills, 5 * PERCENT);
            assert!(balance.is_reached(), "{gave}, {took}: {balance:?}");
        }
    }

    #[test]
    fn maximum_sizes_do_not_overflow() {
        let full = fill(1, u64::MAX, u64::MAX);
        let empty = fill(2, 0, u64::MAX);
        assert!(!weigh(&[full, empty], PERCENT).is_reached());
        assert!(weigh(&[Fill { room: 0, ..full }], WHOLE_PPM).left_bytes < u64::MAX);
    }
}
