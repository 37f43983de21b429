//! Outages that last, in a cluster that has recovered from its random faults.
//!
//! Each outage leaves the cluster degraded until it has settled: with or without free space for repair, and with or
//! without a failover. The [`audit`] then compares all reports with the disks. Whenever datanodes stop,
//! every file that survives is read.

mod cold_file;
mod last_datanode;
mod leaving;
mod packs;
mod unattended;

use std::cell::RefCell;
use std::time::Duration;

use doldam_client::{Client, FileWriter, WriteReport};
use doldam_runtime::random::{Random, SeededRandom};
use tokio::time::{Instant, sleep};

pub use self::last_datanode::MINIMUM;
pub use self::packs::ACKNOWLEDGED;
use super::convergence::{HEALING_MAX, retry, until_healthy};
use super::disk::{Faults, Journal};
use super::oracle::content::{ContentId, bytes_of};
use super::settings::pick;
use super::topology::{Datanodes, Domain};
use super::world::World;
use super::{Violation, audit, held_files};
use crate::invariant::reports_are_true::Conditions;
use crate::invariant::survival::Survey;

const DIRECTORY: &str = "/outage";
/// The number of small files that are written before an outage. Each datanode gets more than a tiny queue holds.
const FILES: u64 = 30;
/// The number of outages in a run, unless one is forced.
const OUTAGES: usize = 2;
/// A time that outlasts every outage.
const FOREVER: Duration = Duration::from_hours(24);
/// The free space of a full disk. It is less than a datanode's reserve.
const FULL_ROOM: u64 = 512 << 10;
/// The time in which the namenode learns that a disk is full or has space again.
const SPACE_KNOWN: Duration = Duration::from_secs(12);

/// A fault or an administrator's command whose effect lasts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outage {
    /// A datanode stays dead.
    Datanode,
    /// All datanodes of a host stay dead.
    Host,
    /// All datanodes of a rack stay dead.
    Rack,
    /// A datanode enters maintenance and is stopped. It is still offline when its maintenance ends.
    Maintenance,
    /// A datanode is decommissioned and stopped.
    Decommission,
    /// All datanodes lose power after a snapshot of an open file.
    PowerCut,
    /// The packs of a datanode are removed, shortened or replaced.
    Pack,
    /// A datanode has a slow link for a while.
    SlowLink,
    /// A datanode returns after it was declared dead, and then stays dead.
    Reboot,
    /// Other data fills the disks of a datanode.
    Imbalance,
    /// All datanodes but one stop while clients write.
    AllButOne,
}

impl Outage {
    /// The outages that the namenode must handle in a certain way. They need five hosts, and run only on request.
    pub const UNATTENDED: [Self; 4] =
        [Self::SlowLink, Self::Reboot, Self::Imbalance, Self::AllButOne];

    /// All outages that a seed may select.
    pub const ALL: [Self; 7] = [
        Self::Datanode,
        Self::Host,
        Self::Rack,
        Self::Maintenance,
        Self::Decommission,
        Self::PowerCut,
        Self::Pack,
    ];
}

/// Which outages a run has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outages {
    /// Those that the seed selects.
    BySeed,
    /// None. The run also has no audits and no [`held_files`].
    None,
    /// Only this one, after a short time of random faults.
    Only(Outage),
}

/// One outage in progress.
struct Trial<'a> {
    world: &'a World,
    client: &'a Client,
    chance: SeededRandom,
    conditions: Conditions,
    /// The writer of a file that stays open.
    writer: Option<FileWriter>,
    /// The path and the acknowledged bytes of each file.
    written: RefCell<Vec<(String, Vec<u8>)>>,
}

/// Runs the outages one after the other. The cluster is healthy before and after each.
pub(super) async fn run(world: &World, client: &Client) -> Result<(), Violation> {
    let chance = world.chance("outages");
    let outages = match world.settings.outages {
        Outages::BySeed => (0..OUTAGES).map(|_| pick(&chance, &Outage::ALL)).collect(),
        Outages::None => Vec::new(),
        Outages::Only(outage) => vec![outage],
    };
    for outage in outages {
        world.trace.line("world", format_args!("outage: {outage:?}"));
        let mut trial = Trial {
            world,
            client,
            chance: SeededRandom::new(chance.next_u64()),
            conditions: Conditions::healthy(&world.settings.topology),
            writer: None,
            written: RefCell::default(),
        };
        let ended = Box::pin(trial.run(outage)).await;
        ended.map_err(|it| Violation { what: format!("{outage:?}: {}", it.what), ..it })?;
    }
    Ok(())
}

