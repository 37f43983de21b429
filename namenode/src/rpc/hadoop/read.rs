//! Calls that read the namespace: status, listings, block locations and summaries.

use doldam_hadoop::{convert, wire};
use doldam_proto::FsError;
use doldam_proto::file::FileStatus;
use doldam_proto::id::InodeId;
use doldam_proto::limits::LOCATE_BLOCKS_MAX;
use doldam_proto::path::FsPath;
use doldam_proto::permissions::Access;
use doldam_proto::wire::ReportBadReplicaRequest;

use super::locations::{Position, node_ids};
use super::{Invocation, Refusal, Reply, invalid, is_missing, or_not_found, parse_path};
use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::access::{self, Operation};
use crate::engine::namespace::view::{self, Block, DirectoryDetails};
use crate::engine::tables::Tables;
use crate::rpc::client::catch_up::{IfUnknown, OpenFiles};
use crate::rpc::client::subtree::summarize;

/// The maximum number of blocks in one response. Some clients request all blocks of a file when they open it.
const BLOCKS_MAX: usize = 1 << 16;
/// The maximum number of replicas in one `reportBadBlocks` call.
const BAD_REPLICAS_MAX: usize = 1000;
/// A page of a listing counts at most this many of the entries that follow it.
const REMAINING_MAX: u64 = 4000;
/// Java's -1, for a quota that is not set.
const NO_QUOTA: u64 = u64::MAX;

/// A file's status, and its blocks in the requested range.
struct FileBlocks {
    status: FileStatus,
    blocks: Vec<Block>,
    last: Option<Block>,
}

fn file_blocks(
    tables: &dyn Tables,
    path: &FsPath,
    offset: u64,
    length: u64,
) -> Result<FileBlocks, NamespaceError> {
    let page = |offset, count| view::locate(tables, path, offset, count, InodeId(0));
    let view::Located { status, mut blocks, .. } = page(offset, 1)?;
    let end = offset.saturating_add(length).min(status.length);
    let missing = |next: u64| end.saturating_sub(next).div_ceil(status.block_bytes);
    if missing(offset) > BLOCKS_MAX as u64 {
        let why = format!("the range covers more than {BLOCKS_MAX} blocks; request a shorter one");
        return Err(invalid(path.as_str(), why).into());
    }
    while let Some(next) =
        blocks.last().map(|last| last.offset + last.length).filter(|at| *at < end)
    {
        blocks.extend(page(next, missing(next) as u32)?.blocks);
    }
    let last = match blocks.last() {
        Some(last) if last.offset + last.length == status.length => Some(last.clone()),
        _ if status.length > 0 => page(status.length - 1, 1)?.blocks.pop(),
        _ => None,
    };
    Ok(FileBlocks { status, blocks, last })
}

/// One page of a listing. Its lists are in the same order.
struct Page {
    statuses: Vec<FileStatus>,
    details: Vec<DirectoryDetails>,
    /// Filled only if the client asked for locations.
    blocks: Vec<Option<FileBlocks>>,
    more: bool,
}

