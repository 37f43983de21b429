//! Checks the project's source code conventions that can be verified automatically.

#![expect(clippy::unwrap_used, reason = "helpers of tests")]

#[path = "tidy/imports.rs"]
mod imports;
#[path = "tidy/packages.rs"]
mod packages;
#[path = "tidy/parameters.rs"]
mod parameters;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use doldam_integration_tests::parser::PARSERS;
use toml::Table;

use self::packages::PACKAGES;

const LINES_MAX: usize = 600;
const COLUMNS_MAX: usize = 120;

/// Words that must not appear in engine code, which only makes decisions and uses no I/O, clock, randomness or locks.
const IMPURE: &[&str] = &[
    ".await",
    "async fn",
    "async move",
    "tokio::",
    "std::fs",
    "std::io",
    "std::net",
    "std::env",
    "std::thread",
    "std::process",
    "Instant",
    "SystemTime",
    "HashMap",
    "HashSet",
    "Mutex",
    "RwLock",
    "parking_lot",
    "rand::",
    "SystemClock",
    "dyn Clock",
    "doldam_runtime::connection",
    "doldam_runtime::disk",
    "doldam_runtime::http",
    "doldam_runtime::net",
    "doldam_runtime::pool",
    "doldam_runtime::random",
    "doldam_runtime::seams",
    "doldam_runtime::tasks",
];

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().to_owned()
}

/// Returns the path, relative to the repository root, and the text of each source file with one of `extensions`.
fn files(extensions: &[&str]) -> Vec<(String, String)> {
    fn walk(folder: &Path, extensions: &[&str], found: &mut Vec<PathBuf>) {
        for entry in fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            let name = path.file_name().unwrap().to_str().unwrap();
            if path.is_dir() {
                if !name.starts_with('.') && !["target", "corpus", "artifacts"].contains(&name) {
                    walk(&path, extensions, found);
                }
            } else if path.extension().is_some_and(|end| extensions.iter().any(|it| end == *it)) {
                found.push(path);
            }
        }
    }
    let root = root();
    let mut found = Vec::new();
    walk(&root, extensions, &mut found);
    found.sort();
    let relative = |path: &Path| path.strip_prefix(&root).unwrap().to_str().unwrap().to_owned();
    found.iter().map(|path| (relative(path), fs::read_to_string(path).unwrap())).collect()
}

fn assert_none(rule: &str, findings: &[String]) {
    assert!(findings.is_empty(), "{rule}:\n  {}", findings.join("\n  "));
}

/// Returns the numbered lines of a source file that precede its test module.
fn without_tests(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let lines = text.lines().enumerate().map(|(index, line)| (index + 1, line));
    let mut previous_is_cfg_test = false;
    lines.take_while(move |(_, line)| {
        let starts_tests = previous_is_cfg_test && line.starts_with("mod ") && line.ends_with('{');
        previous_is_cfg_test = *line == "#[cfg(test)]";
        !starts_tests
    })
}

/// Returns whether `code` contains `word` other than as the prefix of a longer identifier.
fn has_word(code: &str, word: &str) -> bool {
    let continues = |letter: char| letter.is_alphanumeric() || letter == '_';
    code.match_indices(word).any(|(at, _)| {
        let next = code[at + word.len()..].chars().next();
        word.ends_with(':') || !next.is_some_and(continues)
    })
}

#[test]
fn files_are_short_and_lines_too() {
    let mut findings = Vec::new();
    for (path, text) in files(&["rs"]) {
        let lines = text.lines().count();
        if lines > LINES_MAX {
            findings.push(format!("{path}: {lines} lines"));
        }
        for (index, line) in text.lines().enumerate() {
            let columns = line.chars().count();
            if columns > COLUMNS_MAX {
                findings.push(format!("{path}:{}: {columns} columns", index + 1));
            }
        }
    }
    assert_none("at most 600 lines of at most 120 columns", &findings);
}

#[test]
fn every_source_file_starts_with_a_module_comment() {
    let findings: Vec<String> = files(&["rs"])
        .into_iter()
        .filter(|(_, text)| !text.starts_with("//! "))
        .map(|(path, _)| path)
        .collect();
    assert_none("a file starts with its `//!`", &findings);
}

