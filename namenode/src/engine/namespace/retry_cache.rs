//! The retry cache: stores the outcome of each change under its request id, so that a retry is applied only once.
//!
//! Each request carries a sequence number, `answered_below`: the client no longer waits for any request below it. The
//! highest such number is the client's *floor*. A delayed request from below the floor is rejected, whether or not it
//! was seen before. Outcomes below the floor are removed in batches. Rejections are not stored, because they change
//! nothing.
//!
//! The entries of departed clients expire after an amount of namenode running time. The metadata records that time as
//! its *age*, from the monotonic clock. No wall clock is involved.

pub(crate) mod watermarks;

use doldam_proto::FsError;
use doldam_proto::id::ClientId;
use doldam_proto::wire::outcome::Kind;
use doldam_proto::wire::{
    ForgetRequestsCommand, GarbageOutcome, Outcome, RequestId, RequestRecord,
};
use prost::Message;

use super::NamespaceError;
use super::transaction::Transaction;
use super::write::lease_recovery::NAMENODE;
use crate::engine::records::retry_cache::{self, FLOOR};
use crate::engine::records::{BREAK, CONTINUE, damaged, meta};
use crate::engine::tables::{StoreError, Table, Tables};

/// The number of obsolete outcomes that a client accumulates before a batch of them is removed.
pub(super) const PRUNE_STEP: u64 = 32;
/// Maximum number of outcomes removed along with one command.
pub(super) const PRUNE_MAX: usize = 256;
/// Maximum number of entries that one `ForgetRequests` command examines.
pub(super) const FORGET_MAX: u32 = 10_000;

/// How long the retry cache keeps outcomes for Hadoop clients. Entries age in steps of ten minutes, so they last at
/// least 15 minutes.
const SHORT_RETENTION_MS: u64 = 25 * 60 * 1000;

/// How to treat a stale request: one that its client has since declared that it no longer waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StaleRequests {
    /// Reject the request.
    Refused,
    /// Apply the request, because it is being replayed from the journal. Older releases updated a client's
    /// `answered_below` less often, and so journaled some requests that this release would reject as stale.
    Applied,
}

/// A request that is not in the retry cache, with the sequence number below which its client's requests are stale.
#[derive(Debug)]
pub(super) struct Request {
    pub(super) client: ClientId,
    sequence: u64,
    answered_below: u64,
    floor: RequestRecord,
}

/// The result of a retry cache lookup.
#[derive(Debug)]
pub(super) enum Lookup {
    /// No outcome is stored, so the request must be applied.
    New(Request),
    /// The request was applied before, with this outcome.
    Applied(Box<Outcome>),
}

/// Looks up a request id in the retry cache.
pub(super) fn look_up(
    tables: &dyn Tables,
    id: &RequestId,
    late: StaleRequests,
) -> Result<Lookup, NamespaceError> {
    let client = check(id)?;
    let (sequence, answered_below) = (id.sequence, id.answered_below);
    if let Some(record) = retry_cache::get(tables, client, sequence)? {
        let outcome = Outcome::decode(record.outcome).map_err(|error| {
            damaged(Table::Requests, format!("an outcome cannot be decoded: {error}"))
        })?;
        return Ok(Lookup::Applied(Box::new(outcome)));
    }
    let floor = retry_cache::get(tables, client, FLOOR)?.unwrap_or_default();
    if sequence < floor.answered_below && late == StaleRequests::Refused {
        return Err(too_late(sequence, floor.answered_below).into());
    }
    Ok(Lookup::New(Request { client, sequence, answered_below, floor }))
}

/// Whether an outcome is stored for the request `id`.
///
/// # Errors
/// If the store fails.
pub fn was_applied(tables: &dyn Tables, id: &RequestId) -> Result<bool, StoreError> {
    let Ok(client) = check(id) else { return Ok(false) };
    Ok(retry_cache::get(tables, client, id.sequence)?.is_some())
}

/// Returns the error for a stale request, whose sequence number is below its client's `answered_below`.
pub(super) fn too_late(sequence: u64, answered_below: u64) -> FsError {
    let why = format!(
        "request {sequence} is stale: its client no longer waits for requests below {answered_below}"
    );
    FsError::InvalidArgument { field: "request.sequence".to_owned(), why }
}

