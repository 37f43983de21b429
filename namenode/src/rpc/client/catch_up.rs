//! Brings the length of an open file up to date before a call relies on it. See
//! [`deferred_flush`](crate::engine::deferred_flush).

mod rounds;

use std::collections::BTreeSet;
use std::sync::Arc;

use doldam_proto::FsError;
use doldam_proto::file::FileStatus;
use doldam_proto::id::{InodeId, NodeId};
use doldam_proto::path::FsPath;
use doldam_proto::wire::command::Change;
use doldam_proto::wire::{BlockToken, Caller, CatchUpCommand};
use doldam_runtime::limit::Limit;
use futures::{StreamExt, TryStreamExt, stream};

pub(in crate::rpc) use self::rounds::Rounds;
use crate::control::recovery::adoption_batch;
use crate::control::shared_state::ClusterState;
use crate::driver::Driver;
use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::access::{self, Operation, Protocol};
use crate::engine::namespace::view::{self, DeferredBlock, LeaseCursor};
use crate::engine::records::meta;
use crate::engine::tables::Tables;
use crate::rpc::{Leader, addresses};

/// The number of files that one call catches up with concurrently.
const CONCURRENT_FILES: Limit = Limit::new("namenode.catch_up_files", 64);
/// The number of open files that a snapshot examines per acquisition of the namespace lock.
const FILES_PER_LOCK: Limit = Limit::new("namenode.catch_up_page", 4096);

/// What a call does if the datanodes that know a file's length do not respond.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::rpc) enum IfUnknown {
    /// For a reader, which must not mistake a part of the flushed bytes for all of them.
    Fail,
    /// For a status or a listing, which one file must not make unavailable.
    UseRecorded,
}

/// The open files that a read has encountered.
#[derive(Default)]
pub(in crate::rpc) struct OpenFiles(Vec<InodeId>);

impl OpenFiles {
    pub(in crate::rpc) fn note(&mut self, status: &FileStatus) {
        if status.being_written {
            self.0.push(status.inode);
        }
    }

    pub(in crate::rpc) fn extend(&mut self, written: impl IntoIterator<Item = InodeId>) {
        self.0.extend(written);
    }
}

/// Learns from the datanodes how far open files have been flushed.
pub(in crate::rpc) struct DeferredFlushes {
    driver: Driver,
    cluster_state: Arc<ClusterState>,
    pub(in crate::rpc) rounds: Rounds,
}

impl DeferredFlushes {
    pub(in crate::rpc) fn new(leader: &Leader) -> Self {
        Self {
            driver: leader.driver.clone(),
            cluster_state: Arc::clone(&leader.cluster_state),
            rounds: Rounds::default(),
        }
    }

    pub(in crate::rpc) async fn deferred_block(
        &self,
        inode: InodeId,
    ) -> Result<Option<DeferredBlock>, FsError> {
        self.driver.read(|tables| Ok(view::deferred_block(tables, inode)?)).await
    }

    /// Like [`Driver::read`](crate::driver::Driver::read). The files that `read` notes include every flush that was
    /// acknowledged before this call.
    pub(in crate::rpc) async fn read_current<T>(
        &self,
        if_unknown: IfUnknown,
        read: impl Fn(&dyn Tables, &mut OpenFiles) -> Result<T, NamespaceError>,
    ) -> Result<T, FsError> {
        let mut current = BTreeSet::new();
        loop {
            let reading = self.driver.read(|tables| {
                let mut open = OpenFiles::default();
                let mut behind = Vec::new();
                let found = read(tables, &mut open)?;
                for inode in open.0.into_iter().filter(|inode| !current.contains(inode)) {
                    behind.extend(view::deferred_block(tables, inode)?);
                }
                Ok((found, behind))
            });
            let (found, behind) = reading.await?;
            // A second read finds other files only if they were opened or renamed during this call.
            match (behind.first(), current.is_empty(), if_unknown) {
                (None, ..) | (_, false, IfUnknown::UseRecorded) => return Ok(found),
                (Some(_), false, IfUnknown::Fail) => {
                    return Err(FsError::Unavailable {
                        why: "the file was just replaced".to_owned(),
                    });
                }
                (Some(_), true, _) => current.extend(behind.iter().map(|block| block.inode)),
            }
            Box::pin(self.catch_up_with_all(behind, if_unknown)).await?;
        }
    }

