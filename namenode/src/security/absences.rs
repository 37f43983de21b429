//! Forgets gateways that stay offline. Each replaced container would otherwise leave a valid key behind.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use doldam_proto::FsError;
use doldam_proto::wire::ServerRecord;
use doldam_proto::wire::security_command::Change;
use doldam_runtime::clock::Uptime;
use parking_lot::Mutex;
use tracing::info;

use super::Security;
use crate::driver::Driver;
use crate::engine::records::security;

/// How long one leader must have missed a gateway. A running one calls it every second.
const FORGET_AFTER: Duration = Duration::from_mins(10);

/// Since when this leader has not heard from each gateway, by key id.
#[derive(Default)]
pub(crate) struct Absences(Mutex<BTreeMap<Bytes, Uptime>>);

impl Absences {
    pub(super) fn note_call(&self, key_id: &[u8]) {
        self.0.lock().remove(key_id);
    }

    /// Discards what this namenode measured as the leader.
    pub(crate) fn clear(&self) {
        self.0.lock().clear();
    }

    /// Tracks exactly these `gateways`, and returns those that have been offline for too long.
    fn overdue(&self, mut gateways: Vec<ServerRecord>, now: Uptime) -> Vec<ServerRecord> {
        let mut tracked = self.0.lock();
        let before = std::mem::take(&mut *tracked);
        gateways.retain(|gateway| {
            let since = before.get(&gateway.key_id).copied().unwrap_or(now);
            tracked.insert(gateway.key_id.clone(), since);
            now >= since + FORGET_AFTER
        });
        gateways
    }
}

impl Security {
    pub(crate) async fn forget_absent_gateways(&self, driver: &Driver) -> Result<(), FsError> {
        let mut gateways = driver.read(|tables| Ok(security::servers(tables)?)).await?;
        gateways.retain(security::is_forgettable);
        for gateway in self.absences.overdue(gateways, self.seams.clock.now()) {
            self.expiries.note_https(&gateway.key_id, 0);
            self.commit(driver, None, Change::ForgetGateway(gateway.key_id)).await?;
            info!(address = gateway.address, "forgot a gateway that stayed offline");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_or_an_election_restarts_the_wait() {
        let absences = Absences::default();
        let overdue = |minute| {
            let now = Uptime::default() + Duration::from_mins(minute);
            absences.overdue(vec![ServerRecord::default()], now).len()
        };
        assert_eq!([60, 69, 70].map(overdue), [0, 0, 1]);
        absences.note_call(&[]);
        assert_eq!([71, 81].map(overdue), [0, 1]);
        absences.clear();
        assert_eq!(overdue(82), 0);
    }
}
