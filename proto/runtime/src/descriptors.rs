//! The file descriptor budget of a process.
//!
//! Connections and files draw on one limit, `RLIMIT_NOFILE`. A server that accepts connections up to that limit can no
//! longer open its own files. Each server therefore derives its connection and cache limits from a [`Budget`], which
//! keeps a reserve for files.

use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};

use rustix::io::Errno;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::tasks::inline;

/// Highest soft limit that [`raise_limit`] sets. It is the default of Linux's `fs.nr_open`.
const LIMIT_MAX: u64 = 1 << 20;
/// The minimum number of descriptors reserved for standard streams, event loops, listeners, journal segments and
/// directories being synced.
const RESERVE_MIN: usize = 64;
/// The lowest connection limit of a server, however low the descriptor limit is.
const CONNECTIONS_MIN: usize = 8;
/// The maximum number of HTTP connections of a server that offers only monitoring.
pub(crate) const HTTP_CONNECTIONS_MAX: usize = 64;
const GATEWAY_CONNECTIONS_MAX: usize = 2048;

/// The number of servers that run in this process and share its descriptor limit.
static SERVERS: AtomicUsize = AtomicUsize::new(1);

/// Raises the soft limit on open files to the hard limit. Call this before any server starts.
///
/// # Errors
/// Fails if the operating system refuses. The limit is then unchanged, and budgets are based on that limit.
pub fn raise_limit() -> io::Result<()> {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let wanted = maximum.unwrap_or(LIMIT_MAX).min(LIMIT_MAX);
    if current.is_some_and(|current| current < wanted) {
        setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), maximum })?;
    }
    Ok(())
}

/// Returns the soft limit on open files. It is constant in the simulator, so that a seed replays identically on any
/// machine.
pub fn limit() -> u64 {
    if inline::is_entered() {
        return LIMIT_MAX;
    }
    getrlimit(Resource::Nofile).current.unwrap_or(LIMIT_MAX)
}

/// Divides the descriptor limit equally between `servers` servers. Call this before the first of them starts.
pub fn share_between(servers: usize) {
    SERVERS.store(servers.max(1), Ordering::Relaxed);
}

/// Returns whether `error` means that this process or the system has run out of file descriptors. Such an error does
/// not indicate a faulty peer or disk.
pub fn is_exhausted(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE))
}

/// The number of file descriptors that one server may use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Budget {
    total: usize,
}

impl Budget {
    /// Creates a budget of `total` descriptors.
    pub fn new(total: usize) -> Self {
        Self { total }
    }

    /// Returns the budget of each server in this process.
    pub fn of_server() -> Self {
        Self::new(limit().min(LIMIT_MAX) as usize / SERVERS.load(Ordering::Relaxed))
    }

    /// Returns the total number of descriptors in the budget.
    pub fn total(self) -> usize {
        self.total
    }

    /// Returns the number of descriptors that remain after the reserve for files.
    pub fn usable(self) -> usize {
        self.total.saturating_sub((self.total / 8).max(RESERVE_MIN))
    }

    /// Returns the connection limit of the HTTP server.
    pub fn http_connections(self) -> usize {
        (self.total / 4).clamp(CONNECTIONS_MIN, HTTP_CONNECTIONS_MAX)
    }

    /// Returns the connection limit of an HTTP server that also transfers files.
    pub fn gateway_connections(self) -> usize {
        (self.total / 8).clamp(self.http_connections(), GATEWAY_CONNECTIONS_MAX)
    }

    /// Returns the connection limit of the gRPC server. Each HTTP connection is budgeted twice, because it may open a
    /// connection to a datanode.
    pub fn grpc_connections(self) -> usize {
        self.connections(2 * self.gateway_connections(), 1)
    }

    /// Returns how many connections fit in the budget after `fixed` descriptors are set aside. `each` is the number of
    /// descriptors per connection.
    pub fn connections(self, fixed: usize, each: usize) -> usize {
        (self.usable().saturating_sub(fixed) / each).max(CONNECTIONS_MIN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_leave_the_reserve_for_files() {
        for total in [256, 1024, 4096, 65_536] {
            let budget = Budget::new(total);
            let connections = budget.grpc_connections() + 2 * budget.gateway_connections();
            assert!(connections + RESERVE_MIN <= total, "{connections} of {total}");
        }
        assert_eq!(Budget::new(1024).grpc_connections(), 640);
    }

    #[test]
    fn a_tiny_budget_still_admits_connections() {
        let budget = Budget::new(10);
        assert_eq!((budget.grpc_connections(), budget.http_connections()), (8, 8));
    }

    #[test]
    fn only_emfile_and_enfile_mean_exhaustion() {
        let exhausted = [Errno::MFILE, Errno::NFILE, Errno::IO].map(|it| is_exhausted(&it.into()));
        assert_eq!(exhausted, [true, true, false]);
    }
}
