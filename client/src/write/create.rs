//! The options for creating a file.

use doldam_proto::block::BlockBytes;
use doldam_proto::digest::FileDigest;
use doldam_proto::file::Durability;
use doldam_proto::id::InodeId;
use doldam_proto::limits::REPLICATION_MAX;
use doldam_proto::permissions::Permissions;
use doldam_proto::wire::{CannedAcl, CopySource, NewAccess, ObjectStart, SpareBlock};
use doldam_runtime::net::BoxFuture;

use crate::client::{Client, parse};
use crate::error::ClientError;
use crate::metadata::FirstBlock;
use crate::write::driver::OpenWrite;
use crate::write::small::{self, Begun};
use crate::write::writer::{FileWriter, FlushGuard, WriteReport};

/// The settings of a new file.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct WriteOptions {
    /// The replication factor, 1 to 16. `None` uses the cluster's default.
    pub replication: Option<u32>,
    /// The block size: a power of two from 64 KiB to 1 GiB. `None` uses the cluster's default.
    pub block_bytes: Option<u64>,
    /// How many replicas must be on stable storage before a write is acknowledged. Default all.
    pub durability: Durability,
    /// Whether to replace an existing file, atomically when the new one is complete. Default false.
    pub overwrite: bool,
    /// Whether to create missing parent directories, with 0777 minus the client's umask. Default false.
    pub parents: bool,
    /// The permission bits. `None` means 0666 minus the client's [`umask`](crate::ClientConfig::umask). If a file is
    /// replaced, `None` keeps its owner, group, permissions and ACL.
    pub permissions: Option<Permissions>,
    /// The permission bits of the file that is being copied, which matter only without `permissions`. A new file gets
    /// them instead of 0666. In a replaced file, the group and others lose their rights if they cannot read the source.
    /// [`Client::put_file`] fills this in. Default none.
    pub source_permissions: Option<Permissions>,
    /// Whether other clients may write the same path concurrently, in which case the last one to close wins. Default
    /// false: a second writer is refused.
    pub shared: bool,
    /// Replaces only a file with this digest. The write fails with
    /// [`FsError::FileChanged`](crate::FsError::FileChanged) if a different file is at the path when it completes.
    /// Default none.
    pub replaces: Option<FileDigest>,
}

impl WriteOptions {
    /// Returns the name of the file that a new file at `path` would overwrite, if the new one is to keep its
    /// permissions. Otherwise returns an empty string.
    pub(crate) fn replaced_name<'a>(&self, path: &'a doldam_proto::path::FsPath) -> &'a str {
        path.name().filter(|_| self.overwrite && self.permissions.is_none()).unwrap_or_default()
    }
}

/// What a `create` call creates.
#[derive(Clone, Copy)]
pub(crate) struct NewFile<'a> {
    pub(crate) options: &'a WriteOptions,
    /// The name of the file whose permissions it is to keep, or empty.
    pub(crate) replaced_name: &'a str,
    pub(crate) object: Option<&'a ObjectStart>,
    /// The file that it copies. With this or `canned`, `options.permissions` applies only until the file is visible.
    pub(crate) source: Option<&'a CopySource>,
    pub(crate) canned: CannedAcl,
    pub(crate) spare: Option<&'a SpareBlock>,
    /// The S3 version that it replaces instead of a change in place.
    pub(crate) edited: Option<InodeId>,
}

impl<'a> NewFile<'a> {
    pub(crate) fn new(options: &'a WriteOptions, replaced_name: &'a str) -> Self {
        Self {
            options,
            replaced_name,
            object: None,
            source: None,
            canned: CannedAcl::Unspecified,
            spare: None,
            edited: None,
        }
    }

    /// Returns the facts from which the namenode decides the file's permissions.
    pub(crate) fn access(&self, umask: u32) -> NewAccess {
        let named = self.options.permissions.filter(|_| self.source.is_none());
        let source_mode = self.options.source_permissions.map(Permissions::bits);
        // A namenode below feature level 14 ignores `source_mode`, so the mode or the umask also limits a new file.
        let new_mode = source_mode.filter(|_| !self.options.overwrite);
        let withheld = source_mode.map_or(0, |mode| 0o666 & !mode);
        NewAccess {
            mode: named.map(|it| it.bits() | it.masked_bits()).or(new_mode),
            umask: named.map_or(umask | withheld, Permissions::masked_bits),
            source_mode,
            parent_umask: self.object.is_none().then_some(umask),
            canned: self.canned.into(),
            source: self.source.cloned().map(Box::new),
            edited_inode_id: self.edited.unwrap_or_default().0,
            ..NewAccess::default()
        }
    }
}

/// A builder for a new file. See [`Client::create`].
#[derive(Debug, Clone)]
#[must_use = "nothing is created before `open` or `write`"]
pub struct CreateOptions {
    client: Client,
    path: String,
    options: WriteOptions,
}

impl CreateOptions {
    pub(crate) fn new(client: Client, path: String) -> Self {
        Self { client, path, options: WriteOptions::default() }
    }

    /// Replaces all options with `options`.
    pub fn options(mut self, options: WriteOptions) -> Self {
        self.options = options;
        self
    }