#[test]
fn only_the_allocator_is_exempt_from_the_lint_against_unsafe() {
    let lint = concat!("unsafe", "_code");
    let files = files(&["rs"]);
    let exempt = files.iter().flat_map(|(path, text)| text.matches(lint).map(|_| path.as_str()));
    assert_eq!(exempt.collect::<Vec<_>>(), ["cli/src/allocator.rs"]);
}

#[test]
fn nothing_under_an_engine_is_impure() {
    let mut findings = Vec::new();
    let mut seen = 0;
    for (path, text) in files(&["rs"]) {
        let pure = path.contains("/engine/") || path.ends_with("/engine.rs");
        let pure = pure || (path.starts_with("proto/src/") && path != "proto/src/error/status.rs");
        if !pure || path.ends_with("_test.rs") || path.ends_with("/tests.rs") {
            continue;
        }
        seen += 1;
        for (line, code) in without_tests(&text) {
            let code = code.split("//").next().unwrap();
            for word in IMPURE.iter().filter(|word| has_word(code, word)) {
                findings.push(format!("{path}:{line}: {word}"));
            }
        }
    }
    assert!(seen > 20, "the engines were found");
    assert_none("an engine decides, and touches nothing", &findings);
}

/// Code that runs in the simulator must avoid constructs that the simulator cannot control: `spawn_blocking`, and
/// `select!` without `biased`.
#[test]
fn simulated_code_uses_run_blocking_and_biased_selects() {
    let mut findings = Vec::new();
    let door = "proto/runtime/src/tasks/inline.rs";
    let simulated = ["proto/runtime/src/", "namenode/src/", "datanode/src/", "client/src/"];
    for (path, text) in files(&["rs"]) {
        let is_test = path.ends_with("_test.rs") || path.contains("/test") || path == door;
        if is_test || !simulated.iter().any(|folder| path.starts_with(folder)) {
            continue;
        }
        let lines: Vec<(usize, &str)> = without_tests(&text).collect();
        for (position, (number, line)) in lines.iter().enumerate() {
            let next = lines.get(position + 1).map_or("", |(_, line)| line.trim());
            if line.contains("spawn_blocking") {
                findings.push(format!("{path}:{number}: use tasks::run_blocking"));
            }
            if line.contains("select! {") && !next.starts_with("biased;") {
                findings.push(format!("{path}:{number}: a select! that is not biased draws lots"));
            }
        }
    }
    assert_none("a simulation cannot be replayed", &findings);
}

/// A test that sleeps for a fixed time instead of waiting for a condition fails on a busy machine. Sleeping is allowed
/// only in virtual time and in polling loops.
#[test]
fn tests_wait_for_conditions_instead_of_sleeping() {
    let mut findings = Vec::new();
    for (path, text) in files(&["rs"]) {
        let is_test = ["/tests/", "/testing/", "_test.rs", "/tests.rs"]
            .iter()
            .any(|part| path.contains(part));
        // Fake servers may sleep, because tests configure their delays on purpose.
        if !is_test || path.contains("/fakes/") {
            continue;
        }
        let mut is_virtual = false;
        // The lines that open the blocks around the current line. Each has its indentation, and whether it starts a
        // polling loop.
        let mut around: Vec<(usize, bool)> = Vec::new();
        for (index, line) in text.lines().enumerate().filter(|(_, line)| !line.is_empty()) {
            let code = line.trim_start();
            let indent = line.len() - code.len();
            around.retain(|(outer, _)| *outer < indent);
            if indent == 0 {
                let begins = code.starts_with("#[") && code.contains("start_paused = true");
                is_virtual = begins || (is_virtual && code != "}");
            }
            let looks = around.last().is_some_and(|(_, looks)| *looks);
            let sleeps = code.contains("sleep");
            if sleeps && code.ends_with(".await;") && !is_virtual && !looks {
                findings.push(format!("{path}:{}: {code}", index + 1));
            }
            around.push((indent, code.starts_with("while ") || code.starts_with("loop ")));
        }
    }
    assert_none("a test waits for what is to happen", &findings);
}