impl Invocation<'_> {
    /// Returns the status of the file or directory at `path`, if the caller has the `wanted` access to it.
    pub(super) async fn status(
        &self,
        path: &FsPath,
        wanted: &[Access],
    ) -> Result<FileStatus, FsError> {
        let read = |tables: &dyn Tables| {
            access::check_access(tables, &self.caller, path, wanted)?;
            view::stat_for(tables, &self.caller, path)
        };
        self.context.driver.read(read).await
    }

    pub(super) async fn existing(&self, path: &str, wanted: &[Access]) -> Reply<FileStatus> {
        self.status(&parse_path(path)?, wanted).await.map_err(or_not_found)
    }

    pub(super) async fn existing_file(&self, path: &str) -> Reply<FileStatus> {
        let status = self.existing(path, &[]).await?;
        if status.is_dir() {
            return Err(FsError::IsADirectory { path: status.path }.into());
        }
        Ok(status)
    }

    /// Returns the status of the file at `path`, if the caller may perform `operation` on it.
    pub(super) async fn file_for(&self, path: &str, operation: Operation) -> Reply<FileStatus> {
        let parsed = parse_path(path)?;
        self.context.driver.read(|tables| self.check(tables, operation, &parsed)).await?;
        self.existing_file(path).await
    }

    pub(super) async fn exists(&self, request: wire::PathRequest) -> Reply<wire::Empty> {
        self.existing(&request.path, &[]).await.map(|_| wire::Empty {})
    }

    /// Parses the path of a read call. Also resolves `/.reserved/.inodes/ID`, which the Java client uses to open a path
    /// handle.
    async fn path_to_read(&self, text: &str) -> Reply<FsPath> {
        let Some(id) = text.strip_prefix("/.reserved/.inodes/").and_then(|id| id.parse().ok())
        else {
            return parse_path(text);
        };
        let find = |tables: &dyn Tables| Ok(access::find_by_id(tables, &self.caller, InodeId(id))?);
        let path = self.context.driver.read(find).await?;
        Ok(path.ok_or_else(|| FsError::NotFound { path: text.to_owned() })?)
    }

    pub(super) async fn file_info(
        &self,
        request: wire::PathRequest,
    ) -> Reply<wire::StatusResponse> {
        let path = self.path_to_read(&request.path).await?;
        let read = self.context.flushes.read_current(IfUnknown::UseRecorded, |tables, open| {
            self.check(tables, Operation::Stat, &path)?;
            let status = view::stat_for(tables, &self.caller, &path)?;
            open.note(&status);
            self.described(tables, &path, &status)
        });
        Ok(wire::StatusResponse { status: Some(read.await.map_err(or_empty)?) })
    }

    /// Converts the `status` of `path` to Hadoop's message, without a name.
    pub(super) fn described(
        &self,
        tables: &dyn Tables,
        path: &FsPath,
        status: &FileStatus,
    ) -> Result<wire::FileStatus, NamespaceError> {
        let details = view::directory_details(tables, &self.caller, path, [status], Vec::new())?;
        Ok(with_details(convert::file_status(status, ""), details[0]))
    }

    pub(super) async fn located_file_info(
        &self,
        request: wire::PathRequest,
    ) -> Reply<wire::StatusResponse> {
        let path = self.path_to_read(&request.path).await?;
        let read = self.context.flushes.read_current(IfUnknown::Fail, |tables, open| {
            self.check(tables, Operation::Read, &path)?;
            let status = view::stat_for(tables, &self.caller, &path)?;
            open.note(&status);
            Ok((self.described(tables, &path, &status)?, all_blocks(tables, &path, &status)?))
        });
        let (status, blocks) = read.await.map_err(or_empty)?;
        let locations = blocks.map(|blocks| self.locations(&self.position(), &blocks, true).into());
        let status = wire::FileStatus { locations, ..status };
        Ok(wire::StatusResponse { status: Some(status) })
    }

    pub(super) async fn block_locations(
        &self,
        request: wire::LocationsRequest,
    ) -> Reply<wire::LocationsResponse> {
        let path = self.path_to_read(&request.path).await?;
        if request.offset.cast_signed() < 0 {
            return Err(invalid("offset", "must not be negative").into());
        }
        let read = self.context.flushes.read_current(IfUnknown::Fail, |tables, open| {
            self.check(tables, Operation::Read, &path)?;
            file_blocks(tables, &path, request.offset, request.length)
                .inspect(|located| open.note(&located.status))
        });
        let file = read.await.map_err(or_not_found)?;
        self.context.cluster_state.reads.note(&file.status, self.context.seams.clock.wall_ms());
        Ok(wire::LocationsResponse {
            locations: Some(self.locations(&self.position(), &file, true)),
        })
    }

    /// Builds a file's `LocatedBlocks`. An open file ends at its flushed length. Its last block is reported as
    /// complete, so the Java client does not ask a datanode for the length.
    fn locations(
        &self,
        position: &Position,
        file: &FileBlocks,
        may_read: bool,
    ) -> wire::LocatedBlocks {
        wire::LocatedBlocks {
            file_length: file.status.length,
            blocks: self.readable(position, &file.blocks, file.status.replication, may_read),
            under_construction: file.status.being_written,
            last_block: self
                .readable(position, file.last.as_slice(), file.status.replication, may_read)
                .pop(),
            last_block_complete: true,
        }
    }

    pub(super) async fn listing(
        &self,
        request: wire::ListingRequest,
    ) -> Reply<wire::ListingResponse> {
        let path = parse_path(&request.path)?;
        let after = str::from_utf8(&request.start_after)
            .map_err(|_| invalid("startAfter", "is not valid UTF-8"))?;
        let after = self.real_name(&path, after).await?;
        let read = |tables: &dyn Tables, open: &mut OpenFiles| {
            let page = self.page(tables, &path, &after, request.with_locations)?;
            for status in &page.statuses {
                open.note(status);
            }
            let last = page.statuses.last().filter(|_| page.more);
            let rest = last
                .map(|last| view::entries_after(tables, &path, &last.path, REMAINING_MAX))
                .transpose()?;
            Ok((page, rest.map_or(0, |rest| rest.max(1) as u32)))
        };
        let (page, remaining) = self
            .context
            .flushes
            .read_current(IfUnknown::UseRecorded, read)
            .await
            .map_err(or_empty)?;
        let mut entries = Vec::with_capacity(page.statuses.len());
        for (status, details) in page.statuses.into_iter().zip(page.details) {
            entries.push(with_details(convert::listed_status(status), details));
        }
        if request.with_locations {
            let position = self.position();
            // A listing does not check that the files may be read, and a token would reveal a block's hash or its data.
            let may_read = !self.caller.authenticated;
            for (entry, blocks) in entries.iter_mut().zip(page.blocks) {
                entry.locations =
                    blocks.map(|blocks| self.locations(&position, &blocks, may_read).into());
            }
        }
        self.escape_names(&path, &mut entries).await?;
        Ok(wire::ListingResponse {
            page: Some(wire::listing_response::Page { entries, remaining }),
        })
    }

    fn page(
        &self,
        tables: &dyn Tables,
        path: &FsPath,
        after: &str,
        with_locations: bool,
    ) -> Result<Page, NamespaceError> {
        // Most paths are directories, and the right to list one includes the right to its status.
        let listed = self
            .check(tables, Operation::List, path)
            .and_then(|()| view::list_with_details(tables, &self.caller, path, after));
        if matches!(listed, Err(NamespaceError::Refused(_))) || path.has_snapshot() {
            self.check(tables, Operation::Stat, path)?;
            let status = view::stat_for(tables, &self.caller, path)?;
            if !status.is_dir() {
                let blocks =
                    if with_locations { listed_blocks(tables, path, &status)? } else { None };
                return Ok(Page {
                    statuses: vec![FileStatus { path: String::new(), ..status }],
                    details: vec![DirectoryDetails::default()],
                    blocks: vec![blocks],
                    more: false,
                });
            }
        }
        let (view::ListPage { entries: mut statuses, mut more, .. }, details) = listed?;
        let mut blocks = Vec::new();
        if with_locations {
            let mut count = 0;
            for status in &statuses {
                if count >= LOCATE_BLOCKS_MAX as usize {
                    more = true;
                    break;
                }
                let file = match path.join(&status.path) {
                    Ok(child) => listed_blocks(tables, &child, status)?,
                    Err(_) => None,
                };
                count += file.as_ref().map_or(0, |file| file.blocks.len());
                blocks.push(file);
            }
            statuses.truncate(blocks.len());
        }
        Ok(Page { statuses, details, blocks, more })
    }

    pub(super) async fn content_summary(
        &self,
        request: wire::PathRequest,
    ) -> Reply<wire::ContentSummaryResponse> {
        let path = parse_path(&request.path)?;
        let read = self.context.flushes.read_current(IfUnknown::UseRecorded, |tables, open| {
            self.check(tables, Operation::Summarize, &path)?;
            let status = view::stat_for(tables, &self.caller, &path)?;
            open.note(&status);
            let saved = if status.is_dir() { 0 } else { view::coded_bytes(tables, &path)?.1 };
            Ok((status, saved))
        });
        let (status, saved) = read.await.map_err(or_not_found)?;
        let below = match status.below {
            Some(below) => below,
            None => {
                summarize(&self.context.driver, &self.caller, &path).await.map_err(or_not_found)?
            }
        };
        let summary = wire::content_summary_response::Summary {
            length: status.length + below.bytes,
            files: u64::from(!status.is_dir()) + below.files,
            // HDFS counts the directory itself, also towards its name quota.
            directories: u64::from(status.is_dir()) + below.directories,
            name_quota: status.policy.names_quota.map_or(NO_QUOTA, |quota| quota.saturating_add(1)),
            space: (status.length * u64::from(status.replication)).saturating_sub(saved)
                + below.space,
            space_quota: status.policy.space_quota.unwrap_or(NO_QUOTA),
            // The figures above never include what only snapshots keep.
            snapshot_length: Some(0),
            snapshot_files: Some(0),
            snapshot_directories: Some(0),
            snapshot_space: Some(0),
            erasure_coding: Some(if status.is_dir() { "" } else { "Replicated" }.to_owned()),
        };
        Ok(wire::ContentSummaryResponse { summary })
    }

    pub(super) async fn quota_usage(
        &self,
        request: wire::PathRequest,
    ) -> Reply<wire::QuotaUsageResponse> {
        let summary = self.content_summary(request).await?.summary;
        let usage = wire::quota_usage_response::Usage {
            names: summary.files + summary.directories,
            name_quota: summary.name_quota,
            space: summary.space,
            space_quota: summary.space_quota,
        };
        Ok(wire::QuotaUsageResponse { usage })
    }

    pub(super) async fn block_size(
        &self,
        request: wire::PathRequest,
    ) -> Reply<wire::NumberResponse> {
        Ok(wire::NumberResponse { number: self.existing_file(&request.path).await?.block_bytes })
    }

    pub(super) async fn is_file_closed(
        &self,
        request: wire::PathRequest,
    ) -> Reply<wire::BoolResponse> {
        Ok(wire::BoolResponse { result: !self.existing_file(&request.path).await?.being_written })
    }

    pub(super) async fn check_access(
        &self,
        request: wire::CheckAccessRequest,
    ) -> Reply<wire::Empty> {
        let rights = [(4, Access::Read), (2, Access::Write), (1, Access::Enter)].into_iter();
        let wanted: Vec<Access> =
            rights.filter(|(bit, _)| request.rights & bit != 0).map(|(_, access)| access).collect();
        self.existing(&request.path, &wanted).await.map(|_| wire::Empty {})
    }

    pub(super) async fn report_bad_blocks(
        &self,
        request: wire::BadBlocksRequest,
    ) -> Reply<wire::Empty> {
        if request.blocks.iter().map(|block| block.locations.len()).sum::<usize>()
            > BAD_REPLICAS_MAX
        {
            return Err(invalid("blocks", format!("more than {BAD_REPLICAS_MAX} replicas")).into());
        }
        for located in &request.blocks {
            for node_id in node_ids(&located.locations)? {
                let block_id = located.block.id;
                let generation = located.block.generation;
                let what = "a Hadoop client found a checksum mismatch".to_owned();
                let report = ReportBadReplicaRequest { block_id, generation, node_id, what };
                self.context.files.report_bad_replica(self.caller.clone(), report).await?;
            }
        }
        Ok(wire::Empty {})
    }
}

