//! The calls on history. Its content is read with the ordinary calls, and restored with `ChangeEntry`.

use std::sync::Arc;
use std::time::Duration;

use doldam_proto::FsError;
use doldam_proto::wire::command::Change;
use doldam_proto::wire::history_command::Change as HistoryChange;
use doldam_proto::wire::history_status_request::When;
use doldam_proto::wire::{self, Caller, outcome};
use doldam_runtime::clock::Clock;

use crate::audit::AuditPaths;
use crate::driver::Driver;
use crate::engine::namespace::view;
use crate::rpc::{Leader, request_of, wrong_outcome};

impl AuditPaths for Option<wire::HistoryCommand> {
    fn append_paths(&self, paths: &mut Vec<String>) {
        let Some(command) = self else { return };
        paths.push(command.path.clone());
        paths.extend(command.change.as_ref().map(|change| match change {
            HistoryChange::Purge(purge) => format!("purge {}", purge.rows.len()),
            HistoryChange::IsOff(is_off) => if *is_off { "off" } else { "on" }.to_owned(),
            HistoryChange::GuaranteeMs(period) => format!("guarantee {period}ms"),
        }));
    }
}

pub(in crate::rpc) struct History {
    driver: Driver,
    clock: Arc<dyn Clock>,
    keep: Duration,
}

impl History {
    pub(super) fn new(leader: &Leader) -> Self {
        let clock = Arc::clone(&leader.seams.clock);
        Self { driver: leader.driver.clone(), clock, keep: leader.config.history_keep.0 }
    }

    pub(super) async fn history_status(
        &self,
        _caller: Caller,
        request: wire::HistoryStatusRequest,
    ) -> Result<wire::HistoryStatusResponse, FsError> {
        let now_ms = self.clock.wall_ms();
        let at_ms = request.when.map(|when| match when {
            When::AtMs(time) => time,
            When::AgoMs(period) => now_ms.saturating_sub(period),
        });
        if let Some(at_ms) = at_ms.filter(|at_ms| *at_ms > now_ms) {
            let why = format!("is {} s in the future", (at_ms - now_ms).div_ceil(1000));
            return Err(FsError::InvalidArgument { field: "time".to_owned(), why });
        }
        let status = self.driver.read(|tables| view::history::status(tables, at_ms)).await?;
        let guarantee_ms = status.counters.map_or(0, |counters| counters.guarantee_ms);
        let keep_ms = guarantee_ms.max(self.keep.as_millis() as u64);
        Ok(wire::HistoryStatusResponse { keep_ms, ..status })
    }

    pub(super) async fn list_history(
        &self,
        caller: Caller,
        request: wire::ListHistoryRequest,
    ) -> Result<wire::ListHistoryResponse, FsError> {
        self.driver.read(|tables| view::history::list(tables, &caller, &request)).await
    }

    pub(super) async fn plan_undo(
        &self,
        caller: Caller,
        request: wire::PlanUndoRequest,
    ) -> Result<wire::PlanUndoResponse, FsError> {
        self.driver.read(|tables| view::undo::plan(tables, &caller, &request)).await
    }

    pub(super) async fn change_history(
        &self,
        caller: Caller,
        request: wire::ChangeHistoryRequest,
    ) -> Result<wire::ChangeHistoryResponse, FsError> {
        if !caller.superuser {
            let what = "purge or configure history".to_owned();
            return Err(FsError::SuperuserOnly { user: caller.user, what });
        }
        let (asked, _) = request_of(caller, request.request)?;
        let change = Change::History(request.command.unwrap_or_default());
        match self.driver.propose(Some(asked), change).await?.kind {
            Some(outcome::Kind::Garbage(batch)) => {
                Ok(wire::ChangeHistoryResponse { more: batch.more })
            }
            _ => Err(wrong_outcome()),
        }
    }
}
