//! Doldam as an [`ObjectStore`]: for DataFusion, and everything else that builds upon that trait.
//!
//! What it guarantees, beyond what the trait asks for:
//!
//! * **Atomic.** An object appears whole, in one step, or not at all; also one of many parts, a copy, and one that
//!   replaces another. Of several writers of one location the last to finish has it.
//! * **Conditional.** [`PutMode::Create`] and [`PutMode::Update`] are decided by the namenode in the step that makes
//!   the object visible, so that of any number of writers only one succeeds.
//! * **Proven.** Every byte that is read was checked against the namenode's value. The e-tag of an object is its
//!   digest, which is what `b3sum` prints: it stays the same when an object is replaced by an equal one.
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
//! This is a crate of its own, not a feature of `doldam-client`: who does without it does not build `object_store`.
//!
//! # Objects and files
//!
//! Each file is an object, whose location is its path without the first slash, letter by letter: `a%20b` is a file of
//! that name. Directories are made as needed and are not seen; [`PrefixStore`](object_store::prefix::PrefixStore)
//! shows what is below one as a store of its own. What cannot be had:
//!
//! * objects at `a` and at `a/b` at the same time. A directory keeps its name when the last object in it is deleted,
//!   until it is removed (`doldam rm -r`);
//! * names of more than 255 bytes, locations of more than 4095 bytes or 256 names, and control characters beyond
//!   ASCII;
//! * attributes, which are refused, tags, which are ignored, and older versions of an object;
//! * [`MultipartStore`](object_store::multipart::MultipartStore) and
//!   [`PaginatedListStore`](object_store::list::PaginatedListStore), which are for cloud stores: of the public suite of
//!   `object_store`, only what is about these two is not run.
//!
//! A reader of a large object sees it as it was when `get` returned. If it is replaced meanwhile, reading fails where
//! its blocks are gone, and never mixes the two; what fits into 1 MiB is read before `get` returns, and does not
//! fail.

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

/// Objects deleted at the same time.
const DELETES_PARALLEL: usize = 16;

/// The files of a cluster as objects. Cheap to clone; clones share everything.
#[derive(Debug, Clone)]
pub struct DoldamStore {
    client: Client,
    options: WriteOptions,
}

impl DoldamStore {
    /// All files that `client` reaches. For a secured cluster, connect it with
    /// [credentials](doldam_client::ClientBuilder::credentials).
    pub fn new(client: Client) -> Self {
        let options = WriteOptions { parents: true, shared: true, ..WriteOptions::default() };
        Self { client, options }
    }

    /// Replicas, block size and durability of objects that are written from now on. What else `options` say is
    /// decided by each call.
    #[must_use]
    pub fn with_options(mut self, options: WriteOptions) -> Self {
        self.options = WriteOptions { parents: true, shared: true, ..options };
        self
    }

    /// The client, for what files can do and objects cannot.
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
