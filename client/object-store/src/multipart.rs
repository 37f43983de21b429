//! Multipart uploads.
//!
//! Parts may have any size. They are written in the order of the `put_part` calls, regardless of the order in which the
//! returned futures are awaited. A background task appends them to a single file, which becomes visible when the upload
//! completes. The task's queue contains only parts whose futures have not resolved yet, and the caller holds those in
//! memory anyway.

use std::sync::Arc;

use async_trait::async_trait;
use doldam_client::{ClientError, FileWriter, WriteReport};
use doldam_runtime::tasks::spawn_detached;
use futures::FutureExt;
use object_store::path::Path;
use object_store::{MultipartUpload, PutPayload, PutResult, Result, UploadPart};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;

use crate::error::{generic, write_error};
use crate::write::result;

/// A multipart upload in progress. Dropping it before completion aborts the upload and leaves no data behind.
#[derive(Debug)]
pub(crate) struct Upload {
    location: Path,
    steps: mpsc::UnboundedSender<Step>,
    writing: Option<JoinHandle<Result<WriteReport, ClientError>>>,
}

#[derive(Debug)]
enum Step {
    /// A part to append, and the channel that reports when the file writer has accepted its bytes.
    Part(PutPayload, oneshot::Sender<Result<(), ClientError>>),
    Complete,
}

impl Upload {
    pub(crate) fn start(location: Path, file: FileWriter) -> Self {
        let (steps, taken) = mpsc::unbounded_channel();
        let writing = Some(spawn_detached("upload", write(file, taken)));
        Self { location, steps, writing }
    }
}

async fn write(
    mut file: FileWriter,
    mut steps: mpsc::UnboundedReceiver<Step>,
) -> Result<WriteReport, ClientError> {
    while let Some(step) = steps.recv().await {
        let Step::Part(payload, written) = step else { return file.close().await };
        for bytes in &payload {
            if let Err(error) = file.write_chunk(bytes).await {
                let error = Arc::new(error);
                // The caller may have dropped the part's future. `complete` reports the same error.
                _ = written.send(Err(ClientError::Earlier(Arc::clone(&error))));
                return Err(ClientError::Earlier(error));
            }
        }
        _ = written.send(Ok(()));
    }
    // The `Upload` was dropped. Dropping the file writer aborts the write.
    Err(ClientError::Stopped { operation: "upload" })
}

#[async_trait]
impl MultipartUpload for Upload {
    fn put_part(&mut self, payload: PutPayload) -> UploadPart {
        let (written, answer) = oneshot::channel();
        let location = self.location.clone();
        // If the task has ended, the part is dropped with its sender, and the future below returns an error.
        _ = self.steps.send(Step::Part(payload, written));
        let wait = async move {
            match answer.await {
                Ok(written) => written.map_err(|error| write_error(&location, error)),
                Err(_) => Err(ended(&location)),
            }
        };
        wait.boxed()
    }

    async fn complete(&mut self) -> Result<PutResult> {
        let writing = self.writing.take().ok_or_else(|| ended(&self.location))?;
        _ = self.steps.send(Step::Complete);
        let report = writing.await.unwrap_or(Err(ClientError::Stopped { operation: "upload" }));
        report.map(result).map_err(|error| write_error(&self.location, error))
    }

    async fn abort(&mut self) -> Result<()> {
        if let Some(writing) = self.writing.take() {
            writing.abort();
            // The task is either cancelled or has already failed. In both cases no object becomes visible.
            _ = writing.await;
        }
        Ok(())
    }
}

fn ended(location: &Path) -> object_store::Error {
    generic(format!("{location}: this upload has already completed, been aborted or failed"))
}
