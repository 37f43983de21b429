//! Decides how to handle the replica files that are found at startup.
//!
//! A replica is a pair of files, the data file and its sidecar (checksum file). They are moved one after the other
//! between four directories. A crash may occur between any two moves, so every combination of locations is handled here
//! and nowhere else:
//!
//! | Data file in | Sidecar in | Cause | Action |
//! |---|---|---|---|
//! | `blocks` | `blocks` | a finalized replica | keep |
//! | `writing` | `writing`, `blocks`, nowhere | open, or crash while finalizing | keep open, remove the sidecar |
//! | `blocks` | `writing` | crash between the two renames of finalizing | finalize, then verify |
//! | nowhere | `writing` | its block was removed, or was a re-replication copy | remove |
//! | `.copy` in `writing` | any | a re-replication copy that was not acknowledged to its source | remove |
//! | `quarantine` | `quarantine` | known to be corrupt | keep in quarantine |
//! | `quarantine`, `blocks` | the other of the two | crash while quarantining | finish quarantining |
//! | `trash` | anywhere | deleted on command | remove |
//! | anywhere | `trash` | deleted on command | remove |
//! | `blocks`, `quarantine` | nowhere | external damage | quarantine: it may be the last copy |
//! | nowhere | `blocks`, `quarantine` | external damage | quarantine |
//!
//! A new copy may be written while a corrupt one is in quarantine, so the same name may exist in several directories.
//! Complete pairs are looked for first, from the most to the least valuable, and only then are single files considered.
//! An open (unfinalized) block is handled separately. It may coexist with a corrupt replica, and is removed only if
//! there is a complete replica with the same generation stamp, or a deletion was commanded.

/// The subdirectories that may hold a replica's files.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Place {
    /// Finalized replicas.
    Blocks,
    /// Replicas that are known to be corrupt.
    Quarantine,
    /// Blocks that are being received.
    Writing,
    /// Replicas that are being deleted.
    Trash,
}

/// The set of subdirectories in which a replica's data file, or its sidecar, was found.
#[expect(clippy::struct_excessive_bools, reason = "a set, one for each place")]
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Places {
    /// Found in `blocks`, among the finalized replicas.
    pub(crate) blocks: bool,
    /// Found in `quarantine`, among the corrupt replicas.
    pub(crate) quarantine: bool,
    /// Found in `writing`, among the blocks being received.
    pub(crate) writing: bool,
    /// Found in `trash`, among the replicas being deleted.
    pub(crate) trash: bool,
}

/// The locations in which one replica's files were found at startup.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Found {
    /// The locations of the data file.
    pub(crate) data: Places,
    /// The locations of the sidecar (checksum file).
    pub(crate) side: Places,
}

/// The state of a replica, as determined from its files at startup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StartupState {
    /// Complete and finalized.
    Published,
    /// Complete, but the sidecar is still in `writing`. It must be moved next to the data file, and the whole replica
    /// must be verified.
    HalfPublished,
    /// Quarantined, with one or both files. Any of its files in `blocks` must be moved to `quarantine`.
    Quarantined {
        /// The damage found at startup, or `None` if the replica was already being quarantined.
        damage: Option<&'static str>,
    },
    /// The replica does not exist: it was never acknowledged, or its deletion was commanded.
    Gone,
}

/// The startup decision for one replica: its state, and the leftover files to remove.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Plan {
    /// The replica's state after startup.
    pub(crate) standing: StartupState,
    /// Whether the data file in `writing` is kept as an open (unfinalized) block.
    pub(crate) is_open: bool,
    /// The subdirectories from which to remove the data file.
    pub(crate) remove_data: Vec<Place>,
    /// The subdirectories from which to remove the sidecar.
    pub(crate) remove_side: Vec<Place>,
}

/// Decides a replica's state, and the files to remove, from the locations of its files.
pub(crate) fn plan(found: Found) -> Plan {
    let standing = standing(found);
    let is_dropped = found.data.trash || found.side.trash;
    let is_whole = match standing {
        StartupState::Published | StartupState::HalfPublished => true,
        StartupState::Quarantined { .. } | StartupState::Gone => false,
    };
    let is_open = found.data.writing && !is_whole && !is_dropped;
    let keeps = |place: Place, of: Places| match standing {
        StartupState::Published => place == Place::Blocks,
        // The data file is already in `blocks`. The sidecar stays in `writing` to be moved later.
        StartupState::HalfPublished => {
            place == if of.blocks { Place::Blocks } else { Place::Writing }
        }
        // A file in `blocks` is kept to be moved to `quarantine`, unless that file already exists there.
        StartupState::Quarantined { .. } => {
            place == Place::Quarantine || (place == Place::Blocks && !of.quarantine)
        }
        StartupState::Gone => false,
    };
    let remove =
        |of: Places| -> Vec<Place> { of.iter().filter(|place| !keeps(*place, of)).collect() };
    let (mut remove_data, remove_side) = (remove(found.data), remove(found.side));
    remove_data.retain(|place| !(is_open && *place == Place::Writing));
    Plan { standing, is_open, remove_data, remove_side }
}

