//! Tests that the budget bounds memory, and that every wait for it ends.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use doldam_client::ClientError;
use futures::FutureExt;
use futures::future::{BoxFuture, join_all, ready};
use tokio::time::{sleep, timeout};

use super::writer::Sink;
use super::{Budget, BudgetedWriter};

const BUDGET_BYTES: u64 = 16 << 20;

/// Retains all that is written, and checks the sum over all sinks.
#[derive(Default)]
struct CountingSink {
    length: u64,
    retained: u64,
    total: Arc<AtomicU64>,
}

impl Sink for CountingSink {
    fn length(&self) -> u64 {
        self.length
    }

    fn retained_bytes_max(&self) -> u64 {
        160 << 20
    }

    fn write_chunk<'a>(&'a mut self, bytes: &'a [u8]) -> BoxFuture<'a, Result<(), ClientError>> {
        let more = bytes.len() as u64;
        self.length += more;
        self.retained += more;
        assert!(self.total.fetch_add(more, Ordering::SeqCst) + more <= BUDGET_BYTES);
        Box::pin(ready(Ok(())))
    }

    fn release_memory(&mut self) -> BoxFuture<'_, Result<(), ClientError>> {
        Box::pin(async move {
            tokio::task::yield_now().await;
            self.total.fetch_sub(std::mem::take(&mut self.retained), Ordering::SeqCst);
            Ok(())
        })
    }
}

#[tokio::test(start_paused = true)]
async fn a_thousand_open_writers_share_a_small_budget() {
    let budget = Budget::new(BUDGET_BYTES);
    let total = Arc::new(AtomicU64::new(0));
    let bytes = vec![0; 2_500_000];
    let sink = || CountingSink { total: Arc::clone(&total), ..CountingSink::default() };
    let mut writers: Vec<_> = (0..1000).map(|_| BudgetedWriter::new(sink(), &budget)).collect();
    let writes = join_all(writers.iter_mut().map(|writer| writer.write(&bytes)));
    // Virtual time passes only if all tasks are stuck.
    let results = timeout(Duration::from_secs(1), writes).await.unwrap();
    assert!(results.iter().all(Result::is_ok));
    assert!(writers.iter().all(|writer| writer.length() == 2_500_000));
    sleep(Duration::from_secs(30)).await;
    assert_eq!(total.load(Ordering::SeqCst), 0, "idle writers release their buffers");
    drop(writers);
    assert_eq!(budget.used(), 0);
}

#[tokio::test]
async fn an_exhausted_budget_admits_reads_and_forgets_a_cancelled_wait() {
    let budget = Budget::new(BUDGET_BYTES);
    let _all = [budget.reserve(u64::MAX).await, budget.reserve(u64::MAX).await];
    assert!(budget.try_reserve_read_ahead(1).is_none());
    assert!(budget.reserve_read(u64::MAX).now_or_never().is_some());
    assert!(budget.reserve(1).now_or_never().is_none());
    assert!(budget.contended().now_or_never().is_none());
}
