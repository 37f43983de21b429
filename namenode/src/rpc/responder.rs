//! Confirms the leadership before a call's result leaves the process.

use std::sync::Arc;

use doldam_proto::FsError;
use doldam_runtime::Seams;
use doldam_runtime::planted::{Bug, is_planted};
use tonic::{Response, Status};

use crate::audit::{AuditLog, AuditedCall};
use crate::driver::Driver;
use crate::driver::Ticket;
use crate::metrics::Metrics;
use crate::metrics::{CallOutcome, Method};
use crate::role::Role;
use crate::rpc::Leader;

/// Builds the response of every call that only a leader may answer.
pub(in crate::rpc) struct Responder {
    driver: Driver,
    seams: Seams,
    metrics: Arc<Metrics>,
    role: Arc<Role>,
}

impl Responder {
    pub(in crate::rpc) fn new(leader: &Leader) -> Self {
        Self {
            driver: leader.driver.clone(),
            seams: leader.seams.clone(),
            metrics: Arc::clone(&leader.metrics),
            role: Arc::clone(&leader.role),
        }
    }

    /// Returns a call's `result` once a quorum has confirmed that this namenode was still the leader when the call
    /// arrived. `ticket` identifies that moment. A deposed leader returns a redirect instead.
    pub(super) async fn confirmed<T>(
        &self,
        method: Method,
        ticket: Ticket,
        result: Result<T, FsError>,
    ) -> Result<T, FsError> {
        let bug = if method == Method::Register {
            Bug::RegisterWithoutQuorum
        } else {
            Bug::ReadWithoutQuorum
        };
        let is_deposed = match &result {
            Err(FsError::AnswerLost) => false,
            Err(FsError::NotLeader { .. }) => true,
            // When the simulator enables this deliberate bug, skip the leadership confirmation, which would hide the
            // bug.
            Ok(_)
                if is_planted(Bug::AnswerBeforeCommit)
                    && matches!(method, Method::Mkdir | Method::Rename | Method::SetXattr) =>
            {
                false
            }
            _ => !is_planted(bug) && self.driver.confirm(ticket).await.is_err(),
        };
        if is_deposed { Err(Box::pin(self.role.redirect()).await) } else { result }
    }

    /// Runs a call, records its metrics and builds the response. Every response passes through the leadership check
    /// here, so none comes from a deposed leader.
    pub(super) async fn answer<T>(
        &self,
        method: Method,
        call: impl Future<Output = Result<T, FsError>>,
    ) -> Result<Response<T>, Status> {
        let started = self.seams.clock.now();
        let ticket = self.driver.ticket();
        let result = self.confirmed(method, ticket, call.await).await;
        let took = self.seams.clock.now().saturating_sub(started);
        match result {
            Ok(answer) => {
                self.metrics.call(method, CallOutcome::Done, took);
                Ok(Response::new(answer))
            }
            Err(refusal) => {
                self.metrics.call(method, CallOutcome::of(refusal.kind()), took);
                tracing::debug!(?method, %refusal, "refused");
                Err(refusal.into())
            }
        }
    }

    /// Like [`answer`](Self::answer), and then ends the call's audit record, if it has one.
    pub(super) async fn answer_audited<T>(
        &self,
        method: Method,
        begun: Option<(&Arc<AuditLog>, AuditedCall)>,
        call: impl Future<Output = Result<T, FsError>>,
    ) -> Result<Response<T>, Status> {
        let answered = self.answer(method, call).await;
        if let Some((audit, begun)) = begun {
            audit.end(begun, answered.as_ref().err());
        }
        answered
    }
}
