//! Runs the calls that serve the kernel's requests.
//!
//! A call is polled once on the thread that read its request, so a read from a buffer or a write into one needs no
//! other thread. A call that must wait continues as a task. An interrupt releases the program, but never cancels the
//! call, which could leave a change half done.

use std::collections::HashMap;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use doldam_runtime::tasks::spawn_detached;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use rustix::io::Errno;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

use super::interrupt::asked_to_stop;
use super::metrics::Metrics;

/// The program that waits for a request. Only the first reply reaches it.
pub(super) trait Waiter: Send + Sync {
    fn fail(&self, errno: Errno);
    /// It has received a signal of any kind.
    fn signal(&self);
    fn interrupt(&self);
}

pub(super) struct Job {
    /// The kernel's id of the request.
    pub(super) id: u64,
    /// The calling thread, or 0 if it is unknown.
    pub(super) thread: u32,
    pub(super) operation: &'static str,
    pub(super) waiter: Arc<dyn Waiter>,
    /// Sends the reply itself if it succeeds.
    pub(super) work: BoxFuture<'static, Result<(), Errno>>,
}

pub(super) struct Dispatcher {
    pub(super) runtime: Handle,
    /// For each waiting request, whether its program has received a signal.
    signalled: Mutex<HashMap<u64, CancellationToken>>,
    pub(super) metrics: Metrics,
}

impl Dispatcher {
    pub(super) fn new(runtime: Handle, metrics: Metrics) -> Self {
        Self { runtime, signalled: Mutex::default(), metrics }
    }

    pub(super) fn start(self: &Arc<Self>, mut job: Job) {
        let _inside = self.runtime.enter();
        if let Poll::Ready(result) = job.work.as_mut().poll(&mut Context::from_waker(Waker::noop()))
        {
            self.finish(&job, result);
            return;
        }
        let signalled = CancellationToken::new();
        self.signalled.lock().insert(job.id, signalled.clone());
        self.metrics.waiting.inc();
        drop(spawn_detached("mount request", Arc::clone(self).wait(job, signalled)));
    }

    async fn wait(self: Arc<Self>, mut job: Job, signalled: CancellationToken) {
        let (thread, waiter) = (job.thread, Arc::clone(&job.waiter));
        let stopped = async {
            signalled.cancelled().await;
            waiter.signal();
            asked_to_stop(thread).await;
        };
        let result = tokio::select! {
            biased;
            result = &mut job.work => result,
            () = stopped => {
                self.metrics.interrupts.inc();
                job.waiter.interrupt();
                job.work.as_mut().await
            }
        };
        self.finish(&job, result);
        self.signalled.lock().remove(&job.id);
        self.metrics.waiting.dec();
    }

    fn finish(&self, job: &Job, result: Result<(), Errno>) {
        self.metrics.count(job.operation, result);
        if let Err(errno) = result {
            job.waiter.fail(errno);
        }
    }

    /// Notes that the program of request `id` has received a signal. Returns whether that request is waiting.
    pub(super) fn signal(&self, id: u64) -> bool {
        self.signalled.lock().get(&id).inspect(|signalled| signalled.cancel()).is_some()
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::{mpsc, oneshot};

    use super::*;

    struct Program(mpsc::UnboundedSender<Errno>);

    impl Waiter for Program {
        fn fail(&self, errno: Errno) {
            self.0.send(errno).unwrap();
        }

        fn signal(&self) {}

        fn interrupt(&self) {
            self.fail(Errno::INTR);
        }
    }

    fn start(
        work: BoxFuture<'static, Result<(), Errno>>,
    ) -> (Arc<Dispatcher>, mpsc::UnboundedReceiver<Errno>) {
        let dispatcher = Arc::new(Dispatcher::new(Handle::current(), Metrics::default()));
        let (sender, replies) = mpsc::unbounded_channel();
        let waiter = Arc::new(Program(sender));
        dispatcher.start(Job { id: 7, thread: 0, operation: "test", waiter, work });
        (dispatcher, replies)
    }

    #[tokio::test]
    async fn a_ready_call_replies_without_a_task() {
        let (dispatcher, mut replies) = start(Box::pin(async { Err(Errno::NOENT) }));
        assert_eq!(replies.try_recv(), Ok(Errno::NOENT));
        assert!(!dispatcher.signal(7));
    }

    #[tokio::test(start_paused = true)]
    async fn a_signal_to_a_program_in_another_pid_namespace_does_not_fail_its_call() {
        let (cluster, response) = oneshot::channel::<Result<(), Errno>>();
        let (dispatcher, mut replies) = start(Box::pin(async move { response.await.unwrap() }));
        assert!(dispatcher.signal(7));
        let waited = tokio::time::timeout(std::time::Duration::from_mins(1), replies.recv()).await;
        assert!(waited.is_err(), "{waited:?}");
        cluster.send(Ok(())).unwrap();
        assert_eq!(replies.recv().await, None);
        assert!(!dispatcher.signal(7));
        assert_eq!(dispatcher.metrics.waiting.get(), 0);
    }
}