fn standing(found: Found) -> StartupState {
    let Found { data, side } = found;
    if data.blocks && side.blocks {
        return StartupState::Published;
    }
    if data.quarantine && side.quarantine {
        return StartupState::Quarantined { damage: None };
    }
    // No directory has both the data file and the sidecar. If the missing file is in `writing`, the replica was never
    // acknowledged. If it is in `trash`, the replica was deleted on command.
    let bad_copy = data.quarantine || side.quarantine;
    if data.blocks && side.writing && !data.writing && !bad_copy {
        let is_dropped = data.trash || side.trash;
        return if is_dropped { StartupState::Gone } else { StartupState::HalfPublished };
    }
    if (data.blocks || side.blocks) && data.writing || data.blocks && side.writing {
        return if bad_copy {
            StartupState::Quarantined { damage: None }
        } else {
            StartupState::Gone
        };
    }
    let kept = |of: Places| of.blocks || of.quarantine;
    match (kept(data), kept(side)) {
        (true, true) => StartupState::Quarantined { damage: None },
        (true, false) if side.trash => StartupState::Gone,
        (false, true) if data.trash => StartupState::Gone,
        (true, false) => StartupState::Quarantined { damage: Some("its sidecar is missing") },
        (false, true) => StartupState::Quarantined { damage: Some("its data file is missing") },
        (false, false) => StartupState::Gone,
    }
}

impl Places {
    /// The places in which the file was found.
    pub(crate) fn iter(self) -> impl Iterator<Item = Place> {
        let each = [
            (self.blocks, Place::Blocks),
            (self.quarantine, Place::Quarantine),
            (self.writing, Place::Writing),
            (self.trash, Place::Trash),
        ];
        each.into_iter().filter_map(|(is_there, place)| is_there.then_some(place))
    }

