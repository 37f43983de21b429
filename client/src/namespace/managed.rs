//! Finds the directories that have snapshots or quotas, without a walk of the tree.

use doldam_proto::wire;
use futures::stream::{self, BoxStream, StreamExt, TryStreamExt};

use crate::client::Client;
use crate::error::ClientError;

/// A directory with snapshots or a quota.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ManagedDirectory {
    /// Path of the directory.
    pub path: String,
    /// The number of its snapshots.
    pub snapshots: u32,
    /// Whether it has a name quota or a space quota.
    pub has_quota: bool,
}

impl Client {
    /// Lists the directories with snapshots or quotas, oldest first. It omits those that a recursive listing of the
    /// root would not show to the user.
    pub fn managed_directories(&self) -> BoxStream<'static, Result<ManagedDirectory, ClientError>> {
        let pages = stream::try_unfold((self.clone(), Some(0)), |(client, after)| async move {
            let Some(after) = after else { return Ok::<_, ClientError>(None) };
            let page = client.metadata().list_managed(after).await?;
            let entry = |wire::ManagedDirectory { path, snapshots, has_quota }| {
                Ok(ManagedDirectory { path, snapshots, has_quota })
            };
            let next = Some(page.next).filter(|next| *next > after);
            Ok(Some((stream::iter(page.directories).map(entry), (client, next))))
        });
        pages.try_flatten().boxed()
    }
}
