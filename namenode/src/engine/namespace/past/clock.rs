//! The clock of history. Its stamps count the microseconds for which namenodes have run, and never repeat.
//!
//! Within an *era*, they follow the wall clock of the commands. The leader sends a command every [`TICK_MS`], so a
//! longer gap is a downtime or a jump of the wall clock. That, or a step back, begins a new era at the next stamp. So a
//! wrong clock neither ages history nor disorders it.

use doldam_proto::FsError;
use doldam_proto::path::moment_name;
use doldam_proto::wire::{Era, PastCounters};
use doldam_runtime::calendar;

use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::transaction::Transaction;
use crate::engine::records::{format, meta, past};
use crate::engine::tables::{StoreError, Tables};

/// It is above the ids of all directory snapshots.
pub(super) const FIRST_STAMP: u64 = 1 << 48;
/// The longest time between two commands of the leader that advance the clock.
pub(crate) const TICK_MS: u64 = 60_000;
/// The longest gap within an era.
const GAP_MAX_US: u64 = 3 * TICK_MS * 1000;
/// The longest step back within an era. Commands overtake each other, and the clocks of a group differ.
const STEP_BACK_MAX_US: u64 = 10_000_000;
const ERAS_MAX: usize = 256;

/// Begins history.
pub(super) fn begin(txn: &mut Transaction<'_>) -> Result<(), StoreError> {
    let era = Some(Era { first_stamp: FIRST_STAMP, first_wall_us: micros(txn.time_ms) });
    let (stamp, earliest) = (FIRST_STAMP, FIRST_STAMP);
    txn.counters.past = Some(PastCounters { stamp, era, earliest, ..PastCounters::default() });
    txn.stamp = Some(stamp);
    format::raise(&mut txn.set, format::SAFE_DEFAULTS)
}

/// Returns the stamp of the command's changes.
pub(super) fn stamp(txn: &mut Transaction<'_>) -> Result<u64, StoreError> {
    if let Some(stamp) = txn.stamp {
        return Ok(stamp);
    }
    let (wall_us, mut counters) = (micros(txn.time_ms), *super::counters(txn));
    let era = counters.era.unwrap_or_default();
    let last_us = wall_in(era, counters.stamp);
    let same_era = last_us.saturating_sub(STEP_BACK_MAX_US)..=last_us.saturating_add(GAP_MAX_US);
    if same_era.contains(&wall_us) {
        counters.stamp += wall_us.saturating_sub(last_us).max(1);
    } else {
        counters.stamp += 1;
        counters.era = Some(Era { first_stamp: counters.stamp, first_wall_us: wall_us });
        let mut eras = past::eras(&txn.set)?;
        eras.push(era);
        eras.drain(..eras.len().saturating_sub(ERAS_MAX));
        past::put_eras(&mut txn.set, eras);
    }
    (txn.counters.past, txn.stamp) = (Some(counters), Some(counters.stamp));
    Ok(counters.stamp)
}

pub(crate) const fn micros(milliseconds: u64) -> u64 {
    milliseconds.saturating_mul(1000)
}

const fn wall_in(era: Era, stamp: u64) -> u64 {
    era.first_wall_us.saturating_add(stamp).saturating_sub(era.first_stamp)
}

/// Converts between stamps and the wall clock.
pub(crate) struct Timeline {
    pub(crate) counters: PastCounters,
    /// Each era with its last stamp, newest first.
    eras: Vec<(Era, u64)>,
}

impl Timeline {
    /// Returns `None` if history has never begun.
    pub(crate) fn of(tables: &dyn Tables) -> Result<Option<Self>, StoreError> {
        let Some(counters) = meta::counters(tables)?.past else { return Ok(None) };
        let mut last = counters.stamp + GAP_MAX_US;
        let eras = counters.era.into_iter().chain(past::eras(tables)?.into_iter().rev());
        let eras = eras.map(|era| (era, std::mem::replace(&mut last, era.first_stamp - 1)));
        Ok(Some(Self { counters, eras: eras.collect() }))
    }

    /// Returns the time at which a stamp was issued.
    pub(crate) fn wall_us(&self, stamp: u64) -> u64 {
        let era = self.eras.iter().find(|(era, _)| era.first_stamp <= stamp).or(self.eras.last());
        era.map_or(0, |(era, _)| wall_in(*era, stamp))
    }