impl Trial<'_> {
    async fn run(&mut self, outage: Outage) -> Result<(), Violation> {
        self.write_files(outage).await?;
        let held = Box::pin(held_files::hold(self.world)).await;
        let held = held.map_err(|why| Violation::new("a healthy cluster takes files", why))?;
        if outage == Outage::PowerCut {
            self.cut_power().await;
        }
        let survey = self.settle().await?;
        let last_block =
            survey.files.iter().find(|it| it.path == held).and_then(|it| it.blocks.last());
        let holders = last_block.map(|block| &block.holders).filter(|it| !it.is_empty());
        let victim = self.any_of(holders.unwrap_or(&self.conditions.online));
        match outage {
            Outage::Datanode => self.lose(Domain::Datanode, victim, &survey).await?,
            Outage::Host => self.lose(Domain::Host, victim, &survey).await?,
            Outage::Rack => self.lose(Domain::Rack, victim, &survey).await?,
            Outage::Maintenance => Box::pin(self.maintain(victim)).await?,
            Outage::Decommission => Box::pin(self.decommission(victim)).await?,
            Outage::PowerCut => self.stop_more(&survey).await?,
            Outage::Pack => Box::pin(self.damage_packs(&survey)).await?,
            Outage::SlowLink => Box::pin(self.slow_down()).await?,
            Outage::Reboot => Box::pin(self.reboot(victim)).await?,
            Outage::Imbalance => Box::pin(self.unbalance(victim)).await?,
            Outage::AllButOne => Box::pin(self.leave_one()).await?,
        }
        self.end().await
    }

    /// Writes small files, and opens one that stays open.
    async fn write_files(&mut self, outage: Outage) -> Result<(), Violation> {
        // A pack is damaged only if it has no last replica.
        let fewest = if outage == Outage::Pack { 2 } else { 1 };
        for number in 0..FILES {
            let replication = pick(&self.chance, &[fewest, 2, 3, 3]);
            self.write_file(&format!("f{number}"), replication).await?;
        }
        if self.world.settings.is_mixed {
            self.write_cold_file().await?;
        }
        let bytes = self.new_bytes();
        let replication = pick(&self.chance, &[2, 3]);
        let open = async || {
            let create = self.client.create(format!("{DIRECTORY}/open")).overwrite(true);
            let mut writer = create.replication(replication).open().await?;
            writer.write_chunk(&bytes).await?;
            writer.sync().await.map(|()| writer)
        };
        self.writer = Some(retry(open).await?);
        self.written.borrow_mut().push((format!("{DIRECTORY}/open"), bytes));
        Ok(())
    }

    async fn write_file(&self, name: &str, replication: u32) -> Result<WriteReport, Violation> {
        let bytes = self.new_bytes();
        let path = format!("{DIRECTORY}/{name}");
        let write = async || {
            let create = self.client.create(&path).parents(true);
            let mut writer = create.overwrite(true).replication(replication).open().await?;
            writer.write_chunk(&bytes).await?;
            writer.close().await
        };
        let report = retry(write).await?;
        self.written.borrow_mut().push((path, bytes));
        Ok(report)
    }

    fn new_bytes(&self) -> Vec<u8> {
        let content = ContentId((1 << 57) + self.chance.below(1 << 56));
        bytes_of(content, pick(&self.chance, &[100, 1000, 5000, 30_000]))
    }

    fn any_of(&self, datanodes: &Datanodes) -> usize {
        pick(&self.chance, &datanodes.iter().copied().collect::<Vec<_>>())
    }

    fn one_in(&self, count: u64) -> bool {
        self.chance.below(count) == 0
    }

    async fn settle(&self) -> Result<Survey, Violation> {
        Box::pin(audit::settle(self.world, self.client, &self.conditions)).await
    }

    /// Settles, and in half of the cases again after a failover.
    async fn settle_across_failover(&self) -> Result<Survey, Violation> {
        let survey = self.settle().await?;
        if !self.may_fail_over(2).await {
            return Ok(survey);
        }
        Box::pin(audit::check_first_count(self.world, self.client, &self.conditions)).await?;
        self.settle().await
    }

    /// Kills the leader in one of `count` cases, and returns whether it did. A lone namenode restarts.
    async fn may_fail_over(&self, count: u64) -> bool {
        let fails = self.one_in(count);
        if fails {
            sleep(Duration::from_millis(pick(&self.chance, &[0, 50, 3000, 9000]))).await;
            let leader = self.world.settings.server_of(self.world.group.last_leader());
            self.world.kill(leader, false, Duration::from_secs(2));
        }
        fails
    }

    async fn cut_power(&self) {
        sleep(Duration::from_millis(pick(&self.chance, &[0, 0, 5, 300]))).await;
        let journal = pick(&self.chance, &[Journal::Ordered, Journal::Writeback]);
        self.world.cut_power_of_datanodes(journal, Duration::from_secs(1));
        // Only lease recovery finds out which flushed bytes are lost.
        sleep(held_files::RECOVERY_MAX).await;
    }

    /// Loses the `domain` that contains the datanode `victim`.
    async fn lose(
        &mut self,
        domain: Domain,
        victim: usize,
        survey: &Survey,
    ) -> Result<(), Violation> {
        let groups = self.world.settings.topology.split(domain, &self.conditions.online);
        let lost = groups.into_iter().find(|it| it.contains(&victim)).unwrap_or_default();
        self.may_fill_disks(&lost).await;
        // The balancer moves replicas off full disks.
        let moved = if self.conditions.full.is_empty() { None } else { Some(self.settle().await?) };
        let survey = moved.as_ref().unwrap_or(survey);
        self.stop(&lost, self.one_in(2));
        self.may_fail_over(4).await;
        Box::pin(audit::check_first_count(self.world, self.client, &self.conditions)).await?;
        audit::read_survivors(self.client, survey, &self.conditions.online).await?;
        let mut survey = self.settle_across_failover().await?;
        if self.convert_cold_file().await? | self.free_disks().await {
            survey = self.settle().await?;
        }
        self.stop_more(&survey).await
    }

    fn stop(&mut self, datanodes: &Datanodes, loses_power: bool) {
        for datanode in datanodes {
            self.world.kill(1 + datanode, loses_power, FOREVER);
            self.conditions.online.remove(datanode);
        }
    }

    /// Tests what a settled cluster claims: stops one or two more datanodes, and reads the files that survive that.
    async fn stop_more(&mut self, survey: &Survey) -> Result<(), Violation> {
        for _ in 0..=self.chance.below(2) {
            if self.conditions.online.len() > 1 {
                self.stop(&[self.any_of(&self.conditions.online)].into(), false);
            }
        }
        audit::read_survivors(self.client, survey, &self.conditions.online).await
    }

    /// In half of the cases, fills the disks of all datanodes except `spared`, or of all but one of them.
    async fn may_fill_disks(&mut self, spared: &Datanodes) {
        let mut full = &self.conditions.online - spared;
        if full.is_empty() || self.one_in(2) {
            return;
        }
        if self.one_in(3) {
            full.remove(&self.any_of(&full));
        }
        self.set_room(&full, Some(FULL_ROOM)).await;
        self.conditions.full = full;
    }

    /// Returns whether any disk was full.
    async fn free_disks(&mut self) -> bool {
        let full = std::mem::take(&mut self.conditions.full);
        self.set_room(&full, None).await;
        !full.is_empty()
    }

    async fn set_room(&self, datanodes: &Datanodes, room: Option<u64>) {
        for datanode in datanodes {
            let faults = Faults { room, ..Faults::default() };
            self.world.servers.borrow()[1 + datanode].machine.set_faults(faults);
        }
        if !datanodes.is_empty() {
            sleep(SPACE_KNOWN).await;
        }
    }

    /// Returns all datanodes to service, reads and deletes the outage's files, and waits until the cluster is healthy.
    async fn end(&mut self) -> Result<(), Violation> {
        let topology = self.world.settings.topology;
        self.free_disks().await;
        for datanode in &topology.all() - &self.conditions.online {
            self.world.enable(1 + datanode);
        }
        for datanode in &self.conditions.draining | &self.conditions.maintained {
            retry(async || self.client.recommission(&topology.address(datanode)).await).await?;
        }
        self.writer = None;
        self.conditions = Conditions::healthy(&topology);
        for (path, bytes) in self.written.take() {
            if retry(async || self.client.read(&path).await).await? != bytes {
                return Err(Violation::new("acknowledged files are read", path));
            }
        }
        Box::pin(held_files::clear(self.world, self.client)).await?;
        retry(async || self.client.delete(DIRECTORY, true).await).await?;
        until_healthy(self.world, self.client, Instant::now() + HEALING_MAX).await?;
        self.settle().await.map(drop)
    }
}
