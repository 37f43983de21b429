//! A mirrored directory in a real cluster.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;

use bytes::BytesMut;
use doldam_client::{
    Acl, AclChange, BandwidthLimit, BlockHealth, Client, ClientError, CopyOptions, EntryChange,
    FileDigest, FileReader, FileStatus, FileWriter, FsError, FsPath, FullEntry, NodeState,
    Permissions, Reservation, WriteReport, XattrMode,
};
use doldam_proto::limits::{BLOCK_BYTES_MIN, GROUP_BYTES};
use doldam_proto::wire::EntryRelink;
use doldam_runtime::user::system_user;
use futures::stream::{self, LocalBoxStream};
use futures::{StreamExt, TryStreamExt};

use super::engine::entry::{Attributes, Content, Edit, Node, Size};
use super::engine::exclusions::LOCK;
use super::site::{Change, Outcome, Page, Relink, Site};
use crate::error::CommandError;
use crate::output::progress::Advance;
use crate::transfer::resume::LeaseWait;

/// A copy is synced after each block, but within these limits. An interrupted copy resumes from there.
const CHECKPOINT_BYTES_MIN: u64 = 1 << 20;
const CHECKPOINT_BYTES_MAX: u64 = 128 << 20;
/// The most changed bytes of one file that wait in the temporary directory.
const STAGED_BYTES_MAX: u64 = 32 << 20;

/// A bandwidth limit, and the size of the reads under it.
#[derive(Debug, Clone)]
pub(super) struct Throttle {
    pub(super) limit: BandwidthLimit,
    read_bytes: u64,
    /// How many small files may wait for the limit, without delaying a stream by more than a second.
    pub(super) files_max: usize,
}

impl Throttle {
    pub(super) fn new(bytes_per_sec: u64) -> Option<Self> {
        let read_bytes = (bytes_per_sec / 8).clamp(1, 4 << 20).next_multiple_of(GROUP_BYTES);
        let files_max = (bytes_per_sec / BLOCK_BYTES_MIN).max(1) as usize;
        Some(Self { limit: BandwidthLimit::new(bytes_per_sec)?, read_bytes, files_max })
    }
}

#[derive(Clone)]
pub(super) struct ClusterSite {
    pub(super) client: Client,
    pub(super) namenodes: String,
    pub(super) root: FsPath,
    pub(super) throttle: Option<Throttle>,
    pub(super) lease_wait: Rc<LeaseWait>,
    /// Is told the bytes that are stored.
    pub(super) advance: Advance,
    /// The files that were stored with too few replicas since the last warning.
    pub(super) under_replicated: Cell<u64>,
}

impl ClusterSite {
    fn absolute(&self, path: &str) -> String {
        if self.root.is_root() && !path.is_empty() {
            path.to_owned()
        } else {
            format!("{}{path}", self.root)
        }
    }

    fn failed(
        &self,
        action: &'static str,
        path: &str,
    ) -> impl FnOnce(ClientError) -> CommandError + use<> {
        CommandError::cluster(action, self.describe(path))
    }

    pub(super) fn user(&self) -> String {
        self.client.config().user.clone().unwrap_or_else(system_user)
    }

    /// Returns the site of another directory in the same cluster.
    pub(super) fn at(&self, root: FsPath) -> Self {
        Self { root, ..self.clone() }
    }

    /// Checks that the user is a superuser, and that the cluster tracks changes of attributes.
    pub(super) async fn check_access(&self) -> Outcome {
        self.client.full_entries("/", "", 1).await.map(drop).map_err(self.failed("mirror", ""))
    }

    /// Returns what identifies the directory, even if it is renamed or its cluster gets other addresses.
    pub(super) async fn identity(&self) -> Outcome<String> {
        let page =
            self.client.list_page(&self.root, "", 1).await.map_err(self.failed("list", ""))?;
        Ok(format!("{} {}", self.client.cluster_id(), page.directory.0))
    }

