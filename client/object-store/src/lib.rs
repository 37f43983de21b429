//! An [`ObjectStore`] backed by Doldam, for DataFusion and other users of that trait.
//!
//! It guarantees more than the trait requires:
//!
//! - **Atomic writes.** An object appears completely or not at all. This includes multipart uploads, copies and
//!   overwrites. If several clients write the same location, the last one to finish wins.
//! - **Conditional writes.** The namenode checks [`PutMode::Create`] and [`PutMode::Update`] in the same step that
//!   makes the object visible, so only one of several concurrent writers succeeds.
//! - **Verified reads.** Every byte that is read is verified against the block hash stored by the namenode. An object's
//!   e-tag is its digest, as `b3sum` prints it, so overwriting an object with the same content does not change the
//!   e-tag.
//!
//! ```no_run
//! use doldam_client::Client;
//! use doldam_object_store::DoldamStore;
//! use object_store::{ObjectStoreExt, path::Path};
//!
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let store = DoldamStore::new(Client::connect("127.0.0.1:8020").await?);
//! let location = Path::from("tables/events/part-0.parquet");
//! store.put(&location, "hello".into()).await?;
//! assert_eq!(store.get_range(&location, 1..4).await?, "ell");
//! # Ok(())
//! # }
//! ```
//!
//! This is a separate crate rather than a feature of `doldam-client`, so that other users of the client do not have to
//! build `object_store`.
//!
//! # Objects and files
//!
//! Each file is an object. Its location is its path without the leading slash, and is not percent-decoded: `a%20b` is a
//! file with exactly that name. Directories are created as needed and are not visible as objects. Use
//! [`PrefixStore`](object_store::prefix::PrefixStore) to treat one directory as a separate store.
//!
//! The following are not supported:
//!
//! - Objects at both `a` and `a/b`. A directory still occupies its name after its last object is deleted, until it is
//!   removed with `doldam rm -r`.
//! - Names longer than 255 bytes, locations longer than 4095 bytes or 256 components, and non-ASCII control characters.
//! - Attributes (rejected), tags (ignored) and older versions of an object.
//! - [`MultipartStore`](object_store::multipart::MultipartStore) and
//!   [`PaginatedListStore`](object_store::list::PaginatedListStore), which are meant for cloud stores. Their tests are
//!   the only part of the public `object_store` test suite that is not run.
//!
//! A reader of a large object sees the object as it was when `get` returned. If the object is replaced meanwhile, the
//! read fails when it reaches a deleted block, and never mixes old and new data. A range of up to 1 MiB is read before
//! `get` returns, so a later replacement cannot make it fail.

mod error;
mod list;
mod location;
mod multipart;
mod read;
mod write;

use std::fmt;
use std::ops::Range;

use async_trait::async_trait;
use bytes::Bytes;
use doldam_client::{Client, WriteOptions};
use futures::StreamExt;
use futures::stream::BoxStream;
use object_store::path::Path;
use object_store::{
    CopyMode, CopyOptions, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta,
    ObjectStore, PutMode, PutMultipartOptions, PutOptions, PutPayload, PutResult, RenameOptions,
    RenameTargetMode, Result,
};

/// The maximum number of concurrent deletes.
const DELETES_PARALLEL: usize = 16;

/// Exposes the files of a cluster as objects. Cloning is cheap, and clones share all state.
#[derive(Debug, Clone)]
pub struct DoldamStore {
    client: Client,
    options: WriteOptions,
}

impl DoldamStore {
    /// Creates a store for all files that `client` can access. For a secured cluster, connect the client with
    /// [credentials](doldam_client::ClientBuilder::credentials).
    pub fn new(client: Client) -> Self {
        let options = WriteOptions { parents: true, shared: true, ..WriteOptions::default() };
        Self { client, options }
    }

    /// Sets the replication factor, block size and durability of new objects. The options that control overwriting and
    /// parent directories are ignored, because each call determines them.
    #[must_use]
    pub fn with_options(mut self, options: WriteOptions) -> Self {
        self.options = WriteOptions { parents: true, shared: true, ..options };
        self
    }

    /// Returns the underlying client, for file operations that an object store does not offer.
    pub fn client(&self) -> &Client {
        &self.client
    }
}

impl fmt::Display for DoldamStore {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "Doldam({})", self.client.cluster_id())
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl ObjectStore for DoldamStore {
    async fn put_opts(
        &self,
        location: &Path,
        payload: PutPayload,
        options: PutOptions,
    ) -> Result<PutResult> {
        write::refuse_attributes(&options.attributes)?;
        write::put(self, location, payload, options.mode).await
    }

    async fn put_multipart_opts(
        &self,
        location: &Path,
        options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        write::refuse_attributes(&options.attributes)?;
        let file = write::start(self, location, &PutMode::Overwrite).await?;
        Ok(Box::new(multipart::Upload::start(location.clone(), file)))
    }

    async fn get_opts(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        read::get(&self.client, location, options).await
    }

    async fn get_ranges(&self, location: &Path, ranges: &[Range<u64>]) -> Result<Vec<Bytes>> {
        read::get_ranges(&self.client, location, ranges).await
    }

    fn delete_stream(
        &self,
        locations: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        let client = self.client.clone();
        let delete = move |location: Result<Path>| {
            let client = client.clone();
            async move {
                let location = location?;
                write::delete(&client, &location).await?;
                Ok(location)
            }
        };
        locations.map(delete).buffered(DELETES_PARALLEL).boxed()
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        list::list(&self.client, prefix, None)
    }

    fn list_with_offset(
        &self,
        prefix: Option<&Path>,
        offset: &Path,
    ) -> BoxStream<'static, Result<ObjectMeta>> {
        list::list(&self.client, prefix, Some(offset.clone()))
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        list::list_with_delimiter(&self.client, prefix).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        let overwrite = match options.mode {
            CopyMode::Overwrite => true,
            CopyMode::Create => false,
        };
        write::copy(&self.client, from, to, overwrite).await
    }

    async fn rename_opts(&self, from: &Path, to: &Path, options: RenameOptions) -> Result<()> {
        let replace = match options.target_mode {
            RenameTargetMode::Overwrite => true,
            RenameTargetMode::Create => false,
        };
        write::rename(&self.client, from, to, replace).await
    }
}
