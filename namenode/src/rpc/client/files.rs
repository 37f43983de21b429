//! The calls that read and change the directory tree.

use std::sync::Arc;

use doldam_proto::FsError;
use doldam_proto::file::FileStatus;
use doldam_proto::id::{BlockId, Generation, NodeId};
use doldam_proto::limits::STAT_BATCH_MAX;
use doldam_proto::path::FsPath;
use doldam_proto::permissions::Access;
use doldam_proto::wire::command::Change;
use doldam_proto::wire::{self, Caller, outcome};

use super::catch_up::DeferredFlushes;
use super::catch_up::{IfUnknown, OpenFiles};
use super::require_capability;
use super::subtree::{lacks_summary, summarize};
use crate::control::shared_state::ClusterState;
use crate::driver::Driver;
use crate::engine::namespace::access::{self, Operation, Protocol};
use crate::engine::namespace::{NamespaceError, view};
use crate::engine::repair::Event;
use crate::engine::tables::Tables;
use crate::rpc::client::write::placement::Placer;
use crate::rpc::{Leader, check_text, request_of, wrong_outcome};

/// The number of paths that a batched stat looks up per acquisition of the namespace lock.
const STATS_PER_LOCK: usize = 64;

/// The calls on entries and their attributes, which move no data.
pub(in crate::rpc) struct Files {
    pub(super) driver: Driver,
    pub(super) cluster_state: Arc<ClusterState>,
    pub(super) placer: Arc<Placer>,
    pub(super) flushes: Arc<DeferredFlushes>,
}

impl Files {
    pub(in crate::rpc) fn new(
        leader: &Leader,
        placer: &Arc<Placer>,
        flushes: &Arc<DeferredFlushes>,
    ) -> Self {
        Self {
            driver: leader.driver.clone(),
            cluster_state: Arc::clone(&leader.cluster_state),
            placer: Arc::clone(placer),
            flushes: Arc::clone(flushes),
        }
    }

    pub(in crate::rpc) async fn mkdir(
        &self,
        caller: Caller,
        request: wire::MkdirRequest,
    ) -> Result<wire::MkdirResponse, FsError> {
        let (asked, _) = request_of(caller, request.request)?;
        let wire::MkdirRequest { path, parents, permissions, masked_bits, .. } = request;
        let command = wire::MkdirCommand { path, parents, permissions, masked_bits };
        let outcome = self.driver.propose(Some(asked), Change::Mkdir(command)).await?;
        match outcome.kind {
            Some(outcome::Kind::Mkdir(made)) => Ok(wire::MkdirResponse { created: made.created }),
            _ => Err(wrong_outcome()),
        }
    }

    pub(super) async fn stat(
        &self,
        caller: Caller,
        request: wire::StatRequest,
    ) -> Result<wire::StatResponse, FsError> {
        let path = view::parse_path(&request.path)?;
        let wanted = [(request.to_read, Access::Read), (request.to_write, Access::Write)];
        let wanted: Vec<Access> =
            wanted.into_iter().filter_map(|(is, access)| is.then_some(access)).collect();
        let read = self.flushes.read_current(IfUnknown::UseRecorded, |tables, open| {
            access::check_access(tables, &caller, &path, &wanted)?;
            view::check_inodes(tables, &path, request.expected)?;
            let status = view::stat_for(tables, &caller, &path)?;
            open.note(&status);
            Ok(status)
        });
        let mut status = read.await?;
        if request.summarize && lacks_summary(&status) {
            status.below = Some(Box::pin(summarize(&self.driver, &caller, &path)).await?);
        }
        require_capability(request.summary_optional || !lacks_summary(&status))?;
        Ok(wire::StatResponse { status: Some(status.into()) })
    }

    pub(super) async fn stat_batch(
        &self,
        caller: Caller,
        request: wire::StatBatchRequest,
    ) -> Result<wire::StatBatchResponse, FsError> {
        if request.paths.len() > STAT_BATCH_MAX {
            let why = format!("{} paths exceed the limit of {STAT_BATCH_MAX}", request.paths.len());
            return Err(FsError::InvalidArgument { field: "paths".to_owned(), why });
        }
        let paths: Vec<FsPath> =
            request.paths.iter().map(|path| view::parse_path(path)).collect::<Result<_, _>>()?;
        let mut found = Vec::with_capacity(paths.len());
        for paths in paths.chunks(STATS_PER_LOCK) {
            let read = self.flushes.read_current(IfUnknown::UseRecorded, |tables, open| {
                let stat = |path| {
                    access::check(tables, &caller, Protocol::Native, Operation::Stat, path)?;
                    Ok(view::if_exists(view::stat_for(tables, &caller, path))?
                        .inspect(|status| open.note(status)))
                };
                paths.iter().map(stat).collect::<Result<Vec<_>, _>>()
            });
            found.extend(read.await?);
        }
        require_capability(request.summary_optional || !found.iter().flatten().any(lacks_summary))?;
        let entry = |status: Option<FileStatus>| wire::StatEntry { status: status.map(Into::into) };
        Ok(wire::StatBatchResponse { entries: found.into_iter().map(entry).collect() })
    }

