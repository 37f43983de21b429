//! Encodes a point-in-time view of the metadata store (a pinned state) as a backup file, one part at a time.

use std::ops::{Bound, ControlFlow};

use bytes::Bytes;
use doldam_proto::FsError;
use doldam_proto::id::ClusterId;
use doldam_runtime::tasks::run_blocking;

use super::format::{BackupInfo, CHUNK_BYTES, Encoder, put_record};
use crate::driver::Driver;
use crate::engine::records::format;
use crate::engine::tables::{StoreError, Table, Tables};
use crate::store::PinnedState;

/// Encodes a read-only set of tables as a backup file, one chunk at a time.
#[derive(Debug)]
pub(super) struct Exporter {
    encoder: Encoder,
    next: Next,
    records: u64,
    bytes: u64,
}

#[derive(Debug)]
enum Next {
    Header(BackupInfo),
    /// Records are next. Holds the current table's index in [`Table::ALL`], and the last key exported from it.
    Records(usize, Option<Vec<u8>>),
    Nothing,
}

impl Exporter {
    pub(super) fn new(info: BackupInfo) -> Self {
        Self { encoder: Encoder::default(), next: Next::Header(info), records: 0, bytes: 0 }
    }

    /// Returns the next part of the file, or `None` after its end.
    pub(super) fn next_part(&mut self, tables: &dyn Tables) -> Result<Option<Bytes>, StoreError> {
        let part = match std::mem::replace(&mut self.next, Next::Nothing) {
            Next::Header(info) => {
                self.next = Next::Records(0, None);
                self.encoder.header(info, format::version(tables)?)
            }
            Next::Records(position, after) => {
                let payload = self.fill(tables, position, after)?;
                self.encoder.chunk(&payload)
            }
            Next::Nothing => return Ok(None),
        };
        self.bytes += part.len() as u64;
        Ok(Some(part))
    }

    fn fill(
        &mut self,
        tables: &dyn Tables,
        mut position: usize,
        mut after: Option<Vec<u8>>,
    ) -> Result<Vec<u8>, StoreError> {
        let mut payload = Vec::new();
        while let Some(table) = Table::ALL.get(position).filter(|_| payload.len() < CHUNK_BYTES) {
            let start = after.take();
            let from = start.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
            tables.scan(*table, from, &mut |key, value| {
                put_record(&mut payload, *table, key, value);
                self.records += 1;
                if payload.len() < CHUNK_BYTES {
                    return ControlFlow::Continue(());
                }
                after = Some(key.to_vec());
                ControlFlow::Break(())
            })?;
            position += usize::from(after.is_none());
        }
        if !payload.is_empty() {
            self.next = Next::Records(position, after);
        }
        Ok(payload)
    }

    /// Estimates the final size of the backup file from the records exported so far.
    fn estimated_bytes(&self, records: u64) -> u64 {
        match self.next {
            Next::Nothing => self.bytes,
            Next::Header(_) | Next::Records(..) => {
                let left = records.saturating_sub(self.records);
                self.bytes + left.saturating_mul(self.bytes / self.records.max(1))
            }
        }
    }
}

type OnFailure = Box<dyn Fn(StoreError) -> FsError + Send + Sync>;

/// A backup in progress. It reads the store on a blocking thread, and holds no lock between parts.
pub(crate) struct BackupStream {
    failed: OnFailure,
    /// The state being exported and the export's progress; `None` after an error.
    work: Option<(PinnedState, Exporter)>,
    info: BackupInfo,
    records: u64,
}

impl BackupStream {
    /// Starts a backup of the namenode's current state, which is pinned so that later changes do not affect it.
    pub(crate) async fn start(driver: &Driver, now_ms: u64) -> Result<Self, FsError> {
        let state = driver.pin().await?;
        let (cluster, driver) = (driver.cluster_id(), driver.clone());
        Self::of(state, cluster, now_ms, Box::new(move |cause| driver.store_failed(cause)))
    }

    /// Starts a backup of `state`, which must be durable. `failed` is called if the store cannot be read.
    pub(crate) fn of(
        state: PinnedState,
        cluster: ClusterId,
        now_ms: u64,
        failed: OnFailure,
    ) -> Result<Self, FsError> {
        let records = state.estimated_records().map_err(&failed)?;
        let info = BackupInfo { cluster, index: state.applied_index(), created_ms: now_ms };
        Ok(Self { failed, work: Some((state, Exporter::new(info))), info, records })
    }

    pub(crate) fn info(&self) -> BackupInfo {
        self.info
    }

    /// Returns the next part of the file and an estimate of the file's size, or `None` after its end.
    pub(crate) async fn next_part(&mut self) -> Result<Option<(Bytes, u64)>, FsError> {
        let stopped = || FsError::Internal { what: "the backup stopped; see the log".to_owned() };
        let (state, mut exporter) = self.work.take().ok_or_else(stopped)?;
        let step = run_blocking(move || (exporter.next_part(&state), state, exporter));
        let (part, state, exporter) = step.await.map_err(|_panicked| stopped())?;
        let part = part.map_err(&self.failed)?;
        let estimate = exporter.estimated_bytes(self.records);
        self.work = Some((state, exporter));
        Ok(part.map(|part| (part, estimate)))
    }
}
