//! Helpers that replace small files atomically, read them with a size limit, and create directories durably.

use std::io;
use std::path::{Path, PathBuf};

use super::{Disk, DiskFile, OpenMode};

/// Atomically replaces the contents of `path` with `bytes`. After a crash, the file has either all of the old contents
/// or all of the new. Once this function returns, the new contents are durable.
///
/// The temporary file is `path` with `.new` appended. No other code may use that name.
///
/// # Errors
/// Fails if any step fails. The old contents then remain, except that after a failure of the last step (the directory
/// sync) the file may have either version.
pub fn write_file_durably(disk: &dyn Disk, path: &Path, bytes: &[u8]) -> io::Result<()> {
    replace(disk, path, bytes, |aside| disk.open(aside, OpenMode::CreateNew))
}

/// Like [`write_file_durably`], but creates the file with mode 0600.
///
/// # Errors
/// Fails if any step fails, with the same guarantees as `write_file_durably`.
pub fn write_private_file(disk: &dyn Disk, path: &Path, bytes: &[u8]) -> io::Result<()> {
    replace(disk, path, bytes, |aside| disk.create_private(aside))
}

fn replace(
    disk: &dyn Disk,
    path: &Path,
    bytes: &[u8],
    create: impl FnOnce(&Path) -> io::Result<Box<dyn DiskFile>>,
) -> io::Result<()> {
    let aside = temporary_path_of(path);
    match disk.remove_file(&aside) {
        Err(cause) if cause.kind() != io::ErrorKind::NotFound => return Err(cause),
        Ok(()) | Err(_) => {} // Removed a leftover from a crash, or there was none.
    }
    let file = create(&aside)?;
    file.write_all_at(bytes, 0)?;
    // Sync the contents before the rename. Otherwise the new name could survive a crash without its data.
    file.sync_data()?;
    drop(file);
    disk.rename(&aside, path)?;
    // Sync the directory too. Until then, a crash may restore the old file.
    disk.sync_dir(parent_of(path))
}

/// Reads the whole file at `path`.
///
/// # Errors
/// Fails if the file cannot be read. Fails with `InvalidData`, before allocating memory, if it is longer than
/// `bytes_max`.
pub fn read_file_bounded(disk: &dyn Disk, path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
    let file = disk.open(path, OpenMode::Read)?;
    let bytes = file.len()?;
    if bytes > bytes_max {
        let why = format!("{bytes} bytes exceed the limit of {bytes_max}");
        return Err(io::Error::new(io::ErrorKind::InvalidData, why));
    }
    let mut content = vec![0; bytes as usize];
    file.read_exact_at(&mut content, 0)?;
    Ok(content)
}

/// Creates the directory `path` and any missing parents, and makes the new directory entries durable.
///
/// # Errors
/// Fails if any step fails. Some of the directories may then exist.
pub fn create_dir_durably(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    let missing = |folder: &&Path| matches!(disk.file_bytes(folder), Ok(None));
    // The parent of each new directory is synced. That includes the nearest existing ancestor, which holds the entry of
    // the topmost new directory.
    let made = path.ancestors().take_while(missing).count();
    disk.create_dir_all(path)?;
    for folder in path.ancestors().take(made) {
        disk.sync_dir(parent_of(folder))?;
    }
    Ok(())
}

fn temporary_path_of(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".new");
    name.into()
}

/// Returns the parent directory of `path`, or `.` for a bare file name.
fn parent_of(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if parent != Path::new("") => parent,
        _ => Path::new("."),
    }
}

/// Makes a server's existing file or directory inaccessible to other accounts. A failure is only logged, because the
/// server may be allowed to use a directory that it does not own.
pub fn make_private(disk: &dyn Disk, path: &Path) {
    if let Err(cause) = disk.restrict(path)
        && cause.kind() != io::ErrorKind::NotFound
    {
        let path = path.display();
        tracing::warn!(%path, %cause, "other accounts may be able to read this; give it to the server's account");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::RealDisk;

    #[test]
    fn a_file_is_replaced_atomically_despite_a_leftover_temporary_file() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("VERSION");
        write_file_durably(&RealDisk, &path, b"first").unwrap();
        std::fs::write(temporary_path_of(&path), b"torn, and longer than what comes").unwrap();
        write_file_durably(&RealDisk, &path, b"second").unwrap();

        assert_eq!(read_file_bounded(&RealDisk, &path, 6).unwrap(), b"second");
        let names: Vec<_> = RealDisk.list(folder.path()).unwrap();
        assert_eq!(names.len(), 1, "{names:?}");
    }

    #[test]
    fn a_file_longer_than_its_bound_is_refused_with_both_numbers() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("VERSION");
        write_file_durably(&RealDisk, &path, b"seven b").unwrap();
        let refusal = read_file_bounded(&RealDisk, &path, 6).unwrap_err();
        assert_eq!(refusal.kind(), io::ErrorKind::InvalidData);
        assert_eq!(refusal.to_string(), "7 bytes exceed the limit of 6");
    }

    #[test]
    fn directories_are_created_with_their_parents_and_may_already_exist() {
        let folder = tempfile::tempdir().unwrap();
        let deep = folder.path().join("a/b/c");
        create_dir_durably(&RealDisk, &deep).unwrap();
        create_dir_durably(&RealDisk, &deep).unwrap();
        assert!(deep.is_dir());
        assert_eq!(parent_of(Path::new("name")), Path::new("."));
    }
}
