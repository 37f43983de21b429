//! Erasure coding: sets and lists policies. [`report`] describes how files are stored.

pub(crate) mod report;

use std::time::Duration;

use doldam_proto::erasure::Scheme;
use doldam_proto::wire;
use futures::stream::{self, BoxStream, StreamExt, TryStreamExt};
use serde::Serialize;

use crate::client::{Client, parse};
use crate::error::ClientError;
use crate::metadata::bad_answer;

/// The options of [`Client::set_erasure_policy`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[must_use]
pub struct ErasureOptions {
    after: Duration,
    ignore_topology: bool,
}

impl Default for ErasureOptions {
    fn default() -> Self {
        Self { after: Duration::from_hours(24), ignore_topology: false }
    }
}

impl ErasureOptions {
    /// Converts a file this long after its last modification. The default is one day.
    pub fn after(self, after: Duration) -> Self {
        Self { after, ..self }
    }

    /// Converts files even if the blocks of a stripe must share hosts or racks. Only superusers may set this.
    pub fn ignore_topology(self, ignore_topology: bool) -> Self {
        Self { ignore_topology, ..self }
    }
}

/// An erasure coding policy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct ErasurePolicy {
    /// The directory on which the policy is set, or the file that is exempt.
    pub path: String,
    /// `rs-6-3`, `rs-4-2`, `rs-3-2`, `rs-2-2` or `replicated`.
    pub scheme: Scheme,
    /// Files are converted this long after their last modification.
    pub after_ms: u64,
    /// Whether the blocks of a stripe may share hosts and racks.
    pub ignore_topology: bool,
    /// Why the cluster cannot convert files under this policy; `None` if it can.
    pub obstacle: Option<String>,
}

/// The policy that applies to a path, and the space that erasure coding saves there.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct ErasureUsage {
    /// The policy of the path or of its nearest ancestor with one; `None` if there is none.
    pub policy: Option<ErasurePolicy>,
    /// Bytes at or below the path that are erasure-coded; 0 if the user may not list the whole tree.
    pub coded_bytes: u64,
    /// How much less disk space they take than their replicas would.
    pub saved_bytes: u64,
}

impl Client {
    /// Sets the erasure coding policy of the directory at `path`. The cluster converts its files in the background.
    /// [`Scheme::Replicated`] exempts a directory or a file from an ancestor's policy.
    ///
    /// The call is idempotent: repeat it if the future was dropped.
    ///
    /// # Errors
    /// Fails if the path does not exist, the caller is neither its owner nor a superuser, or a namenode runs a release
    /// without erasure coding.
    pub async fn set_erasure_policy(
        &self,
        path: impl AsRef<str>,
        scheme: Scheme,
        options: ErasureOptions,
    ) -> Result<(), ClientError> {
        let policy = wire::ErasurePolicy {
            scheme: scheme.to_wire(),
            after_ms: u64::try_from(options.after.as_millis()).unwrap_or(u64::MAX),
            ignore_topology: options.ignore_topology,
            ..wire::ErasurePolicy::default()
        };
        self.metadata().set_erasure_policy(&parse(path.as_ref())?, Some(policy)).await
    }

    /// Removes the policy of `path`. Its files then follow an ancestor's policy, or are converted back to replicas.
    ///
    /// The call is idempotent: repeat it if the future was dropped.
    ///
    /// # Errors
    /// Fails in the same cases as [`set_erasure_policy`](Self::set_erasure_policy).
    pub async fn unset_erasure_policy(&self, path: impl AsRef<str>) -> Result<(), ClientError> {
        self.metadata().set_erasure_policy(&parse(path.as_ref())?, None).await
    }

    /// Returns the policy that applies to `path`, and the space that is saved at or below it. Cancel-safe.
    ///
    /// # Errors
    /// Fails in the same cases as [`stat`](Self::stat).
    pub async fn erasure_usage(&self, path: impl AsRef<str>) -> Result<ErasureUsage, ClientError> {
        let found = self.metadata().get_erasure_policy(&parse(path.as_ref())?).await?;
        let policy = found.policy.map(TryInto::try_into).transpose()?;
        Ok(ErasureUsage { policy, coded_bytes: found.coded_bytes, saved_bytes: found.saved_bytes })
    }

    /// Lists the policies of directories. It omits those that a recursive listing of the root would not show to the
    /// user.
    pub fn erasure_policies(&self) -> BoxStream<'static, Result<ErasurePolicy, ClientError>> {
        let pages = stream::try_unfold((self.clone(), Some(0)), |(client, after)| async move {
            let Some(after) = after else { return Ok::<_, ClientError>(None) };
            let page = client.metadata().list_erasure_policies(after).await?;
            let next = Some(page.next).filter(|next| *next > after);
            Ok(Some((stream::iter(page.policies).map(ErasurePolicy::try_from), (client, next))))
        });
        pages.try_flatten().boxed()
    }
}

fn scheme(scheme: i32) -> Result<Scheme, ClientError> {
    Scheme::from_wire(scheme).ok_or_else(|| bad_answer("an unknown erasure coding scheme"))
}

fn unless_empty(text: String) -> Option<String> {
    Some(text).filter(|text| !text.is_empty())
}

impl TryFrom<wire::DirectoryErasurePolicy> for ErasurePolicy {
    type Error = ClientError;

    fn try_from(found: wire::DirectoryErasurePolicy) -> Result<Self, ClientError> {
        let policy = found.policy.unwrap_or_default();
        Ok(Self {
            path: found.path,
            scheme: scheme(policy.scheme)?,
            after_ms: policy.after_ms,
            ignore_topology: policy.ignore_topology,
            obstacle: unless_empty(found.obstacle),
        })
    }
}
