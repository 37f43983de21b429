//! The inode table, which translates the kernel's inode numbers into paths and caches attributes.
//!
//! An inode stays while the kernel, a handle or a child refers to it.

pub(crate) mod handles;

use std::collections::BTreeMap;
use std::time::Duration;

use doldam_client::{EntryChange, FsPath, Permissions, PinnedPath};
use doldam_proto::limits::PATH_DEPTH_MAX;
use doldam_proto::path::SNAPSHOT_DIR;
use rustix::io::Errno;

use super::errno::{self, Outcome};
use super::inode::{Attr, Inode, Moment, Presence, ROOT, Stored, TTL};
use handles::{Handle, View};

/// The first number for inodes in snapshots, where the cluster's ids repeat.
const SNAPSHOT_INOS: u64 = 1 << 62;
/// The first number for other inodes whose ids are taken.
const SPARE_INOS: u64 = 1 << 61;

/// All inodes and file handles of a mount.
#[derive(Debug)]
pub(crate) struct Table {
    root: FsPath,
    inodes: BTreeMap<u64, Inode>,
    /// The inverse of every inode's `place`.
    names: BTreeMap<(u64, String), u64>,
    handles: BTreeMap<u64, Handle>,
    last_number: u64,
}

impl Table {
    pub(crate) fn new(root: FsPath, stored: Stored, at: Moment) -> Self {
        let inodes = BTreeMap::from([(ROOT, Inode::new(stored, at))]);
        Self { root, inodes, names: BTreeMap::new(), handles: BTreeMap::new(), last_number: 0 }
    }

    pub(crate) fn inode_count(&self) -> u64 {
        self.inodes.len() as u64
    }

    /// Returns up to `count` inode numbers that follow `after`, and continues with the lowest at the end.
    pub(crate) fn inodes_after(&self, after: u64, count: usize) -> Vec<u64> {
        let rotated = self.inodes.range(after + 1..).chain(self.inodes.range(..=after));
        rotated.take(count).map(|(ino, _)| *ino).collect()
    }

    /// Returns a number that was never returned before.
    pub(crate) fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    pub(crate) fn get(&self, ino: u64) -> Outcome<&Inode> {
        self.inodes.get(&ino).ok_or(Errno::STALE)
    }

    fn get_mut(&mut self, ino: u64) -> Outcome<&mut Inode> {
        self.inodes.get_mut(&ino).ok_or(Errno::STALE)
    }

    pub(crate) fn attr(&self, ino: u64, now: Moment) -> Outcome<Attr> {
        let mut attr = self.get(ino)?.attr(ino, now);
        // All handles share the kernel's pages. Without cached attributes, it asks before each read of them.
        if self.has_view(ino, View::Changed) || self.has_view(ino, View::Rewritten) {
            attr.ttl = Duration::ZERO;
        }
        Ok(attr)
    }

    pub(crate) fn is(&self, ino: u64, presence: Presence) -> bool {
        self.get(ino).is_ok_and(|inode| inode.presence == presence)
    }

    pub(crate) fn is_in_snapshot(&self, ino: u64) -> bool {
        ino >= SNAPSHOT_INOS || self.root.has_snapshot()
    }

    pub(crate) fn parent(&self, ino: u64) -> Option<u64> {
        Some(self.inodes.get(&ino)?.place.as_ref()?.0)
    }

    pub(crate) fn child(&self, parent: u64, name: &str) -> Option<u64> {
        self.names.get(&(parent, name.to_owned())).copied()
    }

    /// Returns the names and numbers of the new or the hidden files in a directory.
    pub(crate) fn open_children(&self, parent: u64, presence: Presence) -> BTreeMap<String, u64> {
        let open = self.handles.values().filter_map(|handle| {
            let inode = self.inodes.get(&handle.ino).filter(|it| it.presence == presence)?;
            let place = inode.place.as_ref().filter(|place| place.0 == parent)?;
            Some((place.1.clone(), handle.ino))
        });
        open.collect()
    }