#[test]
fn engines_name_every_variant_they_match() {
    let mut findings = Vec::new();
    for package in ["namenode", "datanode", "client", "client/mount"] {
        let text = fs::read_to_string(root().join(package).join("src/engine.rs")).unwrap();
        if !text.contains("clippy::wildcard_enum_match_arm") {
            findings.push(format!("{package}/src/engine.rs"));
        }
    }
    assert_none("an engine denies `clippy::wildcard_enum_match_arm`", &findings);
}

fn manifest(folder: &str) -> Table {
    fs::read_to_string(root().join(folder).join("Cargo.toml")).unwrap().parse().unwrap()
}

/// Returns the anchor that GitHub generates for a heading.
fn anchor(heading: &str) -> String {
    let kept = heading.trim().to_lowercase();
    let kept = kept.chars().filter(|letter| letter.is_alphanumeric() || " -_".contains(*letter));
    kept.map(|letter| if letter == ' ' { '-' } else { letter }).collect()
}

fn anchors(text: &str) -> BTreeSet<String> {
    let headings = text.lines().filter(|line| line.starts_with('#'));
    headings.map(|line| anchor(line.trim_start_matches('#'))).collect()
}

/// Returns the targets of all `[text](target)` links in a Markdown file, outside code blocks.
fn links(text: &str) -> Vec<String> {
    let mut in_code = false;
    let mut found = Vec::new();
    for line in text.lines() {
        in_code ^= line.trim_start().starts_with("```");
        if in_code {
            continue;
        }
        for part in line.split("](").skip(1) {
            found.extend(part.split(')').next().map(str::to_owned));
        }
    }
    found
}

#[test]
fn documents_have_no_dead_links() {
    let documents: BTreeMap<String, String> = files(&["md"]).into_iter().collect();
    assert!(
        documents.contains_key("README.md")
            && documents.contains_key("docs/development/architecture.md")
    );
    let mut findings = Vec::new();
    for (path, text) in &documents {
        for link in links(text).iter().filter(|link| !link.contains("://")) {
            let (file, fragment) = link.split_once('#').unwrap_or((link, ""));
            let target = match file {
                "" => root().join(path),
                _ => root().join(path).parent().unwrap().join(file),
            };
            let Ok(target) = target.canonicalize() else {
                findings.push(format!("{path}: {link}"));
                continue;
            };
            let is_known = fragment.is_empty()
                || fs::read_to_string(target).is_ok_and(|text| anchors(&text).contains(fragment));
            if !is_known {
                findings.push(format!("{path}: {link}: no such heading"));
            }
        }
    }
    assert_none("links lead somewhere", &findings);
}

/// Returns the code blocks of a Markdown file whose language is `language`.
fn blocks<'a>(text: &'a str, language: &str) -> Vec<&'a str> {
    let parts = text.split("```").skip(1).step_by(2);
    parts.filter_map(|block| block.strip_prefix(language)?.strip_prefix('\n')).collect()
}

/// Returns the numbers in `text`, sorted, because a translation may have them in a different order.
fn numbers(text: &str) -> Vec<&str> {
    let words = text.split(|letter: char| !letter.is_ascii_digit() && letter != '.');
    let words = words.map(|word| word.trim_matches('.'));
    let mut found: Vec<&str> = words.filter(|word| !word.is_empty()).collect();
    found.sort_unstable();
    found
}

/// Returns the numbers in each table row of `text`, followed by all of its numbers that contain a decimal point.
fn figures(text: &str) -> Vec<Vec<&str>> {
    let rows = text.lines().filter(|line| line.starts_with('|')).map(numbers);
    let mut with_point = numbers(text);
    with_point.retain(|number| number.contains('.'));
    rows.chain([with_point]).collect()
}

#[test]
fn the_korean_readme_has_the_commands_links_and_figures_of_the_english_one() {
    let read = |name| fs::read_to_string(root().join(name)).unwrap();
    let (english, korean) = (read("README.md"), read("README.ko.md"));
    assert!(blocks(&english, "sh").len() > 4, "the blocks are found");
    assert_eq!(blocks(&korean, "sh"), blocks(&english, "sh"));
    assert_eq!(blocks(&korean, "python"), blocks(&english, "python"));
    assert_eq!(figures(&korean), figures(&english));
    let sorted = |mut links: Vec<String>| {
        links.sort_unstable();
        links
    };
    // Each README links to the other, so normalize that link.
    let korean = korean.replace("](README.md)", "](README.ko.md)");
    assert_eq!(sorted(links(&korean)), sorted(links(&english)));
}

