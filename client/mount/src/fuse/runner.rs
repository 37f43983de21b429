//! Turns a request into a job of the dispatcher.

use std::sync::Arc;

use fuser::Request;
use rustix::io::Errno;

use super::dispatch::{Dispatcher, Job};
use super::reply::{Call, OnInterrupt, Reply};
use crate::FileSystem;

pub(super) struct Adapter {
    pub(super) files: Arc<FileSystem>,
    pub(super) dispatcher: Arc<Dispatcher>,
    pub(super) local_locks: bool,
}

impl Adapter {
    pub(super) fn run<R: Reply, F>(
        &self,
        request: &Request,
        operation: &'static str,
        reply: R,
        work: impl FnOnce(Arc<Call<R>>) -> F,
    ) where
        F: Future<Output = Result<(), Errno>> + Send + 'static,
    {
        self.run_with(request, operation, reply, OnInterrupt::Retry, work);
    }

    pub(super) fn run_with<R: Reply, F>(
        &self,
        request: &Request,
        operation: &'static str,
        reply: R,
        on_interrupt: OnInterrupt,
        work: impl FnOnce(Arc<Call<R>>) -> F,
    ) where
        F: Future<Output = Result<(), Errno>> + Send + 'static,
    {
        let call = Arc::new(Call::new(Arc::clone(&self.files), reply, on_interrupt));
        self.dispatcher.start(Job {
            id: request.request_id().0,
            thread: request.pid(),
            operation,
            work: Box::pin(work(Arc::clone(&call))),
            waiter: call,
        });
    }
}
