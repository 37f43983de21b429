//! `fsck` with a check of replica placement.

use doldam_proto::id::BlockId;
use doldam_proto::wire;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use serde::Serialize;

use super::FsckFile;
use crate::client::{Client, parse};
use crate::error::ClientError;

/// A block that one host or rack failure would take offline.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct MisreplicatedBlock {
    /// The block's id.
    pub id: BlockId,
    /// The failure domain that holds all replicas of the block: `host NAME` or `rack NAME`.
    pub shared_domain: String,
}

impl MisreplicatedBlock {
    pub(super) fn of(block: &wire::FsckBlock) -> Option<Self> {
        let shared_domain = Some(&block.shared_domain).filter(|domain| !domain.is_empty())?;
        Some(Self { id: BlockId(block.block_id), shared_domain: shared_domain.clone() })
    }
}

impl Client {
    /// Like [`fsck`](Self::fsck), but also reports mis-replicated blocks. Dropping the stream ends the check.
    pub fn fsck_with_placement(
        &self,
        path: impl AsRef<str>,
        only_findings: bool,
    ) -> BoxStream<'static, Result<FsckFile, ClientError>> {
        let options =
            wire::FsckRequest { only_findings, check_placement: true, ..Default::default() };
        self.check_files(path.as_ref(), options)
    }

    pub(crate) fn check_files(
        &self,
        path: &str,
        options: wire::FsckRequest,
    ) -> BoxStream<'static, Result<FsckFile, ClientError>> {
        let (client, path) = (self.clone(), parse(path));
        let start = async move {
            let files = client.metadata().fsck(&path?, options).await?;
            Ok::<_, ClientError>(files.and_then(|file| async { file.try_into() }))
        };
        stream::once(start).try_flatten().boxed()
    }
}
