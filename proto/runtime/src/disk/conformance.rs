//! A conformance test suite for [`Disk`] implementations. Call [`check`] with an empty directory on the disk under
//! test.

use std::io::ErrorKind;
use std::path::Path;

use super::direct::{ALIGNMENT, padding};
use super::{Disk, OpenMode};

/// Runs the whole suite in `folder`, which must be an existing, empty directory.
///
/// # Panics
/// Panics at the first check that fails.
pub fn check(disk: &dyn Disk, folder: &Path) {
    opens_only_what_its_mode_allows(disk, folder);
    reads_what_was_written_where_it_was_written(disk, folder);
    grows_with_zeros_and_shrinks(disk, folder);
    mixes_direct_and_cached_transfers(disk, folder);
    renames_over_and_removes(disk, folder);
    links_one_file_under_two_names(disk, folder);
    removes_large_files_that_others_use(disk, folder);
    knows_whether_it_still_has_its_name(disk, folder);
    lists_in_order(disk, folder);
    locks_a_directory_once(disk, folder);
    tells_its_space(disk, folder);
}

fn kind<T>(result: std::io::Result<T>) -> Option<ErrorKind> {
    result.err().map(|cause| cause.kind())
}

fn knows_whether_it_still_has_its_name(disk: &dyn Disk, folder: &Path) {
    let path = folder.join("named");
    let file = disk.open(&path, OpenMode::CreateNew).expect("creates");
    assert!(file.is_at(&path).expect("looks") && !file.is_shared().expect("counts"));
    disk.hard_link(&path, &folder.join("named again")).expect("links");
    assert!(file.is_shared().expect("counts"));
    disk.open(&folder.join("not linked"), OpenMode::CreateNew).expect("creates");
    let entries = disk.list(folder).expect("lists");
    let link_id = |name| entries.iter().find(|entry| entry.name == name).expect("exists").link_id;
    assert!(link_id("named").is_some() && link_id("named") == link_id("named again"));
    assert_ne!(link_id("named"), link_id("not linked"));
    disk.remove_file(&path).expect("removes");
    assert!(!file.is_at(&path).expect("looks"));
    disk.open(&path, OpenMode::CreateNew).expect("creates another");
    assert!(!file.is_at(&path).expect("looks"));
}

fn opens_only_what_its_mode_allows(disk: &dyn Disk, folder: &Path) {
    let path = folder.join("modes");
    assert_eq!(kind(disk.open(&path, OpenMode::Read)), Some(ErrorKind::NotFound));
    assert_eq!(kind(disk.open(&path, OpenMode::Write)), Some(ErrorKind::NotFound));
    assert_eq!(kind(disk.open(&path, OpenMode::CreateNew)), None);
    assert_eq!(kind(disk.open(&path, OpenMode::CreateNew)), Some(ErrorKind::AlreadyExists));

    let read_only = disk.open(&path, OpenMode::Read).expect("it exists");
    assert!(read_only.write_all_at(b"x", 0).is_err(), "a file opened to be read was written");
    let nowhere = folder.join("no such folder/file");
    assert_eq!(kind(disk.open(&nowhere, OpenMode::CreateNew)), Some(ErrorKind::NotFound));
}

fn reads_what_was_written_where_it_was_written(disk: &dyn Disk, folder: &Path) {
    let path = folder.join("content");
    let file = disk.open(&path, OpenMode::CreateNew).expect("creates");
    file.write_all_at(b"world", 6).expect("writes beyond the end");
    file.write_all_at(b"hello ", 0).expect("writes");
    file.sync_data().expect("syncs");
    file.sync_all().expect("syncs");

    let again = disk.open(&path, OpenMode::Read).expect("opens");
    let mut buffer = [0; 11];
    again.read_exact_at(&mut buffer, 0).expect("reads");
    assert_eq!(&buffer, b"hello world");
    assert_eq!(again.read_at(&mut buffer, 11).expect("reads at the end"), 0);
    assert_eq!(again.read_at(&mut buffer, 99).expect("reads beyond the end"), 0);
    assert_eq!(kind(again.read_exact_at(&mut buffer, 1)), Some(ErrorKind::UnexpectedEof));
    assert_eq!(again.len().expect("knows its length"), 11);
    assert_eq!(disk.file_bytes(&path).expect("knows its length"), Some(11));
    assert_eq!(disk.file_bytes(&folder.join("nothing")).expect("sees nothing"), None);
}

