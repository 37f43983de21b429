//! The `Client` type and its basic file and directory operations.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use doldam_proto::FsError;
use doldam_proto::account::{BadAccount, check_account};
use doldam_proto::file::FileStatus;
use doldam_proto::id::ClusterId;
use doldam_proto::path::FsPath;
use doldam_proto::permissions::{Access, Permissions};
use tokio::sync::Semaphore;
use tokio_util::task::TaskTracker;

use crate::admin::{ClusterReport, FsckStream};
use crate::block_stream::Streams;
use crate::builder::ClientBuilder;
use crate::compose::concat::ConcatOptions;
use crate::compose::copy::CopyOptions;
use crate::config::ClientConfig;
use crate::error::ClientError;
use crate::metadata::{Attributes, Hello, Metadata};
use crate::namespace::listing::{ListPage, ListStream};
use crate::namespace::walk::WalkStream;
use crate::read::get::{GetOptions, ReadReport};
use crate::read::open_file::OpenFile;
use crate::read::reader::FileReader;
use crate::read::replica_choice::ReplicaChoice;
use crate::write::append::AppendOptions;
use crate::write::create::CreateOptions;
use crate::write::put::PutOptions;
use crate::write::small::Spares;
use crate::write::writer::WriteReport;

/// A connection to a cluster. Cloning is cheap, and clones share all state.
///
/// Metadata operations are retried for up to [`operation_timeout`](ClientConfig::operation_timeout), and each is
/// applied at most once. All read-only operations are cancel-safe. If the future of a modifying operation is dropped,
/// the change may or may not be applied, but it is never applied partially.
#[derive(Debug, Clone)]
pub struct Client {
    pub(crate) inner: Arc<Inner>,
}

/// The state shared by all clones of a client and by its readers and writers.
#[derive(Debug, Clone)]
pub(crate) struct Inner {
    pub(crate) config: ClientConfig,
    pub(crate) metadata: Arc<Metadata>,
    pub(crate) streams: Streams,
    /// The observed latencies and failures of datanodes, which determine the replica to read.
    pub(crate) choice: Arc<ReplicaChoice>,
    pub(crate) hello: Hello,
    /// Tracks the writes and downloads that would need cleanup if the process exited at this point.
    pub(crate) unfinished: TaskTracker,
    /// The spare blocks of this lease.
    pub(crate) spares: Arc<Spares>,
    /// Limits the blocks that sequential reads request early.
    pub(crate) early_requests: Arc<Semaphore>,
}

impl Client {
    /// Returns a builder for a client with custom settings. Finish it with [`ClientBuilder::connect`].
    pub fn builder() -> ClientBuilder {
        ClientBuilder::default()
    }

    /// Connects with default settings to `HOST:PORT[,HOST:PORT...]`. Cancel-safe.
    ///
    /// # Errors
    /// Fails in the same cases as [`ClientBuilder::connect`].
    pub async fn connect(namenodes: &str) -> Result<Self, ClientError> {
        Self::builder().namenodes(namenodes.split(',').map(str::trim)).connect().await
    }

    /// Waits up to `within` for running transfers to end and for cancelled ones to be cleaned up, and returns whether
    /// they did. Cancel-safe.
    ///
    /// Cleanup aborts unfinished writes at the namenode and removes temporary local files. Call this before the program
    /// exits. Otherwise, the path of an unfinished write stays reserved until the lease expires.
    pub async fn wait_for_cleanup(&self, within: Duration) -> bool {
        self.inner.spares.release();
        let unfinished = &self.inner.unfinished;
        unfinished.close();
        let settled = tokio::time::timeout(within, unfinished.wait()).await.is_ok();
        unfinished.reopen();
        settled
    }

    /// Returns the id of the connected cluster.
    pub fn cluster_id(&self) -> ClusterId {
        self.inner.hello.cluster
    }

    /// Returns this client's settings.
    pub fn config(&self) -> &ClientConfig {
        &self.inner.config
    }

    /// Returns the cluster's default block size for new files.
    pub fn default_block_bytes(&self) -> u64 {
        self.inner.hello.default_block_bytes
    }

    /// Returns the cluster's default replication factor for new files.
    pub fn default_replication(&self) -> u32 {
        self.inner.hello.default_replication
    }

