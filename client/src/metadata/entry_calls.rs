//! The namenode calls for pinned paths, symbolic links and full entries.

use doldam_proto::acl::AclEntry;
use doldam_proto::file::FileStatus;
use doldam_proto::path::FsPath;
use doldam_proto::wire;
use doldam_proto::wire::entry_command::Change;

use super::calls::{call, change, status};
use super::{Metadata, bad_answer};
use crate::error::ClientError;
use crate::namespace::entry::FullEntry;

impl Metadata {
    pub(crate) async fn stat_pinned(
        &self,
        path: &FsPath,
        expected: Option<wire::ExpectedInodes>,
    ) -> Result<FileStatus, ClientError> {
        let request = wire::StatRequest {
            expected,
            path: path.to_string(),
            summary_optional: true,
            ..Default::default()
        };
        let trace = self.new_trace();
        status(call!(self.STAT("stat", self.timeouts(), &trace, request)).await?.status)
    }

    pub(crate) async fn full_entries(
        &self,
        path: &FsPath,
        start_after: String,
        max_entries: u32,
    ) -> Result<(Vec<FullEntry>, bool), ClientError> {
        let request = wire::ListRequest {
            path: path.to_string(),
            start_after,
            max_entries,
            summary_optional: true,
            with_attributes: true,
        };
        let trace = self.new_trace();
        let answer = call!(self.LIST("list", self.timeouts(), &trace, request)).await?;
        if answer.attributes.len() != answer.entries.len()
            || (answer.more && answer.entries.is_empty())
        {
            return Err(bad_answer("an incomplete page"));
        }
        let mut entries = Vec::with_capacity(answer.entries.len());
        for (status, attributes) in answer.entries.into_iter().zip(answer.attributes) {
            let acl: Result<Vec<AclEntry>, _> =
                attributes.acl.iter().map(TryInto::try_into).collect();
            entries.push(FullEntry {
                status: status.try_into()?,
                acl: acl.map_err(|bad| bad_answer(bad.to_string()))?,
                xattrs: attributes.xattrs.into_iter().map(|it| (it.name, it.value)).collect(),
            });
        }
        Ok((entries, answer.more))
    }

    pub(crate) fn ignore_quotas(&self) {
        self.requests.ignore_quotas();
    }

    /// Creates or updates the entry at `path`.
    pub(crate) async fn change_entry(
        &self,
        path: &FsPath,
        change: Change,
    ) -> Result<FileStatus, ClientError> {
        status(self.send_entry_change(path, change).await?.status)
    }

    pub(crate) async fn send_entry_change(
        &self,
        path: &FsPath,
        change: Change,
    ) -> Result<wire::ChangeEntryResponse, ClientError> {
        let guard = self.requests.begin();
        let command = Some(wire::EntryCommand { path: path.to_string(), change: Some(change) });
        let request = wire::ChangeEntryRequest { request: guard.id(), command };
        let trace = self.new_trace();
        change!(self.CHANGE_ENTRY("change entry", self.timeouts(), &trace, request)).await
    }
}
