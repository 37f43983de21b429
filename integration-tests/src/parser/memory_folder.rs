//! An in-memory directory for parsers that read files. It avoids waiting for a disk hundreds of times a second.

use std::fs;
use std::path::Path;

use tempfile::TempDir;

thread_local! {
    static FOLDER: TempDir = new_memory_dir();
}

pub(super) fn new_memory_dir() -> TempDir {
    tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap()
}

/// Runs `body` in this thread's directory, after removing the files that earlier inputs left there.
pub(super) fn in_empty_dir(body: impl FnOnce(&Path)) {
    FOLDER.with(|folder| {
        for entry in fs::read_dir(folder.path()).unwrap() {
            fs::remove_file(entry.unwrap().path()).unwrap();
        }
        body(folder.path());
    });
}
