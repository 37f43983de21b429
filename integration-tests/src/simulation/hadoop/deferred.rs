//! Checks deferred flushes against one fault at a time, in a healthy cluster. While faults are random, the oracle must
//! excuse lost flushes after any power failure. Here, no flushed byte may be missing.

use std::time::Duration;

use doldam_runtime::random::Random;
use doldam_runtime::tasks::with_causes;
use tokio::time::{Instant, sleep};

use super::{Actor, MACHINES, broken};
use crate::hadoop_client::{Client, CreateOptions, Error, FanOutWriter, Writer};
use crate::simulation::Violation;
use crate::simulation::settings::pick;
use crate::simulation::world::World;

/// The guarantee that this module checks.
pub const SURVIVE: &str = "deferred flushes survive a single fault";
const PATH: &str = "/hadoop/deferred";
const DOWNTIME: Duration = Duration::from_secs(2);
/// How long the file may stay unreadable.
const RECOVERY_MAX: Duration = Duration::from_mins(2);

/// What happens in addition to the death of the writer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::simulation) enum Fault {
    /// All namenodes are down during the flushes.
    NoNamenode,
    /// All datanode processes are killed, and return one by one.
    DatanodesKilled,
    /// One datanode loses power and returns, while the others are restarting.
    PowerCut,
}

pub(in crate::simulation) const FAULTS: [Fault; 3] =
    [Fault::NoNamenode, Fault::DatanodesKilled, Fault::PowerCut];

enum Log<'a> {
    Pipeline(Box<Writer<'a>>),
    FanOut(Box<FanOutWriter<'a>>),
}

impl Log<'_> {
    async fn flush(&mut self, bytes: &[u8]) -> Result<(), Error> {
        match self {
            Self::Pipeline(writer) => {
                writer.write(bytes).await?;
                writer.flush(false).await
            }
            Self::FanOut(writer) => {
                writer.send(bytes, false).await?;
                writer.acknowledged().await
            }
        }
    }
}

/// Flushes records, injects `fault`, and checks that readers and lease recovery find all of them.
pub(in crate::simulation) async fn check(world: &World, fault: Fault) -> Result<(), Violation> {
    let actor = Actor::new(world, MACHINES[1]);
    let client = actor.client(false);
    let failed = |what: String| broken(SURVIVE, PATH, format!("{fault:?}: {what}"));
    let (content, took) =
        actor.flush_records(&client, fault).await.map_err(|it| failed(with_causes(&it)))?;
    if took >= DOWNTIME {
        return Err(failed(format!("the flushes took {took:?}")));
    }
    let first = 1 + actor.chance.below(world.settings.datanodes as u64) as usize;
    for index in (1..=world.settings.datanodes).filter(|_| fault != Fault::NoNamenode) {
        let is_first = index == first;
        world.kill(
            index,
            is_first && fault == Fault::PowerCut,
            if is_first { Duration::ZERO } else { DOWNTIME },
        );
    }
    let deadline = Instant::now() + RECOVERY_MAX;
    for recovers in [actor.one_in(2), true] {
        let found = loop {
            match Box::pin(read(&client, recovers)).await {
                Ok(found) => break found,
                Err(_) if Instant::now() < deadline => sleep(Duration::from_millis(200)).await,
                Err(error) => return Err(failed(with_causes(&error))),
            }
        };
        if found != content {
            return Err(failed(format!(
                "{} bytes were flushed, and a reader gets {}",
                content.len(),
                found.len()
            )));
        }
    }
    client.delete(PATH).await.map(drop).map_err(|error| failed(with_causes(&error)))
}

async fn read(client: &Client, recovers: bool) -> Result<Vec<u8>, Error> {
    if recovers {
        client.recover_lease(PATH).await?;
    }
    let Some(reader) = client.open(PATH).await? else { return Ok(Vec::new()) };
    reader.read_all().await
}

impl Actor<'_> {
    /// Returns the flushed bytes, and the time of the flushes after the first.
    async fn flush_records(
        &self,
        client: &Client,
        fault: Fault,
    ) -> Result<(Vec<u8>, Duration), Error> {
        let options = CreateOptions { overwrite: true, replication: 3, block_bytes: 1 << 20 };
        let mut log = if self.one_in(2) {
            Log::Pipeline(Box::new(client.create(PATH, options).await?))
        } else {
            Log::FanOut(Box::new(client.create_fan_out(PATH, options).await?))
        };
        let record = || self.new_bytes(pick(&self.chance, &[1, 100, 1000, 40_000]));
        let mut content = record();
        log.flush(&content).await?;
        for number in
            self.world.enabled_namenodes().into_iter().filter(|_| fault == Fault::NoNamenode)
        {
            self.world.kill(self.world.settings.server_of(number), true, DOWNTIME);
        }
        let began = Instant::now();
        for _ in 0..=self.chance.below(4) {
            let bytes = record();
            log.flush(&bytes).await?;
            content.extend(bytes);
        }
        Ok((content, began.elapsed()))
    }
}
