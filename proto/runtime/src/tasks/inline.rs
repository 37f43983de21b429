//! Runs blocking work on separate threads in production, and inline in the simulator.
//!
//! The simulator runs a whole cluster on one thread with virtual time, so nothing may block there. While it is
//! [entered](enter), threads become tasks and blocking work runs inline. The caller then waits, in simulated time, for
//! as long as a slow disk would have taken. This mode exists only with the `simulation` feature. A production build
//! always uses threads.

use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};

use tokio::task::JoinError;

#[cfg(feature = "simulation")]
pub use simulated::{Entered, Pace, enter};

/// Runs disk-bound or CPU-heavy `work` on a blocking thread. The work starts immediately, even if the future is not
/// awaited, and continues if the future is dropped. In the simulator it runs inline when the future is awaited.
///
/// # Errors
/// Fails if `work` panicked.
pub fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> impl Future<Output = Result<T, JoinError>> + Send {
    // Boxed, so that tokio's task code is compiled once for each type of result, not for each closure.
    let spawn = tokio::task::spawn_blocking::<Box<dyn FnOnce() -> T + Send>, T>;
    let begun = if is_entered() { Err(work) } else { Ok(spawn(Box::new(work))) };
    async move {
        match begun {
            Ok(running) => running.await,
            Err(work) => {
                let result = work();
                pause().await;
                Ok(result)
            }
        }
    }
}

/// Runs `work` to completion on the current thread. The future may block, but must wait only on
/// [`Signal`](super::Signal) and channels.
///
/// # Panics
/// Panics on the simulator's thread, where nothing may block.
pub fn block_on<F: Future>(work: F) -> F::Output {
    assert!(!is_entered(), "nothing may block in a simulation");
    let mut work = pin!(work);
    let waker = Waker::from(Arc::new(Unpark(thread::current())));
    let mut context = Context::from_waker(&waker);
    loop {
        if let Poll::Ready(output) = work.as_mut().poll(&mut context) {
            return output;
        }
        thread::park();
    }
}

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

/// Returns whether this thread runs the simulator, which it never does without the `simulation` feature.
#[cfg(not(feature = "simulation"))]
pub const fn is_entered() -> bool {
    false
}

/// Does nothing in production. In the simulator, this waits for the simulated duration of the preceding disk work.
#[cfg(not(feature = "simulation"))]
pub fn pause() -> std::future::Ready<()> {
    std::future::ready(())
}

#[cfg(feature = "simulation")]
pub use simulated::{is_entered, pause};

#[cfg(feature = "simulation")]
mod simulated {
    use std::cell::RefCell;
    use std::rc::Rc;
    use std::time::Duration;

    thread_local! {
        static PACE: RefCell<Option<Rc<dyn Pace>>> = const { RefCell::new(None) };
    }

    /// The simulator's model of how long inline blocking work takes.
    pub trait Pace {
        /// Returns the simulated duration of the work done since the last call.
        fn take_owed(&self) -> Duration;
    }

    /// Puts this thread into simulation mode until the guard is dropped.
    pub fn enter(pace: Rc<dyn Pace>) -> Entered {
        PACE.with_borrow_mut(|entered| *entered = Some(pace));
        Entered { _not_send: Rc::new(()) }
    }

    /// The guard returned by [`enter`]. Dropping it ends simulation mode.
    pub struct Entered {
        _not_send: Rc<()>,
    }

    impl Drop for Entered {
        fn drop(&mut self) {
            PACE.with_borrow_mut(|entered| *entered = None);
        }
    }

    /// Returns whether this thread runs the simulator.
    pub fn is_entered() -> bool {
        PACE.with_borrow(Option::is_some)
    }

    /// Waits for the simulated duration of the preceding disk work. Does nothing outside a simulation, where that work
    /// has already taken real time.
    pub async fn pause() {
        let owed = PACE.with_borrow(|entered| entered.as_ref().map(|pace| pace.take_owed()));
        match owed {
            None => {}
            Some(Duration::ZERO) => tokio::task::yield_now().await,
            Some(owed) => tokio::time::sleep(owed).await,
        }
    }
}
