//! A connection to one datanode, for requests about its backups.

use std::time::Duration;

use bytes::Bytes;
use doldam_proto::frame::FrameError;
use doldam_proto::id::ClusterId;
use doldam_proto::wire::backup_operation::Kind;
use doldam_proto::wire::block_failure::Code;
use doldam_proto::wire::{
    BackupNotice, BackupOperation, BackupPiece, BackupResponse, BlockRequest,
};
use doldam_runtime::connection::{BlockConnection, Deadlines, StreamError};
use doldam_runtime::net::Net;

/// The timeout of the requests that move no file. A stopping server may be waiting for them.
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a datanode did not complete a request.
#[derive(Debug, thiserror::Error)]
pub(super) enum LinkError {
    #[error(transparent)]
    Stream(#[from] StreamError),
    #[error("{datanode}: {why}")]
    Refused { datanode: String, why: String },
}

pub(super) struct Link(BlockConnection);

impl Link {
    /// Connects to the datanode at `address`, and sends it the request `kind`.
    pub(super) async fn open(
        net: &dyn Net,
        address: &str,
        cluster: ClusterId,
        kind: Kind,
    ) -> Result<Self, LinkError> {
        let mut deadlines = Deadlines::default();
        if !matches!(kind, Kind::Store(_) | Kind::Read(_)) {
            deadlines.progress = QUERY_TIMEOUT;
        }
        let mut connection = BlockConnection::connect(net, address, cluster, deadlines).await?;
        let backup = Some(Box::new(BackupOperation { kind: Some(kind) }));
        connection.send_message(&BlockRequest { backup, ..BlockRequest::default() }).await?;
        Ok(Self(connection))
    }

    /// Sends a request that has one response.
    pub(super) async fn query(
        net: &dyn Net,
        address: &str,
        cluster: ClusterId,
        kind: Kind,
    ) -> Result<BackupResponse, LinkError> {
        Self::open(net, address, cluster, kind).await?.response().await
    }

    /// Returns the cluster that the datanode at `address` names in its handshake.
    pub(super) async fn cluster_at(net: &dyn Net, address: &str) -> Result<ClusterId, LinkError> {
        let none = ClusterId([0; 16]);
        let deadlines = Deadlines { progress: QUERY_TIMEOUT, ..Deadlines::default() };
        match BlockConnection::connect(net, address, none, deadlines).await?.recv_greeting().await {
            Err(StreamError::Protocol {
                source: FrameError::WrongCluster { found, .. }, ..
            }) => Ok(found),
            greeted => Ok(greeted.map(|()| none)?),
        }
    }

    pub(super) async fn response(&mut self) -> Result<BackupResponse, LinkError> {
        let response: BackupResponse = self.0.recv_message().await?;
        let Some(failure) = response.failure else { return Ok(response) };
        let why = match failure.code() {
            Code::BadRequest => {
                format!("{}; if it runs another release, upgrade it", failure.message)
            }
            _ => failure.message,
        };
        Err(LinkError::Refused { datanode: self.0.peer().to_owned(), why })
    }

    /// Sends a piece of a backup file, or the notice that ends it.
    pub(super) async fn send(
        &mut self,
        data: Bytes,
        end: Option<BackupNotice>,
    ) -> Result<(), LinkError> {
        let Err(cause) = self.0.send_message(&BackupPiece { data, end }).await else {
            return Ok(());
        };
        // A datanode that aborts the transfer says why before it closes the connection.
        self.0.halves().0.set_progress_deadline(QUERY_TIMEOUT);
        match self.response().await {
            Err(refusal @ LinkError::Refused { .. }) => Err(refusal),
            Ok(_) | Err(LinkError::Stream(_)) => Err(cause.into()),
        }
    }
}
