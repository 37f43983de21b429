//! Hadoop's `ClientProtocol`, on top of the same commands, permissions and audit log as Doldam's own calls.
//!
//! Calls arrive over Hadoop RPC ([`connection`]), or from a gateway over gRPC ([`service`]). Both go through
//! [`dispatch`]. See `docs/development/decisions/0031-hadoop-protocols.md`.

mod acl;
mod administration;
mod block_reports;
mod buffers;
mod call;
mod change;
mod cluster;
mod connection;
mod delegation;
mod dispatch;
mod erasure;
mod fan_out;
mod locations;
mod login;
mod paths;
mod pipeline;
mod read;
mod service;
mod slow_calls;
mod snapshot;
mod snapshot_diff;
mod tokens;
mod write;
mod xattr;

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::OnceLock;
use std::sync::atomic::AtomicBool;

use bytes::Bytes;
use doldam_hadoop::exception::class;
use doldam_proto::FsError;
use doldam_proto::id::ClientId;
use doldam_proto::path::{FsPath, PathError};
use doldam_proto::wire::command::Change;
use doldam_proto::wire::hadoop_command::Change as HadoopChange;
use doldam_proto::wire::{Caller, Command, Outcome, RequestId};
use doldam_runtime::Seams;
use doldam_runtime::net::BoxFuture;
use parking_lot::RwLock;
use prost::Message;
use tokio_util::sync::CancellationToken;

pub(super) use self::block_reports::Pipelines;
pub(crate) use self::connection::HadoopRpc;
pub(super) use self::locations::DatanodeHosts;
pub(super) use self::service::HadoopApi;
use self::slow_calls::SlowCalls;
use super::entry::guard::token_cannot;
use crate::audit::AuditLog;
use crate::callers::Callers;
use crate::callers::{Derivation, PresentedKey, own_client_id};
use crate::config::NamenodeConfig;
use crate::control::shared_state::ClusterState;
use crate::driver::Driver;
use crate::engine::namespace::access::{self, Operation, Protocol};
use crate::engine::namespace::{NamespaceError, view};
use crate::engine::tables::Tables;
use crate::metrics::Metrics;
use crate::role::Role;
use crate::rpc::admin::fsck::Fsck;
use crate::rpc::admin::report::Reports;
use crate::rpc::admin::security_service::Logins;
use crate::rpc::client::catch_up::DeferredFlushes;
use crate::rpc::client::erasure::ErasurePolicies;
use crate::rpc::client::files::Files;
use crate::rpc::client::tokens::BlockTokens;
use crate::rpc::client::write::Writes;
use crate::rpc::client::write::lease_takeover::LeaseTakeover;
use crate::rpc::client::write::placement::Placer;
use crate::rpc::first_datanode::FirstDatanode;
use crate::rpc::responder::Responder;
use crate::rpc::tail_rewrites::TailRewrites;
use crate::rpc::{Gate, Leader, Parts};

/// The top-level directory under which HDFS offers special views of the namespace.
const RESERVED: &str = ".reserved";

/// The result of a forwarded call: the encoded response, or the class and message of an exception.
pub type Forwarded = Result<Result<Bytes, (String, String)>, FsError>;

/// Performs the Hadoop calls that must move block data, which a namenode cannot do by itself.
pub trait DataMover: Send + Sync + 'static {
    /// Appends `sources` to `target` and deletes them, as `user`.
    fn concat<'a>(
        &'a self,
        user: &'a str,
        target: &'a str,
        sources: &'a [String],
    ) -> BoxFuture<'a, Result<(), FsError>>;

    /// Truncates the file at `path` to `length` bytes, as `user`.
    fn truncate<'a>(
        &'a self,
        user: &'a str,
        path: &'a str,
        length: u64,
    ) -> BoxFuture<'a, Result<(), FsError>>;

    /// Opens the file at `path` for append and closes it, as `user`. That rewrites its last block if a stripe contains
    /// it. By default, this fails.
    fn reopen<'a>(&'a self, _user: &'a str, path: &'a str) -> BoxFuture<'a, Result<(), FsError>> {
        let why = "its last block is erasure-coded, and this namenode cannot rewrite it".to_owned();
        Box::pin(std::future::ready(Err(FsError::NotAllowed {
            path: path.to_owned(),
            why,
            cause: None,
        })))
    }

    /// Makes an administrative Hadoop call at the leader as `user`, because Hadoop's tools send it to every namenode.
    /// By default, the call is not forwarded.
    fn forward<'a>(
        &'a self,
        _user: &'a str,
        _method: &'static str,
        _body: Bytes,
    ) -> BoxFuture<'a, Forwarded> {
        Box::pin(std::future::ready(Err(FsError::NotLeader { leader: String::new() })))
    }
}