    /// Returns the path of `ino`, or of the entry `name` in it.
    pub(crate) fn path(&self, mut ino: u64, name: Option<&str>) -> Outcome<FsPath> {
        let mut names = Vec::from_iter(name);
        while ino != ROOT {
            // Renames by other clients can make cached places form a cycle.
            let place = self.get(ino)?.place.as_ref().filter(|_| names.len() <= PATH_DEPTH_MAX);
            let (parent, name) = place.ok_or(Errno::STALE)?;
            names.push(name.as_str());
            ino = *parent;
        }
        names.reverse();
        let root = self.root.as_str().trim_end_matches('/');
        FsPath::parse(&format!("{root}/{}", names.join("/"))).map_err(errno::of_path)
    }

    /// Returns the path of an entry, pinned to its directory, which another client may have replaced.
    ///
    /// An open file is pinned too: if it wrongly counted as deleted, its writes would be dropped. Any other entry is
    /// not, so that clients can replace the same file concurrently.
    pub(crate) fn pinned(&self, parent: u64, name: &str) -> Outcome<PinnedPath> {
        let path = self.path(parent, Some(name))?;
        let mut pinned = PinnedPath::new(&path);
        if !path.has_snapshot() {
            pinned.parent = (parent != ROOT).then_some(self.get(parent)?.stored.id);
            let entry = self.child(parent, name).and_then(|ino| self.inodes.get(&ino));
            pinned.inode = entry.filter(|it| it.is_open()).map(|it| it.stored.id);
        }
        Ok(pinned)
    }

    /// Records the entry that a query, sent `at` that moment, has found. Counts a lookup, and returns the inode.
    pub(crate) fn found(
        &mut self,
        parent: u64,
        name: &str,
        stored: Stored,
        at: Moment,
    ) -> Outcome<u64> {
        let current = self.child(parent, name).and_then(|ino| Some((ino, self.inodes.get(&ino)?)));
        let ino = match current {
            Some((ino, inode)) if inode.presence == Presence::New || inode.known > at.sequence => {
                return self.count_lookup(ino);
            }
            Some((ino, inode)) if inode.stored.identity() == stored.identity() => ino,
            _ if self.is_in_snapshot(parent) || name == SNAPSHOT_DIR => {
                SNAPSHOT_INOS + self.next_number()
            }
            // Its number is in use for another S3 version, or for its former identity.
            _ if self.inodes.get(&stored.id.0).is_some_and(|it| {
                (it.stored.id, it.stored.identity()) != (stored.id, stored.identity())
            }) =>
            {
                SPARE_INOS + self.next_number()
            }
            _ => stored.id.0,
        };
        let inode = self.inodes.entry(ino).or_insert_with(|| Inode::new(stored.clone(), at));
        inode.lookups += 1;
        if inode.known <= at.sequence {
            if inode.place.as_ref().is_none_or(|place| place.0 != parent || place.1 != name) {
                inode.presence = Presence::Listed;
                self.set_place(ino, Some((parent, name.to_owned())));
            }
            self.refresh(ino, stored, at)?;
        }
        Ok(ino)
    }

    /// Records that a query has found no entry, so that a later use of the name does not affect its former inode.
    pub(crate) fn not_found(&mut self, parent: u64, name: &str, at: Moment) {
        if let Some(ino) = self.child(parent, name)
            && self.get(ino).is_ok_and(|it| it.presence != Presence::New && it.known <= at.sequence)
        {
            self.set_place(ino, None);
        }
    }

    pub(crate) fn count_lookup(&mut self, ino: u64) -> Outcome<u64> {
        self.get_mut(ino)?.lookups += 1;
        Ok(ino)
    }

