//! Tests of the driver: acknowledged changes survive crashes and power loss, a retry is applied only once, and no
//! client sees a change before it is durable.

mod crash_test;
mod damage_test;
mod directory_test;
mod durability_test;
mod read_ahead_test;
mod term_test;
mod turns_test;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use doldam_proto::FsError;
use doldam_proto::path::FsPath;
use doldam_proto::wire::command::Change;
use doldam_proto::wire::{Caller, MkdirCommand, Outcome, RequestId};
use doldam_runtime::Seams;
use doldam_runtime::clock::SystemClock;
use doldam_runtime::disk::{Disk, RealDisk};
use doldam_runtime::net::RealNet;
use doldam_runtime::random::SeededRandom;
use doldam_runtime::tasks::BackgroundTasks;
use prometheus_client::registry::Registry;

use super::{Driver, DriverOptions, RequestContext};
use crate::directory::StartError;
use crate::engine::namespace::view;
use crate::journal::JournalOptions;
use crate::metrics::Metrics;

const GRACE: Duration = Duration::from_secs(30);
const CLIENT: [u8; 16] = [3; 16];

/// A driver and its background tasks.
struct Running {
    driver: Driver,
    tasks: BackgroundTasks,
}

/// Returns options with small journal segments and little memory for changes, so that new segments and checkpoints are
/// frequent.
fn options(dir: &Path) -> DriverOptions {
    let journal = JournalOptions { segment_bytes: 64 << 10, ..JournalOptions::default() };
    DriverOptions { overlay_bytes: 32 << 10, journal, ..DriverOptions::new(dir) }
}

async fn start_with(options: DriverOptions, disk: Arc<dyn Disk>) -> Result<Running, StartError> {
    let seams = Seams {
        clock: Arc::new(SystemClock::default()),
        random: Arc::new(SeededRandom::new(1)),
        disk,
        net: Arc::new(RealNet),
    };
    let tasks = BackgroundTasks::default();
    let metrics = Arc::new(Metrics::register(&mut Registry::default()));
    match Driver::start(options, seams, &tasks, metrics).await {
        Ok(driver) => Ok(Running { driver, tasks }),
        Err(cause) => {
            tasks.shutdown(GRACE).await.unwrap();
            Err(cause)
        }
    }
}

async fn start(dir: &Path) -> Running {
    start_with(options(dir), Arc::new(RealDisk)).await.unwrap()
}

impl Running {
    async fn stop(self) {
        self.tasks.shutdown(GRACE).await.unwrap();
    }

    async fn mkdir(&self, number: u64) -> Result<Outcome, FsError> {
        mkdir(&self.driver, number).await
    }

    /// Returns each number `n` below `count` for which the directory `/d<n>` exists.
    async fn directories(&self, count: u64) -> Vec<u64> {
        let mut found = Vec::new();
        for number in 0..count {
            let path = FsPath::parse(&format!("/d{number}")).unwrap();
            let status =
                self.driver.read(|tables| Ok(view::stat_if_exists(tables, &path)?)).await.unwrap();
            found.extend(status.map(|_| number));
        }
        found
    }
}

/// Creates `/d<number>`. The request id depends only on `number`, so a second call is a retry.
async fn mkdir(driver: &Driver, number: u64) -> Result<Outcome, FsError> {
    let request = RequestId {
        client_id: CLIENT.to_vec().into(),
        sequence: number + 1,
        answered_below: 0,
        ignores_quotas: false,
        fence: None,
    };
    let command = MkdirCommand {
        path: format!("/d{number}"),
        parents: false,
        permissions: None,
        masked_bits: 0,
    };
    let caller = Caller { superuser: true, ..Caller::default() };
    driver.propose(Some(RequestContext { request, caller }), Change::Mkdir(command)).await
}
