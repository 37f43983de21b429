//! Files as S3 objects, for the S3 gateway. This module is not part of the library's stable API: it uses the protocol's
//! messages, which `proto/wire/doldam/v1/objects.proto` documents.
//!
//! Every call fails with `NotFound` for the bucket's path if the bucket does not exist.

mod assemble;

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use doldam_proto::block::AllocatedBlock;
use doldam_proto::file::FileStatus;
use doldam_proto::object::ObjectPath;
use doldam_proto::path::FsPath;
use doldam_proto::permissions::Permissions;
use doldam_proto::wire::object_command::Change;
use doldam_proto::wire::{self, Conditions, ObjectEnd, ObjectInfo, ObjectName, ObjectStart};
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};

use crate::client::{Client, parse};
use crate::compose::copy::{permissions_of_copy, source_of};
use crate::error::ClientError;
use crate::metadata::{FirstBlock, bad_answer, method};
use crate::read::open_file::OpenFile;
use crate::read::reader::FileReader;
use crate::write::create::{NewFile, WriteOptions};
use crate::write::driver::OpenWrite;
use crate::write::small::{Begun, write_bytes_or_open};
use crate::write::writer::FileWriter;

type Call<'a, T> = BoxFuture<'a, Result<T, ClientError>>;

/// The object that a write will create.
#[derive(Debug, Clone, Default)]
pub struct NewObject {
    /// Its bucket and key.
    pub name: ObjectName,
    /// The conditions on the object that it replaces. They are checked atomically when the new one appears.
    pub conditions: Conditions,
    /// Its mode. `None` has the meaning of [`WriteOptions::permissions`].
    pub permissions: Option<Permissions>,
    /// The canned ACL, which takes precedence over `permissions`.
    pub canned: wire::CannedAcl,
    /// The file that it copies.
    pub source: Option<Original>,
}

/// The source of a copy.
#[derive(Debug, Clone)]
pub struct Original {
    /// Names it to the namenode.
    pub name: wire::CopySource,
    status: FileStatus,
}

impl Original {
    /// Describes the file that `reader` has opened.
    pub fn of(reader: &FileReader) -> Self {
        Self { name: source_of(&reader.file()), status: reader.status().clone() }
    }
}

/// What the call that creates an object says of its file.
struct ObjectFile<'a> {
    object: &'a NewObject,
    path: FsPath,
    options: WriteOptions,
    start: ObjectStart,
}

impl<'a> ObjectFile<'a> {
    fn new(
        client: &Client,
        object: &'a NewObject,
        options: WriteOptions,
    ) -> Result<Self, ClientError> {
        let overwrite = object.conditions.if_none_match.iter().all(|etag| etag != "*");
        let of_copy =
            || permissions_of_copy(&object.source.as_ref()?.status, client.config().umask);
        let permissions = object.permissions.or_else(of_copy);
        let conditions = Some(object.conditions.clone()).filter(|it| *it != Conditions::default());
        Ok(Self {
            object,
            path: ObjectPath::of(&object.name)?.path,
            options: WriteOptions {
                permissions,
                overwrite,
                parents: true,
                shared: true,
                ..options
            },
            start: ObjectStart {
                bucket: object.name.bucket.clone(),
                conditions,
                ..Default::default()
            },
        })
    }

    fn file(&self) -> NewFile<'_> {
        let replaced = self.path.name().filter(|_| self.object.permissions.is_none());
        NewFile {
            object: Some(&self.start),
            source: self.object.source.as_ref().map(|it| &it.name),
            canned: self.object.canned,
            ..NewFile::new(&self.options, replaced.unwrap_or_default())
        }
    }
}

/// What the completion of a write stores with its object, and the version id that it got.
#[derive(Debug, Default)]
pub(crate) struct ObjectEnding {
    pub(crate) end: OnceLock<ObjectEnd>,
    pub(crate) version_id: OnceLock<u64>,
}

impl ObjectEnding {
    fn of(end: ObjectEnd) -> Arc<Self> {
        Arc::new(Self { end: end.into(), version_id: OnceLock::new() })
    }

    fn stored(&self, status: FileStatus) -> StoredObject {
        StoredObject { status, version_id: self.version_id.get().copied().unwrap_or(0) }
    }
}

/// The result of a finished write.
#[derive(Debug, Clone)]
pub struct StoredObject {
    /// The status of its file.
    pub status: FileStatus,
    /// Its version, or 0 for `null`.
    pub version_id: u64,
}