    /// Notes that the file was found in `place`.
    pub(crate) fn insert(&mut self, place: Place) {
        match place {
            Place::Blocks => self.blocks = true,
            Place::Quarantine => self.quarantine = true,
            Place::Writing => self.writing = true,
            Place::Trash => self.trash = true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: [Place; 4] = [Place::Blocks, Place::Quarantine, Place::Writing, Place::Trash];

    fn places(set: &[Place]) -> Places {
        let mut places = Places::default();
        for place in set {
            places.insert(*place);
        }
        places
    }

    fn judge(data: &[Place], side: &[Place]) -> StartupState {
        plan(Found { data: places(data), side: places(side) }).standing
    }

    const BAD: StartupState = StartupState::Quarantined { damage: None };

    fn is_open(data: &[Place], side: &[Place]) -> bool {
        plan(Found { data: places(data), side: places(side) }).is_open
    }

    #[test]
    fn every_single_crash_point_is_recognised() {
        use Place::{Blocks, Quarantine, Trash, Writing};
        assert_eq!(judge(&[Blocks], &[Blocks]), StartupState::Published);
        assert_eq!(judge(&[Blocks], &[Writing]), StartupState::HalfPublished);
        for side in [&[][..], &[Writing], &[Blocks]] {
            assert_eq!(judge(&[Writing], side), StartupState::Gone, "{side:?}");
            assert!(is_open(&[Writing], side), "{side:?}");
            // The data file may survive a crash under both its old and its new name.
            assert!(side == [Blocks] || is_open(&[Writing, Blocks], side), "{side:?}");
        }
        assert!(!is_open(&[Writing, Blocks], &[Blocks]), "it is published");
        assert_eq!(judge(&[], &[Writing]), StartupState::Gone);
        assert_eq!(judge(&[Quarantine], &[Quarantine]), BAD);
        assert_eq!(judge(&[Quarantine], &[Blocks]), BAD);
        assert_eq!(judge(&[Blocks], &[Quarantine]), BAD);
        for other in [&[Blocks][..], &[Quarantine], &[Trash], &[Writing], &[]] {
            for (data, side) in [(&[Trash][..], other), (other, &[Trash])] {
                assert_eq!(judge(data, side), StartupState::Gone, "{data:?} {side:?}");
                assert!(!is_open(data, side), "{data:?} {side:?}");
            }
        }
    }

    #[test]
    fn an_unexplained_lone_data_file_or_sidecar_is_quarantined_and_never_removed() {
        for place in [Place::Blocks, Place::Quarantine] {
            for (data, side) in [(&[place][..], &[][..]), (&[], &[place])] {
                let plan = plan(Found { data: places(data), side: places(side) });
                assert!(matches!(plan.standing, StartupState::Quarantined { damage: Some(_) }));
                assert!(plan.remove_data.is_empty() && plan.remove_side.is_empty(), "{plan:?}");
            }
        }
    }

    #[test]
    fn replacing_a_corrupt_replica_survives_a_crash_at_any_point() {
        use Place::{Blocks, Quarantine, Trash, Writing};
        // While the new copy is written, and between the two renames that finalize it, the corrupt replica is kept.
        assert_eq!(judge(&[Quarantine, Writing], &[Quarantine]), BAD);
        assert_eq!(judge(&[Quarantine, Writing], &[Quarantine, Writing]), BAD);
        let half = plan(Found {
            data: places(&[Quarantine, Blocks]),
            side: places(&[Quarantine, Writing]),
        });
        let (remove_data, remove_side) = (vec![Blocks], vec![Writing]);
        let expected = Plan { standing: BAD, is_open: false, remove_data, remove_side };
        assert_eq!(half, expected);
        // Once the new copy is finalized, the corrupt replica is removed, however far its deletion had progressed.
        let published =
            plan(Found { data: places(&[Blocks, Trash]), side: places(&[Blocks, Quarantine]) });
        let expected = Plan {
            standing: StartupState::Published,
            is_open: false,
            remove_data: vec![Trash],
            remove_side: vec![Quarantine],
        };
        assert_eq!(published, expected);
    }

    /// For all 256 combinations of locations, at most one copy of each file remains, in the correct directory. The only
    /// exception is an additional open block.
    #[test]
    fn every_plan_leaves_one_replica_an_open_block_or_nothing() {
        let subsets = || {
            (0..16_u32).map(|bits| {
                let chosen = ALL.iter().zip(0..).filter(|(_, bit)| bits >> bit & 1 == 1);
                places(&chosen.map(|(place, _)| *place).collect::<Vec<_>>())
            })
        };
        for data in subsets() {
            for side in subsets() {
                let plan = plan(Found { data, side });
                let left = |of: Places, removed: &[Place]| -> Vec<Place> {
                    of.iter().filter(|place| !removed.contains(place)).collect()
                };
                let mut data_left = left(data, &plan.remove_data);
                let side_left = left(side, &plan.remove_side);
                if plan.is_open {
                    assert!(data_left.contains(&Place::Writing) && !data.trash && !side.trash);
                    data_left.retain(|place| *place != Place::Writing);
                }
                match plan.standing {
                    StartupState::Published => {
                        assert_eq!(
                            (data_left, side_left),
                            (vec![Place::Blocks], vec![Place::Blocks])
                        );
                    }
                    StartupState::HalfPublished => {
                        assert_eq!(
                            (data_left, side_left),
                            (vec![Place::Blocks], vec![Place::Writing])
                        );
                    }
                    StartupState::Gone => assert!(data_left.is_empty() && side_left.is_empty()),
                    StartupState::Quarantined { .. } => {
                        assert!(data_left.len() <= 1 && side_left.len() <= 1);
                        assert!(data_left.len() + side_left.len() >= 1);
                        let allowed = [Place::Blocks, Place::Quarantine];
                        assert!(
                            data_left.iter().chain(&side_left).all(|place| allowed.contains(place))
                        );
                    }
                }
                // A finalized pair of files is always kept, and an unacknowledged or deleted replica never reappears.
                assert_eq!(data.blocks && side.blocks, plan.standing == StartupState::Published);
                // Data in `writing`, on which a writer may rely, survives unless the block was deleted or finalized.
                let is_whole =
                    matches!(plan.standing, StartupState::Published | StartupState::HalfPublished);
                let is_dropped = data.trash || side.trash;
                assert!(!data.writing || is_dropped || is_whole || plan.is_open);
            }
        }
    }
}