    pub(super) async fn list(
        &self,
        caller: Caller,
        request: wire::ListRequest,
    ) -> Result<wire::ListResponse, FsError> {
        let path = view::parse_path(&request.path)?;
        if request.with_attributes && !caller.superuser {
            let what = "read all attributes of a directory's entries".to_owned();
            return Err(FsError::SuperuserOnly { user: caller.user, what });
        }
        let read = self.flushes.read_current(IfUnknown::UseRecorded, |tables, open| {
            let mut page = read_page(tables, open, &caller, &path, &request)?;
            let attributes = if request.with_attributes {
                view::page_attributes(tables, &path, &mut page)?
            } else {
                Vec::new()
            };
            let inodes = page.entries.iter().map(|status| status.inode).collect();
            let is_plain = !path.has_snapshot() && !view::any_has_user_xattr(tables, inodes)?;
            Ok((page.entries, page.more, page.inode.0, is_plain, attributes))
        });
        let (entries, more, inode_id, has_no_user_xattrs, attributes) = read.await?;
        require_capability(request.summary_optional || !entries.iter().any(lacks_summary))?;
        Ok(wire::ListResponse {
            entries: entries.into_iter().map(Into::into).collect(),
            more,
            inode_id,
            has_no_user_xattrs,
            attributes,
            with_attributes: request.with_attributes,
        })
    }

    pub(super) async fn rename(
        &self,
        caller: Caller,
        request: wire::RenameRequest,
    ) -> Result<wire::RenameResponse, FsError> {
        let (asked, _) = request_of(caller, request.request)?;
        let wire::RenameRequest { from, to, replace, access, .. } = request;
        let change =
            Change::Rename(wire::RenameCommand { from, to, replace, access: access.map(Box::new) });
        self.driver.propose(Some(asked), change).await?;
        Ok(wire::RenameResponse {})
    }

    pub(super) async fn delete(
        &self,
        caller: Caller,
        request: wire::DeleteRequest,
    ) -> Result<wire::DeleteResponse, FsError> {
        let (asked, _) = request_of(caller, request.request)?;
        let command = wire::DeleteCommand { path: request.path, recursive: request.recursive };
        self.driver.propose(Some(asked), Change::Delete(command)).await?;
        Ok(wire::DeleteResponse {})
    }

    pub(super) async fn set_replication(
        &self,
        caller: Caller,
        request: wire::SetReplicationRequest,
    ) -> Result<wire::SetReplicationResponse, FsError> {
        let (asked, _) = request_of(caller, request.request)?;
        let wire::SetReplicationRequest { path, replication, keeps_stripes, .. } = request;
        self.placer.check_replication(replication)?;
        let command =
            wire::SetReplicationCommand { path, replication, needs_replicas: !keeps_stripes };
        let change = Change::SetReplication(command);
        match self.driver.propose(Some(asked), change).await?.kind {
            Some(outcome::Kind::SetReplication(set)) => {
                Ok(wire::SetReplicationResponse { previous: set.previous })
            }
            _ => Err(wrong_outcome()),
        }
    }

    pub(super) async fn set_times(
        &self,
        caller: Caller,
        request: wire::SetTimesRequest,
    ) -> Result<wire::SetTimesResponse, FsError> {
        let (asked, _) = request_of(caller, request.request)?;
        let wire::SetTimesRequest { path, modified_ms, .. } = request;
        let change = Change::SetTimes(wire::SetTimesCommand { path, modified_ms });
        self.driver.propose(Some(asked), change).await?;
        Ok(wire::SetTimesResponse {})
    }

    pub(in crate::rpc) async fn report_bad_replica(
        &self,
        _caller: Caller,
        request: wire::ReportBadReplicaRequest,
    ) -> Result<wire::ReportBadReplicaResponse, FsError> {
        check_text("what", &request.what)?;
        let wire::ReportBadReplicaRequest { block_id, generation, node_id, what } = request;
        tracing::warn!(block_id, generation, node_id, what, "a reader reported a bad replica");
        let block = (BlockId(block_id), Generation(generation));
        let event = Event::Suspected(NodeId(node_id), block.0, block.1);
        if !self.cluster_state.tell(event).await {
            return Err(FsError::Unavailable { why: "the namenode is stopping".to_owned() });
        }
        Ok(wire::ReportBadReplicaResponse {})
    }
}

fn read_page(
    tables: &dyn Tables,
    open: &mut OpenFiles,
    caller: &Caller,
    path: &FsPath,
    request: &wire::ListRequest,
) -> Result<view::ListPage, NamespaceError> {
    access::check(tables, caller, Protocol::Native, Operation::List, path)?;
    let page = view::list_for(tables, caller, path, &request.start_after, request.max_entries)?;
    for status in &page.entries {
        open.note(status);
    }
    Ok(page)
}
