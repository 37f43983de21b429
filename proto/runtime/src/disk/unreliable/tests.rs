//! Tests that faults occur at the planned operation, and that a power failure loses exactly the data that it may lose.

use super::*;
use crate::disk::conformance::check;
use crate::disk::write_file_durably;

struct Fixture {
    folder: tempfile::TempDir,
    disk: UnreliableDisk,
}

fn fixture() -> Fixture {
    let folder = tempfile::tempdir().unwrap();
    let disk = UnreliableDisk::over(folder.path()).unwrap();
    Fixture { folder, disk }
}

impl Fixture {
    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn create(&self, name: &str, content: &[u8]) -> Box<dyn DiskFile> {
        let file = self.disk.open(&self.path(name), OpenMode::CreateNew).unwrap();
        file.write_all_at(content, 0).unwrap();
        file
    }

    fn read(&self, name: &str) -> Option<Vec<u8>> {
        std::fs::read(self.path(name)).ok()
    }
}

#[test]
fn the_unreliable_disk_conforms_without_planned_faults() {
    let fixture = fixture();
    check(&fixture.disk, fixture.folder.path());
}

#[test]
fn an_error_strikes_the_operation_it_is_planned_for_and_no_other() {
    let fixture = fixture();
    fixture.disk.plan(Fault::Once { at: 1, errno: EIO });
    let file = fixture.disk.open(&fixture.path("a"), OpenMode::CreateNew).unwrap();
    assert_eq!(file.write_all_at(b"x", 0).unwrap_err().raw_os_error(), Some(EIO));
    file.write_all_at(b"y", 0).unwrap();
    fixture.disk.plan(Fault::From { at: 0, errno: ENOSPC });
    assert_eq!(file.write_all_at(b"z", 0).unwrap_err().kind(), io::ErrorKind::StorageFull);
    assert!(file.sync_data().is_err());
    file.read_exact_at(&mut [0], 0).unwrap();
    fixture.disk.remove_file(&fixture.path("a")).unwrap();
    fixture.disk.heal();
    fixture.create("b", b"again");
}

#[test]
fn a_crash_tears_a_write_and_nothing_changes_after_it() {
    let fixture = fixture();
    let file = fixture.create("a", b"....");
    fixture.disk.plan(Fault::Crash { at: 0 });
    assert!(file.write_all_at(b"abcd", 0).is_err());
    assert!(fixture.disk.has_crashed());
    assert!(file.write_all_at(b"late", 0).is_err());
    assert!(fixture.disk.remove_file(&fixture.path("a")).is_err());
    assert_eq!(fixture.read("a").unwrap(), b"ab..");
}

#[test]
fn a_power_failure_loses_unsynced_data() {
    for (names, bytes, synced, unsynced) in [
        (Names::Kept, Bytes::Kept, Some(&b"content"[..]), Some(&b"content"[..])),
        (Names::Kept, Bytes::Synced, Some(b"content"), Some(b"")),
        (Names::Kept, Bytes::Zeroed, Some(b"content"), Some(b"\0\0\0\0\0\0\0")),
        (Names::Synced, Bytes::Kept, Some(b"content"), None),
        (Names::Synced, Bytes::Synced, Some(b"content"), None),
    ] {
        let fixture = fixture();
        let file = fixture.create("synced", b"content");
        file.sync_data().unwrap();
        fixture.disk.sync_dir(fixture.folder.path()).unwrap();
        fixture.create("unsynced", b"content");
        fixture.disk.lose_power(names, bytes).unwrap();
        assert_eq!(fixture.read("synced").as_deref(), synced, "{names:?} {bytes:?}");
        assert_eq!(fixture.read("unsynced").as_deref(), unsynced, "{names:?} {bytes:?}");
    }
}

#[test]
fn data_of_a_failed_sync_is_lost_in_a_power_failure_despite_later_syncs() {
    let fixture = fixture();
    let file = fixture.create("a", b"old");
    file.sync_data().unwrap();
    file.write_all_at(b"new", 0).unwrap();
    fixture.disk.plan(Fault::Once { at: 0, errno: EIO });
    file.sync_data().unwrap_err();
    file.sync_data().unwrap();
    assert_eq!(fixture.read("a").unwrap(), b"new");
    fixture.disk.lose_power(Names::Kept, Bytes::Synced).unwrap();
    assert_eq!(fixture.read("a").unwrap(), b"old");
}

#[test]
fn a_rename_with_only_one_directory_synced_may_leave_both_names_or_none() {
    for (synced, left) in [("new", ["old", "new"].as_slice()), ("old", &[])] {
        let fixture = fixture();
        for folder in ["old", "new"] {
            fixture.disk.create_dir_all(&fixture.path(folder)).unwrap();
        }
        fixture.disk.sync_dir(fixture.folder.path()).unwrap();
        fixture.create("old/file", b"x").sync_data().unwrap();
        fixture.disk.sync_dir(&fixture.path("old")).unwrap();
        fixture.disk.rename(&fixture.path("old/file"), &fixture.path("new/file")).unwrap();
        fixture.disk.sync_dir(&fixture.path(synced)).unwrap();
        fixture.disk.lose_power(Names::Synced, Bytes::Synced).unwrap();
        let found: Vec<&str> = ["old", "new"]
            .into_iter()
            .filter(|folder| fixture.read(&format!("{folder}/file")).as_deref() == Some(b"x"))
            .collect();
        assert_eq!(found, left, "{synced} was synced");
    }
}

/// Checks the guarantee of [`write_file_durably`] with a crash at each step and each kind of power failure.
#[test]
fn a_file_written_durably_is_old_or_new_after_a_crash_anywhere_and_new_once_it_returned() {
    let count = {
        let fixture = fixture();
        write_file_durably(&fixture.disk, &fixture.path("file"), b"old").unwrap();
        let before = fixture.disk.changes();
        write_file_durably(&fixture.disk, &fixture.path("file"), b"new").unwrap();
        fixture.disk.changes() - before
    };
    assert!(count >= 6, "{count}");
    for at in 0..=count {
        for names in [Names::Kept, Names::Synced] {
            for bytes in [Bytes::Kept, Bytes::Synced, Bytes::Zeroed] {
                let fixture = fixture();
                write_file_durably(&fixture.disk, &fixture.path("file"), b"old").unwrap();
                fixture.disk.plan(Fault::Crash { at });
                let written = write_file_durably(&fixture.disk, &fixture.path("file"), b"new");
                assert_eq!(written.is_ok(), at == count);
                fixture.disk.lose_power(names, bytes).unwrap();
                let found = fixture.read("file").unwrap();
                let is_new = found == b"new";
                assert!(
                    is_new || (found == b"old" && written.is_err()),
                    "{at} {names:?} {bytes:?}"
                );
            }
        }
    }
}

#[test]
fn a_targeted_fault_strikes_only_its_operation_and_path() {
    let fixture = fixture();
    let (log, other) = (fixture.create("LOG.1", b"x"), fixture.create("other", b"x"));
    fixture.disk.fail_after(1, Operation::Sync, "LOG.", EIO);
    log.sync_data().unwrap();
    log.write_all_at(b"y", 0).unwrap();
    other.sync_data().unwrap();
    assert_eq!(log.sync_data().unwrap_err().raw_os_error(), Some(EIO));
    fixture.disk.heal();
    log.sync_data().unwrap();
    fixture.disk.lose_power(Names::Kept, Bytes::Synced).unwrap();
    assert_eq!(fixture.read("LOG.1").unwrap(), b"x", "the failed sync discarded its data");
}