/// What the calls of Hadoop clients may use.
pub(in crate::rpc) struct HadoopContext {
    driver: Driver,
    cluster_state: Arc<ClusterState>,
    config: Arc<NamenodeConfig>,
    seams: Seams,
    metrics: Arc<Metrics>,
    role: Arc<Role>,
    gate: Arc<Gate>,
    callers: Arc<Callers>,
    audit: Option<Arc<AuditLog>>,
    stopping: CancellationToken,
    first_datanode: Arc<FirstDatanode>,
    hosts: Arc<RwLock<DatanodeHosts>>,
    responder: Arc<Responder>,
    tokens: Arc<BlockTokens>,
    placer: Arc<Placer>,
    flushes: Arc<DeferredFlushes>,
    takeover: Arc<LeaseTakeover>,
    tail_rewrites: Arc<TailRewrites>,
    writes: Arc<Writes>,
    erasure: Arc<ErasurePolicies>,
    files: Arc<Files>,
    reports: Arc<Reports>,
    fsck: Arc<Fsck>,
    logins: Arc<Logins>,
    pipelines: Arc<Pipelines>,
    /// Held while `saveNamespace` writes a backup.
    saving: tokio::sync::Mutex<()>,
    slow_calls: SlowCalls,
}

impl HadoopContext {
    pub(in crate::rpc) fn new(leader: &Leader, parts: &Parts) -> Self {
        Self {
            driver: leader.driver.clone(),
            cluster_state: Arc::clone(&leader.cluster_state),
            config: Arc::clone(&leader.config),
            seams: leader.seams.clone(),
            metrics: Arc::clone(&leader.metrics),
            role: Arc::clone(&leader.role),
            gate: Arc::clone(&leader.gate),
            callers: Arc::clone(&leader.callers),
            audit: leader.audit.clone(),
            stopping: leader.stopping.clone(),
            first_datanode: Arc::clone(&leader.first_datanode),
            hosts: Arc::clone(&leader.hosts),
            responder: Arc::clone(&parts.responder),
            tokens: Arc::clone(&parts.tokens),
            placer: Arc::clone(&parts.placer),
            flushes: Arc::clone(&parts.flushes),
            takeover: Arc::clone(&parts.takeover),
            tail_rewrites: Arc::clone(&parts.tail_rewrites),
            writes: Arc::clone(&parts.writes),
            erasure: Arc::clone(&parts.erasure),
            files: Arc::clone(&parts.files),
            reports: Arc::clone(&parts.reports),
            fsck: Arc::clone(&parts.fsck),
            logins: Arc::clone(&parts.logins),
            pipelines: Arc::clone(&parts.pipelines),
            saving: tokio::sync::Mutex::default(),
            slow_calls: SlowCalls::default(),
        }
    }
}

/// One call of a Hadoop client.
struct Invocation<'a> {
    context: &'a HadoopContext,
    caller: Caller,
    /// The key in the retry cache, which identifies retries of this call.
    request: Option<RequestId>,
    peer: Option<IpAddr>,
    /// What the caller presented, over any protocol.
    key: Option<&'a PresentedKey>,
    /// The owner and the id of the delegation token that the call concerns, for the audit log.
    subject: OnceLock<Vec<String>>,
    /// The token or the ticket with which the caller logged in over Hadoop RPC.
    login: Option<Derivation>,
    /// Whether the client needs [escaped colons](doldam_hadoop::colons).
    is_from_java: bool,
    /// Whether the call's path was under `/.reserved/raw`.
    is_raw: AtomicBool,
}

type Reply<T> = Result<T, Refusal>;

/// A failed call: its cause, and how HDFS reports it to the client. Metrics and the audit log use the cause.
struct Refusal {
    cause: Box<FsError>,
    report: Report,
}

