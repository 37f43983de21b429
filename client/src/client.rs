//! The client: one cluster, and every operation on it.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use doldam_proto::FsError;
use doldam_proto::account::{BadAccount, check_account};
use doldam_proto::file::FileStatus;
use doldam_proto::id::ClusterId;
use doldam_proto::path::FsPath;
use doldam_proto::permissions::{Access, Permissions};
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
use crate::write::writer::WriteReport;

/// A connection to a cluster. Cheap to clone; clones share everything.
///
/// Metadata operations are tried again for [`operation_timeout`](ClientConfig::operation_timeout), each applied at
/// most once. All that only ask are cancel-safe. If the future of one that changes something is dropped half-way, the
/// change is made whole or not at all, and which of the two is open.
#[derive(Debug, Clone)]
pub struct Client {
    pub(crate) inner: Arc<Inner>,
}

/// What all clones of a client, its readers and its writers share.
#[derive(Debug, Clone)]
pub(crate) struct Inner {
    pub(crate) config: ClientConfig,
    pub(crate) metadata: Arc<Metadata>,
    pub(crate) streams: Streams,
    /// What was seen of datanodes that were read from.
    pub(crate) choice: Arc<ReplicaChoice>,
    pub(crate) hello: Hello,
    /// Writes and local copies that would leave something behind if the process ended now.
    pub(crate) unfinished: TaskTracker,
}

impl Client {
    /// Settings, then [`ClientBuilder::connect`].
    pub fn builder() -> ClientBuilder {
        ClientBuilder::default()
    }

    /// Connects with default settings to `HOST:PORT[,HOST:PORT...]`. Cancel-safe.
    ///
    /// # Errors
    /// As [`ClientBuilder::connect`].
    pub async fn connect(namenodes: &str) -> Result<Self, ClientError> {
        Self::builder().namenodes(namenodes.split(',').map(str::trim)).connect().await
    }

    /// Waits until everything that was dropped half-way is cleaned up: writes are abandoned at the namenode,
    /// local copies removed. Transfers that still run count as well. Returns whether that was so in time.
    ///
    /// For a program that is about to end: without it the cluster keeps an unfinished write's path reserved until
    /// the lease runs out. Cancel-safe.
    pub async fn wait_for_cleanup(&self, within: Duration) -> bool {
        let unfinished = &self.inner.unfinished;
        unfinished.close();
        let settled = tokio::time::timeout(within, unfinished.wait()).await.is_ok();
        unfinished.reopen();
        settled
    }

    /// The former name of [`wait_for_cleanup`](Self::wait_for_cleanup).
    #[deprecated(note = "renamed to `wait_for_cleanup`")]
    pub async fn settle(&self, within: Duration) -> bool {
        self.wait_for_cleanup(within).await
    }

    /// The cluster.
    pub fn cluster_id(&self) -> ClusterId {
        self.inner.hello.cluster
    }

    /// The settings.
    pub fn config(&self) -> &ClientConfig {
        &self.inner.config
    }

    /// Block size of a file whose creator does not choose one.
    pub fn default_block_bytes(&self) -> u64 {
        self.inner.hello.default_block_bytes
    }

    /// Replicas of a file whose creator does not choose.
    pub fn default_replication(&self) -> u32 {
        self.inner.hello.default_replication
    }

    /// What is at `path`. Cancel-safe.
    ///
    /// # Errors
    /// [`FsError::NotFound`](crate::FsError::NotFound) if nothing is.
    pub async fn stat(&self, path: impl AsRef<str>) -> Result<FileStatus, ClientError> {
        self.inner.metadata.stat(&parse(path.as_ref())?, None).await
    }

    /// Whether this client's user may read what is at `path`: the bytes of a file, the names in a directory.
    /// Cancel-safe.
    ///
    /// # Errors
    /// As [`stat`](Self::stat).
    pub async fn may_read(&self, path: impl AsRef<str>) -> Result<bool, ClientError> {
        self.may(path.as_ref(), Access::Read).await
    }

