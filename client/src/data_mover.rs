//! Runs Hadoop's `concat` and `truncate` for a namenode, which cannot copy data itself. A follower also uses it to
//! forward calls to the leader. This module is not part of the API.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use doldam_runtime::Seams;
use doldam_runtime::net::BoxFuture;
use doldam_runtime::security::Identity;
use doldam_runtime::tasks::with_causes;
use tokio::sync::{OnceCell, Semaphore};
use tokio::time::timeout;

use crate::{
    Client, ClientConfig, ClientError, ConcatOptions, ErrorKind, FsError, HadoopCallKind,
    HadoopResponse,
};

/// The maximum number of operations that run concurrently.
const OPERATIONS_MAX: usize = 8;
/// How long an operation waits in the queue for a free slot.
const QUEUE_TIMEOUT: Duration = Duration::from_mins(5);
/// The maximum number of bytes that one operation buffers in the namenode's memory.
const RETAINED_BYTES_MAX: u64 = 16 << 20;

/// A client of the namenode's own cluster, which connects when it is first needed.
pub struct ClientMover {
    namenode: String,
    config: ClientConfig,
    seams: Seams,
    identity: Arc<Identity>,
    plain: OnceCell<Client>,
    /// The client that is used once the cluster requires TLS. It presents the namenode's certificate.
    secure: OnceCell<Client>,
    permits: Semaphore,
}

impl ClientMover {
    /// Creates a client for the namenode at the address `namenode`, which has `identity` and runs on `seams`.
    pub fn new(
        namenode: &str,
        identity: Arc<Identity>,
        seams: Seams,
        config: ClientConfig,
    ) -> Self {
        Self {
            namenode: namenode.to_owned(),
            config: ClientConfig {
                retained_bytes_max: RETAINED_BYTES_MAX,
                ignore_source_permissions: true,
                ..config
            },
            seams,
            identity,
            plain: OnceCell::new(),
            secure: OnceCell::new(),
            permits: Semaphore::new(OPERATIONS_MAX),
        }
    }

    async fn run<T, F: Future<Output = Result<T, ClientError>>>(
        &self,
        user: &str,
        operation: impl FnOnce(Client) -> F,
    ) -> Result<T, FsError> {
        let Ok(Ok(_permit)) = timeout(QUEUE_TIMEOUT, self.permits.acquire()).await else {
            let why = format!("{OPERATIONS_MAX} concat or truncate operations are in progress");
            return Err(FsError::Unavailable { why });
        };
        let (client, seams) = if self.identity.is_required() {
            (
                &self.secure,
                Seams {
                    net: self.identity.tls().secure(Arc::clone(&self.seams.net)),
                    ..self.seams.clone()
                },
            )
        } else {
            (&self.plain, self.seams.clone())
        };
        let connect = || {
            let builder = Client::builder().namenodes([self.namenode.as_str()]).seams(seams);
            builder.config(self.config.clone()).connect()
        };
        let client = client.get_or_try_init(connect).await;
        let client = client.map_err(|error| FsError::Unavailable { why: with_causes(&error) })?;
        // Give each operation its own lease. With a shared one, two operations on the same file would abort each other.
        let client = client.with_own_lease().acting_as(user).map_err(|error| refusal(&error))?;
        operation(client).await.map_err(|error| refusal(&error))
    }

    /// Appends `sources` to `target` and deletes them, as `user`.
    pub fn concat<'a>(
        &'a self,
        user: &'a str,
        target: &'a str,
        sources: &'a [String],
    ) -> BoxFuture<'a, Result<(), FsError>> {
        Box::pin(self.run(user, move |client| async move {
            client.concat(target, sources, ConcatOptions::default()).await.map(drop)
        }))
    }

    /// Truncates the file at `path` to `length` bytes, as `user`.
    pub fn truncate<'a>(
        &'a self,
        user: &'a str,
        path: &'a str,
        length: u64,
    ) -> BoxFuture<'a, Result<(), FsError>> {
        Box::pin(
            self.run(
                user,
                move |client| async move { client.truncate(path, length).await.map(drop) },
            ),
        )
    }

    /// Opens the file at `path` for append and closes it, as `user`.
    pub fn reopen<'a>(
        &'a self,
        user: &'a str,
        path: &'a str,
    ) -> BoxFuture<'a, Result<(), FsError>> {
        Box::pin(self.run(user, move |client| async move {
            client.append(path).open().await?.close().await.map(drop)
        }))
    }

    /// Makes an administrative Hadoop call at the leader, as `user`.
    pub fn forward<'a>(
        &'a self,
        user: &'a str,
        method: &'static str,
        body: Bytes,
    ) -> BoxFuture<'a, Result<HadoopResponse, FsError>> {
        Box::pin(self.run(user, move |client| async move {
            client.hadoop_call(HadoopCallKind::MoveData, method, body).await
        }))
    }
}

/// Converts a client error into the error that is returned to the Hadoop client. `Unavailable` makes the Hadoop client
/// retry, so it is used only if the operation has changed nothing.
fn refusal(error: &ClientError) -> FsError {
    match error {
        ClientError::Refused(refusal) => refusal.clone(),
        ClientError::Earlier(cause) => refusal(cause),
        ClientError::InvalidPath { path, source } => {
            FsError::InvalidPath { path: path.clone(), why: source.to_string() }
        }
        ClientError::InvalidOption { option, why } => {
            FsError::InvalidArgument { field: (*option).to_owned(), why: why.clone() }
        }
        ClientError::BlockUnreadable { .. } | ClientError::BlockUnwritable { .. }
            if error.kind() == ErrorKind::Unavailable =>
        {
            FsError::Unavailable { why: with_causes(error) }
        }
        _ => FsError::Internal { what: with_causes(error) },
    }
}