fn grows_with_zeros_and_shrinks(disk: &dyn Disk, folder: &Path) {
    let file = disk.open(&folder.join("length"), OpenMode::CreateNew).expect("creates");
    assert!(file.is_empty().expect("knows its length"));
    file.write_all_at(b"abc", 0).expect("writes");
    file.set_len(2).expect("shrinks");
    file.preallocate_zeroed(5).expect("grows");
    let mut buffer = [9; 5];
    file.read_exact_at(&mut buffer, 0).expect("reads");
    assert_eq!(&buffer, b"ab\0\0\0");
    file.preallocate_zeroed(3).expect("never shrinks");
    file.set_len(8).expect("grows by a hole");
    assert_eq!(file.len().expect("knows its length"), 8);
    let mut buffer = [9; 3];
    file.read_exact_at(&mut buffer, 5).expect("reads a hole");
    assert_eq!(buffer, [0; 3]);
}

fn mixes_direct_and_cached_transfers(disk: &dyn Disk, folder: &Path) {
    let (path, sector) = (folder.join("direct"), ALIGNMENT as u64);
    let file = disk.open(&path, OpenMode::CreateNew).expect("creates");
    let preallocated = kind(file.preallocate(0, 16 * sector));
    assert!(matches!(preallocated, None | Some(ErrorKind::Unsupported)), "{preallocated:?}");
    assert!(file.is_empty().expect("knows its length"), "preallocation changed the length");

    let mut memory: Vec<u8> = (0..=250).cycle().take(4 * ALIGNMENT).collect();
    let start = padding(&memory, 0);
    let memory = &mut memory[start..start + 3 * ALIGNMENT];
    let (one, two) = memory[..2 * ALIGNMENT].split_at_mut(ALIGNMENT);
    let expected = [&*two, one, b"tail"].concat();
    file.write_direct_at(&mut [two, one], 0).expect("writes directly");
    file.write_all_at(b"tail", 2 * sector).expect("writes");
    file.release_preallocated().expect("releases space");

    let reader = disk.open(&path, OpenMode::Read).expect("opens");
    assert!(reader.write_direct_at(&mut [one], 0).is_err(), "a file opened to be read was written");
    disk.remove_file(&path).expect("removes");
    assert_eq!(reader.len().expect("knows its length"), expected.len() as u64);
    reader.read_direct_at(memory, expected.len(), 0).expect("reads a partial sector directly");
    assert_eq!(memory[..expected.len()], expected);
    let too_far = reader.read_direct_at(memory, expected.len() + 1, 0);
    assert_eq!(kind(too_far), Some(ErrorKind::UnexpectedEof));
    let mut found = vec![0; expected.len()];
    if !reader.read_cached_at(&mut found, 0).expect("tries the cache") {
        reader.read_exact_at(&mut found, 0).expect("reads");
    }
    assert_eq!(found, expected);
}

fn renames_over_and_removes(disk: &dyn Disk, folder: &Path) {
    let (old, new) = (folder.join("old"), folder.join("new"));
    for (path, content) in [(&old, b"old"), (&new, b"new")] {
        let file = disk.open(path, OpenMode::CreateNew).expect("creates");
        file.write_all_at(content, 0).expect("writes");
    }
    disk.rename(&old, &new).expect("replaces a file");
    disk.sync_dir(folder).expect("syncs a folder");
    assert_eq!(kind(disk.open(&old, OpenMode::Read)), Some(ErrorKind::NotFound));

    let held = disk.open(&new, OpenMode::Read).expect("opens");
    disk.remove_file(&new).expect("removes");
    assert_eq!(kind(disk.remove_file(&new)), Some(ErrorKind::NotFound));
    assert_eq!(kind(disk.rename(&new, &old)), Some(ErrorKind::NotFound));
    let mut buffer = [0; 3];
    held.read_exact_at(&mut buffer, 0).expect("a removed file lives as long as it is open");
    assert_eq!(&buffer, b"old");
}