    /// Keeps other mirrors out until the result is dropped.
    pub(super) async fn lock(&self) -> Outcome<Reservation> {
        let path = self.absolute(&format!("/{LOCK}"));
        let reserved =
            self.lease_wait.retry_until_lease_expires(|| self.client.reserve(&path)).await;
        reserved.map_err(|error| match error.refusal() {
            Some(FsError::LeaseHeld { holder, .. }) => CommandError::Unmet {
                what: format!("{holder} is already mirroring to {}", self.describe("")),
                next_step: "stop that mirror, or let it finish".to_owned(),
            },
            Some(FsError::IsADirectory { .. }) => CommandError::request(
                format!(
                    "{} is a directory, but the mirror needs that name for its lock",
                    self.describe(&format!("/{LOCK}"))
                ),
                "rename or delete it",
            ),
            _ => self.failed("lock", "")(error),
        })
    }

    fn node(&self, path: &str, full: FullEntry) -> Outcome<(String, Node)> {
        let FullEntry { mut status, acl, xattrs } = full;
        let content = match (status.link_target.take(), status.digest) {
            (Some(text), _) => Content::Link(text),
            (None, Some(digest)) => Content::File { length: status.length, digest },
            (None, None) if status.is_dir() => Content::Directory,
            (None, None) => {
                let what = format!("the namenode withheld a digest at {}", self.describe(path));
                return Err(CommandError::request(what, "run the mirror as a superuser"));
            }
        };
        let size = match status.below {
            _ if content != Content::Directory => Size { files: 1, bytes: status.length },
            Some(below) => Size { files: below.files, bytes: below.bytes },
            None => Size::default(),
        };
        let FileStatus { path: name, owner, group, modified_ms, .. } = status;
        let attributes =
            Attributes { owner, group, mode: status.permissions.bits(), modified_ms, acl, xattrs };
        Ok((
            name,
            Node {
                inode: status.inode.0,
                content,
                attributes,
                marker: status.changed_below,
                is_open: status.being_written,
                size,
            },
        ))
    }

    async fn full_entry(&self, path: &str) -> Result<FullEntry, ClientError> {
        let (status, xattrs) = futures::join!(self.client.stat(path), self.client.xattrs(path));
        let status = status?;
        let acl = self.client.acl_of(path, &status).await?.extension().cloned().collect();
        Ok(FullEntry { status, acl, xattrs: xattrs? })
    }

    async fn edit(&self, path: &str, edit: Edit<'_>) -> Result<(), ClientError> {
        let mode = |bits| Permissions::new(bits).expect("the bits are those of a status");
        let mut change = EntryChange::default();
        match edit {
            Edit::RemoveXattr(name) => return self.client.remove_xattr(path, name).await,
            Edit::SetXattr(name, value) => {
                return self.client.set_xattr(path, name, value.clone(), XattrMode::Any).await;
            }
            Edit::Mode(bits) => change.permissions = Some(mode(bits)),
            Edit::Acl(entries, bits) => {
                let acl = Acl::from_parts(mode(bits), entries.iter().cloned());
                return self
                    .client
                    .change_acl(path, &AclChange::Replace(acl.entries().to_vec()))
                    .await;
            }
            Edit::Status(wanted) => {
                change.owner = Some(wanted.owner.clone());
                change.group = Some(wanted.group.clone());
                change.permissions = Some(mode(wanted.mode));
                change.modified_ms = Some(wanted.modified_ms);
            }
            Edit::Time(modified_ms) => change.modified_ms = Some(modified_ms),
        }
        self.client.change_entry(path, change).await.map(drop)
    }

    async fn private_directory(&self, path: &str) -> Result<(), ClientError> {
        match self.client.create_dir(path, Permissions::PRIVATE).await {
            Err(ClientError::Refused(FsError::AlreadyExists { .. })) => {
                let mut change = EntryChange::default();
                change.owner = Some(self.user());
                change.permissions = Some(Permissions::PRIVATE);
                self.client.change_entry(path, change).await.map(drop)
            }
            created => created.map(drop),
        }
    }

    /// Opens `path` after the bytes that it has, up to the length of `wanted`. Returns `None` if they are unusable.
    async fn writer(
        &self,
        path: &str,
        wanted: &FileStatus,
    ) -> Result<Option<FileWriter>, ClientError> {
        let Some(mut status) = self.client.try_stat(path).await? else {
            return self.client.create(path).block_bytes(wanted.block_bytes).open().await.map(Some);
        };
        if status.being_written {
            self.client.recover_lease(path, true).await?;
            status = self.client.stat(path).await?;
        }
        self.reopen(path, status.length, status.digest, wanted.length).await
    }

