//! Tracks the items that clients moved to the trash. The oracle knows each item by a made-up name. The item's real path
//! comes from the namenode's response or, if none arrived, from listing the trash.

use std::collections::BTreeMap;
use std::time::Duration;

use doldam_client::{Client, ClientError, DeletedFile};
use doldam_runtime::tasks::with_causes;
use futures::TryStreamExt;
use tokio::time::{Instant, sleep};

use super::Violation;
use super::workload::Actor;
use crate::simulation::oracle::history::Answer;
use crate::simulation::oracle::tree::Change;

/// The prefix of the oracle's names for items in the trash.
const PREFIX: &str = "trash:";

/// The items in one client's trash.
#[derive(Debug, Default)]
pub struct Trash {
    count: u64,
    /// The real path of each item, by its name in the oracle.
    places: BTreeMap<String, String>,
    /// The name of an item that a change with an unknown outcome may have moved to the trash.
    doubted: Option<String>,
    /// Whether a change with an unknown outcome may have removed an item from the trash.
    is_open: bool,
}

impl Trash {
    /// Allocates the oracle's name for the next item that is moved to the trash.
    pub fn next_name(&mut self) -> String {
        self.count += 1;
        format!("{PREFIX}{}", self.count)
    }

    /// Records that the item `name` is at the real path `path`.
    pub fn is_at(&mut self, name: &str, path: &str) {
        self.places.insert(name.to_owned(), path.to_owned());
    }

    /// Returns whether the trash's contents are uncertain until it is listed again.
    pub fn is_in_doubt(&self) -> bool {
        self.is_open || self.doubted.is_some()
    }

    /// Returns the oracle's names of the items in the trash.
    pub fn names(&self) -> Vec<String> {
        self.places.keys().cloned().collect()
    }

    /// Updates the tracked items after `change` ended with `answer`.
    pub fn noted(&mut self, change: &Change, answer: Answer) {
        match (change, answer) {
            (Change::Trash { to, .. }, Answer::Unknown) => self.doubted = Some(to.clone()),
            (Change::Rename { from, .. } | Change::Delete { path: from, .. }, answer) => {
                let is_there = self.places.contains_key(from);
                match answer {
                    Answer::Done => drop(self.places.remove(from)),
                    Answer::Unknown => self.is_open |= is_there,
                    Answer::Refused | Answer::Failed => {}
                }
            }
            _ => {}
        }
    }

    /// Returns the tracked state and clears it, so that a new listing can rebuild it.
    fn open(&mut self) -> Self {
        let count = self.count;
        std::mem::replace(self, Self { count, ..Self::default() })
    }

    fn real_path(&self, path: &str) -> Option<String> {
        let name = path.split('/').next()?;
        let place = self.places.get(name)?;
        Some(format!("{place}{}", &path[name.len()..]))
    }
}

/// Lists the items in the client's trash, by real path.
async fn list(client: &Client) -> Result<BTreeMap<String, DeletedFile>, ClientError> {
    let files: Vec<DeletedFile> = client.list_trash().try_collect().await?;
    let mut found = BTreeMap::new();
    for mut file in files {
        let place = file.path.as_str().to_owned();
        if file.status.is_dir() {
            // The trash listing omits a directory's policy (such as its defaults for new files), so request that
            // separately.
            file.status = client.stat(&place).await?;
        }
        found.insert(place, file);
    }
    Ok(found)
}

impl Actor {
    /// Translates a path in the oracle's model to the real path. They differ only for items in the trash.
    pub(super) fn real_path(&self, path: &str) -> String {
        let real = self.world().trash.borrow()[self.number()].real_path(path);
        real.unwrap_or_else(|| path.to_owned())
    }

    /// Lists the trash and reports its items to the oracle. Returns whether the listing succeeded.
    ///
    /// # Errors
    /// Fails if the listing contradicts the oracle.
    pub(super) async fn check_trash(&self, client: &Client) -> Result<bool, Violation> {
        let mut found = match list(client).await {
            Ok(found) => found,
            Err(error) => {
                let who = format!("c{}", self.number());
                self.world().trace.line(&who, format_args!("trash: {}", with_causes(&error)));
                return Ok(false);
            }
        };
        let Trash { places, doubted, .. } = self.world().trash.borrow_mut()[self.number()].open();
        for (name, place) in places {
            self.saw_in_trash(&name, found.remove_entry(&place))?;
        }
        if let Some(name) = doubted {
            self.saw_in_trash(&name, found.pop_first())?;
        }
        match found.pop_first() {
            Some((place, _)) => Err(Violation::new("the trash has what was deleted", place)),
            None => Ok(true),
        }
    }

    /// Waits until the trash is empty, and then records its items as deleted in the oracle.
    ///
    /// # Errors
    /// Fails if the trash is not empty at `deadline`.
    pub(super) async fn see_trash_expire(
        &self,
        client: &Client,
        deadline: Instant,
    ) -> Result<(), Violation> {
        loop {
            match list(client).await {
                Ok(left) if left.is_empty() => break,
                _ if Instant::now() < deadline => sleep(Duration::from_secs(1)).await,
                left => return Err(Violation::new("the trash expires", format!("{left:?}"))),
            }
        }
        let names = self.world().trash.borrow()[self.number()].names();
        for path in names {
            self.note(&Change::Delete { path, recursive: true }, Answer::Done)?;
        }
        Ok(())
    }

    fn saw_in_trash(
        &self,
        name: &str,
        found: Option<(String, DeletedFile)>,
    ) -> Result<(), Violation> {
        let Some((place, file)) = found else { return self.saw(self.number(), name, None) };
        self.world().trash.borrow_mut()[self.number()].is_at(name, &place);
        self.saw(self.number(), name, Some(&self.node(&file.status)?))
    }
}
