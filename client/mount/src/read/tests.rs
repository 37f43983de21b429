//! Tests the read path against a file in memory.

use std::sync::LazyLock;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{join_all, ready};
use tokio::time::{sleep, timeout};

use super::*;

const MIB: u64 = 1 << 20;
const REQUEST: u64 = 128 << 10;

/// About 40 MiB with a prime period, so that misplaced bytes differ.
static CONTENT: LazyLock<Bytes> =
    LazyLock::new(|| Bytes::from((0..251).collect::<Vec<u8>>().repeat(170_000)));

#[derive(Default)]
struct FakeFile {
    length: u64,
    /// The offset of a byte that cannot be read.
    damaged: Option<u64>,
    requests: Mutex<Vec<Range<u64>>>,
}

impl FakeFile {
    fn bytes(&self, range: Range<u64>) -> Result<Bytes, ClientError> {
        if self.damaged.is_some_and(|offset| range.contains(&offset)) {
            return Err(ClientError::Stopped { operation: "read" });
        }
        Ok(CONTENT.slice(range.start as usize..range.end as usize))
    }
}

impl Source for FakeFile {
    fn length(&self) -> u64 {
        self.length
    }

    fn fetch(&self, range: Range<u64>) -> BoxFuture<'_, Result<Bytes, ClientError>> {
        self.requests.lock().push(range.clone());
        Box::pin(ready(self.bytes(range)))
    }

    fn frames(&self, range: Range<u64>) -> BoxStream<'static, Result<Bytes, ClientError>> {
        self.requests.lock().push(range.clone());
        let starts = range.clone().step_by(MIB as usize);
        let frames: Vec<_> = starts.map(|at| self.bytes(at..range.end.min(at + MIB))).collect();
        Box::pin(futures::stream::iter(frames))
    }
}

fn open(length: u64, budget: &Budget) -> Reader<FakeFile> {
    Reader::new(FakeFile { length, ..FakeFile::default() }, budget)
}

/// Reads and compares. Virtual time passes only if the read is stuck.
async fn check(reader: &Reader<FakeFile>, offset: u64, length: u64) {
    let read = timeout(Duration::from_secs(1), reader.read(offset, length as usize));
    let found = read.await.unwrap().unwrap();
    let end = (offset + length).min(reader.source.length);
    assert!(found == CONTENT[offset.min(end) as usize..end as usize], "{length} at {offset}");
}

async fn scan(reader: &Reader<FakeFile>, range: Range<u64>, step: u64) {
    for offset in range.step_by(step as usize) {
        check(reader, offset, step).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_small_file_costs_one_request_however_it_is_read() {
    for step in [4096, REQUEST] {
        let reader = open(100_000, &Budget::new(0));
        scan(&reader, 0..200_000, step).await;
        assert_eq!(reader.source.requests.lock().len(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn interleaved_and_reordered_runs_are_streamed() {
    let reader = open(40 * MIB, &Budget::new(256 * MIB));
    for batch in 0..16 {
        for start in [0, 30 * MIB] {
            let offsets = [2, 0, 3, 1].map(|index| start + (4 * batch + index) * REQUEST);
            join_all(offsets.map(|offset| check(&reader, offset, REQUEST))).await;
        }
    }
    let requests = reader.source.requests.lock().clone();
    assert!(requests.len() <= 12, "{requests:?}");
}

#[tokio::test(start_paused = true)]
async fn irregular_and_cancelled_reads_return_the_right_bytes_with_any_budget() {
    for bytes in [0, 256 * MIB] {
        let reader = open(20 * MIB + 1, &Budget::new(bytes));
        let mut offset = 0;
        for round in 0..600 {
            let length = round * 104_729 % 300_000;
            if round % 7 == 3 {
                drop(reader.read(offset, length as usize).now_or_never());
            } else {
                check(&reader, offset, length).await;
            }
            offset =
                if round % 60 == 59 { round * 1_299_709 % (20 * MIB) } else { offset + length };
        }
    }
}

#[tokio::test(start_paused = true)]
async fn only_the_read_of_a_damaged_byte_fails() {
    let file = FakeFile { length: 8 * MIB, damaged: Some(3 * MIB), ..FakeFile::default() };
    let reader = Reader::new(file, &Budget::new(0));
    scan(&reader, 0..3 * MIB, REQUEST).await;
    assert!(reader.read(3 * MIB, 1).await.is_err());
    scan(&reader, 3 * MIB + 1..8 * MIB, REQUEST).await;
}

#[tokio::test(start_paused = true)]
async fn read_ahead_yields_to_writers_and_expires() {
    let budget = Budget::new(16 * MIB);
    let readers: Vec<_> = (0..1000).map(|_| open(40 * MIB, &budget)).collect();
    for reader in &readers {
        scan(reader, 0..2 * REQUEST, REQUEST).await;
    }
    assert_ne!(budget.used(), 0);
    let all = join_all([budget.reserve(u64::MAX), budget.reserve(u64::MAX)]);
    let all = timeout(Duration::from_secs(1), all).await.unwrap();
    scan(&readers[0], 0..MIB, REQUEST).await;
    drop(all);
    scan(&readers[0], MIB..2 * MIB, REQUEST).await;
    assert_ne!(budget.used(), 0);
    sleep(Duration::from_secs(30)).await;
    assert_eq!(budget.used(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_slow_reader_keeps_its_stream() {
    let reader = open(MIB, &Budget::new(0));
    for index in 0..8 {
        check(&reader, index * REQUEST, REQUEST).await;
        sleep(Duration::from_secs(2)).await;
    }
    assert_eq!(reader.source.requests.lock().len(), 1);
}