    async fn catch_up_with_all(
        &self,
        blocks: Vec<DeferredBlock>,
        if_unknown: IfUnknown,
    ) -> Result<(), FsError> {
        let each = |block| self.catch_up(block, if_unknown);
        stream::iter(blocks).map(each).buffer_unordered(CONCURRENT_FILES.get()).try_collect().await
    }

    /// Records the flushes of `block` that were acknowledged before this call.
    pub(in crate::rpc) async fn catch_up(
        &self,
        block: DeferredBlock,
        if_unknown: IfUnknown,
    ) -> Result<(), FsError> {
        match self.measure(&block).await {
            Ok(command) if command.longer.is_some() => {
                self.driver.propose(None, Change::CatchUp(command)).await.map(drop)
            }
            Err(missing) if if_unknown == IfUnknown::Fail => {
                Err(self.unknown_length(&block, &missing))
            }
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Records the last flushes of the pipeline that the one in `token` replaces. The writer has left that pipeline, so
    /// there can be no more. This must precede the resumption, which truncates the replicas.
    pub(in crate::rpc) async fn end_deferral(&self, token: &BlockToken) -> Result<(), FsError> {
        let is_replaced = |block: &DeferredBlock| {
            block.id.0 == token.block_id && block.generation.0 < token.generation
        };
        let Some(block) = self.deferred_block(InodeId(token.inode_id)).await?.filter(is_replaced)
        else {
            return Ok(());
        };
        let command =
            self.measure(&block).await.map_err(|missing| self.unknown_length(&block, &missing))?;
        let command = CatchUpCommand { ends_deferral: true, ..command };
        self.driver.propose(None, Change::CatchUp(command)).await.map(drop)
    }

    /// Prepares the open files below `directory` for a snapshot, if `caller` may create one: catches up with them, and
    /// makes sure that they get lease recovery if they are deleted.
    pub(in crate::rpc) async fn catch_up_for_snapshot(
        &self,
        caller: &Caller,
        protocol: Protocol,
        directory: &str,
    ) -> Result<(), FsError> {
        // The command reports an invalid request, unless it is a retry of one that succeeded.
        let Ok(directory) = FsPath::parse(directory) else { return Ok(()) };
        if self
            .driver
            .peek(|tables| {
                access::check(tables, caller, protocol, Operation::CreateSnapshot, &directory)
            })
            .0
            .is_err()
        {
            return Ok(());
        }
        let is_below =
            |path: String| FsPath::parse(&path).is_ok_and(|path| path.starts_with(&directory));
        let (counters, _) = self.driver.peek(|tables| Ok(meta::counters(tables)?));
        if !counters?.recovers_snapshots {
            self.driver.propose(None, adoption_batch()).await?;
        }
        let mut next = Some(LeaseCursor::START);
        while let Some(after) = next {
            let reading = self.driver.read(|tables| {
                let (open, next) = view::leased_page(tables, after, FILES_PER_LOCK.get())?;
                let mut behind = Vec::new();
                for inode in open {
                    if let Some(block) = view::deferred_block(tables, inode)?
                        && view::path_of(tables, inode)?.is_some_and(is_below)
                    {
                        behind.push(block);
                    }
                }
                Ok((behind, next))
            });
            let behind;
            (behind, next) = reading.await?;
            self.catch_up_with_all(behind, IfUnknown::UseRecorded).await?;
            if next.is_some() {
                tokio::task::yield_now().await;
            }
        }
        Ok(())
    }

    fn unknown_length(&self, block: &DeferredBlock, missing: &[NodeId]) -> FsError {
        let missing: Vec<u32> = missing.iter().map(|node| node.0).collect();
        let addresses: Vec<String> =
            addresses(&self.cluster_state, &missing).into_iter().map(|node| node.address).collect();
        let why = format!(
            "cannot obtain the flushed length of open block {}, because these datanodes do not respond: {}; start \
             them, or run `doldam admin forget` for those that are permanently lost",
            block.id,
            addresses.join(", ")
        );
        FsError::Unavailable { why }
    }
}