    /// Sets the replication factor, 1 to 16. Defaults to the cluster's setting.
    pub fn replication(mut self, replicas: u32) -> Self {
        self.options.replication = Some(replicas);
        self
    }

    /// Sets the block size: a power of two from 64 KiB to 1 GiB. Defaults to the cluster's setting.
    pub fn block_bytes(mut self, bytes: u64) -> Self {
        self.options.block_bytes = Some(bytes);
        self
    }

    /// Sets how many replicas must be on stable storage before a write is acknowledged. Default all.
    pub fn durability(mut self, durability: Durability) -> Self {
        self.options.durability = durability;
        self
    }

    /// Sets whether to replace an existing file, atomically when the new one is complete. Default false.
    pub fn overwrite(mut self, overwrite: bool) -> Self {
        self.options.overwrite = overwrite;
        self
    }

    /// Sets whether to create missing parent directories. Default false.
    pub fn parents(mut self, parents: bool) -> Self {
        self.options.parents = parents;
        self
    }

    /// Sets whether other clients may write the same path concurrently, in which case the last one to close wins.
    /// Default false: a second writer is refused.
    pub fn shared(mut self, shared: bool) -> Self {
        self.options.shared = shared;
        self
    }

    /// Replaces the file at the path only if its content has this digest, so that changes by another writer since it
    /// was read are not lost.
    ///
    /// The condition is checked atomically when the new file is complete. It is also checked at the start, to avoid
    /// sending data for a write that cannot succeed.
    ///
    /// The write fails with [`FsError::FileChanged`](crate::FsError::FileChanged) if the file has another digest, and
    /// with [`FsError::NotFound`](crate::FsError::NotFound) if it does not exist.
    pub fn replacing(mut self, digest: FileDigest) -> Self {
        self.options.overwrite = true;
        self.options.replaces = Some(digest);
        self
    }

    /// Sets the permission bits. Defaults to 0666 minus the client's [`umask`](crate::ClientConfig::umask). If a file
    /// is replaced, the default keeps its owner, group, permissions and ACL.
    pub fn permissions(mut self, permissions: Permissions) -> Self {
        self.options.permissions = Some(permissions);
        self
    }

    /// Starts the write. The file is not visible until [`FileWriter::close`] or [`FileWriter::flush`].
    ///
    /// If the future is dropped, the path may stay reserved until this client creates it again, or has no open writes
    /// for a whole lease period.
    ///
    /// # Errors
    /// Fails if an option is out of range or the namenode refuses, for example because the path exists, its parent does
    /// not, or another client is writing it.
    pub async fn open(self) -> Result<FileWriter, ClientError> {
        let path = parse(&self.path)?;
        check_options(&self.options)?;
        let inner = self.client.inner();
        let (write, first) = OpenWrite::create(inner, path, &self.options, FirstBlock::Now).await?;
        let mut writer = FileWriter::create(write, first, inner.config.retained_bytes_max);
        writer.guard(FlushGuard::for_new_file(&self.client, &self.options));
        Ok(writer)
    }

    /// Writes `content` as the whole file, and closes it. For many files of up to 64 KiB, this needs half as many
    /// namenode calls as [`open`](Self::open).
    ///
    /// If the future is dropped, the write is aborted in the background. Only if the file was already being completed
    /// may it still become visible, with its whole content.
    ///
    /// # Errors
    /// Fails in the same cases as [`open`](Self::open) and [`FileWriter::close`].
    pub async fn write(self, content: impl AsRef<[u8]>) -> Result<WriteReport, ClientError> {
        let content = content.as_ref();
        self.write_slice(content).await
    }

    fn write_slice(self, content: &[u8]) -> BoxFuture<'_, Result<WriteReport, ClientError>> {
        Box::pin(async move {
            if content.is_empty() {
                return self.client.create_empty(&self.path, self.options).await;
            }
            let path = parse(&self.path)?;
            check_options(&self.options)?;
            let inner = self.client.inner();
            let new = NewFile::new(&self.options, self.options.replaced_name(&path));
            match small::write_bytes_or_open(inner, path.clone(), new, content).await? {
                Begun::Written(report, _) => Ok(*report),
                Begun::Open(write, first) => {
                    let mut file =
                        FileWriter::create(*write, first, inner.config.retained_bytes_max);
                    file.write_chunk(content).await?;
                    file.close().await
                }
            }
        })
    }
}

/// Validates `options` before any request is sent.
pub(crate) fn check_options(options: &WriteOptions) -> Result<(), ClientError> {
    let refuse = |option, why| Err(ClientError::InvalidOption { option, why });
    if let Some(replicas) = options.replication
        && !(1..=REPLICATION_MAX).contains(&replicas)
    {
        return refuse("replication", format!("{replicas} is not between 1 and {REPLICATION_MAX}"));
    }
    if let Some(bytes) = options.block_bytes
        && BlockBytes::new(bytes).is_none()
    {
        let why = format!("{bytes} is not a power of two from 64 KiB to 1 GiB");
        return refuse("block size", why);
    }
    if options.replaces.is_some() && !options.overwrite {
        return refuse("replaces", "requires overwrite".to_owned());
    }
    Ok(())
}