/// The write of an object or a part. Dropping it aborts the write.
#[derive(Debug)]
pub struct ObjectWriter {
    /// Takes the contents. It must not be flushed or closed directly.
    pub file: FileWriter,
    end: Arc<ObjectEnding>,
}

impl ObjectWriter {
    fn new(mut write: OpenWrite, first: Option<AllocatedBlock>) -> Self {
        let end = Arc::clone(write.object_end.insert(Arc::default()));
        let bound = write.inner.config.retained_bytes_max;
        Self { file: FileWriter::create(write, first, bound), end }
    }

    /// Stores the contents atomically together with `end`.
    pub fn close(self, end: ObjectEnd) -> Call<'static, StoredObject> {
        self.end.end.get_or_init(|| end);
        Box::pin(async move { Ok(self.end.stored(self.file.close().await?.status)) })
    }
}

impl Client {
    /// Starts writing an object of `length` bytes, if that is known.
    pub fn create_object<'a>(
        &'a self,
        object: &'a NewObject,
        length: Option<u64>,
    ) -> Call<'a, ObjectWriter> {
        Box::pin(async move {
            let first = length.map_or(FirstBlock::Now, FirstBlock::ForLength);
            let new = ObjectFile::new(self, object, WriteOptions::default())?;
            let (write, first) =
                OpenWrite::create_with(self.inner(), new.path.clone(), new.file(), first).await?;
            Ok(ObjectWriter::new(write, first))
        })
    }

    /// Stores `bytes` as an object. For many of up to 64 KiB, this needs half as many namenode calls as a writer.
    pub fn put_object<'a>(
        &'a self,
        object: &'a NewObject,
        bytes: &'a [u8],
        end: ObjectEnd,
    ) -> Call<'a, StoredObject> {
        Box::pin(async move {
            let mut new = ObjectFile::new(self, object, WriteOptions::default())?;
            new.start.end = Some(Box::new(end.clone()));
            match write_bytes_or_open(self.inner(), new.path.clone(), new.file(), bytes).await? {
                Begun::Written(report, version_id) => {
                    Ok(StoredObject { status: report.status, version_id })
                }
                Begun::Open(write, first) => {
                    let mut writer = ObjectWriter::new(*write, first);
                    writer.file.write_chunk(bytes).await?;
                    writer.close(end).await
                }
            }
        })
    }

    /// Starts writing a part of a multipart upload. Also returns the kind of checksum that the upload requires.
    pub fn create_part<'a>(
        &'a self,
        name: &'a ObjectName,
        part: wire::CreatePart,
    ) -> Call<'a, (ObjectWriter, Option<wire::Checksum>)> {
        Box::pin(async move {
            let part = wire::CreatePart { may_skip: true, ..part };
            let (mut write, created) = OpenWrite::create_part(self.inner(), name, part).await?;
            let end = Arc::clone(write.object_end.insert(Arc::default()));
            let bound = self.config().retained_bytes_max;
            let boundary = u64::from(created.first_block) * write.block_bytes.get();
            let file = match boundary + created.skipped_bytes {
                0 => FileWriter::create(write, None, bound),
                offset => FileWriter::part(write, offset, bound),
            };
            Ok((ObjectWriter { file, end }, created.checksum))
        })
    }

    /// Opens an object that is a file. Its description has no list of parts.
    pub fn open_object<'a>(&'a self, name: &'a ObjectName) -> Call<'a, (FileReader, ObjectInfo)> {
        Box::pin(async move {
            let (file, info) = OpenFile::open_object(self.inner(), ObjectPath::of(name)?).await?;
            let info = info.ok_or_else(|| bad_answer("an object without its description"))?;
            Ok((FileReader::new(file), *info))
        })
    }

    /// Describes an object, or the bucket if the key is empty.
    pub fn stat_object(&self, name: ObjectName, with_parts: bool) -> Call<'_, ObjectInfo> {
        let request =
            wire::StatObjectRequest { name: Some(name), with_parts, with_settings: false };
        Box::pin(self.metadata().query("stat an object", &method::STAT_OBJECT, request))
    }

    /// Returns one page of the keys of a bucket.
    pub fn list_keys(&self, request: wire::ListKeysRequest) -> Call<'_, wire::ListKeysResponse> {
        Box::pin(self.metadata().query("list keys", &method::LIST_KEYS, request))
    }

    /// Returns one page of the multipart uploads of a bucket.
    pub fn list_uploads(
        &self,
        request: wire::ListUploadsRequest,
    ) -> Call<'_, wire::ListUploadsResponse> {
        Box::pin(self.metadata().query("list uploads", &method::LIST_UPLOADS, request))
    }

    /// Returns a multipart upload with one page of its parts.
    pub fn list_parts(&self, request: wire::ListPartsRequest) -> Call<'_, wire::ListPartsResponse> {
        let request = wire::ListPartsRequest { with_heads: true, ..request };
        Box::pin(self.metadata().query("list parts", &method::LIST_PARTS, request))
    }

    /// Makes a change that needs no data. Returns the id of the multipart upload that it started, if any.
    pub fn change_object(&self, name: ObjectName, change: Change) -> Call<'_, Bytes> {
        Box::pin(async move {
            let trace = self.metadata().new_trace();
            let changed = self.metadata().change_object(name, change, &trace).await?;
            Ok(changed.upload.unwrap_or_default().upload_id)
        })
    }

    /// Deletes a key or a version. Returns the version that it removed, or the delete marker that it added, if any.
    pub fn delete_object(
        &self,
        name: ObjectName,
        change: Change,
    ) -> Call<'_, Option<wire::VersionOutcome>> {
        Box::pin(async move {
            let trace = self.metadata().new_trace();
            Ok(self.metadata().change_object(name, change, &trace).await?.version)
        })
    }

    /// Creates the directory of a bucket. Without `permissions`, it is private to its owner, unless its parent has a
    /// default ACL.
    pub fn create_bucket<'a>(
        &'a self,
        path: &'a str,
        permissions: Option<Permissions>,
    ) -> Call<'a, ()> {
        let permissions = permissions.unwrap_or(Permissions::BUCKET.with_umask(0o077));
        Box::pin(async move {
            self.metadata().mkdir_with(&parse(path)?, false, permissions).await.map(drop)
        })
    }

    /// Returns the settings of the directory `bucket`. They include the lifecycle rules only if the user may read it.
    pub fn bucket_settings(&self, bucket: &str) -> Call<'_, wire::BucketSettings> {
        let name = Some(ObjectName { bucket: bucket.to_owned(), key: String::new() });
        let request = wire::StatObjectRequest { name, with_parts: false, with_settings: true };
        Box::pin(async move {
            let info =
                self.metadata().query("stat a bucket", &method::STAT_OBJECT, request).await?;
            Ok(*info.settings.ok_or_else(|| bad_answer("a bucket without settings"))?)
        })
    }

    /// Lists the directories that have lifecycle rules. It omits those in a trash, and those that a recursive listing
    /// of the root would not show to the user.
    pub fn lifecycles(&self) -> BoxStream<'static, Result<wire::DirectoryLifecycle, ClientError>> {
        let pages = stream::try_unfold((self.clone(), Some(0)), |(client, after)| async move {
            let Some(after) = after else { return Ok::<_, ClientError>(None) };
            let request = wire::ListLifecyclesRequest { after };
            let page = client.metadata().query("list", &method::LIST_LIFECYCLES, request).await?;
            let next = Some(page.next).filter(|next| *next > after);
            Ok(Some((stream::iter(page.directories).map(Ok), (client, next))))
        });
        pages.try_flatten().boxed()
    }

    /// Changes those settings of the directory `bucket` that are present in `settings`.
    pub fn configure_bucket(&self, bucket: &str, settings: wire::BucketSettings) -> Call<'_, ()> {
        let name = ObjectName { bucket: bucket.to_owned(), key: String::new() };
        Box::pin(
            async move { self.change_object(name, Change::Configure(settings)).await.map(drop) },
        )
    }

    /// Returns the S3 credentials that belong to this client's access key.
    pub fn s3_key(&self) -> Call<'_, wire::S3KeyResponse> {
        self.s3_key_with(wire::S3KeyRequest::default())
    }

    /// Returns S3 credentials derived from this client's access key. They are temporary if `request` has limits.
    pub fn s3_key_with(&self, request: wire::S3KeyRequest) -> Call<'_, wire::S3KeyResponse> {
        Box::pin(self.metadata().query("get the S3 credentials", &method::S3_KEY, request))
    }

    /// Has the leader verify a signature. This client must present the certificate of a gateway or a namenode.
    pub fn sign_in(&self, request: wire::SignInRequest) -> Call<'_, wire::SignInResponse> {
        Box::pin(self.metadata().query("verify a signature", &method::SIGN_IN, request))
    }
}
