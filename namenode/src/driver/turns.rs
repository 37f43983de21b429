//! Keeps the unfinished [permission checks of trees](TreeChecks) up to date while other commands run.

use std::sync::{Arc, Weak};

use doldam_proto::wire::{Caller, Command};
use doldam_runtime::limit::Limit;
use parking_lot::Mutex;

use crate::engine::namespace::Applied;
use crate::engine::namespace::access::{TreeChecks, permission_changes};
use crate::engine::namespace::apply::{apply, apply_in_turns};
use crate::engine::tables::{Changes, StoreError, Tables};

/// The number of entries that one turn inspects, while other changes wait.
const TURN_ENTRIES: Limit =
    Limit::new("namenode.tree_check_turn", if cfg!(test) { 4 } else { 1000 }).at_least(4);

/// The checks of one command, which its proposer keeps between turns.
pub(super) type SharedChecks = Arc<Mutex<TreeChecks>>;

/// Returns new checks for a command of `caller`, unless no tree is ever checked for that caller.
pub(super) fn checks_for(caller: Option<&Caller>) -> Option<SharedChecks> {
    let is_checked = caller.is_some_and(|it| !it.superuser);
    is_checked.then(|| Arc::new(Mutex::new(TreeChecks::new(TURN_ENTRIES.get()))))
}

/// The checks that wait for another turn. Each ends when its proposer stops waiting.
#[derive(Default)]
pub(super) struct Turns(Vec<Weak<Mutex<TreeChecks>>>);

impl Turns {
    pub(super) fn apply(
        &mut self,
        tables: &dyn Tables,
        command: &Command,
        checks: Option<&SharedChecks>,
    ) -> Result<Applied, StoreError> {
        let applied = if let Some(shared) = checks {
            let checks = shared.lock();
            let is_known = checks.is_unfinished();
            let applied = apply_in_turns(tables, command, &checks)?;
            if checks.is_unfinished() && !is_known {
                self.0.push(Arc::downgrade(shared));
            }
            applied
        } else {
            apply(tables, command)?
        };
        self.follow(tables, &applied.changes)?;
        Ok(applied)
    }

    fn follow(&mut self, tables: &dyn Tables, changes: &Changes) -> Result<(), StoreError> {
        self.0.retain(|checks| checks.strong_count() > 0);
        if !self.0.is_empty() {
            let changes = permission_changes(tables, changes)?;
            for checks in self.0.iter().filter_map(Weak::upgrade) {
                checks.lock().follow(&changes);
            }
        }
        Ok(())
    }
}
