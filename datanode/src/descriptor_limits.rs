//! Divides a datanode's file descriptor budget between connections, open blocks and caches.

use doldam_runtime::descriptors::Budget;
use doldam_runtime::pool::PoolLimits;

use crate::blocks::pack::read::HANDLES_MAX;
use crate::blocks::read::handle_cache::KEPT_MAX;
use crate::config::DatanodeConfig;

/// Descriptors per connection: its socket, plus either a replica's two files or an open block and the next datanode's
/// socket.
const PER_CONNECTION: usize = 3;
/// Descriptors per data directory: the lock file, the open pack, a marks file, the two files of the replica being
/// scrubbed, and the packs that are open for reading.
const PER_DIRECTORY: usize = 5 + HANDLES_MAX;
/// Descriptors per data thread: its event loop, and the files that its blocking threads open briefly.
const PER_THREAD: usize = 8;
/// The number of entries in a cache is limited to the file descriptor budget divided by this value.
const CACHE_DIVISOR: usize = 32;

/// Limits on connections, open files and caches, derived from the file descriptor budget.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct DescriptorLimits {
    /// Maximum number of incoming block stream connections.
    pub(crate) connections: usize,
    /// Maximum number of open (unfinalized) blocks plus active streams. An open block keeps its file open even while it
    /// has no writer.
    pub(crate) open_files: usize,
    /// Maximum number of replicas in the file handle cache.
    pub(crate) cached_replicas: usize,
}

impl DescriptorLimits {
    /// Computes the limits from the datanode's settings and its file descriptor budget.
    pub(crate) fn new(config: &DatanodeConfig, budget: Budget) -> Self {
        let cached_replicas = (budget.total() / CACHE_DIVISOR).min(KEPT_MAX);
        let fixed = [
            2 * cached_replicas,
            pool_limits(budget).idle_max,
            config.http.as_ref().map_or(0, |_| budget.http_connections()),
            config.dirs.len() * PER_DIRECTORY,
            config.thread_count().saturating_mul(PER_THREAD),
            config.copies_max.saturating_mul(PER_CONNECTION),
        ];
        let fitting =
            budget.connections(fixed.into_iter().fold(0, usize::saturating_add), PER_CONNECTION);
        let connections = fitting.min(config.connections_max);
        Self { connections, open_files: fitting * PER_CONNECTION - connections, cached_replicas }
    }
}

/// Limits for idle connections to other datanodes.
pub(crate) fn pool_limits(budget: Budget) -> PoolLimits {
    let usual = PoolLimits::default();
    PoolLimits { idle_max: usual.idle_max.min(budget.total() / CACHE_DIVISOR), ..usual }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limits(total: usize) -> DescriptorLimits {
        let config =
            DatanodeConfig { dirs: vec!["/d".into()], data_threads: 2, ..Default::default() };
        DescriptorLimits::new(&config, Budget::new(total))
    }

    #[test]
    fn the_limits_fit_into_the_budget() {
        for total in [256, 1024, 4096, 65_536] {
            let DescriptorLimits { connections, open_files, cached_replicas } = limits(total);
            let budget = Budget::new(total);
            let all = connections + open_files + 2 * cached_replicas + pool_limits(budget).idle_max;
            assert!(all <= budget.usable(), "{all} of {total}");
        }
        assert!(limits(1024).connections > 200);
    }

    #[test]
    fn a_large_budget_leaves_the_settings_in_force() {
        let DescriptorLimits { connections, cached_replicas, .. } = limits(65_536);
        let expected = (DatanodeConfig::default().connections_max, KEPT_MAX);
        assert_eq!((connections, cached_replicas), expected);
    }
}
