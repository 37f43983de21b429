//! Quotas on everything that one user owns.

use doldam_proto::account::check_account;
use doldam_proto::wire;

use crate::client::Client;
use crate::error::ClientError;
use crate::metadata::bad_answer;

/// A user's quotas, and the usage of everything that the user owns, including the trash and snapshots.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct UserQuota {
    /// The user's name.
    pub user: String,
    /// The number of files, directories and snapshots.
    pub names: u64,
    /// The bytes of all replicas, of extended attributes, and of the metadata that snapshots have saved.
    pub space: u64,
    /// The limit on `names`.
    pub names_quota: Option<u64>,
    /// The limit on `space`.
    pub space_quota: Option<u64>,
    /// Whether the namenode is still counting the existing files, so that the usage is too low.
    pub counting: bool,
}

fn quotas(response: wire::ListUserQuotasResponse) -> Vec<UserQuota> {
    let (counting, set) = (response.counting, |quota: u64| (quota != 0).then_some(quota));
    let quota = |wire::UserUsage { user, names, space, names_quota, space_quota, .. }| UserQuota {
        user,
        names,
        space,
        names_quota: set(names_quota),
        space_quota: set(space_quota),
        counting,
    };
    response.users.into_iter().map(quota).collect()
}

fn check_user(user: &str) -> Result<(), ClientError> {
    check_account(user)
        .map_err(|bad| ClientError::InvalidOption { option: "user", why: bad.to_string() })
}

impl Client {
    /// Limits the number of `names` and the `space` that `user` owns. For each, `None` keeps the current quota and 0
    /// clears it. The call is idempotent.
    ///
    /// # Errors
    /// Fails unless the caller is a superuser. On a secured cluster, also fails if the user does not exist.
    pub async fn set_user_quota(
        &self,
        user: &str,
        names: Option<u64>,
        space: Option<u64>,
    ) -> Result<(), ClientError> {
        check_user(user)?;
        let request = wire::SetUserQuotaRequest {
            request: None,
            user: user.to_owned(),
            names_quota: names,
            space_quota: space,
        };
        self.metadata().set_user_quota(request).await
    }

    /// Returns the quotas and the usage of `user`. Cancel-safe.
    ///
    /// # Errors
    /// Fails unless the caller is that user or a superuser.
    pub async fn user_quota(&self, user: &str) -> Result<UserQuota, ClientError> {
        check_user(user)?;
        quotas(self.metadata().list_user_quotas(user, "").await?)
            .pop()
            .ok_or_else(|| bad_answer("no usage"))
    }

    /// Returns the next page of the users who own anything or have a quota, in name order after `start_after`. An empty
    /// page marks the end. Cancel-safe.
    ///
    /// # Errors
    /// Fails unless the caller is a superuser.
    pub async fn list_user_quotas(&self, start_after: &str) -> Result<Vec<UserQuota>, ClientError> {
        Ok(quotas(self.metadata().list_user_quotas("", start_after).await?))
    }
}
