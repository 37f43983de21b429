//! The client library of Doldam.
//!
//! It guarantees:
//!
//! - **Partial writes are never visible.** A file appears at its path with its complete content when
//!   [`FileWriter::close`] succeeds, or not at all. The same holds for overwrites and appends. Only
//!   [`FileWriter::flush`] exposes part of a write: exactly the bytes written before the call.
//! - **Acknowledged writes are durable.** When `close` returns, the file is as durable as its [`Durability`] specifies,
//!   and the cluster's digest of the file equals the digest that the client computed from the written bytes.
//! - **Every byte read is verified.** Data from a datanode is checked against the block hash stored by the *namenode*,
//!   whether the read covers a whole file or a single byte. A corrupt replica is reported to the namenode, and the read
//!   transparently fails over to another. [`Verification`] records these events.
//! - **A slow replica does not block a read.** The client sends a hedged request to a second replica, and continues
//!   with whichever delivers first. See [`ClientConfig::hedged_reads`].
//! - **A namenode failover is only a pause.** The client learns all namenodes of a group from any one of them, and
//!   retries an interrupted call at the new leader. The call is applied at most once. See [`ClientBuilder::namenodes`].
//! - **Every wait has a timeout**, and every buffer has a size limit. See [`ClientConfig`].
//!
//! ```no_run
//! use doldam_client::Client;
//! use tokio::io::{AsyncBufReadExt, AsyncWriteExt};
//!
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let client = Client::connect("127.0.0.1:8020").await?;
//!
//! // Small files, in one call each.
//! client.write("/greeting", "hello\n").await?;
//! assert_eq!(client.read("/greeting").await?, "hello\n");
//!
//! // Files of any size.
//! let mut file = client.create("/logs/app.log").parents(true).open().await?;
//! file.write_all(b"first line\n").await?;
//! let report = file.close().await?; // from here on it is visible, and durable
//! println!("{}", report.status.digest.expect("a file has a digest")); // as b3sum prints it
//!
//! let file = client.open("/logs/app.log").await?;
//! assert_eq!(&file.read_at(6, 4).await?[..], b"line");
//! let mut lines = file.lines();
//! while let Some(line) = lines.next_line().await? {
//!     println!("{line}");
//! }
//! # Ok(())
//! # }
//! ```
//!
//! # Comparison with `tokio::fs`
//!
//! | `tokio::fs` | This library |
//! |---|---|
//! | `read`, `write` | [`Client::read`], [`Client::write`] |
//! | `File::open` | [`Client::open`]: a [`FileReader`] is `AsyncRead`, `AsyncBufRead` and `AsyncSeek` |
//! | `File::create_new` | [`Client::create`]: a [`FileWriter`] is `AsyncWrite` |
//! | `File::create` | `Client::create` with [`overwrite`](CreateOptions::overwrite) |
//! | `OpenOptions::append`, `File::set_len` | [`Client::append`], [`Client::truncate`] |
//! | `FileExt::write_at` | [`Client::edit`]: a [`FileEditor`] commits its changes atomically |
//! | `metadata`, `try_exists` | [`Client::stat`], [`Client::try_stat`] |
//! | `read_dir` | [`Client::list`], or [`Client::walk`] to list recursively |
//! | `create_dir`, `create_dir_all` | [`Client::mkdir`] |
//! | `rename`, `remove_file`, `remove_dir_all` | [`Client::rename`], [`Client::delete`] |
//! | `symlink`, `read_link` | [`Client::symlink`], [`Client::read_link`]. No call follows a link. |
//!
//! Unlike a local file, a new file becomes visible when it is **closed**, so end each write with [`FileWriter::close`]
//! or `shutdown`. Dropping the writer aborts the write.
//!
//! The library also offers:
//!
//! - Positioned reads of one or many ranges: [`FileReader::read_at`] and [`FileReader::read_ranges`].
//! - A range as a stream of [`Bytes`](bytes::Bytes): [`FileReader::stream`].
//! - Uploads and downloads of local files, several blocks at a time: [`Client::put_file`] and [`Client::get_file`].
//! - Errors that are classified by how to react: [`ClientError`].
//!
//! Calls may be made from any task of a tokio runtime. [`Client`] is cheap to clone, and all clones share their
//! connections. The effect of dropping a future before it completes is documented on [`Client`] and on each method.

