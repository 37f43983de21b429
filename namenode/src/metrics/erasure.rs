//! The metrics of erasure coding.

use doldam_proto::id::ROOT_INODE;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use crate::engine::records::{meta, totals};
use crate::engine::repair::RepairStats;
use crate::engine::tables::{StoreError, Tables};

/// The name and help text of each gauge.
const GAUGES: [(&str, &str); 7] = [
    ("stripes", "Erasure-coded stripes that are sealed"),
    ("degraded_stripes", "Stripes with a block that has no live replica"),
    ("misplaced_stripes", "Stripes with too many blocks on one datanode, host or rack"),
    ("encoding_stripes", "Stripes whose parity is being computed, placed or checked"),
    ("dissolving_stripes", "Stripes that are being converted back to replicas"),
    ("erasure_coded_bytes", "Bytes of files that are in sealed stripes"),
    ("erasure_saved_bytes", "Disk space that erasure coding saves, compared with replicas"),
];

/// Metrics of stripes and conversions.
#[derive(Debug, Default)]
pub struct ErasureGauges {
    gauges: [Gauge; GAUGES.len()],
    pub(crate) failed_conversions: Counter,
}

impl ErasureGauges {
    pub(super) fn register(&self, registry: &mut Registry) {
        for ((name, help), gauge) in GAUGES.into_iter().zip(&self.gauges) {
            registry.register(name, help, gauge.clone());
        }
        let help = "Stripes whose parity was discarded because a step of the conversion failed";
        registry.register("failed_conversions", help, self.failed_conversions.clone());
    }

    pub(crate) fn measure(
        &self,
        tables: &dyn Tables,
        repair: &RepairStats,
    ) -> Result<(), StoreError> {
        let counters = meta::counters(tables)?;
        let below = totals::get(tables, ROOT_INODE)?.and_then(|it| it.below).unwrap_or_default();
        let values = [
            counters.sealed_stripes,
            repair.counts.degraded_stripes,
            repair.counts.misplaced_stripes,
            counters.encoding_stripes,
            counters.dissolving_stripes,
            below.coded_bytes,
            below.saved_bytes,
        ];
        for (gauge, value) in self.gauges.iter().zip(values) {
            gauge.set(value.cast_signed());
        }
        Ok(())
    }
}
