//! Handlers that set and list the quotas of users.

use doldam_proto::FsError;
use doldam_proto::wire::command::Change;
use doldam_proto::wire::{self, Caller};

use super::files::Files;
use crate::control::census;
use crate::engine::namespace::attributes::census::is_done;
use crate::engine::records::{meta, owners, security};
use crate::rpc::{check_text, request_of};

/// The maximum number of users in one response.
const USERS_PER_PAGE: usize = 1000;

fn superuser_only(caller: &Caller, what: &str) -> FsError {
    FsError::SuperuserOnly { user: caller.user.clone(), what: what.to_owned() }
}

impl Files {
    pub(super) async fn set_user_quota(
        &self,
        caller: Caller,
        request: wire::SetUserQuotaRequest,
    ) -> Result<wire::SetUserQuotaResponse, FsError> {
        if !caller.superuser {
            return Err(superuser_only(&caller, "change quotas"));
        }
        let wire::SetUserQuotaRequest { request, user, names_quota, space_quota } = request;
        check_text("user", &user)?;
        // A misspelled name would leave the intended user without a limit.
        let is_set = [names_quota, space_quota].iter().flatten().any(|quota| *quota != 0);
        if is_set
            && caller.authenticated
            && self
                .driver
                .read(|tables| Ok(security::possible_user(tables, &user)?))
                .await?
                .is_none()
        {
            let why = "it does not exist; create it with `doldam admin user create`".to_owned();
            return Err(FsError::NotAllowed { path: format!("user {user}"), why, cause: None });
        }
        let (asked, _) = request_of(caller, request)?;
        self.begin_census().await?;
        let command = wire::SetUserQuotaCommand { user, names_quota, space_quota };
        self.driver.propose(Some(asked), Change::SetUserQuota(command)).await?;
        Ok(wire::SetUserQuotaResponse {})
    }

    pub(super) async fn list_user_quotas(
        &self,
        caller: Caller,
        request: wire::ListUserQuotasRequest,
    ) -> Result<wire::ListUserQuotasResponse, FsError> {
        let wire::ListUserQuotasRequest { user, start_after } = request;
        check_text("user", &user)?;
        check_text("start_after", &start_after)?;
        if !caller.superuser && user != caller.user {
            return Err(superuser_only(&caller, "see the usage of other users"));
        }
        self.begin_census().await?;
        let read = self.driver.read(|tables| {
            let mut users = if user.is_empty() {
                owners::after(tables, &start_after, USERS_PER_PAGE)?
            } else {
                vec![owners::get(tables, &user)?]
            };
            for usage in &mut users {
                usage.garbage_to = 0;
            }
            Ok(wire::ListUserQuotasResponse { users, counting: !is_done(&meta::counters(tables)?) })
        });
        read.await
    }

    /// Counts one batch, unless the census is complete. The control loop counts the rest.
    async fn begin_census(&self) -> Result<(), FsError> {
        if self.driver.read(|tables| Ok(is_done(&meta::counters(tables)?))).await? {
            return Ok(());
        }
        self.driver.propose(None, census::batch()).await.map(drop)
    }
}
