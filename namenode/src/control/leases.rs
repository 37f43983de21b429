//! Tracks when each writing client last renewed its lease.
//!
//! Times are measured on the leader's monotonic clock and are not stored. After a restart all leases count as renewed.
//! That keeps an abandoned file open a little longer, but never takes a file from a live writer. For the same reason,
//! leases hardly age while this process is paused, as on a frozen machine: it cannot receive renewals then.

use std::collections::BTreeMap;
use std::time::Duration;

use doldam_proto::id::ClientId;
use doldam_runtime::clock::Uptime;

/// The lease clock advances by a capped amount between two checks, and this is the smallest value of that cap. With a
/// lower cap, very short leases might never expire on a machine that is merely slow.
const PASSED_MIN: Duration = Duration::from_secs(1);

/// The leases of all writing clients, with their soft and hard limits.
#[derive(Debug)]
pub(crate) struct Leases {
    soft: Duration,
    hard: Duration,
    by_client: BTreeMap<ClientId, Lease>,
    /// The clock by which leases age. It skips long pauses of the process. `told_at` is the uptime at its last update.
    time: Duration,
    told_at: Uptime,
}

#[derive(Debug, Clone, Copy)]
struct Lease {
    renewed_at: Duration,
    /// Whether the client has renewed its lease since this namenode started.
    is_renewed: bool,
}

impl Leases {
    /// Creates an empty table. Another client may take over a lease after `soft` without a renewal. The lease expires
    /// after `hard`.
    pub(crate) fn new(soft: Duration, hard: Duration) -> Self {
        let (time, told_at) = (Duration::ZERO, Duration::ZERO);
        Self { soft, hard, by_client: BTreeMap::new(), time, told_at }
    }

    /// Adds a lease for a client that was already writing when this namenode started.
    pub(crate) fn inherit(&mut self, client: ClientId, now: Uptime) {
        let renewed_at = self.time_at(now);
        self.by_client.insert(client, Lease { renewed_at, is_renewed: false });
    }

    /// Creates or renews the client's lease.
    pub(crate) fn renew(&mut self, client: ClientId, now: Uptime) {
        let renewed_at = self.time_at(now);
        self.by_client.insert(client, Lease { renewed_at, is_renewed: true });
    }

    /// Renews the client's lease. Returns false if the client has none.
    pub(crate) fn renew_known(&mut self, client: ClientId, now: Uptime) -> bool {
        let renewed_at = self.time_at(now);
        let Some(lease) = self.by_client.get_mut(&client) else { return false };
        *lease = Lease { renewed_at, is_renewed: true };
        true
    }

    /// Returns the time until the lease reaches its soft limit, or zero if another client may already take it over.
    pub(crate) fn soft_left(&mut self, client: ClientId, now: Uptime) -> Duration {
        let time = self.time_at(now);
        let lease = self.by_client.get(&client);
        lease.map_or(Duration::ZERO, |lease| (lease.renewed_at + self.soft).saturating_sub(time))
    }

    /// Removes and returns the clients whose leases have passed the hard limit. With `spares_unheard`, keeps the
    /// clients that have not renewed since this namenode started.
    pub(crate) fn take_expired(&mut self, now: Uptime, spares_unheard: bool) -> Vec<ClientId> {
        let (time, hard) = (self.time_at(now), self.hard);
        let has_expired = |_: &ClientId, lease: &mut Lease| {
            lease.renewed_at + hard <= time && (lease.is_renewed || !spares_unheard)
        };
        self.by_client.extract_if(.., has_expired).map(|(client, _)| client).collect()
    }

    /// Advances the lease clock and returns it. One step is capped at a quarter of the soft limit (or `PASSED_MIN`, if
    /// that is longer). Clients renew three times per soft limit, so after a pause of this process live clients can
    /// still renew in time.
    fn time_at(&mut self, now: Uptime) -> Duration {
        let passed = now.saturating_sub(self.told_at);
        self.told_at = self.told_at.max(now);
        self.time += passed.min((self.soft / 4).max(PASSED_MIN));
        self.time
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SOFT: Duration = Duration::from_mins(1);
    const HARD: Duration = Duration::from_mins(5);
    const CLIENT: ClientId = ClientId([1; 16]);
    const STRANGER: ClientId = ClientId([2; 16]);

    fn just_before(time: Duration) -> Uptime {
        time.saturating_sub(Duration::from_nanos(1))
    }

    /// Simulates a namenode that runs from `from` to `to` and checks its leases every 10 seconds.
    fn run(leases: &mut Leases, from: Uptime, to: Uptime) {
        let mut now = from;
        while now < to {
            assert!(!leases.renew_known(STRANGER, now));
            now += Duration::from_secs(10);
        }
    }

    #[test]
    fn another_client_may_take_over_at_the_soft_limit_and_not_before() {
        let mut leases = Leases::new(SOFT, HARD);
        leases.renew(CLIENT, Duration::ZERO);
        run(&mut leases, Duration::ZERO, SOFT);
        assert!(!leases.soft_left(CLIENT, just_before(SOFT)).is_zero());
        assert!(leases.soft_left(CLIENT, SOFT).is_zero());
        assert!(leases.renew_known(CLIENT, SOFT));
        assert_eq!(leases.soft_left(CLIENT, SOFT), SOFT);
        assert!(leases.soft_left(STRANGER, SOFT).is_zero(), "unknown");
    }

    #[test]
    fn a_lease_ends_once_at_the_hard_limit_and_not_before() {
        let mut leases = Leases::new(SOFT, HARD);
        leases.renew(CLIENT, Duration::ZERO);
        run(&mut leases, Duration::ZERO, HARD);
        assert_eq!(leases.take_expired(just_before(HARD), false), []);
        assert_eq!(leases.take_expired(HARD, false), [CLIENT]);
        assert_eq!(leases.take_expired(HARD, false), []);
        assert!(!leases.renew_known(CLIENT, HARD));
    }

    #[test]
    fn a_namenode_pause_does_not_count_towards_the_soft_or_hard_lease_limit() {
        for woken_at in [SOFT, HARD, HARD * 99] {
            let mut leases = Leases::new(SOFT, HARD);
            leases.renew(CLIENT, Duration::ZERO);
            assert!(leases.soft_left(CLIENT, woken_at) > SOFT / 2);
            assert_eq!(leases.take_expired(woken_at, false), []);
            run(&mut leases, woken_at, woken_at + HARD);
            assert_eq!(leases.take_expired(woken_at + HARD, false), [CLIENT], "it went meanwhile");
        }
    }

    #[test]
    fn inherited_leases_can_be_exempted_from_expiry_until_they_are_renewed() {
        let mut leases = Leases::new(SOFT, HARD);
        leases.inherit(CLIENT, Duration::ZERO);
        run(&mut leases, Duration::ZERO, HARD);
        assert_eq!(leases.take_expired(HARD, true), []);
        assert!(leases.soft_left(CLIENT, HARD).is_zero(), "others may write its paths");
        assert!(leases.renew_known(CLIENT, HARD));
        run(&mut leases, HARD, HARD * 2);
        assert_eq!(leases.take_expired(HARD * 2, true), [CLIENT]);
    }
}