pub mod admin;
mod bandwidth;
mod block_stream;
mod builder;
mod client;
mod compose;
mod config;
#[doc(hidden)]
#[cfg(feature = "data-mover")]
pub mod data_mover;
mod engine;
mod erasure;
mod error;
mod forwarded;
pub mod history;
#[doc(hidden)]
pub mod locks;
mod metadata;
mod namespace;
#[doc(hidden)]
pub mod objects;
mod patch;
mod read;
mod resume;
pub mod security;
mod web;
mod whole;
mod write;

pub use admin::{
    AtRisk, BackupPart, BackupReport, BalanceReport, BlockHealth, BlockingFile, ClusterReport,
    ClusterStatus, CopyReason, DatanodeCounts, DatanodeName, DatanodeReport, DiskEncryption,
    DiskReport, DiskState, ExplainedBlock, ExplainedFile, ForgottenDatanode, FsckBlock, FsckFile,
    FsckStream, Group, Handover, Member, MemberHealth, MemberRole, MisreplicatedBlock,
    NamenodeIdentity, NodeMode, NodeReason, OpenFiles, Probe, ProbeFailure, ProbeStep,
    RefusalCause, RefusedDatanode, RemovedMember, RepairReport, ReplacedDatanode, RunningCopy,
    ScaleReport, SlowDatanode, SpaceHolder, StuckFile, StuckRecovery, VolumeReport, WaitingBlock,
};
pub use bandwidth::BandwidthLimit;
pub use builder::ClientBuilder;
pub use client::Client;
pub use compose::concat::ConcatOptions;
pub use compose::copy::CopyOptions;
pub use config::ClientConfig;
pub use doldam_proto::FsError;
pub use doldam_proto::acl::{Acl, AclChange, AclEntry, AclKind, AclScope, BadAcl};
pub use doldam_proto::digest::FileDigest;
pub use doldam_proto::erasure::Scheme;
pub use doldam_proto::error::{Cause, ErrorKind};
pub use doldam_proto::file::{DirectoryPolicy, DirectoryTotals, Durability, FileKind, FileStatus};
pub use doldam_proto::id::{BlockId, ClusterId, Generation, InodeId, NodeId};
pub use doldam_proto::node::{NodeAddress, NodeState};
pub use doldam_proto::path::{FsPath, PathError};
pub use doldam_proto::permissions::{Access, Permissions};
pub use doldam_proto::security::AccessKey;
pub use doldam_runtime::security::{Credentials, CredentialsError};
pub use erasure::report::{ErasureReport, FileErasure, StripeMember, StripeReport, StripeState};
pub use erasure::{ErasureOptions, ErasurePolicy, ErasureUsage};
pub use error::{ClientError, NamenodeFailure, NodeFailure};
pub use forwarded::{HadoopCallKind, HadoopResponse};
pub use namespace::attributes::{AppliedAttributes, Preserve, SourceAttributes};
pub use namespace::entry::{EntryChange, FullEntry, PinnedPath};
pub use namespace::listing::{ListPage, ListStream};
pub use namespace::managed::ManagedDirectory;
pub use namespace::policy::PolicyChange;
pub use namespace::restore::{RecreatedParents, Restorer};
pub use namespace::snapshot_rules::{
    ScheduledDirectory, SnapshotDetails, SnapshotRules, SnapshotSchedule,
};
pub use namespace::trash::{DeletedFile, TrashStream};
pub use namespace::user_quota::UserQuota;
pub use namespace::walk::WalkStream;
pub use namespace::xattr::XattrMode;
pub use patch::{EditOptions, FileEditor, Patch, PatchWrite};
pub use read::byte_stream::ByteStream;
pub use read::get::{GetOptions, ReadReport};
pub use read::reader::{BadReplica, FileReader, Verification};
pub use resume::{Resume, is_partial, local_digest};
pub use write::append::AppendOptions;
pub use write::create::{CreateOptions, WriteOptions};
pub use write::put::{PutOptions, SourcePrefix};
pub use write::reservation::Reservation;
pub use write::writer::{FileWriter, WriteReport};

/// A progress callback, which receives the number of newly transferred bytes. It may be called from any thread and must
/// return quickly.
///
/// Bytes count when they are acknowledged (upload), verified and written (download), or found to be at the target
/// already. A block that has to be written again counts only once.
pub type Progress = std::sync::Arc<dyn Fn(u64) + Send + Sync>;
