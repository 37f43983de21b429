//! Data directories written by released versions. See `docs/development/compatibility-testing.md`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::layout::Layout;
use crate::test_size;

/// The commit of the last release, which has a fixture of every kind that it can store.
const LAST_RELEASE: &str = "a8eef2e7";
/// The rack of each datanode in a fixture, by datanode index.
const RACKS: [&str; 4] = ["/r1", "/r1", "/r2", "/r2"];

/// An archive of a test cluster's data directories: three or four datanodes, and one namenode or a group of three.
#[derive(Debug, Clone)]
pub struct Fixture {
    /// The path of the archive, such as `fixtures/c489dad/clean.tar.gz`.
    pub archive: PathBuf,
    /// A JSON file of `doldam` commands, each with the output that the release printed for it.
    pub expectations: PathBuf,
}

impl Fixture {
    /// Returns the fixture of `release` in `state`, such as `clean`, `killed` or `group`.
    pub fn new(release: &str, state: &str) -> Self {
        let stem = directory().join(release).join(state);
        Self { archive: stem.with_extension("tar.gz"), expectations: stem.with_extension("json") }
    }

    /// Returns the path of the metadata backup that was taken with the fixture, if its release supported backups.
    pub fn backup(&self) -> Option<PathBuf> {
        Some(self.expectations.with_extension("backup")).filter(|path| path.exists())
    }

    /// Returns the fixture variant `state` of every release that has one, sorted by release name.
    pub fn all(state: &str) -> Vec<Self> {
        let entries = fs::read_dir(directory()).unwrap().map(|entry| entry.unwrap());
        let mut releases: Vec<String> = entries
            .filter(|entry| entry.path().is_dir())
            .map(|entry| entry.file_name().into_string().unwrap())
            .filter(|name| !name.starts_with(['.', '_']))
            .collect();
        releases.sort();
        let mut all: Vec<Self> = releases.iter().map(|release| Self::new(release, state)).collect();
        all.retain(|fixture| fixture.archive.exists() || fixture.expectations.exists());
        assert!(!all.is_empty(), "{} contains no {state} fixture", directory().display());
        all
    }

    /// Returns [`all`](Self::all) fixtures in a [full-size](test_size) run, and otherwise that of the last release.
    pub fn sample(state: &str) -> Vec<Self> {
        test_size(vec![Self::new(LAST_RELEASE, state)], Self::all(state))
    }

    /// Writes the archive from the directories of a stopped cluster, which are in `source`.
    pub fn pack(&self, source: &Path) {
        fs::create_dir_all(self.archive.parent().unwrap()).unwrap();
        // The random bytes of `SPARE` have no meaning, and would be most of the archive.
        for spare in datanodes_in(source).map(|name| source.join(name).join("SPARE")) {
            if let Ok(metadata) = spare.metadata() {
                fs::File::create(spare).unwrap().set_len(metadata.len()).unwrap();
            }
        }
        let mut tar = Command::new("tar");
        tar.args(["--sparse", "--sort=name", "--owner=0", "--group=0", "--numeric-owner", "-czf"]);
        tar.arg(&self.archive).arg("-C").arg(source);
        tar.arg("namenode").args(datanodes_in(source));
        assert!(tar.status().unwrap().success());
    }

    /// Extracts the directories `namenode`, `datanode-0` and so on into the existing directory `target`, and
    /// returns the layout of a cluster that uses them. The fixture of a namenode group also has `namenode-1` and
    /// `namenode-2`.
    pub fn unpack(&self, target: &Path) -> Layout {
        let mut tar = Command::new("tar");
        tar.args(["--no-same-owner", "-xzf"]).arg(&self.archive).arg("-C").arg(target);
        assert!(tar.status().unwrap().success(), "cannot extract {}", self.archive.display());
        let datanodes: Vec<_> = datanodes_in(target).map(|name| vec![target.join(name)]).collect();
        Layout::in_racks(&RACKS[..datanodes.len()])
            .namenode_dir(target.join("namenode"))
            .datanode_dirs(datanodes)
    }
}

fn datanodes_in(directory: &Path) -> impl Iterator<Item = String> {
    let names = (0..RACKS.len()).map(|index| format!("datanode-{index}"));
    names.filter(|name| directory.join(name).exists())
}

/// Returns the fixtures directory, which has a subdirectory for each release.
fn directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures")
}
