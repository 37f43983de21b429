//! Group commit: one thread writes all queued records as one batch, with one write and one sync.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use doldam_proto::id::{Epoch, JournalIndex};
use doldam_runtime::clock::Clock;
use doldam_runtime::tasks::{Signal, inline};
use parking_lot::Mutex;

use super::appender::{Appender, BATCH_RECORDS_MAX};
use super::record::Record;
use super::replay::JournalEnd;
use super::segment_allocator::{SegmentKeeper, SegmentList, Spares};
use super::{JournalError, JournalOptions};

/// The completion callback of an append. It is called once, on the journal's thread, in the order of the appends. It
/// must not block or append to the journal.
pub type AppendDone = Box<dyn FnOnce(Result<(), JournalError>) + Send>;

/// Called on the journal's thread after each batch that became durable.
pub type OnBatch = Box<dyn Fn(WrittenBatch) + Send>;

/// The statistics of one written batch, for metrics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WrittenBatch {
    /// The number of records in the batch.
    pub records: usize,
    /// The batch's size on disk, in bytes.
    pub bytes: usize,
    /// The time to write and sync the batch, including the start of a new segment if one was needed.
    pub took: Duration,
}

/// Opens a journal for appending at `end`, in `epoch`. The epoch is durable when this returns.
///
/// The caller must run the [`CommitLoop`] on a dedicated thread, and should run the [`SegmentKeeper`] on another.
///
/// # Errors
/// Fails if a disk operation fails.
///
/// # Panics
/// Panics if `epoch` is 0 or less than [`JournalEnd::last_epoch`].
pub fn start(
    end: JournalEnd,
    epoch: Epoch,
    options: JournalOptions,
    clock: Arc<dyn Clock>,
    on_batch: OnBatch,
) -> Result<(JournalWriter, CommitLoop, SegmentKeeper), JournalError> {
    assert!(epoch >= end.last_epoch && epoch > Epoch(0), "epoch {epoch} is not new");
    let options = options.checked();
    let spares =
        Arc::new(Spares::new(Arc::clone(&end.disk), end.dir.clone(), options.segment_bytes));
    let appender = open_appender(end, &spares, epoch)?;
    let shared = Arc::new(Shared {
        queue: Mutex::new(Queue::after(appender.last, epoch)),
        arrived: Signal::default(),
        room: Signal::default(),
        durable: AtomicU64::new(appender.last.0),
        options,
    });
    let writer = JournalWriter { shared: Arc::clone(&shared), list: Arc::clone(&appender.list) };
    let commit_loop = CommitLoop { shared, appender, clock, on_batch };
    Ok((writer, commit_loop, SegmentKeeper(spares)))
}

/// Durably appends one batch to a journal that is not running. The records must follow its end, in one epoch.
pub(crate) fn append_now(
    end: JournalEnd,
    records: &[Record],
    options: JournalOptions,
) -> Result<(), JournalError> {
    let Some(first) = records.first() else { return Ok(()) };
    assert!(first.index == end.last_index.next() && first.epoch >= end.last_epoch);
    let segment_bytes = options.checked().segment_bytes;
    let spares = Arc::new(Spares::new(Arc::clone(&end.disk), end.dir.clone(), segment_bytes));
    let mut appender = open_appender(end, &spares, first.epoch)?;
    appender.append(records)?;
    appender.mark()
}

fn open_appender(
    end: JournalEnd,
    spares: &Arc<Spares>,
    epoch: Epoch,
) -> Result<Appender, JournalError> {
    let JournalEnd { disk, dir, segments, segment, position, last_index, .. } = end;
    let Some(segment) = segment else {
        return Appender::begin(disk, dir, Arc::clone(spares), epoch);
    };
    let list = Arc::new(SegmentList::new(Arc::clone(&disk), dir.clone(), segments));
    let mut appender = Appender {
        disk,
        dir,
        spares: Arc::clone(spares),
        list,
        segment,
        position,
        last: last_index,
        epoch,
        buffer: Vec::new(),
    };
    appender.mark()?;
    Ok(appender)
}

/// The handle for appending records, shared by all writers. Dropping it closes the journal.
pub struct JournalWriter {
    shared: Arc<Shared>,
    list: Arc<SegmentList>,
}

impl std::fmt::Debug for JournalWriter {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter
            .debug_struct("JournalWriter")
            .field("durable", &self.durable_index())
            .finish_non_exhaustive()
    }
}

