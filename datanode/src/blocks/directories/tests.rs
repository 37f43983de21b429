//! Tests of starting a datanode with disks that are missing, replaced, added or removed.

use std::fs;

use doldam_runtime::Seams;
use doldam_runtime::disk::RealDisk;
use tempfile::TempDir;

use super::*;
use crate::blocks::opening::Refused;
use crate::testing::open_layouts;

struct Machine(TempDir);

impl Machine {
    fn new() -> Self {
        Self(crate::testing::temp_dir())
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Starts a datanode on these directories. Returns which of them have failed.
    fn start_with(&self, names: &[&str], auto_format: bool) -> Result<Vec<bool>, Refused> {
        let layouts = names.iter().map(|name| Layout::with_two_shards(self.path(name)));
        let (volumes, _) = open_layouts(&Seams::system(), layouts, 0, auto_format)?;
        Ok(volumes.iter().map(|volume| volume.has_failed()).collect())
    }

    fn start(&self, names: &[&str]) -> Vec<bool> {
        self.start_with(names, true).unwrap()
    }

    /// Simulates an unmounted disk by replacing the directory with an empty one.
    fn unmount(&self, name: &str) {
        fs::rename(self.path(name), self.path("unmounted")).unwrap();
        fs::create_dir(self.path(name)).unwrap();
    }

    fn mount(&self, name: &str) {
        // This fails if anything was written to the mount point.
        fs::remove_dir(self.path(name)).unwrap();
        fs::rename(self.path("unmounted"), self.path(name)).unwrap();
    }
}

#[test]
fn an_empty_mount_point_stays_empty_until_its_disk_returns() {
    let machine = Machine::new();
    machine.start(&["a", "b"]);
    machine.unmount("a");
    assert_eq!(machine.start(&["a", "b"]), [true, false]);
    assert_eq!(machine.start(&["b", "./a/"]), [false, true]);
    machine.mount("a");
    assert_eq!(machine.start(&["a", "b"]), [false, false]);
}

#[test]
fn a_directory_below_an_empty_mount_point_is_not_created() {
    let machine = Machine::new();
    machine.start(&["a/data", "b/data"]);
    machine.unmount("b");
    assert_eq!(machine.start(&["a/data", "b/data"]), [false, true]);
    machine.mount("b");
}

#[test]
fn a_prepared_replacement_is_formatted_once() {
    let machine = Machine::new();
    machine.start(&["a", "b"]);
    assert!(!prepare_directory(&RealDisk, &machine.path("b")).unwrap(), "it is in use");
    fs::remove_dir_all(machine.path("b")).unwrap();
    fs::create_dir_all(machine.path("b/lost+found")).unwrap();
    assert_eq!(machine.start(&["a", "b"]), [false, true]);
    assert!(prepare_directory(&RealDisk, &machine.path("b")).unwrap());
    assert_eq!(machine.start(&["a", "b"]), [false, false]);
    assert!(!machine.path("b/FORMAT").exists());
    machine.unmount("b");
    assert_eq!(machine.start(&["a", "b"]), [false, true]);
}

#[test]
fn a_new_path_is_formatted_and_a_removed_one_is_forgotten() {
    let machine = Machine::new();
    fs::create_dir_all(machine.path("a/lost+found")).unwrap();
    assert_eq!(machine.start(&["a"]), [false]);
    assert_eq!(machine.start(&["a", "b"]), [false, false]);
    machine.unmount("b");
    assert_eq!(machine.start(&["a"]), [false]);
    assert_eq!(machine.start(&["a", "b"]), [false, false]);
}

#[test]
fn directories_without_a_list_open_and_get_one() {
    let machine = Machine::new();
    machine.start(&["a", "b"]);
    for list in ["a/DIRECTORIES", "b/DIRECTORIES"] {
        fs::remove_file(machine.path(list)).unwrap();
    }
    assert_eq!(machine.start(&["a", "b"]), [false, false]);
    machine.unmount("b");
    assert_eq!(machine.start(&["a", "b"]), [false, true]);
}

#[test]
fn a_damaged_list_permits_no_formatting_and_is_rewritten() {
    let machine = Machine::new();
    machine.start(&["a", "b"]);
    machine.unmount("b");
    fs::write(machine.path("a/DIRECTORIES"), "damaged").unwrap();
    assert_eq!(machine.start(&["a", "b"]), [false, true]);
    assert_eq!(decode(&fs::read(machine.path("a/DIRECTORIES")).unwrap()).unwrap().len(), 2);
}

#[test]
fn without_auto_format_a_single_directory_needs_the_marker() {
    let machine = Machine::new();
    prepare_directory(&RealDisk, &machine.path("a")).unwrap();
    assert_eq!(machine.start_with(&["a"], false).unwrap(), [false]);
    machine.unmount("a");
    let (_, refusal) = machine.start_with(&["a"], false).unwrap_err();
    assert!(refusal.to_string().contains("mount its disk"), "{refusal}");
    machine.mount("a");
    assert_eq!(machine.start_with(&["a"], false).unwrap(), [false]);
}