    /// Records the attributes that a query has returned. Fails if they belong to another inode.
    pub(crate) fn refresh(&mut self, ino: u64, mut stored: Stored, at: Moment) -> Outcome {
        let inode = self.inodes.get_mut(&ino).ok_or(Errno::STALE)?;
        let old = &inode.stored;
        // The mount stays at its path if the mounted directory is recreated.
        if old.kind != stored.kind || (old.identity() != stored.identity() && ino != ROOT) {
            return Err(Errno::STALE);
        }
        inode.in_place_until = inode.in_place_until.max(at.uptime + TTL);
        if inode.known > at.sequence {
            return Ok(());
        }
        if inode.draft.is_some() {
            stored.version = old.version;
            stored.modified_ms = old.modified_ms;
        }
        // Only a user who may read the file gets its digest, except from a commit.
        let is_unchanged =
            (old.version.size, old.modified_ms) == (stored.version.size, stored.modified_ms);
        if stored.version.digest.is_none() && is_unchanged {
            stored.version = old.version;
        }
        if old.version != stored.version {
            inode.outdations += 1;
            for handle in &inode.handles {
                self.handles.entry(*handle).and_modify(Handle::outdate);
            }
        }
        let key = |it: &Stored| (it.version, it.mode, it.uid, it.gid, it.modified_ms);
        if key(old) != key(&stored) {
            inode.changed_ms = at.wall_ms;
        }
        inode.stored = stored;
        inode.known = at.sequence;
        inode.fresh_until = at.uptime + TTL;
        Ok(())
    }

    /// Keeps the attributes of an open file that is no longer at its path. Fails for any other inode.
    pub(crate) fn missed(&mut self, ino: u64, at: Moment) -> Outcome {
        let inode = self.inodes.get_mut(&ino).filter(|it| it.is_open()).ok_or(Errno::STALE)?;
        inode.fresh_until = at.uptime + TTL;
        Ok(())
    }

    /// Records that this mount has changed `ino`.
    pub(crate) fn touch(&mut self, ino: u64, at: Moment) {
        if let Some(inode) = self.inodes.get_mut(&ino) {
            inode.touch(at);
        }
    }

    /// Shows the mode and the times of a `change` that the namenode will get later.
    pub(crate) fn presume(&mut self, ino: u64, change: &EntryChange, at: Moment) -> Outcome {
        let inode = self.get_mut(ino)?;
        let stored = &mut inode.stored;
        stored.mode = change.permissions.map_or(stored.mode, Permissions::bits);
        stored.modified_ms = change.modified_ms.unwrap_or(stored.modified_ms);
        stored.accessed_ms = change.accessed_ms.unwrap_or(stored.accessed_ms);
        inode.touch(at);
        Ok(())
    }

    /// Records that this mount has renamed `ino` to `place`, or deleted it.
    pub(crate) fn moved(
        &mut self,
        ino: u64,
        place: Option<(u64, String)>,
        presence: Presence,
        at: Moment,
    ) {
        let parents = [self.parent(ino), place.as_ref().map(|place| place.0)];
        for changed in parents.into_iter().flatten().chain([ino]) {
            self.touch(changed, at);
        }
        if let Some(inode) = self.inodes.get_mut(&ino) {
            inode.presence = presence;
            self.set_place(ino, place);
        }
    }

    fn set_place(&mut self, ino: u64, place: Option<(u64, String)>) {
        let Some(inode) = self.inodes.get_mut(&ino) else { return };
        let old = std::mem::replace(&mut inode.place, place.clone());
        if let Some(old) = &old {
            assert_eq!(self.names.remove(old), Some(ino), "names and places agree");
        }
        if let Some(replaced) = place.and_then(|place| self.names.insert(place, ino)) {
            self.inodes.entry(replaced).and_modify(|inode| inode.place = None);
        }
        if let Some((parent, _)) = old {
            self.forget(parent, 0);
        }
    }

    /// Drops `count` lookups, and removes the inodes that nothing refers to any more.
    pub(crate) fn forget(&mut self, mut ino: u64, count: u64) {
        if let Some(inode) = self.inodes.get_mut(&ino) {
            inode.lookups = inode.lookups.saturating_sub(count);
        }
        while ino != ROOT
            && self.get(ino).is_ok_and(|inode| inode.lookups == 0 && !inode.is_open())
            && self
                .names
                .range((ino, String::new())..)
                .next()
                .is_none_or(|(place, _)| place.0 != ino)
            && let Some(place) = self.inodes.remove(&ino).and_then(|inode| inode.place)
        {
            assert_eq!(self.names.remove(&place), Some(ino), "names and places agree");
            ino = place.0;
        }
    }
}