#[test]
fn the_code_of_the_readmes_is_that_of_an_example() {
    let read = |name| fs::read_to_string(root().join(name)).unwrap();
    let example = read("client/examples/readme.rs");
    for name in ["README.md", "README.ko.md"] {
        let text = read(name);
        let [code] = blocks(&text, "rust")[..] else { panic!("{name} has one block of Rust") };
        for line in code.lines() {
            // Ignore trailing comments, which are translated in each README.
            let line = line.split(" //").next().unwrap().replace("\"127.0.0.1:8020\"", "&namenode");
            assert!(example.contains(&line), "{name}: {line}");
        }
    }
}

/// Checks the text of `Dockerfile`, because building it needs a registry and CI cannot do that.
#[test]
fn the_image_is_built_from_all_packages_as_the_binary_is() {
    let read = |name| fs::read_to_string(root().join(name)).unwrap();
    let (image, sent) = (read("Dockerfile"), read(".dockerignore"));
    let toolchain: Table = read("rust-toolchain.toml").parse().unwrap();
    let version = toolchain["toolchain"]["channel"].as_str().unwrap();
    assert!(image.contains(&format!("RUSTUP_TOOLCHAIN={version}\n")), "{version}");
    let build = "cargo build --release --locked --config .cargo/static.toml";
    assert!(image.contains(build) && read(".ci/full").contains(build), "{build}");
    let after_binary = |text: &str| text.rsplit_once(" /doldam\n").unwrap().1.to_owned();
    assert_eq!(after_binary(&image), after_binary(&read("Dockerfile.local")));
    for (folder, ..) in PACKAGES {
        let folder = folder.split('/').next().unwrap();
        assert!(sent.lines().any(|line| line.strip_prefix('!') == Some(folder)), "{folder}");
    }
}

#[test]
fn documents_named_in_the_source_exist() {
    let mut findings = Vec::new();
    for (path, text) in files(&["rs", "proto", "toml", "yml", "sh"]) {
        for part in text.split("docs/").skip(1) {
            let is_name =
                |letter: &char| letter.is_ascii_alphanumeric() || "-_/.".contains(*letter);
            let name: String = part.chars().take_while(is_name).collect();
            let Some(name) = name.find(".md").map(|end| &name[..end + 3]) else { continue };
            if !root().join("docs").join(name).exists() {
                findings.push(format!("{path}: docs/{name}"));
            }
        }
    }
    assert_none("documents that the source names exist", &findings);
}

#[test]
fn every_parser_has_a_fuzz_target_and_every_target_a_parser() {
    let parsers: BTreeSet<String> = PARSERS.iter().map(|parser| parser.name.to_owned()).collect();
    let stem = |entry: fs::DirEntry| entry.path().file_stem().unwrap().to_str().unwrap().to_owned();
    let targets = fs::read_dir(root().join("integration-tests/fuzz/fuzz_targets")).unwrap();
    let targets: BTreeSet<String> = targets.map(|entry| stem(entry.unwrap())).collect();
    let manifest = manifest("integration-tests/fuzz");
    let binaries = manifest["bin"].as_array().unwrap().iter();
    let binaries: BTreeSet<String> =
        binaries.map(|binary| binary["name"].as_str().unwrap().to_owned()).collect();
    assert_eq!(targets, parsers);
    assert_eq!(binaries, parsers);
    for (path, text) in files(&["rs"]) {
        let Some(name) = path.strip_prefix("integration-tests/fuzz/fuzz_targets/") else {
            continue;
        };
        let feed = format!("parser::{}(bytes)", name.trim_end_matches(".rs"));
        assert!(text.contains(&feed), "{path} feeds its own parser");
    }
}

#[test]
fn anchors_and_links_are_read_as_they_are_written() {
    assert_eq!(anchor(" What `put` does: 3 steps"), "what-put-does-3-steps");
    let text = "[a](b.md) and [c](d#e)\n```\n[no](code)\n```\n![f](g.png)";
    assert_eq!(links(text), ["b.md", "d#e", "g.png"]);
}
