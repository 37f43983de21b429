//! The names of all files and subdirectories in a data directory.
//!
//! ```text
//! DIR/VERSION                              identity of the datanode and its cluster
//! DIR/KEY, KEY.copy                        the wrapped key of an encrypted directory
//! DIR/KEYID                                tells that key from those of other directories
//! DIR/DIRECTORIES                          all data directories of the datanode, if it has several
//! DIR/FORMAT                               created by the operator: this empty directory may be formatted
//! DIR/ADDED                                the directory is used although the settings do not name it
//! DIR/DRAIN                                its replicas move to the other directories
//! DIR/GROUP                                the group of namenodes that the datanode has followed, if any
//! DIR/LOCK                                 held by the process that uses the directory
//! DIR/SCRUB                                the block scanner's position
//! DIR/CHECK                                written periodically to check that the disk still works
//! DIR/backups/                             the namenode's metadata backups
//! DIR/LOG.0, LOG.1                         the small-block log of layout version 1, until start-up has packed it
//! DIR/packs/<number>_<salt>.pack           small replicas; .index lists them, and .marks has their states
//! DIR/SPARE                                space that compaction can use when the disk is full
//! DIR/damaged/<pack>_<offset>_<hash>       the bytes of a pack that belong to no identifiable record
//! DIR/blocks/<shard>/<name>.data           the bytes of a replica
//! DIR/blocks/<shard>/<name>.side           its sidecar (checksum file); .unsynced until both are synced
//! DIR/writing/<block>_<generation>@<offset>.data   an open block: being written, or abandoned by its writer
//! DIR/writing/<block>_<generation>.hashes  the hashes of the bytes that an open block has received
//! DIR/writing/<block>_<generation>.copy    a replica being received through re-replication
//! DIR/writing/<name>.side                  the sidecar of a replica that is about to be finalized
//! DIR/writing/<name>.copy                  a temporary file of a replica that is being rewritten
//! DIR/quarantine/<name>.*                  corrupt replicas
//! DIR/trash/<name>.*                       replicas being deleted
//! ```
//!
//! `<name>` is `<block>_<generation>_<length>`, with the block id as 16 hexadecimal digits and the other two in
//! decimal. `<shard>` is the block id modulo 64, as two hexadecimal digits. `<offset>` is the block's offset in its
//! file, in decimal, which is needed to verify the bytes of an open block.
//!
//! File names and the indexes of packs contain everything that the inventory needs, so start-up reads no replica
//! file. The unsynced state is also part of a name, because a rename is atomic and overwriting a byte is not.

use std::fmt;
use std::path::{Path, PathBuf};

use doldam_proto::id::BlockId;

use crate::engine::replica::{ReplicaKey, ReplicaState};
use crate::engine::startup_plan::Place;

/// The number of subdirectories of `blocks`. It is large enough that 100,000 replicas put only a few thousand files in
/// each, and small enough that formatting a data directory is fast.
const SHARDS: u32 = 64;

/// The kind of a replica's file, which determines its extension.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum FileKind {
    /// The block's bytes.
    Data,
    /// The bytes of a block that is being received through re-replication.
    Copy,
    /// The sidecar, which holds the block's hash tree.
    Side,
    /// The sidecar of a replica whose files are not synced yet.
    UnsyncedSide,
    /// The hashes of the bytes that an open block has received.
    Hashes,
}

impl FileKind {
    const ALL: [Self; 5] = [Self::Data, Self::Copy, Self::Side, Self::UnsyncedSide, Self::Hashes];

    /// Returns the kind of sidecar that a replica in `state` has.
    pub(crate) fn side_of(state: ReplicaState) -> Self {
        match state {
            ReplicaState::Final | ReplicaState::Quarantined => Self::Side,
            ReplicaState::Unsynced => Self::UnsyncedSide,
        }
    }

    fn extension(self) -> &'static str {
        match self {
            Self::Data => "data",
            Self::Copy => "copy",
            Self::Side => "side",
            Self::UnsyncedSide => "unsynced",
            Self::Hashes => "hashes",
        }
    }
}

/// The file name that a replica's files share, without the extension.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ReplicaName {
    /// The replica's block id and generation stamp.
    pub(crate) key: ReplicaKey,
    /// The block's length in bytes, or `None` while it is being received.
    pub(crate) length: Option<u64>,
    /// The block's offset in its file. Only the names of open blocks include it.
    pub(crate) file_offset: Option<u64>,
}

