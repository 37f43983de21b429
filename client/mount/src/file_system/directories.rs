//! Lists directories page by page.

use std::collections::BTreeMap;
use std::sync::Arc;

use rustix::io::Errno;
use tokio::sync::Mutex;

use super::{FileSystem, Step, failed};
use crate::engine::errno::Outcome;
use crate::engine::inode::{Attr, Kind, Presence, ROOT, TTL};
use crate::engine::listing::Listing;

const PAGE_ENTRIES: u32 = 1000;
/// The size of a page that replaces an outdated one, and will probably be outdated soon too.
const SHORT_PAGE_ENTRIES: u32 = 200;
/// The number of offsets that `.` and `..` take.
const DOTS: u64 = 2;

/// Takes an entry's name, its attributes and the next offset. Returns `true` if it has no space for the entry.
type AddEntry<'a> = dyn FnMut(&str, &Attr, u64) -> bool + Send + 'a;

/// An open directory.
pub(super) struct Directory {
    ino: u64,
    listing: Mutex<Listing>,
}

impl FileSystem {
    /// Opens a directory, and returns its handle.
    pub async fn opendir(&self, ino: u64) -> Outcome<u64> {
        if self.attr(ino)?.kind != Kind::Directory {
            return Err(Errno::NOTDIR);
        }
        let mut listing = Listing::default();
        let fetched = self.fetch(ino, &mut listing, String::new(), PAGE_ENTRIES).await;
        if self.has_lost_race(ino, &fetched).await {
            return Err(Errno::NOENT);
        }
        fetched?;
        let handle = self.table.lock().next_number();
        let directory = Directory { ino, listing: Mutex::new(listing) };
        self.directories.lock().insert(handle, Arc::new(directory));
        Ok(handle)
    }

    /// Passes some entries from `offset` on to `add`, and none at the end. With `plus`, each added entry other than `.`
    /// and `..` counts a lookup.
    pub async fn readdir(
        &self,
        handle: u64,
        offset: u64,
        plus: bool,
        add: &mut AddEntry<'_>,
    ) -> Outcome {
        let directory = self.directories.lock().get(&handle).cloned().ok_or(Errno::BADF)?;
        let ino = directory.ino;
        let mut listing = directory.listing.lock().await;
        let position = offset.saturating_sub(DOTS);
        let is_outdated = self.table.lock().get(ino)?.has_changed_since(listing.fetched)
            || self.now().uptime >= listing.fetched.uptime + TTL;
        if is_outdated {
            listing.expire(position);
        }
        let entries = if is_outdated { SHORT_PAGE_ENTRIES } else { PAGE_ENTRIES };
        while let Some(after) = listing.seek(position) {
            self.fetch(ino, &mut listing, after, entries).await?;
        }
        let own = self.attr(ino)?;
        let parent = Attr { ino: self.table.lock().parent(ino).unwrap_or(ino), ..own };
        if (offset == 0 && add(".", &own, 1)) || (offset < DOTS && add("..", &parent, DOTS)) {
            return Ok(());
        }
        for (index, (name, stored)) in listing.rows.iter().enumerate() {
            let child = self.table.lock().found(ino, name, stored.clone(), listing.fetched)?;
            let is_full = add(name, &self.attr(child)?, DOTS + position + index as u64 + 1);
            if is_full || !plus {
                self.forget(child, 1);
            }
            if is_full {
                break;
            }
        }
        Ok(())
    }

    /// Fetches the page after a name, with this mount's new files and without its hidden ones.
    fn fetch<'a>(
        &'a self,
        ino: u64,
        listing: &'a mut Listing,
        after: String,
        entries: u32,
    ) -> Step<'a> {
        Box::pin(async move {
            let located = self.locate(ino, None).await?;
            // Taken first, because a file may be committed or released while the page is on its way.
            let new = self.table.lock().open_children(ino, Presence::New);
            let hidden = self.table.lock().open_children(ino, Presence::Hidden);
            let page =
                self.client.list_page(&located.path, &after, entries).await.map_err(failed)?;
            if ino != ROOT && !located.path.has_snapshot() && page.directory.0 != ino {
                return Err(Errno::STALE);
            }
            let last = page.entries.last().filter(|_| page.more).map(|it| it.path.clone());
            let mut rows = BTreeMap::new();
            for entry in page.entries {
                if !hidden.contains_key(&entry.path) {
                    let mut stored = self.stored(&entry);
                    stored.has_no_user_xattrs = page.has_no_user_xattrs;
                    rows.insert(entry.path, stored);
                }
            }
            let table = self.table.lock();
            for (name, child) in new {
                if name > after
                    && last.as_ref().is_none_or(|last| name <= *last)
                    && let Ok(inode) = table.get(child)
                {
                    rows.insert(name, inode.stored.clone());
                }
            }
            listing.fill(rows, last, located.at);
            Ok(())
        })
    }

    /// Frees the handle of a directory.
    pub fn releasedir(&self, handle: u64) {
        self.directories.lock().remove(&handle);
    }

    /// Makes the names of the directory's new files durable. All other entries already are.
    pub async fn fsyncdir(&self, ino: u64) -> Outcome {
        let new = self.table.lock().open_children(ino, Presence::New);
        for child in new.into_values() {
            self.publish_inode(child).await?;
        }
        Ok(())
    }
}
