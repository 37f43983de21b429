//! Applies one command: checks the retry cache and permissions, runs its handler, and updates usage and snapshots.

use doldam_proto::FsError;
use doldam_proto::wire::command::Change;
use doldam_proto::wire::outcome::Kind;
use doldam_proto::wire::{Command, Outcome};

use super::access::{Protocol, TreeChecks};
use super::attributes::{self, acl, census, owners, policy, recount_usage, usage, xattr};
use super::block_map::{node, replica, restore_guard};
use super::changed_inodes::ChangedInodes;
use super::retry_cache::{Lookup, StaleRequests};
use super::snapshot::{self, copy_on_write, deleted_open_files, lost_bytes};
use super::transaction::{Finished, Transaction};
use super::tree::{delete, entry, mkdir, rename, trash};
use super::write::{
    append, block, complete, concat, create, flush, lease, lease_recovery, patch, pipeline_recovery,
};
use super::{
    Applied, NamespaceError, crowding, erasure, format, garbage, hadoop, locks, object, past,
    restore_gate, retry_cache, safe_mode, security, versions,
};
use crate::engine::features::Rules;
use crate::engine::records;
use crate::engine::tables::{Changes, StoreError, Tables};

/// Computes the outcome and the changes of `command` in the state `tables`.
///
/// The same command in the same state always gives the same result. If its request id was applied before, the command
/// changes nothing and returns the original outcome. That outcome omits the replicas to delete (`dropped`) and the
/// blocks for the repair planner. If a command from the journal is rejected, the journal does not match this state and
/// the caller must stop ([`apply_again`]).
///
/// # Errors
/// If the store fails or holds inconsistent records. The request is then neither rejected nor applied.
pub fn apply(tables: &dyn Tables, command: &Command) -> Result<Applied, StoreError> {
    decide(tables, command, StaleRequests::Refused, None)
}

/// Like [`apply`], but takes only one turn in checking the permissions of a tree.
pub(crate) fn apply_in_turns(
    tables: &dyn Tables,
    command: &Command,
    trees: &TreeChecks,
) -> Result<Applied, StoreError> {
    trees.begin_turn();
    decide(tables, command, StaleRequests::Refused, Some(trees))
}

/// Replays a command from the journal. It was accepted when it was journaled, so it is never rejected as a stale
/// request, or for a missing permission.
///
/// # Errors
/// As [`apply`].
pub fn apply_again(tables: &dyn Tables, command: &Command) -> Result<Applied, StoreError> {
    decide(tables, command, StaleRequests::Applied, None)
}

fn decide(
    tables: &dyn Tables,
    command: &Command,
    late: StaleRequests,
    trees: Option<&TreeChecks>,
) -> Result<Applied, StoreError> {
    match outcome_and_changes(tables, command, late, trees) {
        Ok((outcome, changes)) => Ok(Applied { outcome: Ok(outcome), changes }),
        Err(NamespaceError::Refused(refusal)) => {
            let refusal = snapshot::explained(refusal, command);
            Ok(Applied { outcome: Err(refusal), changes: Changes::new() })
        }
        Err(NamespaceError::Store(error)) => Err(error),
    }
}

fn outcome_and_changes(
    tables: &dyn Tables,
    command: &Command,
    late: StaleRequests,
    trees: Option<&TreeChecks>,
) -> Result<(Outcome, Changes), NamespaceError> {
    let Some(change) = &command.change else {
        return Err(FsError::Internal { what: "a command without a change".to_owned() }.into());
    };
    if let Change::Format(format) = change {
        return format::format(tables, command, format);
    }
    let is_replay = matches!(late, StaleRequests::Applied);
    if !is_replay {
        restore_gate::check(tables, command)?;
    }
    let request = match &command.request {
        Some(id) => match retry_cache::look_up(tables, id, late)? {
            Lookup::New(request) => Some(request),
            Lookup::Applied(outcome) => return Ok((*outcome, Changes::new())),
        },
        None => None,
    };
    let client = request.as_ref().map(|request| request.client);
    let mut txn = Transaction::new(tables, command, client, is_replay)?;
    txn.trees = trees;
    safe_mode::check(&txn, change)?;
    locks::check_fence(tables, command)?;
    txn.authorize(Protocol::Native, |check| check.change(change))?;
    let mut kind = dispatch(&mut txn, change)?;
    let mut changed = ChangedInodes::default();
    versions::settle::settle(&mut txn, &mut changed, &mut kind)?;
    // Abandoning a write and deleting are exempt from quotas.
    let gives_up =
        matches!(hadoop::common(change), Change::Abandon(_) | Change::Delete(_) | Change::Trash(_))
            || (object::only_frees(change) && !txn.versions.only_adds_marker)
            || entry::adds_nothing(change)
            || txn.rewrites_tail;
    let ignores_quotas = command.request.as_ref().is_some_and(|request| request.ignores_quotas)
        && txn.caller().is_none_or(|caller| caller.superuser)
        && txn.follows(Rules::SafeDefaults);
    if ignores_quotas {
        records::format::raise(&mut txn.set, records::format::SAFE_DEFAULTS)?;
    }
    let of_hadoop = if let Change::Hadoop(command) = change { Some(command) } else { None };
    let is_limited = (request.is_some() || of_hadoop.is_some()) && !gives_up && !ignores_quotas;
    erasure::settle(&mut txn)?;
    past::record::settle(&mut txn, &mut changed)?;
    usage::settle(&mut txn, &mut changed, is_limited)?;
    copy_on_write::keep(&mut txn)?;
    lost_bytes::settle(&mut txn)?;
    crowding::settle(&mut txn)?;
    erasure::backlog::settle(&mut txn, &mut changed)?;
    let is_limited = is_limited && owners::is_limited(hadoop::common(change));
    owners::settle(&mut txn, &mut changed, is_limited)?;
    let outcome = Outcome { kind: Some(kind), ..Outcome::default() };
    if let Some(request) = request
        && of_hadoop.is_none_or(|command| hadoop::must_remember(&txn, command))
    {
        retry_cache::remember(&mut txn, request, &outcome, of_hadoop.is_some())?;
    }
    let Finished { changes, dropped, touched_blocks, late_commits } = txn.finish();
    Ok((Outcome { dropped, touched_blocks, late_commits, ..outcome }, changes))
}

