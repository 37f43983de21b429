//! Schedules the batches of the [census](crate::engine::namespace::attributes::census).

use doldam_proto::wire::CensusCommand;
use doldam_proto::wire::command::Change;

use crate::driver::Driver;
use crate::engine::namespace::attributes::census::{has_begun, is_done};
use crate::engine::records::{meta, security};

/// The number of inodes and blocks that one command counts, while other changes wait.
const BATCH_ITEMS: u32 = 2000;

pub(crate) fn batch() -> Change {
    Change::Census(CensusCommand { max_items: BATCH_ITEMS })
}

/// Whether the census is incomplete, or must begin because the cluster is secured.
pub(crate) fn is_due(driver: &Driver) -> bool {
    let (is_wanted, _) = driver.peek(|tables| {
        let counters = meta::counters(tables)?;
        Ok(!is_done(&counters) && (has_begun(&counters) || security::get(tables)?.is_some()))
    });
    // The error can be ignored, because a store failure already stops the process.
    is_wanted.unwrap_or(false)
}