enum Report {
    /// Report the default exception class for the cause.
    Usual,
    Class(&'static str),
    /// Report this class, with HDFS's message instead of that of the cause.
    Message(&'static str, String),
    /// Report a normal response, such as `false`, instead of an exception.
    Response(Bytes),
}

impl From<FsError> for Refusal {
    fn from(cause: FsError) -> Self {
        Self { cause: Box::new(cause), report: Report::Usual }
    }
}

impl Refusal {
    fn of_class(class: &'static str, cause: FsError) -> Self {
        Self { cause: Box::new(cause), report: Report::Class(class) }
    }

    fn saying(class: &'static str, message: impl Into<String>, cause: FsError) -> Self {
        Self { cause: Box::new(cause), report: Report::Message(class, message.into()) }
    }

    fn responding(response: &impl Message, cause: FsError) -> Self {
        Self { cause: Box::new(cause), report: Report::Response(response.encode_to_vec().into()) }
    }

    /// Returns the error for an HDFS feature that Doldam does not support.
    fn unsupported(path: &str, feature: &str) -> Self {
        let why = format!("Doldam does not support {feature}");
        Self::of_class(
            class::UNSUPPORTED,
            FsError::NotAllowed { path: path.to_owned(), why, cause: None },
        )
    }
}

fn invalid(field: &str, why: impl Into<String>) -> FsError {
    FsError::InvalidArgument { field: field.to_owned(), why: why.into() }
}

/// Returns whether `error` means that the path does not exist, possibly because one of its ancestors is a file.
fn is_missing(error: &FsError) -> bool {
    matches!(error, FsError::NotFound { .. } | FsError::NotADirectory { .. })
}

/// Reports a missing path as `FileNotFoundException` even if an ancestor is a file, as HDFS does for calls on existing
/// files.
fn or_not_found(error: FsError) -> Refusal {
    if is_missing(&error) { Refusal::of_class(class::FILE_NOT_FOUND, error) } else { error.into() }
}

fn parse_path(text: &str) -> Reply<FsPath> {
    let path = view::parse_path(text).map_err(|error| match FsPath::parse(text) {
        Err(PathError::NameTooLong { .. }) => Refusal::of_class(class::NAME_TOO_LONG, error),
        _ => error.into(),
    })?;
    if path.components().next() == Some(RESERVED) {
        return Err(Refusal::unsupported(text, "paths under /.reserved"));
    }
    Ok(path)
}

/// Returns the permission bits that HDFS stores. The mask removes the file type, which the Go client also sends.
fn mode(permission: doldam_hadoop::wire::Permission) -> u32 {
    permission.bits & 0o1777
}

/// Returns the bits that the client's umask removed from `permission`.
fn masked_bits(
    permission: doldam_hadoop::wire::Permission,
    unmasked: Option<doldam_hadoop::wire::Permission>,
) -> u32 {
    unmasked.map_or(0, |unmasked| unmasked.bits & 0o777 & !permission.bits)
}

/// Derives a client id from a name that a Hadoop client chose.
fn client_id(kind: &str, name: &[u8]) -> ClientId {
    let mut id = ClientId([0; 16]);
    blake3::Hasher::new().update(kind.as_bytes()).update(name).finalize_xof().fill(&mut id.0);
    id
}

fn chosen_holder(client_name: &str) -> ClientId {
    client_id("lease:", client_name.as_bytes())
}

pub(super) fn common(change: Change) -> HadoopChange {
    HadoopChange::Common(Box::new(Command { change: Some(change), ..Command::default() }))
}

impl Invocation<'_> {
    /// Fails unless the caller is a superuser. `what` describes the operation.
    fn require_superuser(&self, what: &str) -> Result<(), FsError> {
        if self.caller.superuser {
            return Ok(());
        }
        Err(FsError::SuperuserOnly { user: self.caller.user.clone(), what: what.to_owned() })
    }

    /// Fails unless the caller is a superuser with an access key or a ticket. `what` describes the operation.
    fn require_administrator(&self, what: &str) -> Reply<()> {
        self.require_superuser(what)?;
        if self.key.is_some_and(|key| key.is_token() || key.is_session) {
            let cause =
                FsError::SuperuserOnly { user: self.caller.user.clone(), what: what.to_owned() };
            return Err(Refusal::saying(class::ACCESS_CONTROL, token_cannot(what), cause));
        }
        Ok(())
    }

    /// Returns the holder of the leases of the caller's client `client_name`. On a secured cluster, another user's
    /// client of the same name is another holder.
    fn lease_holder(&self, client_name: &str) -> ClientId {
        let own = own_client_id(&self.caller, &chosen_holder(client_name).to_bytes());
        ClientId::from_slice(&own).expect("a client id keeps its length")
    }

    /// Checks that the caller may perform `operation` on `path`.
    fn check(
        &self,
        tables: &dyn Tables,
        operation: Operation,
        path: &FsPath,
    ) -> Result<(), NamespaceError> {
        access::check(tables, &self.caller, Protocol::Hadoop, operation, path)
    }

    /// Applies a change at most once, however often the client retries the call.
    async fn propose_once(
        &self,
        holder: Option<ClientId>,
        change: HadoopChange,
    ) -> Result<Outcome, FsError> {
        self.context
            .driver
            .propose_hadoop(self.request.clone(), Some(self.caller.clone()), holder, change)
            .await
    }

    /// Applies a change that Doldam's native protocol also has, at most once.
    async fn propose_common(&self, change: Change) -> Result<Outcome, FsError> {
        self.propose_once(None, common(change)).await
    }

    /// Applies an idempotent change to a file that `client_name` is writing. Permissions are not checked: the client
    /// must hold the file's lease instead.
    async fn propose_for(
        &self,
        client_name: &str,
        change: HadoopChange,
    ) -> Result<Outcome, FsError> {
        self.context
            .driver
            .propose_hadoop(None, None, Some(self.lease_holder(client_name)), change)
            .await
    }
}