impl JournalWriter {
    /// Queues records, which must directly follow those queued before. `done` is called when all of them are durable,
    /// or when they have failed. Blocks while the queue is full.
    ///
    /// If `records` is empty, `done` is called immediately.
    ///
    /// # Errors
    /// Fails if the records are out of order or too large, or if the journal has failed or is closed. Nothing is
    /// appended then, and `done` is not called.
    pub fn append(&self, records: Vec<Record>, done: AppendDone) -> Result<(), JournalError> {
        if records.is_empty() {
            done(Ok(()));
            return Ok(());
        }
        let shared = &self.shared;
        let mut queue = shared.queue.lock();
        queue.check_open()?;
        queue.check_records(&records, shared.options.batch_bytes_max)?;
        let bytes: usize = records.iter().map(Record::extent_bytes).sum();
        while !queue.waiting.is_empty() && queue.bytes + bytes > shared.options.queue_bytes_max {
            shared.room.block_once(&mut queue);
            queue.check_open()?;
            // Another thread may have appended during the wait.
            queue.check_records(&records, shared.options.batch_bytes_max)?;
        }
        queue.push(records, bytes, done);
        drop(queue);
        shared.arrived.notify_one();
        Ok(())
    }

    /// Waits until the queue has space for a full batch, so that the next [`append`](Self::append) does not block
    /// unless another thread appends too. Returns immediately if the journal is closed.
    pub async fn room(&self) {
        let shared = &self.shared;
        let bytes_max = shared.options.queue_bytes_max - shared.options.batch_bytes_max;
        let has_room = |queue: &mut Queue| {
            (queue.waiting.is_empty() || queue.bytes <= bytes_max || queue.closed).then_some(())
        };
        shared.room.wait(&shared.queue, has_room).await;
    }

    /// Returns the index of the last durable record.
    pub fn durable_index(&self) -> JournalIndex {
        JournalIndex(self.shared.durable.load(Ordering::Acquire))
    }

    /// Removes the segments that hold only records before `index`, and returns their number. Blocks on disk I/O.
    ///
    /// # Errors
    /// Fails if a disk operation fails. The process should then stop, as it does when a write fails.
    pub fn remove_before(&self, index: JournalIndex) -> Result<usize, JournalError> {
        self.list.remove_before(index)
    }

    /// Returns the number and first record index of each segment, oldest first.
    pub(crate) fn segments(&self) -> Vec<super::SegmentStart> {
        self.list.all()
    }

    /// Returns the number of segments.
    pub fn segment_count(&self) -> usize {
        self.list.count()
    }

    /// Stops accepting records. The [`CommitLoop`] writes those already queued, and then ends.
    pub fn close(&self) {
        self.shared.queue.lock().closed = true;
        self.shared.arrived.notify_one();
        self.shared.room.notify_all();
    }
}

impl Drop for JournalWriter {
    fn drop(&mut self) {
        self.close();
    }
}

struct Shared {
    queue: Mutex<Queue>,
    /// Signaled when records are queued or the journal is closed.
    arrived: Signal,
    /// Signaled when queue space is freed, or the journal is closed or has failed.
    room: Signal,
    durable: AtomicU64,
    options: JournalOptions,
}

struct Queue {
    waiting: VecDeque<Waiting>,
    bytes: usize,
    next_index: JournalIndex,
    epoch: Epoch,
    closed: bool,
    failed: Option<Arc<JournalError>>,
}

struct Waiting {
    record: Record,
    /// The completion callback. Only the last record of each append has one.
    done: Option<AppendDone>,
}

impl Queue {
    fn after(last: JournalIndex, epoch: Epoch) -> Self {
        Self {
            waiting: VecDeque::new(),
            bytes: 0,
            next_index: last.next(),
            epoch,
            closed: false,
            failed: None,
        }
    }

    fn check_open(&self) -> Result<(), JournalError> {
        match &self.failed {
            Some(source) => Err(JournalError::Failed { source: Arc::clone(source) }),
            None if self.closed => Err(JournalError::Closed),
            None => Ok(()),
        }
    }

    fn check_records(&self, records: &[Record], bytes_max: usize) -> Result<(), JournalError> {
        let (mut expected, mut epoch) = (self.next_index, self.epoch);
        for record in records {
            let (index, bytes) = (record.index, record.extent_bytes());
            if index != expected || record.epoch < epoch {
                return Err(JournalError::OutOfOrder { expected, found: index });
            }
            if bytes > bytes_max {
                return Err(JournalError::TooLarge { index, bytes, bytes_max });
            }
            (expected, epoch) = (index.next(), record.epoch);
        }
        Ok(())
    }

    fn push(&mut self, records: Vec<Record>, bytes: usize, done: AppendDone) {
        self.bytes += bytes;
        self.waiting.extend(records.into_iter().map(|record| Waiting { record, done: None }));
        if let Some(newest) = self.waiting.back_mut() {
            self.next_index = newest.record.index.next();
            self.epoch = newest.record.epoch;
            newest.done = Some(done);
        }
    }