pub(super) fn dispatch(txn: &mut Transaction<'_>, change: &Change) -> Result<Kind, NamespaceError> {
    match change {
        Change::Mkdir(command) => mkdir::mkdir(txn, command),
        Change::Create(command) | Change::CreateWhole(command) => create::create(txn, command),
        Change::AllocateBlock(command) => block::allocate(txn, command),
        Change::CommitBlocks(command) => block::commit_blocks(txn, command),
        Change::Complete(command) => complete::complete(txn, command),
        Change::Concat(command) => concat::concat(txn, command),
        Change::BeginPatch(command) => patch::begin(txn, command),
        Change::SetLocks(command) => locks::set(txn, command),
        Change::Abandon(command) => lease::abandon(txn, *command),
        Change::ExpireLease(command) => lease::expire(txn, command),
        Change::RecoverBlock(command) => pipeline_recovery::recover_block(txn, command),
        Change::Flush(command) => flush::flush(txn, command),
        Change::CatchUp(command) => flush::catch_up(txn, command),
        Change::Append(command) => append::append(txn, command),
        Change::BeginRecovery(command) => lease_recovery::begin(txn, *command),
        Change::FinishRecovery(command) => lease_recovery::finish(txn, command),
        Change::Rename(command) => rename::rename(txn, command),
        Change::Delete(command) => delete::delete(txn, command),
        Change::Entry(command) => entry::apply(txn, command),
        Change::Trash(command) => trash::trash(txn, command),
        Change::ExpireTrash(command) => trash::expire(txn, command),
        Change::AgeHistory(command) => past::expiry::age(txn, *command),
        Change::History(command) => past::administration::apply(txn, command),
        Change::SetReplication(command) => attributes::set_replication(txn, command),
        Change::SetTimes(command) => attributes::set_times(txn, command),
        Change::SetAttributes(command) => attributes::set_attributes(txn, command),
        Change::ChangeAcl(command) => acl::change(txn, command),
        Change::SetAutoBalance(command) => Ok(set_auto_balance(txn, command.on)),
        Change::SetSafeMode(command) => Ok(safe_mode::set(txn, *command)),
        Change::NoteClock(history) => Ok(object::lifecycle::note_clock(txn, history)?),
        Change::NoteReads(command) => attributes::note_reads(txn, command),
        Change::SetXattr(command) => xattr::set(txn, command),
        Change::RemoveXattr(command) => xattr::remove(txn, command),
        Change::RegisterNode(command) => node::register(txn, command),
        Change::AddReplica(command) => replica::add(txn, command),
        Change::RemoveReplica(command) => replica::remove(txn, *command),
        Change::MarkBadReplica(command) => replica::mark_bad(txn, *command),
        Change::CollectGarbage(command) => garbage::collect(txn, command),
        Change::ForgetRequests(command) => retry_cache::forget(txn, *command),
        Change::SetNodeMode(command) => node::set_mode(txn, *command),
        Change::SetPolicy(command) => policy::set_policy(txn, command),
        Change::CountTotals(command) => recount_usage::count(txn, *command),
        Change::IndexCrowded(command) => Ok(crowding::apply(txn, command)?),
        Change::Census(command) => census::count(txn, *command),
        Change::SetUserQuota(command) => owners::set_quota(txn, command),
        Change::CreateSnapshot(command) => snapshot::create(txn, command),
        Change::DeleteSnapshot(command) => snapshot::delete(txn, command),
        Change::Snapshot(command) => snapshot::apply(txn, command),
        Change::SkipBlocks(command) => restore_guard::skip(txn, *command),
        Change::NoteGeneration(command) => restore_guard::note_generation(txn, *command),
        Change::DiscardUnknown(_) => restore_guard::discard(txn),
        Change::Hadoop(command) => hadoop::apply(txn, command),
        Change::Object(command) => object::apply(txn, command),
        Change::Erasure(command) => erasure::apply(txn, command),
        Change::Security(command) => security::apply(txn, command),
        Change::AdoptOpenBlocks(command) => deleted_open_files::adopt(txn, *command),
        Change::Format(_) => {
            Err(FsError::Internal { what: "format commands are handled earlier".to_owned() }.into())
        }
    }
}

fn set_auto_balance(txn: &mut Transaction<'_>, on: bool) -> Kind {
    txn.counters.auto_balance_off = !on;
    Kind::Done(doldam_proto::wire::Done {})
}