impl ReplicaName {
    /// Returns the name of a finalized replica of `length` bytes.
    pub(crate) fn whole(key: ReplicaKey, length: u64) -> Self {
        Self { key, length: Some(length), file_offset: None }
    }

    /// Returns the name of an open (unfinished) block.
    pub(crate) fn open(key: ReplicaKey, file_offset: u64) -> Self {
        Self { key, length: None, file_offset: Some(file_offset) }
    }

    /// Returns the name of a replica that is being received through re-replication, or of an open block's hashes.
    pub(crate) fn copy(key: ReplicaKey) -> Self {
        Self { key, length: None, file_offset: None }
    }

    /// Returns the full file name, with the extension of `kind`.
    pub(crate) fn file(&self, kind: FileKind) -> String {
        format!("{self}.{}", kind.extension())
    }

    /// Parses a file name. Returns `None` if it is not the name of a replica file.
    pub(crate) fn parse(file: &str) -> Option<(Self, FileKind)> {
        let (stem, extension) = file.split_once('.')?;
        let kind = FileKind::ALL.into_iter().find(|kind| kind.extension() == extension)?;
        let (stem, file_offset) = match stem.split_once('@') {
            Some((stem, offset)) => (stem, Some(offset.parse().ok()?)),
            None => (stem, None),
        };
        let mut parts = stem.split('_');
        let block = parts.next()?;
        let block = u64::from_str_radix(block, 16).ok()?;
        let generation = parts.next()?.parse().ok()?;
        let length = parts.next().map(str::parse).transpose().ok()?;
        let name = Self { key: ReplicaKey::new(block, generation), length, file_offset };
        // Accept only the canonical spelling of the numbers, because the file could not be found again under any other.
        (name.file(kind) == file).then_some((name, kind))
    }
}

impl fmt::Display for ReplicaName {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:016x}_{}", self.key.block.0, self.key.generation)?;
        self.length.map_or(Ok(()), |length| write!(formatter, "_{length}"))?;
        self.file_offset.map_or(Ok(()), |offset| write!(formatter, "@{offset}"))
    }
}

/// Builds the paths inside one data directory.
#[derive(Debug, Clone)]
pub(crate) struct Layout {
    root: PathBuf,
    shards: u32,
}

impl Layout {
    /// Creates the layout of the data directory `root`.
    pub(crate) fn new(root: PathBuf) -> Self {
        Self { root, shards: SHARDS }
    }

    /// Creates a layout with only two shards. Tests that format thousands of data directories would otherwise spend
    /// most of their time creating empty shards.
    #[cfg(test)]
    pub(crate) fn with_two_shards(root: PathBuf) -> Self {
        Self { root, shards: 2 }
    }

    /// Returns the path of the data directory.
    pub(crate) fn root(&self) -> &Path {
        &self.root
    }

    /// Returns the path of the file that identifies the directory's datanode and cluster.
    pub(crate) fn version_file(&self) -> PathBuf {
        self.root.join("VERSION")
    }

    /// Returns the path of the file that identifies the directory's key.
    pub(crate) fn key_id_file(&self) -> PathBuf {
        self.root.join("KEYID")
    }

    /// Returns the path of the file that lists all data directories of the datanode.
    pub(crate) fn directories_file(&self) -> PathBuf {
        self.root.join("DIRECTORIES")
    }

    /// Returns the path of the file that names the group of namenodes that the datanode has followed.
    pub(crate) fn group_file(&self) -> PathBuf {
        self.root.join("GROUP")
    }

    /// Returns the path of the marker with which an operator permits formatting this directory. Its content is ignored.
    pub(crate) fn format_marker(&self) -> PathBuf {
        self.root.join("FORMAT")
    }

    /// Returns the path of the marker of a directory that was added to a running datanode.
    pub(crate) fn added_marker(&self) -> PathBuf {
        self.root.join("ADDED")
    }

    /// Returns the path of the marker of a directory that is draining or drained.
    pub(crate) fn drain_marker(&self) -> PathBuf {
        self.root.join("DRAIN")
    }

    /// Returns the path of the file that stores the block scanner's position.
    pub(crate) fn scrub_file(&self) -> PathBuf {
        self.root.join("SCRUB")
    }

    /// Returns the path of the file that is written periodically to check that the disk works. Its content has no
    /// meaning.
    pub(crate) fn check_file(&self) -> PathBuf {
        self.root.join("CHECK")
    }

    /// Returns the path of the file whose space compaction uses when the disk is full. Its content has no meaning.
    pub(crate) fn spare_file(&self) -> PathBuf {
        self.root.join("SPARE")
    }

