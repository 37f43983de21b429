//! Shrinks queues, pages, batches, caches and logs to single digits, so that a small cluster reaches their limits.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use doldam_runtime::limit;

use super::world::derive;

const SPLIT: &str = "namenode.split_groups";
const SERIES: &str = "client.series_files";
const SAMPLE: &str = "namenode.placement_sample";
const PASS: &str = "namenode.balancer_pass";

/// Which of the [`Limit`](limit::Limit)s a run shrinks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Limits {
    /// None in a quarter of the seeds, and a quarter, half or three quarters of them in the others.
    BySeed,
    /// None.
    Normal,
    /// All.
    Tiny,
    /// Only the limit with this name.
    Only(&'static str),
    /// Only the size from which files get split stripes, and that as far as possible.
    Split,
}

impl Limits {
    /// Returns the size of the limit `name`, if it is shrunk. It depends on no other limit, so a new limit does not
    /// change the sizes of an old seed.
    pub fn size(self, seed: u64, name: &str) -> Option<usize> {
        let is_shrunk = match self {
            Self::BySeed => derive(seed, name, 2) % 4 < derive(seed, "limits", 0) % 4,
            Self::Normal => false,
            Self::Tiny => true,
            Self::Only(only) => only == name,
            Self::Split => name == SPLIT,
        };
        is_shrunk.then(|| match name {
            // Few simulated files have more than two checksum groups.
            SPLIT => 2,
            // Few simulated clients write small files in quick succession.
            SERIES => 1,
            // These apply only to a cluster with more datanodes, and a simulated one may have three.
            SAMPLE | PASS => 1 + (derive(seed, name, 3) % 2) as usize,
            _ => 1 + (derive(seed, name, 3) % 9) as usize,
        })
    }
}

/// Shrinks the limits of this thread until it is dropped.
#[derive(Debug)]
pub(super) struct Shrinking(Rc<RefCell<BTreeMap<&'static str, Option<usize>>>>);

impl Shrinking {
    pub(super) fn start(seed: u64, limits: Limits) -> Self {
        let sizes = Rc::new(RefCell::new(BTreeMap::new()));
        let known = Rc::clone(&sizes);
        limit::shrink(Some(Rc::new(move |name| {
            *known.borrow_mut().entry(name).or_insert_with(|| limits.size(seed, name))
        })));
        Self(sizes)
    }

    /// Returns the shrunk limits that the run has used.
    pub(super) fn shrunk(&self) -> BTreeMap<&'static str, usize> {
        self.0.borrow().iter().filter_map(|(name, size)| Some((*name, (*size)?))).collect()
    }
}

impl Drop for Shrinking {
    fn drop(&mut self) {
        limit::shrink(None);
    }
}
