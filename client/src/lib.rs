//! The client library of Doldam.
//!
//! What it guarantees:
//!
//! * **Nothing half-written is ever visible.** A file appears under its path whole, when
//!   [`FileWriter::close`] succeeds, or not at all; the same holds when it replaces an older one, and for what is
//!   appended to one. Only [`FileWriter::flush`] shows a part, up to exactly where it was called.
//! * **Acknowledged is kept.** When `close` returns, the file is as durable as its [`Durability`] promises,
//!   and the cluster's digest of it equals the one computed here from the bytes that were handed in.
//! * **No byte is handed out unverified.** What a datanode sends is checked against the value of the block
//!   that the *namenode* gave, for a whole file as for one byte of it. A replica that fails is reported and the
//!   read goes on from another, without the caller noticing; [`Verification`] tells afterwards.
//! * **A replica that is late does not hold up a read.** Another one is asked beside it, and who delivers first is read
//!   on; see [`ClientConfig::hedged_reads`].
//! * **A failover is only a pause.** The client learns all namenodes of a group from any one of them, and repeats an
//!   interrupted call at the new leader, where it is applied at most once; see [`ClientBuilder::namenodes`].
//! * **Every wait has a deadline**, every buffer a bound: see [`ClientConfig`].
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
//! # For those who know `tokio::fs`
//!
//! | there | here |
//! |---|---|
//! | `read`, `write` | [`Client::read`], [`Client::write`] |
//! | `File::open` | [`Client::open`]: a [`FileReader`] is `AsyncRead`, `AsyncBufRead` and `AsyncSeek` |
//! | `File::create_new` | [`Client::create`]: a [`FileWriter`] is `AsyncWrite` |
//! | `File::create` | the same with [`overwrite`](CreateOptions::overwrite) |
//! | `OpenOptions::append`, `File::set_len` | [`Client::append`], [`Client::truncate`] |
//! | `metadata`, `try_exists` | [`Client::stat`], [`Client::try_stat`] |
//! | `read_dir` | [`Client::list`]; [`Client::walk`] for all that is below |
//! | `create_dir`, `create_dir_all` | [`Client::mkdir`] |
//! | `rename`, `remove_file`, `remove_dir_all` | [`Client::rename`], [`Client::delete`] |
//!
//! What differs: a file is visible when it is **closed**, so end a write with [`FileWriter::close`] or `shutdown`.
//! Dropping the writer gives the write up. Bytes in the middle of a file never change.
//!
//! Beside these there are ranges at any offset, many at once ([`FileReader::read_at`], [`FileReader::read_ranges`]),
//! or as a stream of [`Bytes`](bytes::Bytes) ([`FileReader::stream`]), and whole local files, several blocks at a time
//! ([`Client::put_file`], [`Client::get_file`]). [`ClientError`] is sorted by what to do next.
//!
//! Calls may be made from any task of a tokio runtime; [`Client`] is cheap to clone and all clones share
//! connections. What comes of a future that is dropped half-way is said at [`Client`], and at each method.

pub mod admin;
mod block_stream;
mod builder;
mod client;
mod compose;
mod config;
mod engine;
mod error;
mod forwarded;
mod metadata;
mod namespace;
mod read;
mod resume;
pub mod security;
mod whole;
mod write;

pub use admin::{
    AtRisk, BackupPart, BalanceReport, BlockHealth, CheckedFile, ClusterReport, ClusterStatus,
    CopyReason, DatanodeReport, ExplainedBlock, ExplainedFile, ForgottenDatanode, FsckBlock,
    FsckFile, FsckStream, Group, Handover, Member, MemberRole, MisreplicatedBlock, NodeMode,
    NodeReason, Probe, ProbeFailure, ProbeStep, RefusalCause, RefusedDatanode, RemovedMember,
    RepairReport, ReplacedDatanode, RunningCopy, StuckFile, VolumeReport, WaitingBlock,
};
pub use builder::ClientBuilder;
pub use client::Client;
pub use compose::concat::ConcatOptions;
pub use compose::copy::CopyOptions;
pub use config::ClientConfig;
pub use doldam_proto::FsError;
pub use doldam_proto::digest::FileDigest;
pub use doldam_proto::error::ErrorKind;
pub use doldam_proto::file::{DirectoryPolicy, DirectoryTotals, Durability, FileKind, FileStatus};
pub use doldam_proto::id::{BlockId, ClusterId, Generation, InodeId, NodeId};
pub use doldam_proto::node::{NodeAddress, NodeState};
pub use doldam_proto::path::{FsPath, PathError};
pub use doldam_proto::permissions::{Access, Permissions};
pub use doldam_proto::security::AccessKey;
pub use doldam_runtime::security::{Credentials, CredentialsError};
pub use error::{ClientError, NamenodeFailure, NodeFailure};
pub use forwarded::{HadoopCallKind, HadoopResponse};
pub use namespace::listing::{ListPage, ListStream};
pub use namespace::policy::PolicyChange;
pub use namespace::trash::{DeletedFile, TrashStream};
pub use namespace::walk::WalkStream;
pub use namespace::xattr::XattrMode;
pub use read::byte_stream::ByteStream;
pub use read::get::{GetOptions, ReadReport};
pub use read::reader::{BadReplica, FileReader, Verification};
pub use resume::{Resume, is_partial, local_digest};
pub use write::append::AppendOptions;
pub use write::create::{CreateOptions, WriteOptions};
pub use write::put::{PutOptions, SourcePrefix};
pub use write::writer::{FileWriter, WriteReport};

/// Told how many more bytes of a transfer are done, from any thread; must return quickly.
///
/// Bytes count when they are acknowledged (put), verified and written (get), or found to be there already; a block that
/// has to be written again counts once.
pub type Progress = std::sync::Arc<dyn Fn(u64) + Send + Sync>;
