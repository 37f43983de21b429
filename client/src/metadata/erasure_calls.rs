//! The namenode calls for erasure coding policies.

use doldam_proto::path::FsPath;
use doldam_proto::wire;

use super::Metadata;
use super::calls::{call, change};
use crate::error::ClientError;

impl Metadata {
    pub(crate) async fn set_erasure_policy(
        &self,
        path: &FsPath,
        policy: Option<wire::ErasurePolicy>,
    ) -> Result<(), ClientError> {
        let guard = self.requests.begin();
        let trace = self.new_trace();
        let timeouts = self.timeouts();
        let request =
            wire::SetErasurePolicyRequest { request: guard.id(), path: path.to_string(), policy };
        change!(self.SET_ERASURE_POLICY("set a policy", timeouts, &trace, request)).await.map(drop)
    }

    pub(crate) async fn get_erasure_policy(
        &self,
        path: &FsPath,
    ) -> Result<wire::GetErasurePolicyResponse, ClientError> {
        let request = wire::GetErasurePolicyRequest { path: path.to_string() };
        let trace = self.new_trace();
        call!(self.GET_ERASURE_POLICY("get a policy", self.timeouts(), &trace, request)).await
    }

    pub(crate) async fn list_erasure_policies(
        &self,
        after: u64,
    ) -> Result<wire::ListErasurePoliciesResponse, ClientError> {
        let (request, trace) = (wire::ListErasurePoliciesRequest { after }, self.new_trace());
        call!(self.LIST_ERASURE_POLICIES("list", self.timeouts(), &trace, request)).await
    }
}
