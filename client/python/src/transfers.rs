//! Uploads, downloads or copies many small files concurrently.

use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};

use doldam_client::{Client, ClientError, CopyOptions, GetOptions, PutOptions};
use doldam_proto::limits::BLOCK_BYTES_MIN;
use futures::stream::{FuturesUnordered, StreamExt};
use pyo3::prelude::*;

use crate::client::new_file;
use crate::process::wait_and_report;

/// The number of files that are transferred concurrently. Tiny ones that are stored share their slots.
const SLOTS: usize = 16;
const TINY_PER_SLOT: usize = 4;

/// One file. The field names tell the kinds apart.
#[derive(FromPyObject)]
pub(crate) enum Transfer {
    Put { local: PathBuf, target: String, overwrite: bool, replication: Option<u32> },
    Copy { source: String, target: String, replication: Option<u32> },
    Get { source: String, local: PathBuf },
}

impl Transfer {
    async fn run(&self, client: &Client) -> Result<(), ClientError> {
        match self {
            Self::Put { local, target, overwrite, replication } => {
                let create = new_file(*overwrite, *replication);
                let options = PutOptions { create, ..PutOptions::default() };
                Box::pin(client.put_file(local, target, options)).await.map(drop)
            }
            Self::Copy { source, target, replication } => {
                Box::pin(client.copy(source, target, copy_options(*replication))).await.map(drop)
            }
            Self::Get { source, local } => {
                let options = GetOptions { overwrite: true, ..GetOptions::default() };
                Box::pin(client.get_file(source, local, options)).await.map(drop)
            }
        }
    }

    fn weight(&self, bytes: u64) -> usize {
        let may_share = !matches!(self, Self::Get { .. }) && bytes <= BLOCK_BYTES_MIN;
        if may_share && doldam_runtime::descriptors::limit() >= 512 { 1 } else { TINY_PER_SLOT }
    }
}

pub(crate) fn copy_options(replication: Option<u32>) -> CopyOptions {
    CopyOptions {
        replication,
        overwrite: true,
        parents: true,
        shared: true,
        ..CopyOptions::default()
    }
}

/// Runs `transfers`, each with its size, and calls `report` on this thread with the indexes of the newly finished ones.
///
/// After a failure, it starts no more. It raises the error unless the namenode has refused that file, in which case
/// the caller can repeat the transfer alone.
pub(crate) fn run_all(
    client: &Client,
    transfers: &[(Transfer, u64)],
    report: &Bound<'_, PyAny>,
) -> PyResult<()> {
    let finished = Mutex::new(Vec::new());
    let finished = || finished.lock().unwrap_or_else(PoisonError::into_inner);
    let work = async {
        let (mut waiting, mut running) = (transfers.iter().enumerate(), FuturesUnordered::new());
        let (mut free, mut has_failed, mut outcome) = (SLOTS * TINY_PER_SLOT, false, Ok(()));
        loop {
            while !has_failed
                && free >= TINY_PER_SLOT
                && let Some((index, (transfer, bytes))) = waiting.next()
            {
                let weight = transfer.weight(*bytes);
                free -= weight;
                running.push(async move { (transfer.run(client).await, index, weight) });
            }
            let Some((result, index, weight)) = running.next().await else { return outcome };
            free += weight;
            has_failed |= result.is_err();
            match result {
                Ok(()) => finished().push(index),
                Err(error) if error.refusal().is_some() => {}
                Err(error) => outcome = outcome.and(Err(error)),
            }
        }
    };
    let update = || {
        let indexes = std::mem::take(&mut *finished());
        report.call1((indexes,)).map(drop)
    };
    wait_and_report(report.py(), work, update)?;
    update()
}