    /// Returns the status of the file or directory at `path`. Cancel-safe.
    ///
    /// # Errors
    /// Fails with [`FsError::NotFound`](crate::FsError::NotFound) if the path does not exist.
    pub async fn stat(&self, path: impl AsRef<str>) -> Result<FileStatus, ClientError> {
        self.inner.metadata.stat(&parse(path.as_ref())?, None).await
    }

    /// Returns whether this client's user may read the file, or list the directory, at `path`. Cancel-safe.
    ///
    /// # Errors
    /// Fails in the same cases as [`stat`](Self::stat).
    pub async fn may_read(&self, path: impl AsRef<str>) -> Result<bool, ClientError> {
        self.may(path.as_ref(), Access::Read).await
    }

    /// Returns whether this client's user may write the file, or change the entries of the directory, at `path`.
    /// Cancel-safe.
    ///
    /// # Errors
    /// Fails in the same cases as [`stat`](Self::stat).
    pub async fn may_write(&self, path: impl AsRef<str>) -> Result<bool, ClientError> {
        self.may(path.as_ref(), Access::Write).await
    }

    async fn may(&self, path: &str, wanted: Access) -> Result<bool, ClientError> {
        match self.inner.metadata.stat(&parse(path)?, Some(wanted)).await {
            Ok(_) => Ok(true),
            Err(error) if matches!(error.refusal(), Some(FsError::AccessDenied { .. })) => {
                Ok(false)
            }
            Err(error) => Err(error),
        }
    }