    /// Moves as many queued records into `batch` as fit.
    fn take(&mut self, batch: &mut Batch, bytes_max: usize) {
        let mut bytes = 0;
        while let Some(next) = self.waiting.front() {
            bytes += next.record.extent_bytes();
            if bytes > bytes_max || batch.records.len() == BATCH_RECORDS_MAX {
                break;
            }
            self.bytes -= next.record.extent_bytes();
            if let Some(Waiting { record, done }) = self.waiting.pop_front() {
                batch.records.push(record);
                batch.done.extend(done);
            }
        }
    }
}

#[derive(Default)]
struct Batch {
    records: Vec<Record>,
    done: Vec<AppendDone>,
}

/// The commit loop's next task.
enum Work {
    Write,
    Mark,
    End,
}

/// The loop that writes queued records to disk. Call [`run`](Self::run) on a dedicated thread.
pub struct CommitLoop {
    shared: Arc<Shared>,
    pub(super) appender: Appender,
    clock: Arc<dyn Clock>,
    on_batch: OnBatch,
}

impl std::fmt::Debug for CommitLoop {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("CommitLoop").finish_non_exhaustive()
    }
}

impl CommitLoop {
    /// Writes batches until the journal is closed and the queue is empty.
    ///
    /// # Errors
    /// Fails if a disk operation fails. All queued and later records are then rejected, and the process should stop.
    pub fn run(self) -> Result<(), JournalError> {
        inline::block_on(self.work())
    }

    /// The async form of the commit loop, for [`BackgroundTasks::spawn_critical_loop`].
    ///
    /// [`BackgroundTasks::spawn_critical_loop`]: doldam_runtime::tasks::BackgroundTasks::spawn_critical_loop
    ///
    /// # Errors
    /// Fails in the same cases as [`run`](Self::run).
    pub async fn work(mut self) -> Result<(), JournalError> {
        let mut batch = Batch::default();
        loop {
            let result = match self.wait(&mut batch).await {
                Work::Write => self.write(&mut batch).await,
                Work::End if self.appender.is_marked() => return Ok(()),
                Work::End | Work::Mark => self.appender.mark(),
            };
            if let Err(error) = result {
                return Err(self.fail(error, batch.done));
            }
        }
    }

    async fn wait(&mut self, batch: &mut Batch) -> Work {
        let is_marked = self.appender.is_marked();
        let shared = &self.shared;
        let take = |queue: &mut Queue| {
            if queue.waiting.is_empty() {
                return queue.closed.then_some(Work::End);
            }
            queue.take(batch, shared.options.batch_bytes_max);
            Some(Work::Write)
        };
        let work = if is_marked {
            shared.arrived.wait(&shared.queue, take).await
        } else {
            let taken = shared.arrived.wait_for(&shared.queue, shared.options.mark_after, take);
            taken.await.unwrap_or(Work::Mark)
        };
        if matches!(work, Work::Write) {
            shared.room.notify_all();
        }
        work
    }

    async fn write(&mut self, batch: &mut Batch) -> Result<(), JournalError> {
        inline::pause().await;
        let before = self.clock.now();
        let bytes = self.appender.append(&batch.records)?;
        inline::pause().await;
        let took = self.clock.now().saturating_sub(before);
        self.shared.durable.store(self.appender.last.0, Ordering::Release);
        (self.on_batch)(WrittenBatch { records: batch.records.len(), bytes, took });
        batch.records.clear();
        batch.done.drain(..).for_each(|done| done(Ok(())));
        Ok(())
    }

    /// Fails the current batch, all queued records and all later appends.
    fn fail(&self, error: JournalError, batch: Vec<AppendDone>) -> JournalError {
        let source = Arc::new(error);
        let waiting = self.shared.refuse(Some(Arc::clone(&source)));
        for done in batch.into_iter().chain(waiting) {
            done(Err(JournalError::Failed { source: Arc::clone(&source) }));
        }
        JournalError::Failed { source }
    }
}

impl Shared {
    /// Closes the queue, discards its records, and returns their callbacks.
    fn refuse(&self, failed: Option<Arc<JournalError>>) -> Vec<AppendDone> {
        let mut queue = self.queue.lock();
        queue.closed = true;
        if queue.failed.is_none() {
            queue.failed = failed;
        }
        queue.bytes = 0;
        let waiting = std::mem::take(&mut queue.waiting);
        self.room.notify_all();
        waiting.into_iter().filter_map(|waiting| waiting.done).collect()
    }
}

impl Drop for CommitLoop {
    /// Fails all queued appends, so that no caller waits forever, however the loop ended.
    fn drop(&mut self) {
        for done in self.shared.refuse(None) {
            done(Err(JournalError::Closed));
        }
        self.appender.spares.close();
    }
}

#[cfg(test)]
mod tests;