    /// Opens a file of `length` bytes at its end, or at the `wanted` length. Returns `None` if it is unusable.
    async fn reopen(
        &self,
        path: &str,
        length: u64,
        digest: Option<FileDigest>,
        wanted: u64,
    ) -> Result<Option<FileWriter>, ClientError> {
        let mut append = self.client.append(path).durable(true);
        if let Some(digest) = digest {
            append = append.expected_digest(digest);
        }
        match Box::pin(if length > wanted { append.truncate_to(wanted) } else { append }.open())
            .await
        {
            Err(error) if is_unusable(&error) => Ok(None),
            opened => opened.map(Some),
        }
    }

    /// Writes the rest of `file`, which is `from` of `source`, and syncs after every `checkpoint` bytes. Returns `None`
    /// if the bytes that the copy already has prevent that.
    async fn transfer(
        &self,
        writer: Result<Option<FileWriter>, ClientError>,
        source: &Self,
        from: &str,
        file: &FileReader,
        checkpoint: u64,
    ) -> Outcome<Option<u64>> {
        let unwritable = || source.failed("store the copy of", from);
        let mut writer = match writer {
            Ok(Some(writer)) => writer,
            Ok(None) => return Ok(None),
            Err(error) => return Err(unwritable()(error)),
        };
        let start = writer.length();
        let mut synced = start;
        let mut pieces = source.read(file, start..file.status().length);
        let written = async {
            while let Some(bytes) = pieces.try_next().await.map_err(source.failed("read", from))? {
                if writer.length() - synced >= checkpoint {
                    writer.sync().await.map_err(unwritable())?;
                    synced = writer.length();
                }
                writer.write_chunk(&bytes).await.map_err(unwritable())?;
                (self.advance)(bytes.len() as u64);
            }
            Ok(())
        };
        if let Err(error) = written.await {
            drop(writer.abandon().await); // Otherwise the next run recovers the lease.
            return Err(error);
        }
        self.note_replicas(&writer.close().await.map_err(unwritable())?);
        Ok(Some(file.status().length - start))
    }

    async fn overwrite_differences(
        &self,
        path: &str,
        source: &Self,
        file: &FileReader,
    ) -> Result<Option<u64>, ClientError> {
        let copy = self.client.open(path).await?;
        let ranges =
            if copy.status().being_written { None } else { file.differences(&copy).await? };
        let Some(ranges) = ranges else { return Ok(None) };
        let mut editor = self.client.edit(path).staging_limit(STAGED_BYTES_MAX).open().await?;
        for range in &ranges {
            let (mut at, mut pieces) = (range.start, source.read(file, range.clone()));
            while let Some(bytes) = pieces.try_next().await? {
                let length = bytes.len() as u64;
                editor.write_at(at, bytes).await?;
                (self.advance)(length);
                at += length;
            }
        }
        editor.commit().await?;
        Ok(Some(ranges.iter().map(|range| range.end - range.start).sum()))
    }

    fn note_replicas(&self, report: &WriteReport) {
        self.under_replicated.update(|count| count + u64::from(report.under_replicated_blocks > 0));
    }

    /// Under a limit, each piece is requested only when it is due. A stream would read ahead at full speed.
    fn read<'a>(
        &'a self,
        file: &'a FileReader,
        Range { start, end }: Range<u64>,
    ) -> LocalBoxStream<'a, Result<bytes::Bytes, ClientError>> {
        let Some(Throttle { limit, read_bytes, .. }) = &self.throttle else {
            return file.stream(start..end).boxed_local();
        };
        let piece = move |at: u64| async move {
            let range = at.max(start)..end.min(at + read_bytes);
            limit.wait(range.end - range.start).await;
            file.read_at(range.start, (range.end - range.start) as usize).await
        };
        let offsets = (start - start % GROUP_BYTES..end).step_by(*read_bytes as usize);
        stream::iter(offsets).map(piece).buffered(2).boxed_local()
    }
}

impl Site for ClusterSite {
    fn describe(&self, path: &str) -> String {
        format!("doldam://{}{}", self.namenodes, self.absolute(path))
    }

