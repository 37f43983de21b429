//! Damages the packs of a datanode as an operator's mistake would, while it is running or stopped.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use doldam_runtime::disk::{Disk, OpenMode};
use doldam_runtime::random::Random;
use tokio::time::sleep;

use super::{DIRECTORY, Trial};
use crate::invariant::replica_copies;
use crate::invariant::survival::{Stored, Survey, listing};
use crate::simulation::Violation;
use crate::simulation::convergence::retry;
use crate::simulation::process::Incarnation;
use crate::simulation::settings::{SCRUB_INTERVAL, pick};

/// The guarantee that a datanode acknowledges only what it has stored in a pack that still exists.
pub const ACKNOWLEDGED: &str = "acknowledged replicas are on the disks";
/// The number of small files that are written right after the damage.
const LATER_FILES: usize = 6;

#[derive(Debug, Clone, Copy)]
enum Damage {
    Remove,
    Shorten,
    /// The pack is replaced by a copy, so that an open handle writes to a file without a name.
    Replace,
}

impl Trial<'_> {
    pub(super) async fn damage_packs(&mut self, survey: &Survey) -> Result<(), Violation> {
        let datanode = self.any_of(&self.conditions.online);
        let is_stopped = self.one_in(2);
        if is_stopped {
            self.world.kill(1 + datanode, false, Duration::ZERO);
        }
        for path in self.expendable_packs(datanode, survey) {
            let damage = pick(&self.chance, &[Damage::Remove, Damage::Shorten, Damage::Replace]);
            self.world.trace.line("world", format_args!("{damage:?} {}", path.display()));
            self.damage(1 + datanode, &path, damage)
                .map_err(|error| Violation::new("a pack can be damaged", error.to_string()))?;
        }
        for number in 0..LATER_FILES {
            self.write_and_find(&format!("later{number}")).await?;
        }
        // A datanode that starts must notice the damage without its scrubber.
        if !is_stopped {
            sleep(2 * SCRUB_INTERVAL).await;
        }
        let survey = self.settle_across_failover().await?;
        self.stop_more(&survey).await
    }

    /// Returns the packs of `datanode` whose blocks are readable without it.
    fn expendable_packs(&self, datanode: usize, survey: &Survey) -> BTreeSet<PathBuf> {
        let others = &self.conditions.online - &BTreeSet::from([datanode]);
        let needed = survey.blocks().filter(|(_, block)| !block.is_readable(&others));
        let needed: Vec<String> =
            needed.map(|(_, block)| format!("{:016x}_", block.id.0)).collect();
        let mut packs = BTreeSet::new();
        let mut spared = BTreeSet::new();
        for (name, copies) in replica_copies(self.world) {
            let is_needed = needed.iter().any(|prefix| name.starts_with(prefix));
            let own =
                copies.into_iter().filter(|it| it.server == 1 + datanode && it.record.is_some());
            let paths = if is_needed { &mut spared } else { &mut packs };
            paths.extend(own.map(|copy| copy.path));
        }
        &packs - &spared
    }

    fn damage(&self, server: usize, path: &Path, damage: Damage) -> io::Result<()> {
        self.world.servers.borrow_mut()[server].flipped_at = Some(self.world.now());
        let machine = Arc::clone(&self.world.servers.borrow()[server].machine);
        let disk = machine.disk_of(&Incarnation::new("operator", 1));
        let file = disk.open(path, OpenMode::Write)?;
        match damage {
            Damage::Remove => disk.remove_file(path)?,
            Damage::Shorten => {
                file.set_len(self.chance.below(file.len()?))?;
                file.sync_all()?;
            }
            Damage::Replace => {
                let mut bytes = vec![0; file.len()? as usize];
                file.read_exact_at(&mut bytes, 0)?;
                disk.remove_file(path)?;
                let copy = disk.open(path, OpenMode::CreateNew)?;
                copy.write_all_at(&bytes, 0)?;
                copy.sync_all()?;
            }
        }
        disk.sync_dir(path.parent().unwrap_or(path))
    }

    /// Writes a small file, and checks that the disks have as many replicas as were acknowledged.
    async fn write_and_find(&self, name: &str) -> Result<(), Violation> {
        let report = self.write_file(name, self.conditions.online.len() as u32).await?;
        let path = format!("{DIRECTORY}/{name}");
        let file = retry(async || listing::file(self.client, &path).await).await?;
        let survey = Survey::new(self.world, &[file])?;
        let short = survey.count_blocks(|block| block.is_degraded(&self.conditions.online));
        if short > report.under_replicated_blocks.into() {
            return Err(Violation::new(ACKNOWLEDGED, format!("{survey:?}")));
        }
        Ok(())
    }
}
