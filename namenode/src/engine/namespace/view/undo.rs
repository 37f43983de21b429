//! Works out, one directory at a time, how to undo what one user has changed.
//!
//! A name returns to its state before the user's last run of changes to it. If someone else has changed it since, it is
//! only reported.

use doldam_proto::FsError;
use doldam_proto::id::InodeId;
use doldam_proto::limits::NAME_BYTES_MAX;
use doldam_proto::path::{SNAPSHOT_DIR, moment_name};
use doldam_proto::wire::{
    Caller, InodeRecord, PastCause, PlanUndoRequest, PlanUndoResponse, UndoStep,
};

use super::history::{PastPaths, may_list};
use super::{Viewer, parse_path, status_in};
use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::access::{self, Operation, Protocol};
use crate::engine::namespace::past::moment_view::MomentView;
use crate::engine::namespace::past::{named_by, stamps};
use crate::engine::namespace::resolve::{lookup, place};
use crate::engine::records::{CONTINUE, children, inodes, past};
use crate::engine::tables::{StoreError, Tables};

/// The number of names that one page examines.
const NAMES_PER_PAGE: usize = 256;

pub(crate) fn plan(
    tables: &dyn Tables,
    caller: &Caller,
    request: &PlanUndoRequest,
) -> Result<PlanUndoResponse, NamespaceError> {
    let path = parse_path(&request.path)?;
    let operation = if request.is_entry { Operation::Stat } else { Operation::List };
    access::check(tables, caller, Protocol::Hadoop, operation, &path)?;
    if request.start_after.len() > NAME_BYTES_MAX {
        let why = "exceeds the maximum name length".to_owned();
        return Err(FsError::InvalidArgument { field: "start_after".to_owned(), why }.into());
    }
    let (directory, names) = if request.is_entry {
        let Some(place) = place(tables, &path)? else { return Ok(PlanUndoResponse::default()) };
        (place.parent, [place.name.to_owned()].into())
    } else {
        let directory = lookup(tables, &path)?;
        (directory, past::names(tables, directory, &request.start_after, NAMES_PER_PAGE)?)
    };
    let next = names.last().filter(|_| names.len() == NAMES_PER_PAGE).cloned().unwrap_or_default();
    let page = PlanUndoResponse { next, ..PlanUndoResponse::default() };
    let paths = PastPaths::new(tables);
    let mut planner = Planner { tables, caller, request, directory, paths, page };
    for name in names {
        planner.add(name)?;
    }
    Ok(planner.page)
}

struct Planner<'a> {
    tables: &'a dyn Tables,
    caller: &'a Caller,
    request: &'a PlanUndoRequest,
    directory: InodeId,
    paths: PastPaths<'a>,
    page: PlanUndoResponse,
}

/// The user's last run of changes to a name.
#[derive(Default)]
struct Run {
    first: Option<u64>,
    /// The last other user to change the name after it.
    followed_by: Option<String>,
}

impl Planner<'_> {
    fn add(&mut self, name: String) -> Result<(), StoreError> {
        let now = entry(self.tables, self.directory, &name)?;
        let run = self.run_of(&name, now.as_ref().map(|(_, record)| record))?;
        let viewer = Viewer::of(self.caller);
        let status = |tables: &dyn Tables, path: String, entry: &(InodeId, InodeRecord)| {
            let (id, record) = entry;
            Ok::<_, StoreError>(viewer.redact(status_in(tables, path, *id, record)?, record).into())
        };
        let mut step = UndoStep::default();
        if let Some(first) = run.first {
            let moment = MomentView::new(self.tables, first - 1);
            let then = entry(&moment, self.directory, &name)?;
            if !is_same(then.as_ref(), now.as_ref()) {
                (step.is_changed, step.changed_by, step.stamp) = (true, run.followed_by, first - 1);
            }
            if let Some((id, _)) = now.as_ref().filter(|_| step.is_changed) {
                step.is_from_outside = self.is_from_outside(*id)?;
            }
            if let Some(then) = then.filter(|_| step.is_changed) {
                let above = self.paths.of(self.directory, first - 1)?;
                if !may_list(self.tables, self.caller, &above, first - 1)? {
                    self.page.withheld += 1;
                    return Ok(());
                }
                let version = format!("{above}/{SNAPSHOT_DIR}/{}/{name}", moment_name(first - 1));
                step.may_move =
                    named_by(&inodes::require(self.tables, then.0)?) == self.request.user;
                step.then = Some(status(&moment, version, &then)?);
            }
        }
        if step.is_changed || now.as_ref().is_some_and(|(_, record)| record.file.is_none()) {
            let now = now.as_ref().map(|now| status(self.tables, name.clone(), now)).transpose()?;
            self.page.steps.push(UndoStep { name, now, ..step });
        }
        Ok(())
    }

    fn is_from_outside(&mut self, id: InodeId) -> Result<bool, StoreError> {
        let PlanUndoRequest { since, top, .. } = self.request;
        let Some(then) = inodes::get(&MomentView::new(self.tables, *since), id)? else {
            return Ok(false);
        };
        let path = format!("{}/{}/", self.paths.of(InodeId(then.parent_id), *since)?, then.name);
        let is_moved = stamps(&inodes::require(self.tables, id)?).named > *since;
        Ok(is_moved && !path.starts_with(&format!("{}/", top.trim_end_matches('/'))))
    }

    fn run_of(&self, name: &str, now: Option<&InodeRecord>) -> Result<Run, StoreError> {
        let PlanUndoRequest { user: wanted, since, started, .. } = self.request;
        let mut run = Run::default();
        // Changes up to this stamp are known, or too old.
        let mut seen = *since;
        let mut note = |stamp: u64, user: Option<&str>| {
            let is_new = stamp > seen;
            seen = seen.max(stamp);
            match user.filter(|user| is_new && (stamp <= *started || *user != self.caller.user)) {
                Some(user) if user != wanted => {
                    run.followed_by = run.first.map(|_| user.to_owned());
                }
                Some(_) if run.first.is_none() || run.followed_by.is_some() => {
                    run = Run { first: Some(stamp), followed_by: None };
                }
                Some(_) | None => {}
            }
        };
        past::scan_of_name(self.tables, self.directory, name, *since, &mut |row| {
            note(row.since, Some(&row.named_by));
            note(row.stamp, (row.cause() != PastCause::Permissions).then_some(&row.user));
            CONTINUE
        })?;
        if let Some(now) = now {
            note(stamps(now).named, Some(named_by(now)));
        }
        Ok(run)
    }
}

fn entry(
    tables: &dyn Tables,
    directory: InodeId,
    name: &str,
) -> Result<Option<(InodeId, InodeRecord)>, StoreError> {
    let id = children::get(tables, directory, name)?;
    id.map(|id| Ok((id, inodes::require(tables, id)?))).transpose()
}

fn is_same(then: Option<&(InodeId, InodeRecord)>, now: Option<&(InodeId, InodeRecord)>) -> bool {
    let (Some((then_id, then)), Some((now_id, now))) = (then, now) else {
        return then.is_none() && now.is_none();
    };
    match then.file.as_ref().zip(now.file.as_ref()) {
        Some((was, is)) => was.digest == is.digest && then.link_target == now.link_target,
        None => then_id == now_id,
    }
}
