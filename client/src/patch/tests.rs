//! Compares a patch with a vector.

use doldam_runtime::random::{Random, SeededRandom};

use super::*;

#[tokio::test]
async fn a_patch_reads_like_a_vector_with_the_same_writes_and_truncations() {
    for seed in 0..20 {
        let chance = SeededRandom::new(seed);
        let mut old = vec![0; chance.below(60_000) as usize];
        chance.fill(&mut old);
        let mut patch = Patch::new(&std::env::temp_dir(), old.len() as u64).await.unwrap();
        assert!(!patch.has_changes());
        let mut expected = old.clone();
        for _ in 0..20 {
            let at = chance.below(80_000) as usize;
            if chance.below(4) == 0 {
                patch.set_length(at as u64).unwrap();
                expected.resize(at, 0);
            } else {
                let mut bytes = vec![0; 1 + chance.below(20_000) as usize];
                chance.fill(&mut bytes);
                expected.resize(expected.len().max(at + bytes.len()), 0);
                expected[at..][..bytes.len()].copy_from_slice(&bytes);
                patch.write_at(at as u64, bytes.into()).await.unwrap();
            }
            assert_eq!(patch.length(), expected.len() as u64);
            let range = chance.below(patch.length() + 1)..patch.length();
            let needed = patch.needs(range.clone());
            let part = old.get(needed.start as usize..needed.end as usize).unwrap_or_default();
            let read = patch.read(range.clone(), Bytes::copy_from_slice(part)).await.unwrap();
            assert!(read == expected[range.start as usize..], "seed {seed}, {range:?}");
        }
    }
}

#[tokio::test]
async fn a_length_that_no_file_can_have_is_refused() {
    let mut patch = Patch::new(&std::env::temp_dir(), 0).await.unwrap();
    assert!(patch.set_length(1 << 63).is_err());
    assert!(patch.write_at(u64::MAX, Bytes::from_static(b"x")).await.is_err());
    assert!(!patch.has_changes());
}
