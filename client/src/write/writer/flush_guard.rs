//! Keeps `AsyncWrite::poll_flush` from replacing existing data.
//!
//! `tokio::io::copy` flushes whenever its source pauses. If that replaced a file, a copy that fails later would leave a
//! fragment in its place.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use doldam_proto::path::FsPath;
use doldam_runtime::tasks::spawn_detached;
use tokio_util::task::AbortOnDropHandle;

use crate::client::Client;
use crate::error::ClientError;
use crate::write::create::WriteOptions;

/// Whether `AsyncWrite::poll_flush` may make a write visible.
pub(crate) enum FlushGuard {
    /// It may. The namenode still refuses if a file has appeared at the path.
    Open,
    /// It may not, until an explicit flush.
    Closed,
    /// It may if no file is at the path, which the first flush looks up.
    Unknown(Client),
    /// The lookup is running, and returns whether a file exists.
    LookingUp(Client, AbortOnDropHandle<Result<bool, ClientError>>),
}

impl FlushGuard {
    /// Returns the guard for a file that is created with `options`.
    pub(crate) fn for_new_file(client: &Client, options: &WriteOptions) -> Self {
        if !options.overwrite {
            Self::Open
        } else if options.shared {
            // The path is not reserved, so another writer's file may appear at any time.
            Self::Closed
        } else {
            Self::Unknown(client.clone())
        }
    }

    /// Returns whether the write of `path` may become visible. After an error, the next call repeats the lookup.
    pub(super) fn poll_is_open(
        &mut self,
        context: &mut Context<'_>,
        path: &FsPath,
    ) -> Poll<Result<bool, ClientError>> {
        loop {
            match self {
                Self::Open => return Poll::Ready(Ok(true)),
                Self::Closed => return Poll::Ready(Ok(false)),
                Self::Unknown(client) => {
                    let client = client.clone();
                    let path = path.clone();
                    let task = spawn_detached("look up a replaced file", {
                        let client = client.clone();
                        Box::pin(async move { Ok(client.try_stat(&path).await?.is_some()) })
                    });
                    *self = Self::LookingUp(client, AbortOnDropHandle::new(task));
                }
                Self::LookingUp(client, task) => {
                    let exists = ready!(Pin::new(task).poll(context));
                    *self = Self::Unknown(client.clone());
                    let exists =
                        exists.map_err(|_| ClientError::Stopped { operation: "flush" })??;
                    *self = if exists { Self::Closed } else { Self::Open };
                }
            }
        }
    }
}
