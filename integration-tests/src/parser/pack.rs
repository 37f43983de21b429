//! Fuzzes the parsers of the packs in which a datanode stores small replicas.

use doldam_datanode::inspect::{self, PackedReplica};

const NAME: &str = "00000001_0000000000000007.pack";
const SALT: u8 = 7;
const OTHER_NAME: &str = "00000001_0000000000000008.pack";
const OTHER_SALT: u8 = 8;
const HEADER_BYTES: usize = 80;
const CHECKED_BYTES: usize = 68;
/// The value of the first input byte that makes the harness fix the checksums. Otherwise random mutations would never
/// pass them.
const FIX_CHECKSUMS: u8 = 1;

fn checksum(salt: u8, kind: u8, offset: u32, bytes: &[u8]) -> [u8; 32] {
    let mut key = [0; 32];
    (key[0], key[8], key[16]) = (salt, 1, kind);
    key[12..16].copy_from_slice(&offset.to_le_bytes());
    *blake3::keyed_hash(&key, bytes).as_bytes()
}

fn fix_record_checksums(records: &mut [u8]) {
    for offset in (0..records.len().saturating_sub(HEADER_BYTES - 1)).step_by(16) {
        let (checked, check) = records[offset..][..HEADER_BYTES].split_at_mut(CHECKED_BYTES);
        if checked.starts_with(b"DLDP") {
            check.copy_from_slice(&checksum(SALT, 0, offset as u32, checked)[..check.len()]);
        }
    }
}

/// Checks that a pack with another salt accepts only its own checksums. An input can have them, because the fuzzer
/// copies the values that the parser compares it with.
fn check_other_pack(records: &[u8], index: &[u8]) {
    for PackedReplica { header, .. } in inspect::pack(OTHER_NAME, records, &[], &[]) {
        let (checked, check) = records[header..][..HEADER_BYTES].split_at(CHECKED_BYTES);
        assert!(checksum(OTHER_SALT, 0, header as u32, checked).starts_with(check));
    }
    if !inspect::pack(OTHER_NAME, &[], index, &[]).is_empty() {
        let (entries, check) = index.split_at(index.len() - blake3::OUT_LEN);
        assert_eq!(checksum(OTHER_SALT, 1, 0, entries), check);
    }
}

/// Parses the input as each file of a pack. Scanned records must not overlap, and only checksums can make one appear.
pub fn pack(bytes: &[u8]) {
    let Some((fixes, bytes)) = bytes.split_first() else { return };
    let (mut records, mut index) = (bytes.to_vec(), bytes.to_vec());
    if *fixes == FIX_CHECKSUMS {
        fix_record_checksums(&mut records);
        index.extend(checksum(SALT, 1, 0, bytes));
    }
    let scanned = inspect::pack(NAME, &records, &[], bytes);
    assert!(scanned.is_sorted_by(|one, next| one.data.end <= next.header));
    check_other_pack(&records, &index);
    for replica in scanned.into_iter().chain(inspect::pack(NAME, &[], &index, &[])) {
        assert!((1..=65_536).contains(&replica.data.len()));
    }
}

pub(super) fn pack_seeds() -> Vec<Vec<u8>> {
    let record = |length: u32| {
        let mut bytes = [*b"DLDP", length.to_le_bytes()].concat();
        bytes.resize((HEADER_BYTES + length as usize).next_multiple_of(16), 0);
        bytes
    };
    let entry = [&[1; 16][..], &0_u32.to_le_bytes(), &9_u32.to_le_bytes()].concat();
    let seeds = [record(1), [record(600), vec![9; 32], record(17)].concat(), entry];
    seeds.map(|seed| [&[FIX_CHECKSUMS][..], &seed].concat()).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_seeds_have_records_once_their_checksums_are_fixed() {
        let mut records = pack_seeds().swap_remove(1).split_off(1);
        fix_record_checksums(&mut records);
        let found = inspect::pack(NAME, &records, &[], &[]);
        assert!(found.iter().map(|replica| replica.data.len()).eq([600, 17]));
    }
}
