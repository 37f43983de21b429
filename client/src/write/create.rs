//! Creating a file: what it is to be like.

use doldam_proto::block::BlockBytes;
use doldam_proto::digest::FileDigest;
use doldam_proto::file::Durability;
use doldam_proto::limits::REPLICATION_MAX;
use doldam_proto::permissions::Permissions;

use crate::client::{Client, parse};
use crate::error::ClientError;
use crate::write::driver::OpenWrite;
use crate::write::writer::FileWriter;

/// What a new file is like.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct WriteOptions {
    /// Replicas of each block, 1 to 16; `None`: the cluster's default.
    pub replication: Option<u32>,
    /// Block size: a power of two from 64 KiB to 1 GiB; `None`: the cluster's default.
    pub block_bytes: Option<u64>,
    /// How many replicas are on stable storage before a write is acknowledged. Default all.
    pub durability: Durability,
    /// Replace a file at the path, in one step when the new one is complete. Default no.
    pub overwrite: bool,
    /// Create missing directories above it. Default no.
    pub parents: bool,
    /// Who may do what with it; `None`: 0666 without the client's [`umask`](crate::ClientConfig::umask), and
    /// without what a replaced file denies to its group and to others.
    pub permissions: Option<Permissions>,
    /// Let others write the same path meanwhile: who closes last has it. Default no: a second writer is refused.
    pub shared: bool,
    /// Replace only the file with this digest, and fail with [`FsError::FileChanged`](crate::FsError::FileChanged) if
    /// another is there when this one is complete. Default none.
    pub replaces: Option<FileDigest>,
}

impl WriteOptions {
    /// The name of the file whose rights limit those of a new file at `path`; empty if there is none.
    pub(crate) fn replaced_name<'a>(&self, path: &'a doldam_proto::path::FsPath) -> &'a str {
        path.name().filter(|_| self.overwrite && self.permissions.is_none()).unwrap_or_default()
    }
}

/// A file about to be created: see [`Client::create`].
#[derive(Debug, Clone)]
#[must_use = "nothing is created before `open`"]
pub struct CreateOptions {
    client: Client,
    path: String,
    options: WriteOptions,
}

impl CreateOptions {
    pub(crate) fn new(client: Client, path: String) -> Self {
        Self { client, path, options: WriteOptions::default() }
    }

    /// All options at once.
    pub fn options(mut self, options: WriteOptions) -> Self {
        self.options = options;
        self
    }

    /// Replicas of each block, 1 to 16. Default: the cluster's.
    pub fn replication(mut self, replicas: u32) -> Self {
        self.options.replication = Some(replicas);
        self
    }

    /// Block size: a power of two from 64 KiB to 1 GiB. Default: the cluster's.
    pub fn block_bytes(mut self, bytes: u64) -> Self {
        self.options.block_bytes = Some(bytes);
        self
    }

    /// How many replicas are on stable storage before a write is acknowledged. Default all.
    pub fn durability(mut self, durability: Durability) -> Self {
        self.options.durability = durability;
        self
    }

    /// Replace a file at the path, in one step when the new one is complete. Default no.
    pub fn overwrite(mut self, overwrite: bool) -> Self {
        self.options.overwrite = overwrite;
        self
    }

    /// Create missing directories above it. Default no.
    pub fn parents(mut self, parents: bool) -> Self {
        self.options.parents = parents;
        self
    }

    /// Let others write the same path meanwhile: who closes last has it. Default no: a second writer is refused.
    pub fn shared(mut self, shared: bool) -> Self {
        self.options.shared = shared;
        self
    }

    /// Replace a file at the path, but only the one whose content has this digest: what somebody else made of it since
    /// it was read is not lost. Decided in one step when the new one is complete, and at the start, so that no byte is
    /// sent in vain.
    ///
    /// The write fails with [`FsError::FileChanged`](crate::FsError::FileChanged) if another file is there, and with
    /// [`FsError::NotFound`](crate::FsError::NotFound) if none is.
    pub fn replacing(mut self, digest: FileDigest) -> Self {
        self.options.overwrite = true;
        self.options.replaces = Some(digest);
        self
    }

    /// Who may do what with it. Default: 0666 without the client's [`umask`](crate::ClientConfig::umask).
    pub fn permissions(mut self, permissions: Permissions) -> Self {
        self.options.permissions = Some(permissions);
        self
    }

    /// Starts the write. Nothing is visible at the path until [`FileWriter::close`] or [`FileWriter::flush`].
    ///
    /// If the future is dropped half-way, the path may stay reserved: until this client creates a file there again, or
    /// has written nothing else for as long as its lease lasts.
    ///
    /// # Errors
    /// If the namenode refuses (the path exists, its parent does not, another client writes there), or an
    /// option is out of range.
    pub async fn open(self) -> Result<FileWriter, ClientError> {
        let path = parse(&self.path)?;
        check_options(&self.options)?;
        let inner = self.client.inner();
        let (write, first) = OpenWrite::create(inner, path, &self.options, true).await?;
        Ok(FileWriter::create(write, first, inner.config.retained_bytes_max))
    }
}

/// Checks options before anything is sent.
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
