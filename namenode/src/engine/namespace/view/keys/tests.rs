//! Compares listings with a sorted set of keys.

use std::collections::BTreeSet;

use bytes::Bytes;
use doldam_proto::wire::{Caller, ListKeysRequest};

use super::*;
use crate::engine::namespace::access::tests::{caller, chmod};
use crate::engine::namespace::object::tests::{bucket, marker, put, start};
use crate::engine::namespace::testing::world::{World, path};
use crate::engine::placement::SeededRng;

/// Returns all entries, in pages of `max_entries`.
fn list(
    world: &World,
    caller: &Caller,
    prefix: &str,
    delimiter: &str,
    after: &str,
    max_entries: u32,
) -> Vec<String> {
    let mut all: Vec<String> = Vec::new();
    loop {
        let start_after = all.last().map_or(after, String::as_str).to_owned();
        let request = ListKeysRequest {
            delimiter: delimiter.to_owned(),
            start_after,
            max_entries,
            ..ListKeysRequest::default()
        };
        let (page, _) = keys(&world.tables, caller, &path("/b"), prefix, &request).unwrap();
        assert!(!page.more || page.entries.len() == max_entries as usize);
        all.extend(page.entries.into_iter().map(|entry| entry.key));
        if !page.more {
            return all;
        }
        assert!(all.len() < 1000, "the listing loops: {all:?}");
    }
}

fn expected(keys: &BTreeSet<String>, prefix: &str, delimiter: &str, after: &str) -> Vec<String> {
    let entry = |key: &String| match key
        .strip_prefix(prefix)?
        .split_once(delimiter)
        .filter(|_| !delimiter.is_empty())
    {
        Some((group, _)) => Some([prefix, group, delimiter].concat()),
        None => Some(key.clone()),
    };
    keys.iter()
        .filter_map(entry)
        .filter(|key| key.as_str() > after)
        .collect::<BTreeSet<_>>()
        .into_iter()
        .collect()
}

/// Returns text from characters that sort around the slash.
fn text(rng: &mut SeededRng, length_max: u64) -> String {
    const LETTERS: [char; 8] = ['a', 'a', '-', '!', '/', '/', '0', char::MAX];
    (0..rng.next_u64() % (length_max + 1))
        .map(|_| LETTERS[rng.next_u64() as usize % LETTERS.len()])
        .collect()
}

#[test]
fn every_listing_equals_that_of_a_sorted_set() {
    for seed in 0..12 {
        let mut world = bucket();
        let mut rng = SeededRng::new(seed);
        let mut stored = BTreeSet::<String>::new();
        for _ in 0..60 {
            let key = format!("a{}", text(&mut rng, 5));
            let is_above = |one: &str, other: &str| other.starts_with(&format!("{one}/"));
            if key.contains("//")
                || stored.iter().any(|other| is_above(&key, other) || is_above(other, &key))
            {
                continue;
            }
            if key.ends_with('/') {
                world.request(1, marker(&key)).unwrap();
            } else {
                put(&mut world, &key);
            }
            stored.insert(key);
        }
        world.request(2, start("a!!!!!!!/not/yet", None, &Bytes::new())).unwrap();
        for _ in 0..400 {
            let start = |rng: &mut SeededRng, max| {
                ["", "a"][rng.next_u64() as usize % 2].to_owned() + &text(rng, max)
            };
            let prefix = start(&mut rng, 2);
            let delimiter = text(&mut rng, 2);
            let after = start(&mut rng, 4);
            let max = 1 + rng.next_u64() as u32 % 5;
            assert_eq!(
                list(&world, &caller("ann", &[]), &prefix, &delimiter, &after, max),
                expected(&stored, &prefix, &delimiter, &after),
                "{prefix:?}, {delimiter:?}, {after:?} in {stored:?}"
            );
        }
    }
}

#[test]
fn a_listing_fails_if_it_would_omit_the_keys_of_an_unreadable_directory() {
    let mut world = bucket();
    world.mkdir("/b/made/empty");
    put(&mut world, "private/secret");
    put(&mut world, "z");
    world.own(chmod("/b/private", 0o700)).unwrap();
    let ann = caller("ann", &[]);
    assert_eq!(list(&world, &ann, "m", "", "", 9), ["made/empty/"]);
    assert_eq!(list(&world, &ann, "", "/", "", 1), ["made/", "private/", "z"]);
    assert_eq!(list(&world, &ann, "", "v", "", 1), ["made/empty/", "priv", "z"]);
    assert_eq!(list(&world, &ann, "", "", "private0", 9), ["z"]);
    for [prefix, delimiter, after] in [
        ["", "", ""],
        ["p", "", ""],
        ["", "c", ""],
        ["", "", "private/"],
        ["", "", "private/s"],
        ["private/s", "/", ""],
    ] {
        let request = ListKeysRequest {
            delimiter: delimiter.to_owned(),
            start_after: after.to_owned(),
            ..ListKeysRequest::default()
        };
        match keys(&world.tables, &ann, &path("/b"), prefix, &request) {
            Err(NamespaceError::Refused(FsError::AccessDenied { path, .. })) => {
                assert_eq!(path, "/b/private");
            }
            other => panic!("{prefix:?}, {request:?}: {other:?}"),
        }
    }
}