fn with_details(status: wire::FileStatus, details: DirectoryDetails) -> wire::FileStatus {
    let entries = details.entries.map(|count| count.try_into().unwrap_or(i32::MAX));
    wire::FileStatus {
        children: entries.or(status.children),
        flags: Some(
            status.flags() | (u32::from(details.is_snapshottable) * convert::SNAPSHOTTABLE_FLAG),
        ),
        ..status
    }
}

/// Returns the blocks of a file, or `None` for a directory.
fn all_blocks(
    tables: &dyn Tables,
    path: &FsPath,
    status: &FileStatus,
) -> Result<Option<FileBlocks>, NamespaceError> {
    // The Java client fails on a file without locations, even if its user may not read that file.
    (!status.is_dir()).then(|| file_blocks(tables, path, 0, u64::MAX)).transpose()
}

/// Like [`all_blocks`], but a symbolic link has no blocks instead of failing the whole listing.
fn listed_blocks(
    tables: &dyn Tables,
    path: &FsPath,
    status: &FileStatus,
) -> Result<Option<FileBlocks>, NamespaceError> {
    if status.is_link() {
        return Ok(Some(FileBlocks { status: status.clone(), blocks: Vec::new(), last: None }));
    }
    all_blocks(tables, path, status)
}

/// Converts a missing-path error into an empty response.
fn or_empty(error: FsError) -> Refusal {
    if is_missing(&error) { Refusal::responding(&wire::Empty {}, error) } else { error.into() }
}
