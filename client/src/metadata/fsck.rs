//! The `fsck` call. A large walk takes hours, so it resumes at the next leader after a failover.

use doldam_proto::FsError;
use doldam_proto::path::FsPath;
use doldam_proto::wire::{FsckFile, FsckRequest};
use futures::{FutureExt, StreamExt, TryStreamExt, stream};

use super::admin_calls::{Messages, service};
use super::{Endpoint, Metadata};
use crate::error::ClientError;

/// How often a walk is resumed at the same position.
const RESUMES_MAX: u32 = 5;

struct Walk {
    metadata: Metadata,
    /// Its `resume_after` is the position so far.
    request: FsckRequest,
    messages: Messages<FsckFile>,
    resumes: u32,
}

impl Metadata {
    /// Starts an `fsck` walk. Each file's result or sign of progress must arrive within `operation_timeout`.
    pub(crate) async fn fsck(
        &self,
        path: &FsPath,
        options: FsckRequest,
    ) -> Result<Messages<FsckFile>, ClientError> {
        let request = FsckRequest { path: path.to_string(), report_progress: true, ..options };
        let messages = self.start_fsck(request.clone()).await?;
        let walk = Walk { metadata: self.clone(), request, messages, resumes: 0 };
        let files = stream::try_unfold(walk, |mut walk| async {
            Ok(walk.next_file().await?.map(|file| (file, walk)))
        });
        Ok(files.boxed())
    }

    async fn start_fsck(&self, request: FsckRequest) -> Result<Messages<FsckFile>, ClientError> {
        let call = |endpoint: &Endpoint, request| {
            let mut service = service(endpoint);
            async move { service.fsck(request).await }.boxed()
        };
        self.stream("fsck", request, call).await
    }
}

impl Walk {
    async fn next_file(&mut self) -> Result<Option<FsckFile>, ClientError> {
        loop {
            match self.messages.try_next().await {
                Ok(None) => return Ok(None),
                Ok(Some(progress)) if progress.path.is_empty() => self.advance(&progress.position),
                Ok(Some(file)) => {
                    if !self.request.resume_after.is_empty() {
                        self.advance(&file.path);
                    }
                    return Ok(Some(file));
                }
                Err(error) => Box::pin(self.resume(error)).await?,
            }
        }
    }

    fn advance(&mut self, position: &str) {
        if self.request.resume_after != position {
            position.clone_into(&mut self.request.resume_after);
            self.resumes = 0;
        }
    }

    async fn resume(&mut self, mut error: ClientError) -> Result<(), ClientError> {
        while is_interruption(&error)
            && !self.request.resume_after.is_empty()
            && self.resumes < RESUMES_MAX
        {
            self.resumes += 1;
            tracing::debug!(%error, "resuming fsck");
            self.messages = self.metadata.start_fsck(self.request.clone()).await?;
            match self.messages.try_next().await {
                Ok(Some(first)) if first.position == self.request.resume_after => return Ok(()),
                Ok(_) => return Err(super::bad_answer("a check that resumes at another position")),
                Err(next) => error = next,
            }
        }
        Err(error)
    }
}

fn is_interruption(error: &ClientError) -> bool {
    matches!(
        error,
        ClientError::Unreachable { .. }
            | ClientError::Refused(
                FsError::AnswerLost | FsError::NotLeader { .. } | FsError::Unavailable { .. }
            )
    )
}
