//! The namenode calls for content summaries and user quotas.

use doldam_proto::file::FileStatus;
use doldam_proto::path::FsPath;
use doldam_proto::wire;

use super::Metadata;
use super::calls::{call, change, status};
use crate::error::ClientError;

impl Metadata {
    pub(crate) async fn summarize(&self, path: &FsPath) -> Result<FileStatus, ClientError> {
        let request =
            wire::StatRequest { path: path.to_string(), summarize: true, ..Default::default() };
        let trace = self.new_trace();
        status(call!(self.STAT("summarize", self.timeouts(), &trace, request)).await?.status)
    }

    pub(crate) async fn set_user_quota(
        &self,
        request: wire::SetUserQuotaRequest,
    ) -> Result<(), ClientError> {
        let (guard, trace) = (self.requests.begin(), self.new_trace());
        let request = wire::SetUserQuotaRequest { request: guard.id(), ..request };
        change!(self.SET_USER_QUOTA("set a user quota", self.timeouts(), &trace, request)).await?;
        Ok(())
    }

    pub(crate) async fn list_user_quotas(
        &self,
        user: &str,
        start_after: &str,
    ) -> Result<wire::ListUserQuotasResponse, ClientError> {
        let request = wire::ListUserQuotasRequest {
            user: user.to_owned(),
            start_after: start_after.to_owned(),
        };
        let trace = self.new_trace();
        call!(self.LIST_USER_QUOTAS("list user quotas", self.timeouts(), &trace, request)).await
    }
}
