//! Compares the product with the frozen lists of names in `fixtures/RELEASE/interface`.
//!
//! Each line of a list is `SCOPE: NAME NAME ...`. Lines that start with `#` are comments.

use std::collections::BTreeSet;
use std::fs;

use doldam_integration_tests::cluster::fixture;

/// The releases, oldest first. A release's lists have only the names that the earlier lists lack.
const RELEASES: [&str; 3] = ["c489dad", "a0d672ed", "bce9827e"];

/// The names that the current build provides in one scope, such as the flags of one command.
pub(super) type Names = BTreeSet<String>;

/// Asserts that the product has every name of the list `file` of each release. `find` gets the scope and the names of
/// a line, and returns the names that exist in that scope.
///
/// `absent` has lines whose names never existed. All must be reported as missing, which shows that the check can fail.
pub(super) fn assert_kept(
    file: &str,
    absent: &[&str],
    mut find: impl FnMut(&str, &[&str]) -> Names,
) {
    let (mut missing, mut lines) = (Vec::new(), 0);
    for release in RELEASES {
        let path = fixture::directory().join(release).join("interface").join(file);
        let list = fs::read_to_string(&path).unwrap();
        for line in list.lines().filter(|line| !line.starts_with('#')) {
            let (scope, mut names) = parse(line);
            let found = find(scope, &names);
            names.retain(|name| !found.contains(*name));
            if !names.is_empty() {
                missing.push(format!("({release}) {scope}: {}", names.join(" ")));
            }
            lines += 1;
        }
    }
    assert!(lines > 0, "{file} is empty");
    assert!(
        missing.is_empty(),
        "released names in {file} no longer work; restore them or add aliases:\n  {}",
        missing.join("\n  ")
    );
    for line in absent {
        let (scope, names) = parse(line);
        let found = find(scope, &names);
        assert!(!names.iter().any(|name| found.contains(*name)), "the check accepts `{line}`");
    }
}

fn parse(line: &str) -> (&str, Vec<&str>) {
    let (scope, names) = line.split_once(": ").unwrap_or_else(|| panic!("invalid line: {line}"));
    (scope, names.split(' ').collect())
}

/// Returns those of `names` for which `exists` is true.
pub(super) fn filter(names: &[&str], mut exists: impl FnMut(&str) -> bool) -> Names {
    names.iter().filter(|name| exists(name)).map(|name| (*name).to_owned()).collect()
}
