//! All limits of the protocol. A receiver rejects a message that exceeds one before allocating memory for it.

use std::time::Duration;

/// The version of all protocols and messages in `wire/`. Both sides of a connection must have the same version.
pub const PROTOCOL_VERSION: u32 = 2;

/// The size in bytes of a group (checksum chunk), the unit in which block data is verified.
pub const GROUP_BYTES: u64 = 64 * 1024;
/// The minimum block size: one checksum chunk.
pub const BLOCK_BYTES_MIN: u64 = GROUP_BYTES;
/// The maximum block size. The hashes of all checksum chunks of such a block (512 KiB in total) still fit in one frame.
pub const BLOCK_BYTES_MAX: u64 = 1 << 30;
/// The default block size.
pub const BLOCK_BYTES_DEFAULT: u64 = 128 << 20;

/// The maximum replication factor.
pub const REPLICATION_MAX: u32 = 16;
/// The default replication factor.
pub const REPLICATION_DEFAULT: u32 = 3;
/// The maximum number of data directories of one datanode.
pub const DATA_DIRECTORIES_MAX: usize = 256;

/// The frame payload size for bulk transfers. It performed best in the measurements of decision 18.
pub const FRAME_PAYLOAD_BYTES: usize = 1 << 20;
/// The maximum frame payload that a receiver accepts.
pub const FRAME_PAYLOAD_BYTES_MAX: usize = 4 << 20;
/// The maximum size of a protobuf message on a block stream.
pub const STREAM_MESSAGE_BYTES_MAX: usize = 64 << 10;
/// The maximum number of source ranges in one message of a request that builds a block from existing blocks. With three
/// replica locations each, that many ranges fill half of the message size limit.
pub const BLOCK_PIECES_MAX: usize = 64;
/// The maximum number of changed ranges in one message of a request that patches a block.
pub const PATCH_RANGES_MAX: usize = 4096;
/// The maximum number of ranges that one client may lock in one file.
pub const FILE_LOCK_RANGES_MAX: usize = 1024;
/// The maximum number of ranges that one user may lock in all files.
pub const USER_LOCK_RANGES_MAX: u64 = 100_000;
/// The maximum number of unacknowledged bytes that a writer has in flight on one pipeline.
pub const WRITE_WINDOW_BYTES: u64 = 8 << 20;

/// The maximum number of snapshots per directory.
pub const SNAPSHOTS_MAX: u32 = 1000;
/// The maximum length of a path, in bytes of UTF-8.
pub const PATH_BYTES_MAX: usize = 4096;
/// The maximum length of a path component, in bytes of UTF-8.
pub const NAME_BYTES_MAX: usize = 255;
/// The maximum length of a symbolic link's target, in bytes of UTF-8.
pub const LINK_TARGET_BYTES_MAX: usize = 4095;
/// The maximum number of components in a path.
pub const PATH_DEPTH_MAX: usize = 256;
/// The maximum number of files whose access times one journal command updates.
pub const READS_NOTED_MAX: usize = 1000;
/// The maximum length of an extended attribute's name in bytes, including the `user.` prefix.
pub const XATTR_NAME_BYTES_MAX: usize = 255;
/// The maximum length of an extended attribute's value in bytes.
pub const XATTR_VALUE_BYTES_MAX: usize = 64 << 10;
/// The maximum number of extended attributes per file or directory.
pub const XATTRS_MAX: u32 = 32;
/// The maximum number of entries in an access ACL, and in a default ACL.
pub const ACL_ENTRIES_MAX: usize = 32;
/// The maximum length of an ASCII user or group name. Other names may have as many characters.
pub const ACCOUNT_BYTES_MAX: usize = 64;

/// The maximum number of entries in one page of a directory listing.
pub const LIST_ENTRIES_MAX: u32 = 1000;
/// The maximum number of blocks in one `Locate` response, and of block commits in one request.
pub const LOCATE_BLOCKS_MAX: u32 = 1000;
/// The maximum number of source files in one concat.
pub const CONCAT_SOURCES_MAX: usize = 1000;
/// The maximum number of paths in one `StatBatch` request.
pub const STAT_BATCH_MAX: usize = 1000;
/// The maximum number of small blocks that one request to a datanode copies.
pub const COPIES_MAX: usize = 64;
/// The maximum number of calls in one `Batch` request.
pub const BATCH_CALLS_MAX: usize = 64;
/// The maximum number of blocks per file.
pub const FILE_BLOCKS_MAX: u32 = 1 << 24;
/// The maximum size of a gRPC message in either direction.
pub const GRPC_MESSAGE_BYTES_MAX: usize = 8 << 20;
/// The maximum length in bytes of a free-text field, such as a lease holder's name or a failure reason.
pub const TEXT_BYTES_MAX: usize = 1024;

/// The number of buckets into which a datanode's block report is divided. It must be a power of two.
pub const REPORT_BUCKETS: u32 = 1024;
/// The maximum number of block ids in one list of the replicas that share their files.
pub const SHARED_BLOCKS_MAX: usize = 512;
/// The maximum number of such lists in one heartbeat.
pub const SHARED_LISTS_MAX: usize = 16;
/// The first id of the datanode commands for lease recovery. All other commands have lower ids.
pub const RECOVERY_ORDERS_FROM: u64 = 1 << 63;

/// The lease soft limit: after this long without a renewal, another writer may take over the path.
pub const LEASE_SOFT: Duration = Duration::from_mins(1);
/// The lease hard limit: after this long without a renewal, the namenode closes or discards the client's unfinished
/// files.
pub const LEASE_HARD: Duration = Duration::from_mins(5);

/// Returns whether a server that reports `version` is refused. It would ignore parts of requests and commands.
pub fn is_unsupported_version(version: &str) -> bool {
    matches!(version, "0.1.0" | "0.1.1")
}

const _: () = assert!(
    XATTRS_MAX as usize * (XATTR_VALUE_BYTES_MAX + 2 * XATTR_NAME_BYTES_MAX)
        < GRPC_MESSAGE_BYTES_MAX,
    "all extended attributes of a file fit one answer"
);
const _: () = assert!(REPORT_BUCKETS.is_power_of_two());
const _: () = assert!(BLOCK_BYTES_MIN.is_power_of_two() && BLOCK_BYTES_MAX.is_power_of_two());
const _: () = assert!(
    BLOCK_BYTES_MAX / GROUP_BYTES * 32 * 2 <= FRAME_PAYLOAD_BYTES_MAX as u64,
    "a proof fits a frame"
);
const _: () = assert!((FRAME_PAYLOAD_BYTES as u64).is_multiple_of(GROUP_BYTES));