    /// Returns the directory of the bytes that were saved from damaged packs, which is created for the first ones.
    pub(crate) fn damaged(&self) -> PathBuf {
        self.root.join("damaged")
    }

    /// Returns the directory of the packs, which is created for the first one.
    pub(crate) fn packs(&self) -> PathBuf {
        self.root.join("packs")
    }

    /// Returns the path of a segment of the small-block log.
    pub(crate) fn log_file(&self, segment: usize) -> PathBuf {
        self.root.join(format!("LOG.{segment}"))
    }

    /// Returns the subdirectory for `place`. The replicas in `blocks/` are one level deeper, in shard directories.
    pub(crate) fn place(&self, place: Place) -> PathBuf {
        self.root.join(match place {
            Place::Blocks => "blocks",
            Place::Quarantine => "quarantine",
            Place::Writing => "writing",
            Place::Trash => "trash",
        })
    }

    /// Returns the shard directories, which hold the finalized replicas.
    pub(crate) fn shards(&self) -> impl Iterator<Item = PathBuf> {
        (0..self.shards).map(|shard| self.shard(shard))
    }

    fn shard(&self, shard: u32) -> PathBuf {
        self.place(Place::Blocks).join(format!("{shard:02x}"))
    }

    /// Returns the directory that holds the files of `block` while they are in `place`.
    pub(crate) fn directory(&self, place: Place, block: BlockId) -> PathBuf {
        match place {
            Place::Blocks => self.shard((block.0 % u64::from(self.shards)) as u32),
            Place::Quarantine | Place::Writing | Place::Trash => self.place(place),
        }
    }

    /// Returns the path of one file of a replica.
    pub(crate) fn file(&self, place: Place, name: &ReplicaName, kind: FileKind) -> PathBuf {
        self.directory(place, name.key.block).join(name.file(kind))
    }

    /// Returns every subdirectory that must exist, with parents before their children.
    pub(crate) fn directories(&self) -> Vec<PathBuf> {
        let places = [Place::Blocks, Place::Quarantine, Place::Writing, Place::Trash];
        let places = places.map(|place| self.place(place)).into_iter();
        places.chain(self.shards()).collect()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn file_names_match_the_documented_format() {
        let layout = Layout::new("/d".into());
        let name = ReplicaName::whole(ReplicaKey::new(0xabc, 3), 65_537);
        let data = layout.file(Place::Blocks, &name, FileKind::Data);
        assert_eq!(data, Path::new("/d/blocks/3c/0000000000000abc_3_65537.data"));
        let side = layout.file(Place::Quarantine, &name, FileKind::UnsyncedSide);
        assert_eq!(side, Path::new("/d/quarantine/0000000000000abc_3_65537.unsynced"));
        let open = ReplicaName::open(name.key, 131_072);
        let open = layout.file(Place::Writing, &open, FileKind::Data);
        assert_eq!(open, Path::new("/d/writing/0000000000000abc_3@131072.data"));
        let copy = layout.file(Place::Writing, &ReplicaName::copy(name.key), FileKind::Copy);
        assert_eq!(copy, Path::new("/d/writing/0000000000000abc_3.copy"));
    }

    #[test]
    fn malformed_replica_file_names_are_not_parsed() {
        for name in [
            "",
            "lost+found",
            "0000000000000abc_3_5",
            "0000000000000abc_3_5.tmp",
            "0000000000000abc_3_5.data.new",
            "abc_3_5.data",
            "0000000000000ABC_3_5.data",
            "0000000000000abc_03_5.data",
            "0000000000000abc_3_+5.data",
            "0000000000000abc_3_5_6.data",
            "0000000000000abc.data",
            "0000000000000abc_3@+0.data",
            "0000000000000abc_3@00.data",
            "0000000000000abc_3@.data",
            "00000000000000abc_3_5.data",
        ] {
            assert_eq!(ReplicaName::parse(name), None, "{name}");
        }
    }

    proptest! {
        #[test]
        fn every_name_is_read_back(
            block: u64,
            generation: u64,
            length: Option<u64>,
            file_offset: Option<u64>,
            kind in prop::sample::select(FileKind::ALL.to_vec()),
        ) {
            let name = ReplicaName { key: ReplicaKey::new(block, generation), length, file_offset };
            prop_assert_eq!(ReplicaName::parse(&name.file(kind)), Some((name, kind)));
        }

        #[test]
        fn parsing_an_arbitrary_name_never_panics(name: String) {
            if let Some((parsed, kind)) = ReplicaName::parse(&name) {
                prop_assert_eq!(parsed.file(kind), name);
            }
        }
    }
}
