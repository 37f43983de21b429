//! Fuzzes the parsers of the small files and the file names in the servers' data directories.

use std::fs;

use doldam_datanode::inspect;
use doldam_namenode::directory::identity;
use doldam_proto::id::{ClusterId, NodeUuid};
use doldam_runtime::disk::RealDisk;
use doldam_runtime::encryption::KeyFile;

use super::member::{self, member_version};
use super::memory_folder::in_empty_dir;

/// The number of bytes that precede the checksum in a datanode's `VERSION` and `SCRUB` files.
const CHECKED_BYTES: usize = 40;
const VERSION_FILE: u8 = 0;
const SCRUB_FILE: u8 = 1;
const NAMENODE_VERSION_FILE: u8 = 2;
const REPLICA_NAME: u8 = 3;
/// Values of the first input byte that select the parser of a group member's `VERSION` file. With
/// `MEMBER_VERSION_LINES`, the harness appends a correct checksum line to the input.
const MEMBER_VERSION_FILE: u8 = 4;
const MEMBER_VERSION_LINES: u8 = 5;
const KEY_FILE: u8 = 6;
/// A flag in the first input byte that makes the harness write a correct checksum into the input. Otherwise random
/// mutations would never pass the checksum test.
const FIX_CHECKSUMS: u8 = 0x80;

/// Parses a small file or a file name. The first input byte selects the kind.
pub fn folder_file(bytes: &[u8]) {
    let Some((kind, bytes)) = bytes.split_first() else { return };
    let mut file = bytes.to_vec();
    if kind & FIX_CHECKSUMS != 0 && file.len() >= CHECKED_BYTES + 8 {
        let hash = blake3::hash(&file[..CHECKED_BYTES]);
        file[CHECKED_BYTES..CHECKED_BYTES + 8].copy_from_slice(&hash.as_bytes()[..8]);
    }
    match kind & !FIX_CHECKSUMS {
        VERSION_FILE => {
            if let Ok((node, cluster)) = inspect::version_file(&file) {
                assert_eq!(file.len(), CHECKED_BYTES + 8);
                assert_eq!(NodeUuid::from_slice(&file[8..24]), Some(node));
                let named = ClusterId::from_slice(&file[24..40]);
                assert!(cluster.is_none() || cluster == named);
            }
        }
        KEY_FILE => {
            let message = [&file[..], blake3::hash(&file).as_bytes()].concat();
            let framed = [b"DLDK", &(message.len() as u32).to_le_bytes(), &message[..]].concat();
            for found in [file, framed].iter().filter_map(|bytes| KeyFile::decode(bytes)) {
                assert_eq!(found.node().to_bytes(), found.message().node_uuid);
            }
        }
        SCRUB_FILE => {
            let accepted = inspect::scrub_file(&file);
            assert!(!accepted || file.len() == CHECKED_BYTES + 8);
        }
        NAMENODE_VERSION_FILE => namenode_version(&file),
        MEMBER_VERSION_FILE => member_version(&file),
        MEMBER_VERSION_LINES => member_version(&member::with_checksum(&file)),
        REPLICA_NAME => {
            let Ok(name) = std::str::from_utf8(&file) else { return };
            if let Some((block, generation, length)) = inspect::replica_file(name) {
                let length = length.map_or_default(|length| format!("_{length}"));
                let stem = format!("{:016x}_{}{length}.", block.0, generation.0);
                assert!(name.starts_with(&stem), "one spelling for each replica");
            }
        }
        _ => {}
    }
}

/// Opens a namenode directory with `file` as its `VERSION` file. Opening must either fail or return the cluster id that
/// is written in `file`.
fn namenode_version(file: &[u8]) {
    in_empty_dir(|folder| {
        let path = folder.join(identity::FILE_NAME);
        fs::write(&path, file).unwrap();
        let chosen = || panic!("the folder has an identity");
        if let Ok(cluster) = identity::open(&RealDisk, folder, &[], chosen) {
            let text = std::str::from_utf8(file).unwrap().to_lowercase();
            assert!(text.contains(&cluster.to_string()), "the id is the one that is written there");
        }
    });
}

pub(super) fn folder_file_seeds() -> Vec<Vec<u8>> {
    let mut version = b"DLDV\x01\0\x01\0".to_vec();
    version.extend([7; 16]);
    version.extend([9; 16]);
    let mut alone = version.clone();
    alone[6] = 0;
    let mut scrub = b"DLDC\x01\0\x03\0".to_vec();
    for number in [5_u64, 1, 3, 1_700_000_000_000] {
        scrub.extend(number.to_le_bytes());
    }
    let with_checksum =
        |kind: u8, file: Vec<u8>| [&[kind | FIX_CHECKSUMS][..], &file, &[0; 8]].concat();
    let text = |kind: u8, text: &str| [&[kind][..], text.as_bytes()].concat();
    let namenode = "doldam namenode\nformat 1\ncluster 0123456789abcdef0123456789abcdef\n";
    vec![
        with_checksum(VERSION_FILE, version),
        with_checksum(VERSION_FILE, alone),
        with_checksum(SCRUB_FILE, scrub),
        text(NAMENODE_VERSION_FILE, namenode),
        text(NAMENODE_VERSION_FILE, &namenode.replace("format 1", "format 3")),
        text(REPLICA_NAME, "00000000000000ff_3_65536.blk"),
        text(REPLICA_NAME, "00000000000000ff_3.blk"),
        [vec![MEMBER_VERSION_FILE], member::with_checksum(member::VERSION.as_bytes())].concat(),
        text(MEMBER_VERSION_LINES, member::VERSION),
        text(MEMBER_VERSION_LINES, &member::VERSION.replace("state member", "state joining")),
        text(KEY_FILE, "\n\x10datanode-uuid-16\x12\x07wrapped"),
    ]
}
