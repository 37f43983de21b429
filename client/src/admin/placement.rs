//! `fsck` with a check of replica placement.

use doldam_proto::id::BlockId;
use doldam_proto::wire;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use serde::Serialize;

use super::FsckFile;
use crate::client::{Client, parse};
use crate::erasure::report::FileErasure;
use crate::error::ClientError;

/// The health of one file, and the placement of its replicas.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct CheckedFile {
    /// The file's health, which does not depend on placement.
    #[serde(flatten)]
    pub file: FsckFile,
    /// Number of blocks whose replicas are all on one host or in one rack, although a datanode elsewhere is live,
    /// or whose stripe is misplaced.
    pub misreplicated: u32,
    /// The mis-replicated blocks among those listed in `file.blocks`.
    pub misreplicated_blocks: Vec<MisreplicatedBlock>,
    /// Why datanodes with its bad replicas cannot open some of their files, and the cure. Such replicas may be intact.
    pub denials: Vec<String>,
    /// The file's stripes; `None` if no erasure coding policy was ever set.
    pub erasure: Option<FileErasure>,
}

/// A block that one host or rack failure would take offline.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct MisreplicatedBlock {
    /// The block's id.
    pub id: BlockId,
    /// The failure domain that holds all replicas of the block: `host NAME` or `rack NAME`.
    pub shared_domain: String,
}

impl Client {
    /// Like [`fsck`](Self::fsck), but also reports mis-replicated blocks. Dropping the stream ends the check.
    pub fn fsck_with_placement(
        &self,
        path: impl AsRef<str>,
        only_findings: bool,
    ) -> BoxStream<'static, Result<CheckedFile, ClientError>> {
        let options =
            wire::FsckRequest { only_findings, check_placement: true, ..Default::default() };
        self.check_files(path.as_ref(), options)
    }

    pub(crate) fn check_files(
        &self,
        path: &str,
        options: wire::FsckRequest,
    ) -> BoxStream<'static, Result<CheckedFile, ClientError>> {
        let (client, path) = (self.clone(), parse(path));
        let start = async move {
            let files = client.metadata().fsck(&path?, options).await?;
            Ok::<_, ClientError>(files.and_then(|file| async { file.try_into() }))
        };
        stream::once(start).try_flatten().boxed()
    }
}

impl TryFrom<wire::FsckFile> for CheckedFile {
    type Error = ClientError;

    fn try_from(mut file: wire::FsckFile) -> Result<Self, ClientError> {
        let erasure = file.erasure.take().map(TryInto::try_into).transpose()?;
        let blocks = file.blocks.iter().filter(|block| !block.shared_domain.is_empty());
        let blocks = blocks.map(|block| MisreplicatedBlock {
            id: BlockId(block.block_id),
            shared_domain: block.shared_domain.clone(),
        });
        let (misreplicated, misreplicated_blocks) = (file.misreplicated, blocks.collect());
        let denials = std::mem::take(&mut file.denials);
        Ok(Self { file: file.try_into()?, misreplicated, misreplicated_blocks, denials, erasure })
    }
}
