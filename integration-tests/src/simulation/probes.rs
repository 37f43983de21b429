//! Carries a violation that a probe inside a server has found to the task that drives the run.

use std::cell::RefCell;

use tokio::sync::Notify;

use super::Violation;

/// The first violation that any probe has reported.
#[derive(Debug, Default)]
pub struct Probes {
    violation: RefCell<Option<Violation>>,
    reported: Notify,
}

impl Probes {
    /// Records `violation`, unless there is an earlier one.
    pub fn report(&self, violation: Violation) {
        self.violation.borrow_mut().get_or_insert(violation);
        self.reported.notify_one();
    }

    /// Waits until a violation is reported, and returns it.
    pub async fn first_violation(&self) -> Violation {
        loop {
            if let Some(violation) = self.violation.take() {
                return violation;
            }
            self.reported.notified().await;
        }
    }
}