    /// Whether this client's user may change what is at `path`: the bytes of a file, the names in a directory.
    /// Cancel-safe.
    ///
    /// # Errors
    /// As [`stat`](Self::stat).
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

    /// What is at `path`, if anything is. Cancel-safe.
    ///
    /// # Errors
    /// If the path is invalid or no namenode answers.
    pub async fn try_stat(&self, path: impl AsRef<str>) -> Result<Option<FileStatus>, ClientError> {
        match self.stat(path).await {
            Ok(status) => Ok(Some(status)),
            Err(error) if error.is_not_found() => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// What is at each of `paths`, in order, with one round trip per thousand. Cancel-safe.
    ///
    /// # Errors
    /// If a path is invalid or no namenode answers.
    pub async fn stat_many<S: AsRef<str>>(
        &self,
        paths: &[S],
    ) -> Result<Vec<Option<FileStatus>>, ClientError> {
        let paths: Vec<FsPath> =
            paths.iter().map(|path| parse(path.as_ref())).collect::<Result<_, _>>()?;
        self.inner.metadata.stat_many(&paths).await
    }

    /// The entries of the directory at `path`, in byte order; errors arrive as the first item.
    pub fn list(&self, path: impl AsRef<str>) -> ListStream {
        match parse(path.as_ref()) {
            Ok(path) => ListStream::new(Arc::clone(&self.inner.metadata), path),
            Err(error) => ListStream::failed(error),
        }
    }

    /// Everything below the directory at `path`, page by page; errors arrive as items.
    pub fn walk(&self, path: impl AsRef<str>) -> WalkStream {
        WalkStream::new(Arc::clone(&self.inner.metadata), parse(path.as_ref()))
    }

    /// At most `entries_max` entries of the directory at `path` (1000 at most, and by 0), in byte order: those whose
    /// names come after `start_after`, which need not be there any more. For who shows a part at a time; see
    /// [`list`](Self::list). Cancel-safe.
    ///
    /// # Errors
    /// If nothing or a file is there.
    pub async fn list_page(
        &self,
        path: impl AsRef<str>,
        start_after: &str,
        entries_max: u32,
    ) -> Result<ListPage, ClientError> {
        let (path, metadata) = (parse(path.as_ref())?, &self.inner.metadata);
        let trace = metadata.new_trace();
        let page = metadata.list(&path, start_after.to_owned(), entries_max, &trace).await?;
        Ok(ListPage { entries: page.entries, more: page.more })
    }

    /// Makes a directory; tells whether it was made. With `parents` missing directories above it are made, and an
    /// existing one is no error.
    ///
    /// If the future is dropped half-way, it is open whether it was made; with `parents` doing it again does no harm.
    ///
    /// # Errors
    /// If something else is there, or the parent is missing.
    pub async fn mkdir(&self, path: impl AsRef<str>, parents: bool) -> Result<bool, ClientError> {
        self.inner.metadata.mkdir(&parse(path.as_ref())?, parents).await
    }

    /// Renames a file or directory, in one step. With `replace` a file, or an empty directory, at `to` is replaced.
    ///
    /// If the future is dropped half-way, it is open whether this was done. If it was, nothing is at `from` any more,
    /// and doing it again fails.
    ///
    /// # Errors
    /// If `from` is missing, `to` exists, or a directory would end up inside itself.
    pub async fn rename(
        &self,
        from: impl AsRef<str>,
        to: impl AsRef<str>,
        replace: bool,
    ) -> Result<(), ClientError> {
        let (from, to) = (parse(from.as_ref())?, parse(to.as_ref())?);
        self.inner.metadata.rename(&from, &to, replace).await
    }

    /// Deletes a file or directory, with `recursive` everything below it, in one step.
    ///
    /// If the future is dropped half-way, it is open whether this was done. If it was, doing it again fails, or deletes
    /// what somebody has put there since.
    ///
    /// # Errors
    /// If nothing is there, or a directory is not empty.
    pub async fn delete(&self, path: impl AsRef<str>, recursive: bool) -> Result<(), ClientError> {
        self.inner.metadata.delete(&parse(path.as_ref())?, recursive).await
    }

    /// Asks for another number of replicas of a file; returns the previous one. The cluster then adds or trims.
    ///
    /// If the future is dropped half-way, it is open whether this was done; doing it again does no harm.
    ///
    /// # Errors
    /// If nothing or a directory is there, or the number is out of range.
    pub async fn set_replication(
        &self,
        path: impl AsRef<str>,
        replication: u32,
    ) -> Result<u32, ClientError> {
        self.inner.metadata.set_replication(&parse(path.as_ref())?, replication).await
    }

    /// Sets the time of last change, in milliseconds since the Unix epoch.
    ///
    /// If the future is dropped half-way, it is open whether this was done; doing it again does no harm.
    ///
    /// # Errors
    /// If nothing is there.
    pub async fn set_modified(
        &self,
        path: impl AsRef<str>,
        modified_ms: u64,
    ) -> Result<(), ClientError> {
        self.inner.metadata.set_modified(&parse(path.as_ref())?, modified_ms).await
    }

    /// Sets what may be done with a file or directory, and by whom. Its owner may, and superusers.
    ///
    /// If the future is dropped half-way, it is open whether this was done; doing it again does no harm.
    ///
    /// # Errors
    /// If nothing is there, or it is not yours.
    pub async fn set_permissions(
        &self,
        path: impl AsRef<str>,
        permissions: Permissions,
    ) -> Result<(), ClientError> {
        let path = parse(path.as_ref())?;
        let attributes = Attributes { permissions: Some(permissions), ..Attributes::default() };
        self.inner.metadata.set_attributes(&path, attributes).await
    }

    /// Gives a file or directory to another owner, another group or both. A superuser may, and its owner may choose
    /// among the groups that they are in.
    ///
    /// If the future is dropped half-way, it is open whether this was done; doing it again does no harm.
    ///
    /// # Errors
    /// If nothing is there, a name is none, or it is not yours to give.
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

    /// Sets the time of the last read, in milliseconds since the Unix epoch; not 0. Its owner may, and superusers.
    ///
    /// If the future is dropped half-way, it is open whether this was done; doing it again does no harm.
    ///
    /// # Errors
    /// If nothing is there, or it is not yours.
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

    /// A new file at `path`: choose its options, then [`CreateOptions::open`].
    pub fn create(&self, path: impl AsRef<str>) -> CreateOptions {
        CreateOptions::new(self.clone(), path.as_ref().to_owned())
    }

    /// A file to be written on behind its end: see [`AppendOptions::open`].
    pub fn append(&self, path: impl AsRef<str>) -> AppendOptions {
        AppendOptions::new(self.clone(), path.as_ref().to_owned())
    }

    /// Cuts the file at `path` to its first `length` bytes, in one step: readers see it as it was until this is done.
    /// Nothing is copied but a part of one block.
    ///
    /// If the future is dropped half-way, it is open whether the file is cut.
    ///
    /// # Errors
    /// If nothing, a directory or a shorter file is there, another client writes it, or no datanode can give or take
    /// the block that is cut.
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
    /// If nothing or a directory is there.
    pub async fn open(&self, path: impl AsRef<str>) -> Result<FileReader, ClientError> {
        let path = parse(path.as_ref())?;
        Ok(FileReader::new(OpenFile::open(&self.inner, path).await?))
    }

    /// Stores the local file `source` at `target`, whole or not at all.
    ///
    /// With [`resume`](PutOptions::resume) an earlier put that broke off is gone on with. If that may still be under
    /// way the error is [`FsError::LeaseHeld`](crate::FsError::LeaseHeld), which says for how long at most.
    ///
    /// If the future is dropped half-way the write is given up in the background; only if that happens while the
    /// file is being completed it is open whether it becomes visible, whole.
    ///
    /// # Errors
    /// If the source cannot be read or changes meanwhile, the namenode refuses, or no datanodes take the blocks.
    pub async fn put_file(
        &self,
        source: &Path,
        target: impl AsRef<str>,
        options: PutOptions,
    ) -> Result<WriteReport, ClientError> {
        crate::write::put::put_file(&self.inner, source, parse(target.as_ref())?, options).await
    }

    /// Copies the file `source` to `target`, whole or not at all, as it was when this began. The datanodes that have
    /// its blocks make those of the copy: no byte comes here, and of full blocks none is even read.
    ///
    /// If the future is dropped half-way the write is given up in the background; only if that happens while the
    /// file is being completed it is open whether it becomes visible, whole.
    ///
    /// # Errors
    /// If there is no such file, it is cut or replaced meanwhile, the namenode refuses, or no datanode can make a
    /// block.
    pub async fn copy(
        &self,
        source: impl AsRef<str>,
        target: impl AsRef<str>,
        options: CopyOptions,
    ) -> Result<WriteReport, ClientError> {
        let (source, target) = (parse(source.as_ref())?, parse(target.as_ref())?);
        crate::compose::copy::copy(&self.inner, source, target, options).await
    }

    /// Appends the files `sources` to `target` and deletes them, in one step: until then every file is what it was. The
    /// datanodes join them; no byte comes here, and of `target` only its last block is made anew.
    ///
    /// If the future is dropped half-way, nothing has changed, unless that was during the last step: then it is open.
    ///
    /// # Errors
    /// If one of them is missing, a directory, named twice or being written, is changed meanwhile, there are more than
    /// a thousand sources, or no datanode can make a block.
    pub async fn concat<S: AsRef<str>>(
        &self,
        target: impl AsRef<str>,
        sources: &[S],
        options: ConcatOptions,
    ) -> Result<WriteReport, ClientError> {
        let sources = sources.iter().map(|path| parse(path.as_ref())).collect::<Result<_, _>>()?;
        crate::compose::concat::concat(&self.inner, parse(target.as_ref())?, sources, options).await
    }

    /// Fetches `source` into the local file `target`, whole or not at all: the bytes go to a temporary file beside
    /// it. If the future is dropped half-way, that is removed, or with [`resume`](GetOptions::resume) kept.
    ///
    /// # Errors
    /// If it cannot be read or the local file not be written.
    pub async fn get_file(
        &self,
        source: impl AsRef<str>,
        target: &Path,
        options: GetOptions,
    ) -> Result<ReadReport, ClientError> {
        crate::read::get::get_file(&self.inner, parse(source.as_ref())?, target, options).await
    }

    /// The namenode's side.
    pub(crate) fn metadata(&self) -> &Metadata {
        &self.inner.metadata
    }

    /// The state of the cluster. Cancel-safe.
    ///
    /// # Errors
    /// If no namenode answers.
    pub async fn report(&self) -> Result<ClusterReport, ClientError> {
        self.inner.metadata.report().await
    }

    /// The health of every file at and below `path`, or only of those with findings; errors arrive as items.
    pub fn fsck(&self, path: impl AsRef<str>, only_findings: bool) -> FsckStream {
        match parse(path.as_ref()) {
            Ok(path) => FsckStream::new(Arc::clone(&self.inner.metadata), path, only_findings),
            Err(error) => FsckStream::failed(error),
        }
    }
}

/// Checks a path before anything is sent.
pub(crate) fn parse(path: &str) -> Result<FsPath, ClientError> {
    FsPath::parse(path).map_err(|source| ClientError::InvalidPath { path: path.to_owned(), source })
}
