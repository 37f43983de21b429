//! Finds and corrupts the files in a server's data directory.

use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use doldam_client::BlockId;
use doldam_datanode::inspect::{self, PackedReplica};

/// One of the two files that make up a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplicaFile {
    /// The file that holds the block's data.
    Data,
    /// The file that holds the block's hash tree, like HDFS's `.meta` file.
    Sidecar,
}

impl ReplicaFile {
    fn extension(self) -> &'static str {
        match self {
            Self::Data => "data",
            Self::Sidecar => "side",
        }
    }
}

/// Lists all files under the directory `folder` recursively, sorted by path.
pub fn files_below(folder: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    let mut folders = vec![folder.to_owned()];
    while let Some(folder) = folders.pop() {
        // Ignore errors: a running datanode may delete an entry just after it was listed.
        for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
            match entry.file_type() {
                Ok(kind) if kind.is_dir() => folders.push(entry.path()),
                Ok(_) => found.push(entry.path()),
                Err(_) => {}
            }
        }
    }
    found.sort();
    found
}

/// Finds the data or sidecar file of the replica of `block` in the data directory `folder`.
pub fn replica_file(folder: &Path, block: BlockId, which: ReplicaFile) -> Option<PathBuf> {
    files_below(&folder.join("blocks")).into_iter().find(|path| {
        let stem = path.file_stem().and_then(|stem| stem.to_str()).unwrap_or_default();
        let id = stem.split('_').next().unwrap_or_default();
        let is_kind = path.extension().is_some_and(|end| end == which.extension());
        is_kind && u64::from_str_radix(id, 16) == Ok(block.0)
    })
}

/// Lists the replicas in the packs of the data directory `folder`, each with the path of its pack.
pub fn packed_replicas(folder: &Path) -> Vec<(PathBuf, PackedReplica)> {
    let mut found = Vec::new();
    for path in files_below(&folder.join("packs")) {
        let name = path.file_name().unwrap().to_string_lossy();
        if name.ends_with(".pack") {
            // The marks are read first, because a running datanode deletes them last.
            let [marks, index, records] = ["marks", "index", "pack"]
                .map(|kind| fs::read(path.with_extension(kind)).unwrap_or_default());
            let replicas = inspect::pack(&name, &records, &index, &marks);
            found.extend(replicas.into_iter().map(|replica| (path.clone(), replica)));
        }
    }
    found
}

/// Returns the total size of all block data in the data directory `folder`.
pub fn stored_bytes(folder: &Path) -> u64 {
    let files = files_below(folder);
    let data = files.iter().filter(|path| path.extension().is_some_and(|end| end == "data"));
    let packed = packed_replicas(folder).into_iter().map(|(_, replica)| replica.data.len() as u64);
    data.filter_map(|path| fs::metadata(path).ok()).map(|file| file.len()).chain(packed).sum()
}

/// Flips a bit in every occurrence of `text` in the files below `folder`. Panics if there is none.
pub fn damage_text(folder: &Path, text: &str) {
    let mut flipped = 0;
    for path in files_below(folder) {
        let bytes = fs::read(&path).unwrap();
        let places = bytes.windows(text.len()).enumerate();
        for (offset, _) in places.filter(|(_, found)| *found == text.as_bytes()) {
            flip_bit(&path, offset as u64);
            flipped += 1;
        }
    }
    assert!(flipped > 0, "no file below {} contains {text:?}", folder.display());
}

/// Flips the lowest bit of the byte at `offset` in place. This simulates disk corruption of which the server is
/// unaware.
pub fn flip_bit(path: &Path, offset: u64) {
    let file = OpenOptions::new().read(true).write(true).open(path).unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset).unwrap();
    byte[0] ^= 1;
    file.write_all_at(&byte, offset).unwrap();
}