fn check(request: &RequestId) -> Result<ClientId, FsError> {
    let refuse =
        |field: &str, why| Err(FsError::InvalidArgument { field: format!("request.{field}"), why });
    let Some(client) = ClientId::from_slice(&request.client_id) else {
        return refuse("client_id", format!("{} bytes, expected 16", request.client_id.len()));
    };
    if client == NAMENODE {
        return refuse("client_id", "a client id must not be all zeros".to_owned());
    }
    let (sequence, answered_below) = (request.sequence, request.answered_below);
    if sequence == FLOOR {
        return refuse("sequence", "must be at least 1".to_owned());
    }
    if answered_below > sequence {
        let why = format!("{answered_below} is beyond the request's own sequence {sequence}");
        return refuse("answered_below", why);
    }
    Ok(client)
}

/// Stores the request's outcome, and raises the sequence number below which the client's requests are stale.
pub(super) fn remember(
    txn: &mut Transaction<'_>,
    request: Request,
    outcome: &Outcome,
    short_lived: bool,
) -> Result<(), StoreError> {
    let record = RequestRecord {
        outcome: outcome.encode_to_vec().into(),
        age_ms: txn.counters.age_ms,
        short_lived,
        ..RequestRecord::default()
    };
    retry_cache::put(&mut txn.set, request.client, request.sequence, &record);
    let Request { client, answered_below, mut floor, .. } = request;
    // No request precedes the first sequence number, so an `answered_below` up to that number need not be stored.
    if answered_below <= floor.answered_below.max(FLOOR + 1) {
        return Ok(());
    }
    floor.answered_below = answered_below;
    floor.age_ms = txn.counters.age_ms;
    if answered_below >= floor.forgotten_below.saturating_add(PRUNE_STEP) {
        floor.forgotten_below = prune(txn, client, &floor)?;
    }
    retry_cache::put(&mut txn.set, client, FLOOR, &floor);
    Ok(())
}

/// Removes a batch of outcomes that the client no longer waits for. Returns the sequence number below which none
/// remain.
fn prune(
    txn: &mut Transaction<'_>,
    client: ClientId,
    floor: &RequestRecord,
) -> Result<u64, StoreError> {
    let mut answered = Vec::new();
    let mut forgotten_below = floor.answered_below;
    let from = floor.forgotten_below.max(FLOOR + 1);
    retry_cache::scan_sequences(&txn.set, client, from, &mut |sequence| {
        if sequence >= floor.answered_below {
            return BREAK;
        }
        if answered.len() == PRUNE_MAX {
            forgotten_below = sequence;
            return BREAK;
        }
        answered.push(sequence);
        CONTINUE
    })?;
    for sequence in answered {
        retry_cache::delete(&mut txn.set, client, sequence);
    }
    Ok(forgotten_below)
}

/// Ages the retry cache, and expires the entries of departed clients. Examines the next `max_items` entries and removes
/// those older than the retention period, which must exceed any retry or network delay.
pub(super) fn forget(
    txn: &mut Transaction<'_>,
    command: ForgetRequestsCommand,
) -> Result<Kind, NamespaceError> {
    let max = command.max_items.clamp(1, FORGET_MAX) as usize;
    let age_ms = txn.counters.age_ms.saturating_add(command.passed_ms);
    txn.counters.age_ms = age_ms;
    let before = meta::forgotten_to(&txn.set)?;
    let mut old = Vec::new();
    let mut seen = 0;
    let mut last = None;
    retry_cache::scan_after(&txn.set, &before, &mut |client, sequence, record| {
        if seen == max {
            return BREAK;
        }
        seen += 1;
        last = Some((client, sequence));
        let limit_ms = if record.short_lived { SHORT_RETENTION_MS } else { u64::MAX };
        if age_ms.saturating_sub(record.age_ms) > command.retention_ms.min(limit_ms) {
            old.push((client, sequence));
        }
        CONTINUE
    })?;
    for (client, sequence) in &old {
        retry_cache::delete(&mut txn.set, *client, *sequence);
    }
    let more = seen == max;
    match last.filter(|_| more) {
        Some((client, sequence)) => {
            meta::put_forgotten_to(&mut txn.set, Some(&retry_cache::key(client, sequence)));
        }
        None if before.is_empty() => {}
        None => meta::put_forgotten_to(&mut txn.set, None),
    }
    Ok(Kind::Garbage(GarbageOutcome { more, items: old.len() as u32 }))
}

#[cfg(test)]
mod tests;