fn links_one_file_under_two_names(disk: &dyn Disk, folder: &Path) {
    let (first, second) = (folder.join("first"), folder.join("second"));
    assert_eq!(kind(disk.hard_link(&first, &second)), Some(ErrorKind::NotFound));
    let file = disk.open(&first, OpenMode::CreateNew).expect("creates");
    file.write_all_at(b"one", 0).expect("writes");
    disk.hard_link(&first, &second).expect("links");
    assert_eq!(kind(disk.hard_link(&first, &second)), Some(ErrorKind::AlreadyExists));
    disk.sync_dir(folder).expect("syncs a folder");

    let through = disk.open(&second, OpenMode::Write).expect("opens by the second name");
    through.write_all_at(b"+two", 3).expect("writes");
    assert_eq!(disk.file_bytes(&first).expect("knows its length"), Some(7));
    disk.rename(&second, &folder.join("moved")).expect("renames one of the names");
    disk.remove_file(&first).expect("removes the other");
    let left = disk.open(&folder.join("moved"), OpenMode::Read).expect("one name is left");
    let mut buffer = [0; 7];
    left.read_exact_at(&mut buffer, 0).expect("reads");
    assert_eq!(&buffer, b"one+two");
}

fn removes_large_files_that_others_use(disk: &dyn Disk, folder: &Path) {
    const BYTES: u64 = 20 << 20;
    let (first, second) = (folder.join("large"), folder.join("other"));
    assert_eq!(kind(disk.remove_large_file(&first)), Some(ErrorKind::NotFound));
    let file = disk.open(&first, OpenMode::CreateNew).expect("creates");
    file.write_all_at(b"end", BYTES - 3).expect("writes");
    drop(file);
    let check = |file: &dyn super::DiskFile| {
        let mut buffer = [0; 3];
        file.read_exact_at(&mut buffer, BYTES - 3).expect("reads the end of what was removed");
        assert_eq!(&buffer, b"end");
    };
    disk.hard_link(&first, &second).expect("links");
    disk.remove_large_file(&first).expect("removes one of two names");
    assert_eq!(disk.file_bytes(&first).expect("sees nothing"), None);
    let held = disk.open(&second, OpenMode::Read).expect("opens by the other name");
    check(&*held);
    disk.remove_large_file(&second).expect("removes an open file");
    check(&*held);
}

fn lists_in_order(disk: &dyn Disk, folder: &Path) {
    let tree = folder.join("tree");
    disk.create_dir_all(&tree.join("b/deep")).expect("creates folders");
    disk.create_dir_all(&tree.join("b")).expect("they may exist");
    for name in ["c", "a"] {
        let file = disk.open(&tree.join(name), OpenMode::CreateNew).expect("creates");
        file.write_all_at(name.as_bytes(), 0).expect("writes");
    }
    let found = disk.list(&tree).expect("lists");
    let found: Vec<_> =
        found.iter().map(|entry| (entry.name.as_str(), entry.is_dir, entry.bytes)).collect();
    assert_eq!(found, [("a", false, 1), ("b", true, 0), ("c", false, 1)]);
    disk.remove_dir_all(&tree).expect("removes all");
    assert_eq!(kind(disk.list(&tree)), Some(ErrorKind::NotFound));
    assert_eq!(kind(disk.sync_dir(&tree)), Some(ErrorKind::NotFound));
}

fn locks_a_directory_once(disk: &dyn Disk, folder: &Path) {
    let held = disk.lock_dir(folder).expect("nobody has it");
    assert_eq!(kind(disk.lock_dir(folder)), Some(ErrorKind::WouldBlock));
    drop(held);
    drop(disk.lock_dir(folder).expect("free again"));
}

fn tells_its_space(disk: &dyn Disk, folder: &Path) {
    let space = disk.space(folder).expect("tells");
    assert!(space.available <= space.total && space.total > 0, "{space:?}");
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::RealDisk;

    #[test]
    fn the_real_disk_conforms() {
        let folder = tempfile::tempdir().unwrap();
        check(&RealDisk, folder.path());
    }
}
