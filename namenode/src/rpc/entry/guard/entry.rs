//! Runs the [guard](super) for each call. Sends the error response for a refused call and writes its audit record.

use std::sync::Arc;
use std::time::Duration;

use doldam_proto::FsError;
use doldam_runtime::grpc::Incoming;
use doldam_runtime::security::Session;
use parking_lot::Mutex;
use tonic::Status;
use tonic::codegen::http::Request;
use tonic::codegen::http::request::Parts;
use tonic::metadata::MetadataMap;

use super::{Guard, Refusal, rule_of};
use crate::audit::streamed::StreamedCall;
use crate::audit::{AuditLog, AuditedCall, Origin};
use crate::callers::User;
use crate::rpc::Gate;
use crate::rpc::entry::services::{Answer, method_of, refuse};

/// The maximum number of unauthenticated calls audited per second, so that they cannot flood the audit log. Further
/// refusals are only counted in a metric.
const AUDITED_PER_SECOND: u32 = 50;

pub(crate) struct Entry {
    pub(in crate::rpc) gate: Arc<Gate>,
    audit: Option<Arc<AuditLog>>,
    /// The current second, and the number of unauthenticated calls audited during it.
    audited: Mutex<(u64, u32)>,
}

impl Entry {
    pub(crate) fn new(gate: Arc<Gate>, audit: Option<Arc<AuditLog>>) -> Self {
        Self { gate, audit, audited: Mutex::default() }
    }

    /// Passes `request` to `serve` if the caller is authorized.
    pub(in crate::rpc) fn call(
        self: &Arc<Self>,
        request: Request<Incoming>,
        serve: impl FnOnce(Request<Incoming>) -> Answer,
    ) -> Answer {
        self.check(request, true, serve)
    }

    /// Like [`call`](Self::call), but for a request that will wait for a leader and then be checked again. This early
    /// check ensures that an unauthenticated request is never kept waiting in memory.
    pub(in crate::rpc) fn screen(
        self: &Arc<Self>,
        request: Request<Incoming>,
        wait: impl FnOnce(Request<Incoming>) -> Answer,
    ) -> Answer {
        self.check(request, false, wait)
    }

    fn check(
        self: &Arc<Self>,
        request: Request<Incoming>,
        is_final: bool,
        serve: impl FnOnce(Request<Incoming>) -> Answer,
    ) -> Answer {
        let (service, method) = method_of(request.uri());
        let is_security_call = service.ends_with(".SecurityService");
        if !self.gate.role.security.is_secured()
            && request.extensions().get::<Arc<Session>>().is_none()
        {
            if is_security_call {
                let why = "it is not secured; start its namenode with --secure".to_owned();
                return refuse(
                    FsError::NotAllowed { path: "cluster".to_owned(), why, cause: None }.into(),
                );
            }
            return serve(request);
        }
        let Some((rule, is_audited)) = rule_of(service, method) else {
            return refuse(Status::unimplemented(""));
        };
        let (mut head, body) = request.into_parts();
        if let Err(refusal) =
            (Guard { gate: &self.gate, request: &mut head }).check(rule, is_security_call)
        {
            let this = Arc::clone(self);
            return Box::pin(async move { Ok(this.refused(&head, refusal).await.into_http()) });
        }
        let Some((audit, begun)) = (is_audited && is_final).then(|| self.begin(&head)).flatten()
        else {
            return serve(Request::from_parts(head, body));
        };
        let answer = serve(Request::from_parts(head, body));
        Box::pin(async move {
            let mut response = answer.await?;
            if let Some(streamed) = response.extensions_mut().remove::<Arc<StreamedCall>>() {
                streamed.adopt(audit, begun);
                return Ok(response);
            }
            let status = Status::from_header_map(response.headers());
            audit.end(begun, status.filter(|status| status.code() != tonic::Code::Ok).as_ref());
            Ok(response)
        })
    }

    /// Audits a refused call and returns its error status.
    ///
    /// A refusal that depends on stored metadata stands only if a quorum confirms that this namenode is the leader, or
    /// if any group member may handle the call. Otherwise the caller is redirected to the leader.
    async fn refused(&self, head: &Parts, refusal: Refusal) -> Status {
        let is_for_any_member = matches!(
            method_of(&head.uri).1,
            "Members" | "Watch" | "Exchange" | "Snapshot" | "ReadLog"
        );
        let status = match (refusal, self.gate.serving()) {
            (Refusal::Certain(status), _) => status,
            (Refusal::ByState(status), _) if is_for_any_member => status,
            (Refusal::ByState(status), Some(serving))
                if serving.driver.confirm(serving.driver.ticket()).await.is_ok() =>
            {
                status
            }
            (Refusal::ByState(_) | Refusal::NoState, _) => {
                let redirect =
                    tokio::time::timeout(Duration::from_secs(2), self.gate.role.redirect()).await;
                let why = "the namenode is starting".to_owned();
                return redirect.unwrap_or(FsError::Unavailable { why }).into();
            }
        };
        let is_known = head.extensions.get::<User>().is_some();
        if (is_known || self.count_unauthenticated())
            && let Some((audit, begun)) = self.begin(head)
        {
            audit.end(begun, Some(&status));
        }
        status
    }

    /// Counts and audits a Hadoop RPC connection that a secured cluster refuses.
    pub(in crate::rpc) fn refused_hadoop(&self, origin: Origin, status: &Status) {
        if self.count_unauthenticated()
            && let Some(audit) = &self.audit
        {
            audit.end(audit.begin_named("HadoopRpc".into(), origin, Vec::new()), Some(status));
        }
    }

    /// Counts a refused unauthenticated call. Returns whether the rate limit allows auditing it.
    fn count_unauthenticated(&self) -> bool {
        self.gate.role.security.refusals.inc();
        let second = self.gate.role.security.seams.clock.now().as_secs();
        let mut audited = self.audited.lock();
        *audited = (second, if audited.0 == second { audited.1.saturating_add(1) } else { 1 });
        audited.1 <= AUDITED_PER_SECOND
    }

    fn begin(&self, head: &Parts) -> Option<(Arc<AuditLog>, AuditedCall)> {
        let audit = Arc::clone(self.audit.as_ref()?);
        let begun = begin_audit(&audit, head);
        Some((audit, begun))
    }
}

/// Starts the audit line of a call whose message is not decoded.
pub(in crate::rpc) fn begin_audit(audit: &AuditLog, head: &Parts) -> AuditedCall {
    let metadata = MetadataMap::from_headers(head.headers.clone());
    let method = method_of(&head.uri).1.chars().take(32).collect::<String>();
    audit.begin_named(method.into(), Origin::of_call(&metadata, &head.extensions), Vec::new())
}
