//! Fetches the next small files while earlier ones are being written out, for `cat` and `getmerge`.

use bytes::Bytes;
use doldam_client::{Client, ClientError, FileReader, FsPath};
use doldam_runtime::tasks::spawn_detached;
use futures::stream::{Stream, StreamExt};
use tokio_util::task::AbortOnDropHandle;

use crate::error::CommandError;
use crate::output::sink::Sink;
use crate::tree::remote_tree::RemoteEntry;

/// The number of files that are fetched ahead.
const FILES_MAX: usize = 32;
/// A larger file is opened only in its turn.
const FILE_BYTES_MAX: u64 = 256 << 10;

/// An entry that is about to be written out.
pub(crate) struct Fetched {
    pub(crate) entry: RemoteEntry,
    early: Option<Result<Opened, ClientError>>,
}

/// An open file, and the bytes before its reader's position.
pub(crate) struct Opened {
    pub(crate) reader: FileReader,
    start: Vec<Bytes>,
    /// Why no more could be read.
    failure: Option<ClientError>,
}

/// Returns `entries` in order, and reads the small files among the next ones.
pub(crate) fn ahead(
    client: &Client,
    entries: impl Stream<Item = Result<RemoteEntry, CommandError>>,
) -> impl Stream<Item = Result<Fetched, CommandError>> {
    entries.map(move |found| fetch_one(client.clone(), found)).buffered(FILES_MAX)
}

async fn fetch_one(
    client: Client,
    found: Result<RemoteEntry, CommandError>,
) -> Result<Fetched, CommandError> {
    let entry = found?;
    let mut early = None;
    if !entry.status.is_dir() && entry.status.length <= FILE_BYTES_MAX {
        // A task, because its timeouts would expire while a slow reader of the output keeps it from being polled.
        let task = spawn_detached("fetch ahead", read(client, entry.path.clone()));
        early = AbortOnDropHandle::new(task).await.ok();
    }
    Ok(Fetched { entry, early })
}

async fn read(client: Client, path: FsPath) -> Result<Opened, ClientError> {
    let mut opened = Opened::of(client.open(&path).await?);
    // The file may have grown since it was listed.
    while opened.reader.status().length <= FILE_BYTES_MAX {
        match opened.reader.read_chunk().await {
            Ok(Some(chunk)) => opened.start.push(chunk),
            end => {
                opened.failure = end.err();
                break;
            }
        }
    }
    Ok(opened)
}

impl Fetched {
    /// Opens the file, unless that was done ahead.
    pub(crate) async fn open(&mut self, client: &Client) -> Result<Opened, ClientError> {
        match self.early.take() {
            Some(opened) => opened,
            None => client.open(&self.entry.path).await.map(Opened::of),
        }
    }
}

impl Opened {
    fn of(reader: FileReader) -> Self {
        Self { reader, start: Vec::new(), failure: None }
    }

    /// Like [`Sink::stream_out`], from the start of the file.
    pub(crate) async fn stream_out(
        &mut self,
        sink: &mut Sink,
        advance: &(dyn Fn(u64) + Send + Sync),
    ) -> Result<bool, ClientError> {
        for chunk in self.start.drain(..) {
            let bytes = chunk.len() as u64;
            if !sink.write(chunk).await {
                return Ok(false);
            }
            advance(bytes);
        }
        match self.failure.take() {
            Some(failure) => Err(failure),
            None => sink.stream_out(&mut self.reader, advance).await,
        }
    }
}
