//! Objects that are written in parts.
//!
//! Parts are of any size, and come in the order of the calls of `put_part`, whichever of the returned futures is waited
//! for first: a task of its own writes one behind the other into one file, which is visible when all is complete. What
//! waits for it are the parts whose futures have not ended yet, which their owner holds in memory in any case.

use std::sync::Arc;

use async_trait::async_trait;
use doldam_client::{ClientError, FileWriter, WriteReport};
use doldam_runtime::tasks::spawn_detached;
use futures::FutureExt;
use object_store::path::Path;
use object_store::{MultipartUpload, PutPayload, PutResult, Result, UploadPart};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;

use crate::error::{generic, of_writing};
use crate::write::result;

/// An upload under way. Dropped before it is complete it is given up, and nothing is left of it.
#[derive(Debug)]
pub(crate) struct Upload {
    location: Path,
    steps: mpsc::UnboundedSender<Step>,
    writing: Option<JoinHandle<Result<WriteReport, ClientError>>>,
}

#[derive(Debug)]
enum Step {
    /// To be answered when the file has taken the bytes.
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
                // Nobody may wait for it any more: `complete` says it, too.
                _ = written.send(Err(ClientError::Earlier(Arc::clone(&error))));
                return Err(ClientError::Earlier(error));
            }
        }
        _ = written.send(Ok(()));
    }
    // Dropped: the file is given up.
    Err(ClientError::Stopped { operation: "upload" })
}

#[async_trait]
impl MultipartUpload for Upload {
    fn put_part(&mut self, payload: PutPayload) -> UploadPart {
        let (written, answer) = oneshot::channel();
        let location = self.location.clone();
        // If the task has ended, this is dropped, and the answer says so.
        _ = self.steps.send(Step::Part(payload, written));
        let wait = async move {
            match answer.await {
                Ok(written) => written.map_err(|error| of_writing(&location, error)),
                Err(_) => Err(ended(&location)),
            }
        };
        wait.boxed()
    }

    async fn complete(&mut self) -> Result<PutResult> {
        let writing = self.writing.take().ok_or_else(|| ended(&self.location))?;
        _ = self.steps.send(Step::Complete);
        let report = writing.await.unwrap_or(Err(ClientError::Stopped { operation: "upload" }));
        report.map(result).map_err(|error| of_writing(&self.location, error))
    }

    async fn abort(&mut self) -> Result<()> {
        if let Some(writing) = self.writing.take() {
            writing.abort();
            // It ends by this, or has failed before: either way nothing becomes visible.
            _ = writing.await;
        }
        Ok(())
    }
}

fn ended(location: &Path) -> object_store::Error {
    generic(format!("{location}: this upload has already completed, been aborted or failed"))
}
