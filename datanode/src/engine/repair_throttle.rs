//! Throttles re-replication while clients use this datanode.
//!
//! While clients are active, each copy pauses after every frame, so that outgoing and incoming copies are each busy for
//! only a share of the time. This yields the scarce resource, whether network, disk or CPU, without measuring it. On an
//! idle node copies run at full speed. A copy always keeps a minimum rate, so that it ends before the namenode's
//! timeout: repair that never finishes is worse than a slow read.

use std::time::Duration;

/// The limits on re-replication while clients are active.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RepairThrottle {
    /// Percentage of the time, from 1 to 100, in which copies may be sent (and, separately, received) while clients are
    /// active.
    pub(crate) percent: u32,
    /// The rate that each copy is always allowed, in bytes per second. Must not be 0.
    pub(crate) bytes_per_sec_min: u64,
}

impl RepairThrottle {
    /// Returns how long a copy must pause after transferring `bytes` in the time `took`. `copies` counts the concurrent
    /// copies in the same direction, including this one.
    pub(crate) fn pause_after(
        &self,
        bytes: u64,
        took: Duration,
        has_clients: bool,
        copies: usize,
    ) -> Duration {
        if !has_clients {
            return Duration::ZERO;
        }
        // The copies split the allowed time equally: each is busy for `took` out of every `took * copies * 100 /
        // percent`.
        let copies = u32::try_from(copies.max(1)).unwrap_or(u32::MAX);
        let period = took.saturating_mul(copies).saturating_mul(100) / self.percent.clamp(1, 100);
        let longest = Duration::from_secs_f64(bytes as f64 / self.bytes_per_sec_min.max(1) as f64);
        period.min(longest).saturating_sub(took)
    }

    /// Like [`pause_after`](Self::pause_after) beside clients, if [pacing](super::bulk_pacing) caused the part `paced`
    /// of `took`. That delay already serves the clients, so it counts as a pause instead of work.
    pub(crate) fn pause_after_pacing(
        &self,
        bytes: u64,
        took: Duration,
        paced: Duration,
        copies: usize,
    ) -> Duration {
        self.pause_after(bytes, took.saturating_sub(paced), true, copies).saturating_sub(paced)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const MIB: u64 = 1 << 20;
    const SHARE: RepairThrottle = RepairThrottle { percent: 25, bytes_per_sec_min: 4 * MIB };

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn repair_alone_never_pauses() {
        assert_eq!(SHARE.pause_after(MIB, ms(10), false, 1), Duration::ZERO);
        assert_eq!(SHARE.pause_after(MIB, ms(10), false, 9), Duration::ZERO);
    }

    #[test]
    fn under_client_load_repair_copies_divide_the_configured_share_of_time() {
        assert_eq!(SHARE.pause_after(MIB, ms(10), true, 1), ms(30));
        assert_eq!(SHARE.pause_after(MIB, ms(10), true, 2), ms(70));
    }

    #[test]
    fn a_slow_node_still_gets_its_copies_done() {
        assert_eq!(SHARE.pause_after(MIB, ms(100), true, 4), ms(150));
        assert_eq!(SHARE.pause_after(MIB, ms(900), true, 4), Duration::ZERO);
    }

    #[test]
    fn a_share_of_100_percent_disables_throttling() {
        let whole = RepairThrottle { percent: 100, ..SHARE };
        assert_eq!(whole.pause_after(MIB, ms(10), true, 1), Duration::ZERO);
    }

    proptest! {
        #[test]
        fn no_copy_falls_below_the_least_rate_because_of_its_pauses(
            took_ms in 0..10_000_u64, has_clients: bool, copies in 0..100_usize, percent: u32,
        ) {
            let share = RepairThrottle { percent, ..SHARE };
            let pause = share.pause_after(MIB, ms(took_ms), has_clients, copies);
            prop_assert!(ms(took_ms) + pause <= ms(took_ms).max(ms(250)));
        }
    }

    #[test]
    fn the_delay_of_pacing_shortens_the_pause_instead_of_extending_it() {
        let throttle = RepairThrottle { percent: 25, bytes_per_sec_min: 1000 };
        for (took, paced, pause) in [(10, 0, 30), (30, 20, 10), (60, 50, 0), (900, 400, 100)] {
            assert_eq!(throttle.pause_after_pacing(1000, ms(took), ms(paced), 1), ms(pause));
        }
    }
}