    /// Returns the stamp of the latest moment at which the wall clock showed `wall_us`. If it never did, that is the
    /// end of the era before. Returns `None` for a time before history.
    ///
    /// # Errors
    /// Fails for a time in the future.
    pub(crate) fn stamp_at(&self, wall_us: u64) -> Result<Option<u64>, FsError> {
        let is_in = |(era, last): &&(Era, u64)| {
            (era.first_wall_us..=wall_in(*era, *last)).contains(&wall_us)
        };
        if let Some((era, _)) = self.eras.iter().find(is_in) {
            return Ok(Some(era.first_stamp + (wall_us - era.first_wall_us)));
        }
        let now_us = self.wall_us(self.counters.stamp);
        if wall_us > now_us {
            let (time, now) = (shown(wall_us), shown(now_us));
            return Err(bad_time(format!("{time} is in the future; it is now about {now}")));
        }
        let ends = self.eras.iter().map(|(era, last)| (wall_in(*era, *last), *last));
        Ok(ends.filter(|(end_us, _)| *end_us < wall_us).max().map(|(_, last)| last))
    }

    /// Returns the first stamp from which the view has every entry.
    pub(crate) fn complete_from(&self) -> u64 {
        self.counters.earliest.max(self.counters.lasting_from).max(self.counters.uncrowded_from)
    }

    /// Returns the name under which `.snapshot` shows the tree at `stamp`.
    pub(crate) fn name_of(&self, stamp: u64) -> String {
        let wall_us = self.wall_us(stamp);
        let time = i64::try_from(wall_us).ok().and_then(chrono::DateTime::from_timestamp_micros);
        let is_exact = stamp >= self.complete_from() && self.stamp_at(wall_us) == Ok(Some(stamp));
        match time.filter(|_| is_exact) {
            Some(time) => format!("@{}", time.format(calendar::PATH_FORMAT)),
            None => moment_name(stamp),
        }
    }
}

/// Returns the stamp that a name in `.snapshot` stands for, or `None` if it is not the name of a moment.
///
/// A time is refused if the view may lack entries, because a program cannot tell. A stamp is not.
pub(crate) fn stamp_of_name(
    tables: &dyn Tables,
    name: &str,
) -> Result<Option<u64>, NamespaceError> {
    let Some(text) = name.strip_prefix('@') else { return Ok(None) };
    let Some(timeline) = Timeline::of(tables)? else { return Ok(None) };
    if let Some(number) = text.strip_prefix('c') {
        let issued = FIRST_STAMP..=timeline.counters.stamp + GAP_MAX_US;
        let stamp = number.parse().ok().filter(|stamp| issued.contains(stamp));
        return Ok(Some(stamp.ok_or_else(|| bad_time(format!("{name:?} is not in history")))?));
    }
    if text.starts_with('v') {
        let why = format!(
            "{name:?} needs a version id of 16 hexadecimal digits or `null`, and then a key"
        );
        return Err(FsError::InvalidArgument { field: "version".to_owned(), why }.into());
    }
    let wall_us = calendar::parse_micros(text).map_err(bad_time)?;
    match timeline.stamp_at(wall_us)? {
        Some(stamp) if stamp >= timeline.complete_from() => Ok(Some(stamp)),
        stamp => {
            let (time, first) = (shown(wall_us), shown(timeline.wall_us(timeline.complete_from())));
            let partial = stamp.filter(|stamp| *stamp >= timeline.counters.earliest);
            let hint = partial.map_or_default(|stamp| {
                format!(", and .snapshot/{} has what remains of that time", moment_name(stamp))
            });
            let why = format!("{time} is too early; history is complete after {first}{hint}");
            Err(bad_time(why).into())
        }
    }
}

/// Formats a time for a message, rounded up to a second.
pub(crate) fn shown(wall_us: u64) -> String {
    calendar::from_millis(wall_us.div_ceil(1_000_000) * 1000).format("%FT%TZ").to_string()
}

fn bad_time(why: String) -> FsError {
    FsError::InvalidArgument { field: "time".to_owned(), why }
}
