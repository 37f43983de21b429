//! Readers that follow their file when it is renamed.

use doldam_proto::FsError;
use doldam_proto::id::InodeId;
use doldam_proto::path::FsPath;
use doldam_proto::wire::LocateRequest;
use doldam_runtime::telemetry::TraceId;

use crate::client::{Client, Inner, parse};
use crate::error::ClientError;
use crate::metadata::Located;
use crate::read::open_file::OpenFile;
use crate::read::reader::FileReader;

impl Client {
    /// Like [`open`](Self::open), but the reader keeps working if the file or an ancestor is renamed. With `inode`,
    /// opens that file even if it has already left `path`. Cancel-safe.
    ///
    /// The caller must be allowed to read the file at its new path. It must also own the file, or be allowed to list
    /// all its ancestors.
    ///
    /// # Errors
    /// Fails like `open`, and with [`FsError::FileChanged`] if another file has replaced `inode`.
    pub async fn open_tracked(
        &self,
        path: impl AsRef<str>,
        inode: Option<InodeId>,
    ) -> Result<FileReader, ClientError> {
        let path = parse(path.as_ref())?;
        Ok(FileReader::new(OpenFile::open_tracked(self.inner(), path, inode).await?))
    }
}

/// Locates a file by its `path`. If that is refused and it `is_tracked`, locates the inode that `request` expects.
pub(super) async fn locate(
    inner: &Inner,
    path: &FsPath,
    request: LocateRequest,
    is_tracked: bool,
    trace: &TraceId,
) -> Result<Located, ClientError> {
    let inode = InodeId(request.expected_inode_id);
    // The files of a snapshot have the ids of the live ones, whose contents may differ.
    let follows = is_tracked && inode.0 != 0 && !path.has_snapshot();
    let refusal = match inner.metadata.locate_with(path, request.clone(), trace).await {
        Err(ClientError::Refused(refusal)) if follows => refusal,
        by_path => return by_path,
    };
    match inner.metadata.locate_with(&FsPath::of_inode(inode), request, trace).await {
        Ok(mut located) => {
            located.status.path = path.to_string();
            Ok(located)
        }
        Err(ClientError::Refused(FsError::NotFound { .. })) => Err(refusal.into()),
        Err(error) => Err(error),
    }
}
