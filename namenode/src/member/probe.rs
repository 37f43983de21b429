//! Lets a simulator watch the members. Without the feature `simulation` it compiles to nothing.

use crate::store::Store;

/// An action of a member that the simulator can observe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs, reason = "the fields are Raft's terms")]
pub enum Event {
    /// The member read this term and vote from its log.
    Opened { member: u64, term: u64, vote: u64 },
    /// The member sent a vote, or a request for votes.
    Voted { member: u64, term: u64, candidate: u64 },
    /// The member began to serve as the leader.
    Serves { member: u64, term: u64 },
    /// The member applied an entry; a leader does so before the commit. `tables` is a digest of the resulting state.
    Applied { member: u64, index: u64, term: u64, tables: Option<[u8; 32]> },
    /// The member's commit index advanced to this entry.
    Committed { member: u64, index: u64, term: u64 },
    /// The member started to write a checkpoint.
    Checkpointed { member: u64, index: u64, term: u64 },
    /// The member discarded uncommitted changes.
    RolledBack { member: u64 },
    /// The member installed a snapshot.
    Installed { member: u64, index: u64 },
    /// The member lost data, and rejoined the group under a new id.
    Rebuilt { member: u64 },
}

#[cfg(not(feature = "simulation"))]
pub(super) fn emit(_event: impl FnOnce() -> Event) {}

#[cfg(not(feature = "simulation"))]
pub(super) const fn applied(_member: u64, _term: u64, _store: &Store) {}

#[cfg(feature = "simulation")]
pub use simulated::observe;
#[cfg(feature = "simulation")]
pub(super) use simulated::{applied, emit};

#[cfg(feature = "simulation")]
mod simulated {
    use std::cell::RefCell;
    use std::ops::{Bound, ControlFlow};
    use std::rc::Rc;

    use super::{Event, Store};
    use crate::engine::tables::{Table, Tables};

    type Observer = Option<Rc<dyn Fn(Event)>>;

    /// The simulator gets a digest of the metadata after each entry whose index is a multiple of this.
    const DIGEST_EVERY: u64 = 16;

    thread_local! {
        static OBSERVER: RefCell<Observer> = const { RefCell::new(None) };
    }

    /// Sets the observer of the members that run on this thread.
    pub fn observe(observer: Observer) {
        OBSERVER.set(observer);
    }

    pub(in crate::member) fn emit(event: impl FnOnce() -> Event) {
        if let Some(observer) = OBSERVER.with_borrow(Clone::clone) {
            observer(event());
        }
    }

    /// Reports that the last entry in `store` was applied.
    pub(in crate::member) fn applied(member: u64, term: u64, store: &Store) {
        let index = store.applied_index().0;
        let tables = || index.is_multiple_of(DIGEST_EVERY).then(|| digest(store)).flatten();
        emit(|| Event::Applied { member, index, term, tables: tables() });
    }

    fn digest(store: &Store) -> Option<[u8; 32]> {
        let mut hasher = blake3::Hasher::new();
        for table in Table::ALL {
            let mut add = |key: &[u8], value: &[u8]| {
                hasher.update(&[table as u8]).update(&key.len().to_le_bytes()).update(key);
                hasher.update(&value.len().to_le_bytes()).update(value);
                ControlFlow::Continue(())
            };
            store.scan(table, Bound::Unbounded, &mut add).ok()?;
        }
        Some(hasher.finalize().into())
    }
}
