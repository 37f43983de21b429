//! Tests that a discarded append gives its space back, and takes nothing that another block needs.

use std::fs;
use std::path::{Path, PathBuf};

use doldam_runtime::Seams;
use doldam_runtime::encryption::DATA_HEADER_BYTES;

use crate::blocks::format::layout::{FileKind, ReplicaName};
use crate::blocks::startup::scan;
use crate::blocks::storage::Storage;
use crate::engine::startup_plan::Place;
use crate::server::build_store;
use crate::testing::open::{Fixture, append, fixture, key, take_over};
use crate::testing::open_directories;
use crate::testing::{Operation, bytes, store_block, tree_of};

const LENGTH: usize = 100_000;
const LONGER: usize = 1 << 20;

fn data_file(fixture: &Fixture) -> PathBuf {
    let name = ReplicaName::whole(key(1), LENGTH as u64);
    fixture.store.disks.volumes()[0].layout().file(Place::Blocks, &name, FileKind::Data)
}

fn file_bytes(path: &Path) -> usize {
    let is_encrypted = path.ancestors().any(|dir| dir.join("KEY").exists());
    (fs::metadata(path).unwrap().len() - if is_encrypted { DATA_HEADER_BYTES } else { 0 }) as usize
}

/// Returns a replica of generation 1, whose file has the bytes of an append with generation 2.
fn appended(is_finalized: bool) -> Fixture {
    let fixture = fixture();
    let content = bytes(LONGER);
    store_block(&fixture.store, key(1), &content[..LENGTH], true);
    if is_finalized {
        append(&fixture.store, key(2), &content, LENGTH);
    } else {
        let (mut partial, _) = take_over(&fixture.store, key(2), &content[..LENGTH]).unwrap();
        partial.write(LENGTH as u64, &content[LENGTH..]).unwrap();
        partial.advance(&tree_of(0, &content).0, LENGTH as u64).unwrap();
    }
    fixture.store.replicas.trim(key(1).block);
    assert_eq!(file_bytes(&data_file(&fixture)), LONGER);
    fixture
}

#[test]
fn deleting_an_append_frees_its_bytes_even_on_a_full_disk() {
    for is_finalized in [false, true] {
        let fixture = appended(is_finalized);
        fixture.disk.fail(Operation::Rename, "trash", 28);
        assert!(fixture.store.replicas.drop_replica(key(2)).unwrap());
        assert_eq!(file_bytes(&data_file(&fixture)), LENGTH);
        fixture.store.replicas.verify(key(1), None).unwrap();
    }
}

#[test]
fn a_file_that_a_clone_shares_is_trimmed_only_by_a_start_after_the_clone_is_gone() {
    let fixture = appended(true);
    let path = data_file(&fixture);
    let clone = fixture.dir.path().join("clone");
    fs::hard_link(&path, &clone).unwrap();
    assert!(fixture.store.replicas.drop_replica(key(2)).unwrap());
    assert_eq!(file_bytes(&clone), LONGER);

    fs::remove_file(clone).unwrap();
    drop(fixture.store);
    let seams = Seams { disk: fixture.disk.handle(), ..Seams::system() };
    let (volumes, _) = open_directories(&seams, &[fixture.dir.path().to_owned()], 0).unwrap();
    let storage = Storage::of(&volumes[0]);
    let found = scan(&storage).unwrap();
    build_store(vec![storage], vec![found]).replicas.verify(key(1), None).unwrap();
    assert_eq!(file_bytes(&path), LENGTH);
}

crate::testing::encrypted::also_encrypted! {
    deleting_an_append_frees_its_bytes_even_on_a_full_disk,
    a_file_that_a_clone_shares_is_trimmed_only_by_a_start_after_the_clone_is_gone,
}
