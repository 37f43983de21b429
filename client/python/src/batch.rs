//! Reads many files and ranges concurrently.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use doldam_client::{Client, ClientError};
use doldam_proto::limits::GROUP_BYTES;
use futures::stream::{FuturesUnordered, StreamExt};
use tokio::sync::Semaphore;

/// The most files that one batch has open, and the most requests that it has at datanodes.
pub(crate) const READS_MAX: usize = 32;
/// The ranges of a file that are fetched in one round. Until it ends, each occupies at least a checksum group.
const ROUND_RANGES: usize = 512;

/// A path, and the bounds of a Python slice.
#[derive(pyo3::FromPyObject)]
pub(crate) struct Request(String, Option<i64>, Option<i64>);

impl Request {
    fn range(&self, length: u64) -> Range<u64> {
        let offset = |index: i64| {
            u64::try_from(index).unwrap_or(length.saturating_add_signed(index)).min(length)
        };
        let end = self.2.map_or(length, offset);
        self.1.map_or(0, offset).min(end)..end
    }
}

/// Returns the outcome of each request, or with `fail_fast` the first error. Each file is opened once.
pub(crate) async fn read(
    client: &Client,
    requests: &[Request],
    fail_fast: bool,
) -> Result<Vec<Result<Bytes, Arc<ClientError>>>, ClientError> {
    let mut by_path = BTreeMap::<&str, Vec<usize>>::new();
    for (index, request) in requests.iter().enumerate() {
        by_path.entry(&request.0).or_default().push(index);
    }
    let permits = &Semaphore::new(READS_MAX);
    let mut outcomes = vec![Ok(Bytes::new()); requests.len()];
    let mut waiting = by_path.into_values();
    let mut running = FuturesUnordered::new();
    loop {
        for mut indexes in waiting.by_ref().take(READS_MAX - running.len()) {
            running.push(async move {
                indexes.sort_by_key(|index| requests[*index].1);
                (read_file(client, requests, &indexes, permits).await, indexes)
            });
        }
        let Some((read, indexes)) = running.next().await else { return Ok(outcomes) };
        let read = match read {
            // Every other file would wait for the same timeout.
            Err(error) if fail_fast || matches!(error, ClientError::Unreachable { .. }) => {
                return Err(error);
            }
            read => read.map_err(Arc::new),
        };
        for (position, index) in indexes.into_iter().enumerate() {
            outcomes[index] = read.as_ref().map(|all| all[position].clone()).map_err(Arc::clone);
        }
    }
}

async fn read_file(
    client: &Client,
    requests: &[Request],
    indexes: &[usize],
    permits: &Semaphore,
) -> Result<Vec<Bytes>, ClientError> {
    let file = client.open(&requests[indexes[0]].0).await?;
    let length = file.status().length;
    let mut all = Vec::with_capacity(indexes.len());
    for round in indexes.chunks(ROUND_RANGES) {
        let ranges: Vec<_> = round.iter().map(|index| requests[*index].range(length)).collect();
        let _permits = permits.acquire_many(ranges.len().min(READS_MAX) as u32).await;
        for bytes in file.read_ranges(&ranges).await? {
            // A small slice would keep its whole buffer allocated.
            let is_slice = (bytes.len() as u64) < GROUP_BYTES.min(length);
            all.push(if is_slice { Bytes::copy_from_slice(&bytes) } else { bytes });
        }
    }
    Ok(all)
}
