//! Tests of which bytes of an open block count as received after a restart.

use std::fs;
use std::path::Path;

use super::*;
use crate::testing::bytes;
use crate::testing::open::{
    Fixture, append, finish, fixture, key, recover, restarted, take_over, writer,
};

const GROUP: usize = GROUP_BYTES as usize;
const DATA: &str = "writing/00000000000001ab_1@0.data";
const HASHES: &str = "writing/00000000000001ab_1.hashes";

fn abandoned(content: &[u8]) -> Fixture {
    let fixture = fixture();
    drop(writer(&fixture.store, key(1), content));
    fixture
}

fn edit(path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut content = fs::read(path).unwrap();
    change(&mut content);
    fs::write(path, content).unwrap();
}

fn received_after_restart(fixture: Fixture) -> usize {
    recover(&restarted(fixture).store, 5).unwrap().received as usize
}

fn files_in_writing(fixture: &Fixture) -> usize {
    fs::read_dir(fixture.dir.path().join("writing")).unwrap().count()
}

#[test]
fn all_bytes_count_after_a_crash_even_if_they_are_zeros() {
    for content in [bytes(2 * GROUP + 7), bytes(2 * GROUP), vec![0; 3 * GROUP + 1]] {
        assert_eq!(received_after_restart(abandoned(&content)), content.len());
    }
}

#[test]
fn a_block_of_one_group_has_no_file_and_counts_only_until_a_restart() {
    let fixture = abandoned(&bytes(GROUP));
    assert_eq!(files_in_writing(&fixture), 1);
    assert_eq!(recover(&fixture.store, 2).unwrap().received, GROUP_BYTES);
    assert_eq!(received_after_restart(fixture), 0);
}

#[test]
fn the_received_bytes_end_before_the_first_group_that_lost_data_or_its_record() {
    type Damage = fn(&mut Vec<u8>);
    let cases: [(&str, Damage, usize); 7] = [
        (DATA, |data| data[GROUP + 512..GROUP + 1024].fill(0), GROUP),
        (DATA, |data| data[3 * GROUP..].fill(0), 3 * GROUP),
        (DATA, |data| data.truncate(3 * GROUP + 50), 3 * GROUP),
        (DATA, |data| data.extend([0; 9]), 3 * GROUP + 100),
        (HASHES, |records| records.truncate(2 * RECORD_BYTES + 9), 2 * GROUP),
        (HASHES, |records| records[..RECORD_BYTES].fill(0), 0),
        (HASHES, |records| records[RECORD_BYTES..][..8].fill(0xff), GROUP),
    ];
    for (file, damage, expected) in cases {
        let fixture = abandoned(&bytes(3 * GROUP + 100));
        edit(&fixture.dir.path().join(file), damage);
        assert_eq!(received_after_restart(fixture), expected, "{file}");
    }
}

#[test]
fn the_writers_generation_outlasts_fencing_and_a_new_writer_replaces_it() {
    let content = bytes(2 * GROUP);
    let fixture = abandoned(&content);
    recover(&fixture.store, 2).unwrap();
    let fixture = restarted(fixture);
    assert_eq!(recover(&fixture.store, 3).unwrap().written_under, key(1));
    drop(take_over(&fixture.store, key(4), &content[..GROUP + 5]).unwrap());
    assert_eq!(files_in_writing(&fixture), 2);
    let found = recover(&restarted(fixture).store, 5).unwrap();
    assert_eq!((found.written_under, found.received), (key(4), GROUP_BYTES + 5));
}

#[test]
fn the_file_is_deleted_with_its_open_block() {
    let content = bytes(2 * GROUP);
    let endings: [&dyn Fn(&Fixture); 4] = [
        &|fixture| finish(&fixture.store, 2, &content).unwrap(),
        &|fixture| append(&fixture.store, key(2), &content, 9),
        &|fixture| assert!(fixture.store.replicas.drop_replica(key(1)).unwrap()),
        &|fixture| fs::remove_file(fixture.dir.path().join(DATA)).unwrap(),
    ];
    for (index, end) in endings.into_iter().enumerate() {
        let fixture = abandoned(&content);
        end(&fixture);
        let fixture = if index == 3 { restarted(fixture) } else { fixture };
        assert_eq!(files_in_writing(&fixture), 0, "ending {index}");
    }
}

crate::testing::encrypted::also_encrypted! {
    all_bytes_count_after_a_crash_even_if_they_are_zeros,
    a_block_of_one_group_has_no_file_and_counts_only_until_a_restart,
    the_writers_generation_outlasts_fencing_and_a_new_writer_replaces_it,
    the_file_is_deleted_with_its_open_block,
}
