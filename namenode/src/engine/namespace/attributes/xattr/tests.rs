//! Compares extended attributes with a simple model: an attribute survives renames until it is removed or its file is
//! deleted.

use std::collections::BTreeMap;

use bytes::Bytes;
use doldam_proto::FsError;
use doldam_proto::limits::{XATTR_VALUE_BYTES_MAX, XATTRS_MAX};
use doldam_proto::wire::command::Change;
use doldam_proto::wire::{RemoveXattrCommand, SetXattrCommand, XattrMode};
use proptest::prelude::*;

use crate::engine::namespace::testing::world::{World, delete, path, rename};
use crate::engine::namespace::view;

fn set(path: &str, name: &str, value: &[u8], mode: XattrMode) -> Change {
    let value = Bytes::copy_from_slice(value);
    let (path, name) = (path.to_owned(), name.to_owned());
    Change::SetXattr(SetXattrCommand { path, name, value, mode: mode.into() })
}

fn remove(path: &str, name: &str) -> Change {
    Change::RemoveXattr(RemoveXattrCommand { path: path.to_owned(), name: name.to_owned() })
}

fn all(world: &World, at: &str) -> BTreeMap<String, Vec<u8>> {
    let found = view::xattrs(&world.tables, &path(at), "").unwrap();
    found.into_iter().map(|xattr| (xattr.name, xattr.value.to_vec())).collect()
}

#[test]
fn names_values_and_their_number_are_bounded() {
    let mut world = World::new();
    world.write_file("/f", &[1]);
    let field = |result| match result {
        Err(FsError::InvalidArgument { field, .. }) => field,
        other => panic!("{other:?}"),
    };
    let long = format!("user.{}", "a".repeat(251));
    for name in ["", "user.", "system.a", "a", "user.a\n", &long] {
        let change = set("/f", name, b"", XattrMode::Unspecified);
        assert_eq!(field(world.request(1, change)), "name", "{name:?}");
    }
    let large = vec![0; XATTR_VALUE_BYTES_MAX + 1];
    let change = set("/f", "user.a", &large, XattrMode::Unspecified);
    assert_eq!(field(world.request(1, change)), "value");
    for number in 0..XATTRS_MAX {
        let change = set("/f", &format!("user.{number}"), b"v", XattrMode::Create);
        world.request(1, change).unwrap();
    }
    let one_more = world.request(1, set("/f", "user.more", b"", XattrMode::Unspecified));
    assert!(matches!(one_more, Err(FsError::XattrRefused { name, .. }) if name == "user.more"));
    world.request(1, set("/f", "user.0", &large[1..], XattrMode::Replace)).unwrap();
    assert_eq!(all(&world, "/f").len(), XATTRS_MAX as usize);
    let one = view::xattrs(&world.tables, &path("/f"), "user.1").unwrap();
    assert_eq!(one.iter().map(|xattr| &xattr.value[..]).collect::<Vec<_>>(), [b"v"]);
    assert_eq!(view::xattrs(&world.tables, &path("/f"), "user.none").unwrap(), []);
}

#[derive(Debug, Clone)]
enum Op {
    Set(usize, u8, u8, XattrMode),
    Remove(usize, u8),
    Rename(usize, usize),
}

fn op() -> impl Strategy<Value = Op> {
    let modes = [XattrMode::Unspecified, XattrMode::Create, XattrMode::Replace];
    let mode = prop::sample::select(modes.to_vec());
    prop_oneof![
        4 => (0..3_usize, 0..3_u8, any::<u8>(), mode)
            .prop_map(|(file, name, value, mode)| Op::Set(file, name, value, mode)),
        2 => (0..3_usize, 0..3_u8).prop_map(|(file, name)| Op::Remove(file, name)),
        1 => (0..3_usize, 0..3_usize).prop_map(|(from, to)| Op::Rename(from, to)),
    ]
}

/// A file, a directory, and a file in that directory.
const PATHS: [&str; 3] = ["/f", "/d", "/d/g"];

proptest! {
    #![proptest_config(ProptestConfig::with_cases(doldam_test_support::cases(256)))]
    #[test]
    fn attributes_follow_their_file_and_go_with_it(ops in prop::collection::vec(op(), 1..60)) {
        let mut world = World::new();
        world.mkdir("/d");
        world.write_file("/f", &[1]);
        world.write_file("/d/g", &[]);
        let mut model: BTreeMap<u64, BTreeMap<String, Vec<u8>>> = BTreeMap::new();
        for op in ops {
            let inode = |world: &World, file: usize| {
                world.exists(PATHS[file]).then(|| world.stat(PATHS[file]).inode.0)
            };
            match op {
                Op::Set(file, name, value, mode) => {
                    let name = format!("user.{name}");
                    let done = world.request(1, set(PATHS[file], &name, &[value], mode)).is_ok();
                    let Some(inode) = inode(&world, file) else { continue };
                    let known = model.entry(inode).or_default();
                    let may = match mode {
                        XattrMode::Unspecified => true,
                        XattrMode::Create => !known.contains_key(&name),
                        XattrMode::Replace => known.contains_key(&name),
                    };
                    prop_assert_eq!(done, may);
                    if may {
                        known.insert(name, vec![value]);
                    }
                }
                Op::Remove(file, name) => {
                    let name = format!("user.{name}");
                    let done = world.request(1, remove(PATHS[file], &name)).is_ok();
                    let Some(inode) = inode(&world, file) else { continue };
                    prop_assert_eq!(done, model.entry(inode).or_default().remove(&name).is_some());
                }
                Op::Rename(from, to) => {
                    let _ = world.request(1, rename(PATHS[from], PATHS[to], true));
                }
            }
            for (file, at) in PATHS.iter().enumerate() {
                if let Some(inode) = inode(&world, file) {
                    prop_assert_eq!(all(&world, at), model.get(&inode).cloned().unwrap_or_default());
                }
            }
        }
        for name in ["/f", "/d"] {
            let _ = world.request(1, delete(name, true));
        }
        world.collect_all(2);
        world.assert_empty();
    }
}