    async fn stat(&self, path: &str) -> Outcome<Option<Node>> {
        match Box::pin(self.full_entry(&self.absolute(path)))
            .await
            .map_err(self.failed("read", path))
        {
            Ok(full) => Ok(Some(self.node(path, full)?.1)),
            Err(error) if error.is_not_found() => Ok(None),
            Err(error) => Err(error),
        }
    }

    async fn list(&self, path: &str, after: &str) -> Outcome<Page> {
        let page = Box::pin(self.client.full_entries(&self.absolute(path), after, 0)).await;
        let (entries, more) = page.map_err(self.failed("list", path))?;
        Ok((entries.into_iter().map(|full| self.node(path, full)).collect::<Outcome<_>>()?, more))
    }

    async fn snapshots(&self) -> Outcome<Vec<String>> {
        let names = self.client.list(self.absolute("/.snapshot")).map_ok(|status| status.path);
        names.try_collect().await.map_err(self.failed("list the snapshots of", ""))
    }

    async fn change(&self, path: &str, change: Change<'_>) -> Outcome {
        let client = &self.client;
        let at = &self.absolute(path);
        let call = async {
            match change {
                Change::PrivateDirectory => ("create", self.private_directory(at).await),
                Change::Link(text) => {
                    ("create", client.symlink_replacing(text, at).await.map(drop))
                }
                Change::Delete => {
                    let deleted = client.delete(at, true).await;
                    (
                        "delete",
                        deleted.or_else(
                            |error| if error.is_not_found() { Ok(()) } else { Err(error) },
                        ),
                    )
                }
                Change::RecoverLease => ("close", client.recover_lease(at, true).await),
                Change::Edit(edit) => ("set the attributes of", self.edit(at, edit).await),
                Change::CreateSnapshot(name) => {
                    ("create a snapshot of", client.create_snapshot(at, name).await)
                }
                Change::RenameSnapshot(from, to) => {
                    ("rename a snapshot of", client.rename_snapshot(at, from, to).await)
                }
                Change::DeleteSnapshot(name) => {
                    ("delete a snapshot of", client.delete_snapshot(at, name).await)
                }
            }
        };
        let (action, result) = Box::pin(call).await;
        result.map_err(self.failed(action, path))
    }

    async fn copy_small(&self, path: &str, source: &Self, from: &str) -> Outcome<Option<Node>> {
        let file =
            source.client.open(source.absolute(from)).await.map_err(source.failed("read", from))?;
        let content: BytesMut = source
            .read(&file, 0..file.status().length)
            .try_collect()
            .await
            .map_err(source.failed("read", from))?;
        let copy = self.client.create(self.absolute(path)).block_bytes(file.status().block_bytes);
        let report = match copy.write(&content).await {
            Err(error)
                if matches!(
                    error.refusal(),
                    Some(FsError::AlreadyExists { .. } | FsError::LeaseHeld { .. })
                ) =>
            {
                return Ok(None);
            }
            written => written.map_err(source.failed("store the copy of", from))?,
        };
        (self.advance)(report.bytes);
        self.note_replicas(&report);
        if report.status.permissions.has_acl() {
            return self.stat(path).await;
        }
        let full = FullEntry { status: report.status, acl: Vec::new(), xattrs: BTreeMap::new() };
        Ok(Some(self.node(path, full)?.1))
    }

    async fn fill(&self, path: &str, source: &Self, from: &str) -> Outcome<Option<u64>> {
        let file =
            source.client.open(source.absolute(from)).await.map_err(source.failed("read", from))?;
        let at = self.absolute(path);
        let open = || Box::pin(self.writer(&at, file.status()));
        let writer = self.lease_wait.retry_until_lease_expires(open).await;
        let checkpoint =
            file.status().block_bytes.clamp(CHECKPOINT_BYTES_MIN, CHECKPOINT_BYTES_MAX);
        Box::pin(self.transfer(writer, source, from, &file, checkpoint)).await
    }

    async fn resize(
        &self,
        path: &str,
        current: &Node,
        source: &Self,
        from: &str,
    ) -> Outcome<Option<u64>> {
        let Content::File { length, digest } = current.content else { return Ok(None) };
        let file =
            source.client.open(source.absolute(from)).await.map_err(source.failed("read", from))?;
        let writer =
            self.reopen(&self.absolute(path), length, Some(digest), file.status().length).await;
        Box::pin(self.transfer(writer, source, from, &file, u64::MAX)).await
    }