    /// Returns the status of `path`, or `None` if it does not exist. Cancel-safe.
    ///
    /// # Errors
    /// Fails if the path is invalid or no namenode responds.
    pub async fn try_stat(&self, path: impl AsRef<str>) -> Result<Option<FileStatus>, ClientError> {
        match self.stat(path).await {
            Ok(status) => Ok(Some(status)),
            Err(error) if error.is_not_found() => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Returns the status of each of `paths` in order, with `None` for a missing path. It takes one round trip per 1000
    /// paths. Cancel-safe.
    ///
    /// # Errors
    /// Fails if a path is invalid or no namenode responds.
    pub async fn stat_many<S: AsRef<str>>(
        &self,
        paths: &[S],
    ) -> Result<Vec<Option<FileStatus>>, ClientError> {
        let paths: Vec<FsPath> =
            paths.iter().map(|path| parse(path.as_ref())).collect::<Result<_, _>>()?;
        self.inner.metadata.stat_many(&paths).await
    }

    /// Streams the entries of the directory at `path`, in byte order of their names. If the directory cannot be listed,
    /// the first item is the error.
    pub fn list(&self, path: impl AsRef<str>) -> ListStream {
        match parse(path.as_ref()) {
            Ok(path) => ListStream::new(Arc::clone(&self.inner.metadata), path),
            Err(error) => ListStream::failed(error),
        }
    }

    /// Streams the entries of the directory at `path` recursively, fetching them page by page. Errors are returned as
    /// items.
    pub fn walk(&self, path: impl AsRef<str>) -> WalkStream {
        WalkStream::new(Arc::clone(&self.inner.metadata), parse(path.as_ref()))
    }

    /// Returns one page of the directory at `path`: up to `entries_max` entries whose names sort after `start_after`,
    /// in byte order. Cancel-safe.
    ///
    /// The page size is limited to 1000, and 0 selects that limit. `start_after` need not be an existing name. Use this
    /// for pagination, and [`list`](Self::list) to read a whole directory.
    ///
    /// # Errors
    /// Fails if the path does not exist or is a file.
    pub async fn list_page(
        &self,
        path: impl AsRef<str>,
        start_after: &str,
        entries_max: u32,
    ) -> Result<ListPage, ClientError> {
        let (path, metadata) = (parse(path.as_ref())?, &self.inner.metadata);
        let trace = metadata.new_trace();
        metadata.list(&path, start_after.to_owned(), entries_max, &trace).await
    }

    /// Creates a directory, and returns whether it was newly created. With `parents`, missing parent directories are
    /// created too, and an existing directory is not an error.
    ///
    /// If the future is dropped, the directory may or may not have been created. With `parents`, the call is
    /// idempotent.
    ///
    /// # Errors
    /// Fails if the path is a file. Without `parents`, it also fails if the directory exists or its parent does not.
    pub async fn mkdir(&self, path: impl AsRef<str>, parents: bool) -> Result<bool, ClientError> {
        self.inner.metadata.mkdir(&parse(path.as_ref())?, parents).await
    }

    /// Like [`mkdir`](Self::mkdir), but each new directory gets `permissions` minus the umask.
    ///
    /// # Errors
    /// As [`mkdir`](Self::mkdir).
    pub async fn mkdir_with(
        &self,
        path: impl AsRef<str>,
        parents: bool,
        permissions: Permissions,
    ) -> Result<bool, ClientError> {
        let permissions = permissions.mode().with_umask(self.inner.config.umask);
        self.inner.metadata.mkdir_with(&parse(path.as_ref())?, parents, permissions).await
    }

    /// Atomically renames a file or directory. With `replace`, a file or empty directory at `to` is replaced.
    ///
    /// If the future is dropped, the rename may or may not have happened. If it has, repeating the call fails because
    /// `from` no longer exists.
    ///
    /// # Errors
    /// Fails if `from` does not exist, `to` exists and cannot be replaced, or a directory would be moved into itself.
    pub async fn rename(
        &self,
        from: impl AsRef<str>,
        to: impl AsRef<str>,
        replace: bool,
    ) -> Result<(), ClientError> {
        let (from, to) = (parse(from.as_ref())?, parse(to.as_ref())?);
        self.inner.metadata.rename(&from, &to, replace, None).await
    }

    /// Atomically deletes a file or directory. With `recursive`, a directory is deleted with all its contents.
    ///
    /// If the future is dropped, the deletion may or may not have happened. If it has, repeating the call either fails
    /// or deletes a new file or directory at the same path.
    ///
    /// # Errors
    /// Fails if the path does not exist or, without `recursive`, is a non-empty directory.
    pub async fn delete(&self, path: impl AsRef<str>, recursive: bool) -> Result<(), ClientError> {
        self.inner.metadata.delete(&parse(path.as_ref())?, recursive).await
    }

    /// Sets the replication factor of a file and returns the previous one. The cluster adds or removes replicas in the
    /// background.
    ///
    /// The call is idempotent: repeat it if the future was dropped.
    ///
    /// # Errors
    /// Fails if the path does not exist or is a directory, or if the replication factor is out of range.
    pub async fn set_replication(
        &self,
        path: impl AsRef<str>,
        replication: u32,
    ) -> Result<u32, ClientError> {
        self.inner.metadata.set_replication(&parse(path.as_ref())?, replication).await
    }

    /// Sets the modification time, in milliseconds since the Unix epoch.
    ///
    /// The call is idempotent: repeat it if the future was dropped.
    ///
    /// # Errors
    /// Fails if the path does not exist.
    pub async fn set_modified(
        &self,
        path: impl AsRef<str>,
        modified_ms: u64,
    ) -> Result<(), ClientError> {
        self.inner.metadata.set_modified(&parse(path.as_ref())?, modified_ms).await
    }

    /// Sets the permission bits of a file or directory. Only its owner and superusers may do so.
    ///
    /// The call is idempotent: repeat it if the future was dropped.
    ///
    /// # Errors
    /// Fails if the path does not exist, or the caller is neither its owner nor a superuser.
    pub async fn set_permissions(
        &self,
        path: impl AsRef<str>,
        permissions: Permissions,
    ) -> Result<(), ClientError> {
        let path = parse(path.as_ref())?;
        let attributes = Attributes { permissions: Some(permissions), ..Attributes::default() };
        self.inner.metadata.set_attributes(&path, attributes).await
    }

    /// Changes the owner or group of a file or directory, or both. A superuser may set either. The owner may set the
    /// group to one of their own groups.
    ///
    /// The call is idempotent: repeat it if the future was dropped.
    ///
    /// # Errors
    /// Fails if the path does not exist, a name is invalid, or the caller may not make this change.
    pub async fn set_owner(
        &self,
        path: impl AsRef<str>,
        owner: Option<&str>,
        group: Option<&str>,
    ) -> Result<(), ClientError> {
        for (option, name) in [("owner", owner), ("group", group)] {
            let refuse =
                |bad: BadAccount| ClientError::InvalidOption { option, why: bad.to_string() };
            name.map(check_account).transpose().map_err(refuse)?;
        }
        let (owner, group) = (owner.unwrap_or_default(), group.unwrap_or_default());
        let path = parse(path.as_ref())?;
        let attributes = Attributes { owner, group, ..Attributes::default() };
        self.inner.metadata.set_attributes(&path, attributes).await
    }

    /// Sets the access time, in milliseconds since the Unix epoch, which must not be 0. Only the owner and superusers
    /// may do so.
    ///
    /// The call is idempotent: repeat it if the future was dropped.
    ///
    /// # Errors
    /// Fails if the path does not exist, or the caller is neither its owner nor a superuser.
    pub async fn set_accessed(
        &self,
        path: impl AsRef<str>,
        accessed_ms: u64,
    ) -> Result<(), ClientError> {
        let attributes = Attributes { accessed_ms, ..Attributes::default() };
        self.inner.metadata.set_attributes(&parse(path.as_ref())?, attributes).await
    }

    pub(crate) fn inner(&self) -> &Arc<Inner> {
        &self.inner
    }

    /// Returns a builder for a new file at `path`. Set its options, then call [`CreateOptions::open`].
    pub fn create(&self, path: impl AsRef<str>) -> CreateOptions {
        CreateOptions::new(self.clone(), path.as_ref().to_owned())
    }

    /// Returns a builder for appending to the file at `path`. Call [`AppendOptions::open`] to start writing.
    pub fn append(&self, path: impl AsRef<str>) -> AppendOptions {
        AppendOptions::new(self.clone(), path.as_ref().to_owned())
    }

    /// Atomically truncates the file at `path` to `length` bytes. Readers see the old content until this completes. At
    /// most part of one block is copied.
    ///
    /// If the future is dropped, the file may or may not have been truncated.
    ///
    /// # Errors
    /// Fails if the path does not exist, is a directory, is shorter than `length`, or is being written by another
    /// client. Also fails if no datanode can read or write the block that contains the new end.
    pub async fn truncate(
        &self,
        path: impl AsRef<str>,
        length: u64,
    ) -> Result<WriteReport, ClientError> {
        crate::write::append::truncate(&self.inner, parse(path.as_ref())?, length).await
    }

    /// Opens a file for reading. Cancel-safe.
    ///
    /// # Errors
    /// Fails if the path does not exist or is a directory.
    pub async fn open(&self, path: impl AsRef<str>) -> Result<FileReader, ClientError> {
        let path = parse(path.as_ref())?;
        Ok(FileReader::new(OpenFile::open(&self.inner, path).await?))
    }

    /// For gateways: like [`open`](Self::open), but the file stays readable for a few seconds even if it is replaced or
    /// deleted. [`FileReader::keep_held`] extends that time.
    #[doc(hidden)]
    pub async fn open_held(&self, path: impl AsRef<str>) -> Result<FileReader, ClientError> {
        let path = parse(path.as_ref())?;
        Ok(FileReader::new(OpenFile::open_held(&self.inner, path).await?))
    }

    /// Uploads the local file `source` to `target`. The target appears completely or not at all, and is
    /// [no more open](crate::WriteOptions::source_permissions) than the source.
    ///
    /// With [`resume`](PutOptions::resume), an interrupted upload is resumed. If that upload may still be running, the
    /// call fails with [`FsError::LeaseHeld`](crate::FsError::LeaseHeld), which states the maximum time until its lease
    /// expires.
    ///
    /// If the future is dropped, the write is aborted in the background. Only if the file was already being completed
    /// may it still become visible, with its whole content.
    ///
    /// # Errors
    /// Fails if the source cannot be read or changes during the upload, the namenode refuses the write, or no datanodes
    /// accept the blocks.
    pub async fn put_file(
        &self,
        source: &Path,
        target: impl AsRef<str>,
        options: PutOptions,
    ) -> Result<WriteReport, ClientError> {
        crate::write::put::put_file(&self.inner, source, parse(target.as_ref())?, options).await
    }

    /// Copies the file `source`, as it was at the start of the call, to `target`. The target appears completely or not
    /// at all.
    ///
    /// The datanodes that hold the source's blocks create the new blocks. No data passes through this client, and full
    /// blocks are not even read.
    ///
    /// If the future is dropped, the write is aborted in the background. Only if the file was already being completed
    /// may it still become visible, with its whole content.
    ///
    /// # Errors
    /// Fails if the source does not exist or is truncated or replaced during the copy, the namenode refuses the write,
    /// or no datanode can create a block.
    pub async fn copy(
        &self,
        source: impl AsRef<str>,
        target: impl AsRef<str>,
        options: CopyOptions,
    ) -> Result<WriteReport, ClientError> {
        let (source, target) = (parse(source.as_ref())?, parse(target.as_ref())?);
        crate::compose::copy::copy(&self.inner, source, target, options, true).await
    }

    /// Like [`copy`](Self::copy), but the copy does not keep the owner and the permissions of a file that it replaces.
    /// Use it before [`copy_attributes`](Self::copy_attributes).
    ///
    /// # Errors
    /// As [`copy`](Self::copy).
    pub async fn copy_as_new(
        &self,
        source: impl AsRef<str>,
        target: impl AsRef<str>,
        options: CopyOptions,
    ) -> Result<WriteReport, ClientError> {
        let source = parse(source.as_ref())?;
        crate::compose::copy::copy(&self.inner, source, parse(target.as_ref())?, options, false)
            .await
    }

    /// Atomically appends the files `sources` to `target` and deletes them. Until the final step, all of the files are
    /// unchanged.
    ///
    /// The datanodes join the files, so no data passes through this client. Of the existing blocks of `target`, only
    /// the last is rewritten.
    ///
    /// Just before the final step, the group and others lose their rights on `target` if they cannot read every source.
    /// The call fails if that is necessary and the user may not change its permissions.
    ///
    /// If the future is dropped before the final step, nothing changes. If it is dropped during that step, the outcome
    /// is unknown.
    ///
    /// # Errors
    /// Fails if any of the files is missing, is a directory, is named twice, is being written or changes meanwhile.
    /// Also fails if there are more than 1000 sources, or no datanode can create a block.
    pub async fn concat<S: AsRef<str>>(
        &self,
        target: impl AsRef<str>,
        sources: &[S],
        options: ConcatOptions,
    ) -> Result<WriteReport, ClientError> {
        let sources = sources.iter().map(|path| parse(path.as_ref())).collect::<Result<_, _>>()?;
        crate::compose::concat::concat(&self.inner, parse(target.as_ref())?, sources, options).await
    }

    /// Downloads `source` to the local file `target`. The target appears completely or not at all, because the data
    /// goes to a temporary file next to it. Local links are followed, unless `doldam get` or `sync` created them.
    ///
    /// The target is no more open than the source. A replaced file keeps its permissions, except for the group or
    /// others if they cannot read the source.
    ///
    /// If the future is dropped, the temporary file is removed, unless [`resume`](GetOptions::resume) keeps it.
    ///
    /// # Errors
    /// Fails if the source cannot be read or the local file cannot be written.
    pub async fn get_file(
        &self,
        source: impl AsRef<str>,
        target: &Path,
        options: GetOptions,
    ) -> Result<ReadReport, ClientError> {
        crate::read::get::get_file(&self.inner, parse(source.as_ref())?, target, options).await
    }

    /// Returns the client for namenode calls.
    pub(crate) fn metadata(&self) -> &Metadata {
        &self.inner.metadata
    }

    /// Returns a report on the cluster and its datanodes. Cancel-safe.
    ///
    /// # Errors
    /// Fails if no namenode responds.
    pub async fn report(&self) -> Result<ClusterReport, ClientError> {
        self.inner.metadata.report().await
    }

    /// Streams the health of every file at or under `path` or, with `only_findings`, of only the files with problems.
    /// The walk resumes after a failover. Errors are returned as items.
    pub fn fsck(&self, path: impl AsRef<str>, only_findings: bool) -> FsckStream {
        match parse(path.as_ref()) {
            Ok(path) => FsckStream::new(Arc::clone(&self.inner.metadata), path, only_findings),
            Err(error) => FsckStream::failed(error),
        }
    }
}

/// Parses a path, so that an invalid one is rejected before any request is sent.
pub(crate) fn parse(path: &str) -> Result<FsPath, ClientError> {
    FsPath::parse(path).map_err(|source| ClientError::InvalidPath { path: path.to_owned(), source })
}
