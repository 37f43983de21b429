//! Streams a backup of the metadata to an administrator, and backs it up to the datanodes before a server stops.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use doldam_proto::FsError;
use doldam_proto::wire::backup_service_server::BackupService;
use doldam_proto::wire::{
    BackUpBeforeStopRequest, BackUpBeforeStopResponse, BackupPart, BackupRequest,
};
use doldam_runtime::Seams;
use doldam_runtime::tasks::BackgroundTasks;
use futures::Stream;
use tokio::sync::{Semaphore, mpsc};
use tonic::{Request, Response, Status};
use tracing::warn;

use crate::backup::BackupStream;
use crate::callers::Callers;
use crate::datanode_backups::Backups;
use crate::driver::Driver;
use crate::metrics::Method;
use crate::rpc::responder::Responder;
use crate::rpc::service::service;
use crate::rpc::{Leader, Parts};

/// The longest wait for the client to accept one part of a backup. The wait is limited because a running backup
/// prevents the store from reusing old pages.
const SEND_TIMEOUT: Duration = Duration::from_mins(1);
/// The maximum backup data in one message, well below gRPC's message size limit.
const MESSAGE_BYTES_MAX: usize = 512 << 10;

type BackupParts = Pin<Box<dyn Stream<Item = Result<BackupPart, Status>> + Send>>;

/// Implements the gRPC `BackupService`.
pub(in crate::rpc) struct BackupApi {
    driver: Driver,
    seams: Seams,
    callers: Arc<Callers>,
    backups: Arc<Backups>,
    responder: Arc<Responder>,
    tasks: BackgroundTasks,
    /// Allows only one backup at a time, because each one copies the metadata changes that are not yet checkpointed.
    running: Arc<Semaphore>,
}

impl BackupApi {
    pub(in crate::rpc) fn new(leader: &Leader, parts: &Parts, tasks: BackgroundTasks) -> Self {
        Self {
            driver: leader.driver.clone(),
            seams: leader.seams.clone(),
            callers: Arc::clone(&leader.callers),
            backups: Arc::clone(&leader.backups),
            responder: Arc::clone(&parts.responder),
            tasks,
            running: Arc::new(Semaphore::new(1)),
        }
    }

    async fn start(&self, request: Request<BackupRequest>) -> Result<BackupParts, FsError> {
        let Self { callers, driver, seams, .. } = self;
        callers.check_superuser(&request, "back up the metadata").await?;
        let busy = |_| FsError::Unavailable { why: "another backup is running".to_owned() };
        let permit = Arc::clone(&self.running).try_acquire_owned().map_err(busy)?;
        let backup = BackupStream::start(driver, seams.clock.wall_ms()).await?;
        let (sender, mut receiver) = mpsc::channel(2);
        let stopping = self.tasks.stopping();
        self.tasks.spawn("backup", async move {
            let _permit = permit;
            stopping.run_until_cancelled(Box::pin(send(backup, sender))).await;
        });
        Ok(Box::pin(futures::stream::poll_fn(move |context| receiver.poll_recv(context))))
    }
}

/// Sends all parts of a backup. If sending stops early, the client sees a truncated backup file.
async fn send(mut backup: BackupStream, sender: mpsc::Sender<Result<BackupPart, Status>>) {
    loop {
        let (mut data, estimated_bytes) = match backup.next_part().await {
            Ok(Some(part)) => part,
            Ok(None) => return,
            Err(error) => {
                // The error is already logged, so nothing is lost if the client has disconnected.
                _ = sender.send_timeout(Err(error.into()), SEND_TIMEOUT).await;
                return;
            }
        };
        while !data.is_empty() {
            let data = data.split_to(data.len().min(MESSAGE_BYTES_MAX));
            let part = BackupPart { data, estimated_bytes };
            if let Err(cause) = sender.send_timeout(Ok(part), SEND_TIMEOUT).await {
                return warn!(%cause, "aborted a backup because its client stopped reading");
            }
        }
    }
}

service!(
    impl BackupService for BackupApi {
        type BackupStream = BackupParts;

        async fn backup(&self, request: Request<BackupRequest>) -> Result<Response<BackupParts>, Status> {
            self.responder.answer(Method::Backup, self.start(request)).await
        }

        async fn back_up_before_stop(
            &self,
            request: Request<BackUpBeforeStopRequest>,
        ) -> Result<Response<BackUpBeforeStopResponse>, Status> {
            let round = self.backups.poll_before_stop(request.into_inner()).await;
            Ok(Response::new(BackUpBeforeStopResponse { round }))
        }
    }
);
