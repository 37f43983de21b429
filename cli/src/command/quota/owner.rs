//! `quota --owner`: manages the quotas of users.

use std::fmt;

use doldam_client::UserQuota;
use serde::Serialize;

use super::describe;
use crate::error::{CommandError, CommandResult};
use crate::exit_code::ExitCode;
use crate::session::Session;

/// The quotas of a user, and the usage of everything that the user owns.
#[derive(Debug, Serialize)]
struct UserQuotaRecord {
    /// Name of the user.
    owner: String,
    /// Number of files, directories and snapshots.
    names: u64,
    /// Name quota; absent if none is set.
    #[serde(skip_serializing_if = "Option::is_none")]
    names_quota: Option<u64>,
    /// Bytes of all replicas, of extended attributes, and of the metadata that snapshots have saved.
    replicated_bytes: u64,
    /// Space quota in bytes; absent if none is set.
    #[serde(skip_serializing_if = "Option::is_none")]
    space_quota: Option<u64>,
    /// Whether the namenode is still counting the existing files, so that the usage is too low.
    counting: bool,
}

impl From<UserQuota> for UserQuotaRecord {
    fn from(
        UserQuota { user, names, space, names_quota, space_quota, counting, .. }: UserQuota,
    ) -> Self {
        Self { owner: user, names, names_quota, replicated_bytes: space, space_quota, counting }
    }
}

impl fmt::Display for UserQuotaRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let usage = describe(
            (Some(self.names), self.names_quota),
            (Some(self.replicated_bytes), self.space_quota),
        );
        write!(
            formatter,
            "user {}: {usage}{}",
            self.owner,
            if self.counting { " (still counting)" } else { "" }
        )
    }
}

pub(super) async fn set(
    session: &mut Session,
    user: &str,
    names: Option<u64>,
    space: Option<u64>,
) -> CommandResult {
    let client = session.connect().await?;
    let failed = || CommandError::cluster("set the quota of", user);
    client.set_user_quota(user, names, space).await.map_err(failed())?;
    session.changed(&UserQuotaRecord::from(client.user_quota(user).await.map_err(failed())?))?;
    Ok(ExitCode::Done)
}

pub(super) async fn show(session: &mut Session, user: &str) -> CommandResult {
    let quota = session.connect().await?.user_quota(user).await;
    session.output.record(&UserQuotaRecord::from(
        quota.map_err(CommandError::cluster("show the quota of", user))?,
    ))?;
    Ok(ExitCode::Done)
}

pub(super) async fn list(session: &mut Session) -> CommandResult {
    let (client, mut after) = (session.connect().await?, String::new());
    loop {
        let page = client
            .list_user_quotas(&after)
            .await
            .map_err(CommandError::cluster("show the quotas of", "all users"))?;
        let Some(last) = page.last() else { return Ok(ExitCode::Done) };
        after.clone_from(&last.user);
        for quota in page {
            session.output.record(&UserQuotaRecord::from(quota))?;
        }
    }
}
