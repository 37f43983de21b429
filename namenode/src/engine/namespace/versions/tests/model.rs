//! Compares a bucket with a list of versions per key that follows Amazon's rules.

use std::collections::{BTreeMap, BTreeSet};

use doldam_proto::FsError;
use doldam_proto::wire::AgeHistoryCommand;
use doldam_proto::wire::command::Change;
use proptest::prelude::*;
use proptest::sample::{Index, select};

use super::{delete_version, enable, listed, pages, path_of, put};
use crate::engine::namespace::object::tests::remove;
use crate::engine::namespace::past::testing::{AGE, Tree};
use crate::engine::namespace::snapshot::tests::{delete_snapshot, snapshot};
use crate::engine::namespace::testing::world::{World, delete, mkdir, rename, trash};

const KEYS: [&str; 5] = ["a", "d-", "d/a", "d/e/a", "d/f"];

#[derive(Debug, Clone)]
enum Action {
    Put(&'static str),
    Write(&'static str),
    DeleteKey(&'static str),
    /// Deletes a file or a tree, through the trash if the flag is set.
    Delete(&'static str, bool),
    Rename(&'static str, &'static str),
    DeleteVersion(Index),
    Enable(bool),
    ToggleSnapshot,
    Collect(u32),
    Check,
}

fn action() -> impl Strategy<Value = Action> {
    let key = || select(&KEYS[..]);
    prop_oneof![
        6 => key().prop_map(Action::Put),
        2 => key().prop_map(Action::Write),
        3 => key().prop_map(Action::DeleteKey),
        3 => (select(&["a", "d", "d", "d/e"][..]), any::<bool>()).prop_map(|(key, trash)| Action::Delete(key, trash)),
        2 => (key(), key()).prop_map(|(from, to)| Action::Rename(from, to)),
        4 => any::<Index>().prop_map(Action::DeleteVersion),
        2 => any::<bool>().prop_map(Action::Enable),
        1 => Just(Action::ToggleSnapshot),
        2 => (1..4_u32).prop_map(Action::Collect),
        2 => Just(Action::Check),
    ]
}

/// Whether a version is `null`, and its length, which is unique. A delete marker has none.
type Version = (bool, Option<u64>);

#[derive(Default)]
struct Key {
    /// Newest first.
    versions: Vec<Version>,
    /// Whether its file was renamed away.
    is_vacated: bool,
}

impl Key {
    fn has_file(&self) -> bool {
        !self.is_vacated && self.versions.first().is_some_and(|(_, length)| length.is_some())
    }

    fn has_derived_marker(&self) -> bool {
        self.is_vacated && self.versions.first().is_some_and(|(_, length)| length.is_some())
    }

    fn add(&mut self, version: Version) {
        self.versions.retain(|(is_null, _)| !(*is_null && version.0));
        self.versions.insert(0, version);
        self.is_vacated = false;
    }
}

struct Run {
    world: World,
    keys: BTreeMap<&'static str, Key>,
    is_enabled: bool,
    length: u64,
    /// The id of each length under each key.
    ids: BTreeMap<(String, u64), u64>,
    snapshot: Option<Tree>,
}

impl Run {
    fn add(&mut self, key: &'static str, length: Option<u64>) {
        self.keys.entry(key).or_default().add((!self.is_enabled, length));
    }

    fn request(&mut self, change: Change) -> bool {
        match self.world.request(1, change.clone()) {
            Err(FsError::Unavailable { .. }) => {
                self.world.collect_all(2);
                self.request(change)
            }
            outcome => outcome.is_ok(),
        }
    }

    fn make_parent(&mut self, key: &str) {
        assert!(self.request(mkdir(format!("/b/{key}").rsplit_once('/').unwrap().0, true)));
    }

    fn apply(&mut self, action: &Action) {
        self.length += 1;
        match *action {
            Action::Put(key) => {
                assert_eq!(put(&mut self.world, key, self.length) != 0, self.is_enabled);
                self.add(key, Some(self.length));
            }
            Action::Write(key) => {
                self.make_parent(key);
                self.world.write_over(&format!("/b/{key}"), &[self.length], true);
                self.add(key, Some(self.length));
            }
            Action::DeleteKey(key) => {
                assert!(self.request(remove(key)));
                self.add(key, None);
            }
            Action::Delete(top, to_trash) => {
                let change = if to_trash && self.is_enabled { trash } else { delete };
                self.request(change(&format!("/b/{top}"), true));
                for key in KEYS {
                    let is_below = key == top || key.starts_with(&format!("{top}/"));
                    if is_below && self.keys.get(key).is_some_and(Key::has_file) {
                        self.add(key, None);
                    }
                }
            }
            Action::Rename(from, to)
                if from != to && self.keys.get(from).is_some_and(Key::has_file) =>
            {
                if !self.is_enabled {
                    // The `null` marker of a deleted tree would arrive too late for this file to replace it.
                    self.world.collect_all(7);
                }
                self.make_parent(to);
                assert!(self.request(rename(&format!("/b/{from}"), &format!("/b/{to}"), true)));
                let source = self.keys.get_mut(from).unwrap();
                source.is_vacated = true;
                let (_, length) = source.versions.remove(0);
                self.ids.remove(&(to.to_owned(), length.unwrap()));
                self.add(to, length);
            }
            Action::Rename(..) => {}
            Action::DeleteVersion(index) => self.delete_version(index),
            Action::Enable(is_enabled) => {
                assert!(self.request(enable(is_enabled)));
                self.is_enabled = is_enabled;
            }
            Action::ToggleSnapshot => self.toggle_snapshot(),
            Action::Collect(items) => _ = self.world.collect(items),
            Action::Check => self.check(),
        }
    }

    fn toggle_snapshot(&mut self) {
        if let Some(tree) = self.snapshot.take() {
            assert_eq!(self.world.tree("/b/.snapshot/s"), tree);
            assert!(self.request(delete_snapshot("/b", "s")));
        } else {
            assert!(self.request(snapshot("/b", "s")));
            self.snapshot = Some(self.world.tree("/b"));
        }
    }

    fn delete_version(&mut self, index: Index) {
        self.world.collect_all(7);
        let mut all = listed(&self.world);
        all.retain(|it| !it.key.ends_with('/'));
        let Some(at) = (!all.is_empty()).then(|| index.index(all.len())) else { return };
        assert!(self.request(delete_version(&all[at].key, all[at].version_id)));
        let newer = all[..at].iter().filter(|it| it.key == all[at].key).count();
        let key = self.keys.get_mut(all[at].key.as_str()).unwrap();
        if let Some(stored) = newer.checked_sub(key.has_derived_marker().into()) {
            key.versions.remove(stored);
        }
        key.is_vacated &= newer != 0;
    }

    fn check(&mut self) {
        self.world.collect_all(3);
        let mut expected = Vec::new();
        for (name, key) in &self.keys {
            let derived = key.has_derived_marker().then_some(&(false, None));
            let versions = derived.into_iter().chain(&key.versions).enumerate();
            expected.extend(versions.map(|(newer, version)| (*name, newer > 0, *version)));
            assert_eq!(self.world.exists(&format!("/b/{name}")), key.has_file(), "{name}");
        }
        let mut all = listed(&self.world);
        for size in [1, 2] {
            assert_eq!(pages(&self.world, "", "", size).unwrap(), all);
        }
        let mut below = all.clone();
        below.retain(|it| it.key.starts_with("d/"));
        assert_eq!(pages(&self.world, "d/", "", 2).unwrap(), below);
        let names =
            |delimiter| pages(&self.world, "", delimiter, 1).unwrap().into_iter().map(|it| it.key);
        let first = |key: String| key.split_inclusive('/').next().unwrap().to_owned();
        assert_eq!(BTreeSet::from_iter(names("/")), names("").map(first).collect());

        all.retain(|it| !it.key.ends_with('/'));
        let found = all.iter().map(|it| {
            let length = (!it.is_delete_marker).then_some(it.length);
            (it.key.as_str(), it.is_noncurrent, (it.version_id == 0, length))
        });
        assert_eq!(found.collect::<Vec<_>>(), expected);
        for version in all.iter().filter(|it| !it.is_delete_marker) {
            let (key, id, length) = (&version.key, version.version_id, version.length);
            assert_eq!(self.world.blocks(&path_of(key, id))[0].1, length);
            assert_eq!(*self.ids.entry((key.clone(), length)).or_insert(id), id);
        }
    }

    fn finish(mut self) {
        if self.snapshot.is_some() {
            self.toggle_snapshot();
        }
        let mut all = listed(&self.world);
        all.retain(|it| !it.key.ends_with('/'));
        for version in all {
            self.request(delete_version(&version.key, version.version_id));
        }
        assert!(self.request(delete("/b", true)));
        for _ in 0..3 {
            self.world.collect_all(5);
            self.world.age(AgeHistoryCommand { keep_ms: 0, ..AGE });
        }
        self.world.collect_all(5);
        self.world.assert_empty();
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(doldam_test_support::cases(200)))]

    #[test]
    fn every_key_has_the_versions_that_amazon_defines_and_deleting_them_leaves_nothing(
        has_history in any::<bool>(),
        actions in prop::collection::vec(action(), 20..50),
    ) {
        let mut world = World::with_history();
        world.age(AgeHistoryCommand { is_off: !has_history, ..AGE });
        world.mkdir("/b");
        let (keys, ids) = Default::default();
        let mut run = Run { world, keys, is_enabled: false, length: 0, ids, snapshot: None };
        for action in [Action::Put("d/a"), Action::Enable(true)].iter().chain(&actions) {
            run.apply(action);
        }
        run.check();
        run.finish();
    }
}