    async fn patch(&self, path: &str, source: &Self, from: &str) -> Outcome<Option<u64>> {
        let file =
            source.client.open(source.absolute(from)).await.map_err(source.failed("read", from))?;
        match Box::pin(self.overwrite_differences(&self.absolute(path), source, &file)).await {
            // The whole file is then copied, which needs no local space, and reports an unreadable source.
            Err(error) if is_unusable(&error) || matches!(error, ClientError::Local { .. }) => {
                Ok(None)
            }
            patched => patched.map_err(source.failed("store the copy of", from)),
        }
    }

    async fn clone_file(&self, path: &str, from: &str) -> Outcome<bool> {
        let clone = || {
            Box::pin(self.client.copy_as_new(
                self.absolute(from),
                self.absolute(path),
                CopyOptions::default(),
            ))
        };
        match self.lease_wait.retry_until_lease_expires(clone).await {
            Ok(report) => {
                self.note_replicas(&report);
                Ok(true)
            }
            Err(error) if is_unusable(&error) => Ok(false),
            Err(error) => Err(self.failed("store the copy of", from)(error)),
        }
    }

    async fn relink(&self, path: &str, relink: Relink<'_>) -> Outcome<bool> {
        let Relink { from, aside, is_unmoved, closes } = relink;
        let aside = if aside.is_empty() { String::new() } else { self.absolute(aside) };
        let relink =
            EntryRelink { from: self.absolute(from), aside, is_unmoved, closes, rewinds: false };
        match Box::pin(self.client.relink(&self.absolute(path), relink)).await {
            Err(error) if error.is_not_found() => Ok(false),
            moved => moved.map_err(self.failed("move an entry to", path)),
        }
    }

    async fn rewind(&self, path: &str, from: &str) -> Outcome<bool> {
        let change = EntryRelink { from: self.absolute(from), rewinds: true, ..Default::default() };
        let rewound = Box::pin(self.client.relink(&self.absolute(path), change)).await;
        rewound.map_err(self.failed("undo the append to", path))
    }

    async fn only_grew(&self, old: &str, new: &str) -> Outcome<bool> {
        let truncations = async |path| {
            let file = Box::pin(self.client.open(self.absolute(path))).await;
            file.map(|file| file.truncations()).map_err(self.failed("read", path))
        };
        Ok(truncations(old).await? == truncations(new).await?)
    }

    async fn has_losses(&self) -> Outcome<bool> {
        let status =
            Box::pin(self.client.cluster_status()).await.map_err(self.failed("check", ""))?;
        // The count can lag behind a datanode that has just stopped responding.
        Ok(status.report.missing > 0 || awaits_datanodes(&status))
    }

    async fn awaits_datanodes(&self) -> Outcome<bool> {
        let status = Box::pin(self.client.cluster_status()).await;
        Ok(awaits_datanodes(&status.map_err(self.failed("check", ""))?))
    }

    fn lost_files<'a>(&'a self, path: &'a str) -> LocalBoxStream<'a, Outcome<String>> {
        let top = self.absolute(path);
        let length = top.trim_end_matches('/').len();
        let lost = self.client.fsck(top, true).try_filter_map(move |file| async move {
            Ok((file.health == BlockHealth::Missing).then(|| file.path[length..].to_owned()))
        });
        lost.map_err(move |error| self.failed("check", path)(error)).boxed_local()
    }
}

fn awaits_datanodes(status: &doldam_client::ClusterStatus) -> bool {
    let mut states = status.report.datanodes.iter().map(|datanode| datanode.node.state);
    status.incomplete || states.any(|state| state == NodeState::Suspect)
}

/// Whether `error` may be due to the present bytes of a file, so that a new copy could succeed.
fn is_unusable(error: &ClientError) -> bool {
    match error {
        _ if error.is_out_of_space() => false,
        ClientError::Earlier(cause) => is_unusable(cause),
        ClientError::BlockUnreadable { .. } | ClientError::BlockUnwritable { .. } => true,
        _ => matches!(
            error.refusal(),
            Some(FsError::NoDatanodes { .. } | FsError::BlockMismatch { .. })
        ),
    }
}
