//! Generates the reference of `--json` records from the doc comments of their structs.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::fs;
use std::iter::once;
use std::mem::take;
use std::path::{Path, PathBuf};

use clap::{Command, CommandFactory};

use super::{GENERATED, compare, root};
use crate::parser::Cli;

/// The note for a record that a command prints any number of times.
const LINES: &str = " One object per line.";
/// The note for a record that is printed exactly once.
const ONE: &str = " One object.";
/// The note for a type that does not belong to one command.
const OTHER: &str = "";

/// The sections of `docs/reference/json.md`, in order: the title, a note, and the name of the record's struct. A title
/// is a command unless it is capitalized. If a struct appears several times, its last section lists the fields and the
/// others link to it.
const RECORDS: &[(&str, &str, &str)] = &[
    ("Errors", OTHER, "ErrorRecord"),
    ("Warnings", OTHER, "WarningRecord<'a>"),
    ("put", LINES, "StoredRecord"),
    ("append", ONE, "AppendedRecord"),
    ("get", LINES, "FetchedRecord"),
    ("sync", LINES, "ChangeRecord"),
    ("mirror", LINES, "PassRecord"),
    ("mirror --dry-run", LINES, "PlannedStepRecord"),
    ("ls, stat, find, touch", LINES, "StatRecord"),
    ("getmerge", ONE, "MergedRecord"),
    ("mkdir", LINES, "MadeRecord"),
    ("rm", LINES, "DeletedRecord"),
    ("rmdir", LINES, "RemovedRecord"),
    ("trash ls", LINES, "TrashRecord"),
    ("trash restore", LINES, "RestoredRecord"),
    ("trash empty", ONE, "EmptiedRecord"),
    ("history ls", LINES, "PastChange"),
    ("history restore, history undo", LINES, "RevertedRecord"),
    ("history status, history off, history on, history guarantee", ONE, "HistoryStatus"),
    ("history purge", ONE, "PurgedRecord"),
    ("mv", LINES, "MovedRecord"),
    ("cp, snapshot restore", LINES, "CopiedRecord"),
    ("ln", ONE, "LinkedRecord"),
    ("concat", ONE, "JoinedRecord"),
    ("truncate", LINES, "TruncatedRecord"),
    ("du", LINES, "UsageRecord"),
    ("count", LINES, "CountRecord"),
    ("quota set, quota clear, quota ls", LINES, "QuotaRecord"),
    ("quota set --owner, quota clear --owner, quota ls --owner", LINES, "UserQuotaRecord"),
    ("defaults set, defaults clear, defaults ls", LINES, "DefaultsRecord"),
    ("ec set, ec unset, ec get", LINES, "ErasureRecord"),
    ("ec list", LINES, "ErasurePolicy"),
    ("ec status", LINES, "ConversionRecord"),
    ("snapshot create, snapshot rename, snapshot delete", ONE, "ChangedRecord"),
    ("snapshot ls", LINES, "SnapshotRecord"),
    ("snapshot schedule, snapshot schedules", LINES, "ScheduledDirectory"),
    ("snapshot lock", ONE, "LockedRecord"),
    ("snapshot diff", LINES, "DiffRecord"),
    ("lifecycle set, lifecycle clear, lifecycle ls", LINES, "RuleRecord"),
    ("uploads ls, uploads abort", LINES, "UploadRecord"),
    ("public allow, public deny, public show", ONE, "PublicRecord"),
    ("df", LINES, "RoomRecord"),
    ("test", ONE, "AnswerRecord"),
    ("setrep", LINES, "SetrepRecord"),
    ("chmod", LINES, "ChmodRecord"),
    ("chown, chgrp", LINES, "ChownRecord"),
    ("getfacl", LINES, "AclRecord"),
    ("setfacl", LINES, "AclChangeRecord"),
    ("getfattr", LINES, "XattrsRecord"),
    ("setfattr", LINES, "SetRecord"),
    ("checksum", LINES, "ChecksumRecord"),
    ("checksum --check", LINES, "CheckRecord"),
    ("fsck", LINES, "FsckFile"),
    ("explain", LINES, "BlockRecord<'a>"),
    ("whoami", ONE, "WhoAmI"),
    ("doctor", ONE, "Examination"),
    ("top", ONE, "TopRecord"),
    ("admin report", ONE, "ClusterStatus"),
    ("admin repair", ONE, "RepairRecord"),
    ("admin resume-repair", ONE, "ResumedRecord"),
    ("admin safe-mode", ONE, "SafeModeRecord"),
    ("admin disk ls, admin disk add, admin disk drain", LINES, "DiskReport"),
    ("admin recover-lease", ONE, "ReleasedRecord"),
    ("admin decommission, admin recommission, admin maintenance", LINES, "DatanodeReport"),
    ("admin forget", LINES, "ForgottenDatanode"),
    ("admin scale, admin prepare-release", ONE, "ScaleReport"),
    ("admin balance", ONE, "BalanceReport"),
    ("admin health", ONE, "HealthRecord"),
    ("admin members", LINES, "MemberRecord"),
    ("admin handover", ONE, "Handover"),
    ("admin remove-member", ONE, "RemovedMember"),
    ("admin roll-pods", LINES, "EvictedRecord"),
    ("admin hadoop-conf", ONE, "HadoopConfRecord"),
    ("admin hadoop-token", ONE, "HadoopTokenRecord"),
    ("admin join-token", ONE, "JoinTokenRecord"),
    ("admin key create, namenode recover-admin", ONE, "CredentialsRecord"),
    ("admin key ls", LINES, "KeyRecord"),
    ("admin key s3, admin user create --output", ONE, "S3KeyRecord"),
    ("admin user ls", LINES, "User"),
    ("admin group ls", LINES, "GroupRecord"),
    ("admin proxy ls", LINES, "ProxyRule"),
    ("admin security map", LINES, "MappingRecord"),
    (
        "admin key revoke, admin user create, admin user set, admin user disable, admin user enable, admin group add, \
         admin group remove, admin security allow, admin security deny, admin security revoke, \
         admin security revoke-join-tokens, \
         admin security require-encryption, admin user delete, admin user add-principal, \
         admin user remove-principal, admin proxy set, admin proxy delete",
        LINES,
        "SecurityChangeRecord",
    ),
    (
        "admin security status, admin security require, admin security rotate, admin security retire-ca",
        ONE,
        "SecurityRecord",
    ),
    ("admin backup", ONE, "BackupRecord"),
    ("admin verify", ONE, "VerifiedRecord"),
    ("admin restore", ONE, "RestoredDirectoryRecord"),
    ("admin restore --list", LINES, "DatanodeBackupRecord"),
    ("admin confirm-restore", ONE, "DiscardedRecord"),
    ("local", ONE, "ClusterRecord"),
    ("setup init, setup invite, setup join, setup restore", LINES, "MachineRecord"),
    ("namenode, datanode, web, s3, mount", ONE, "ReadyRecord"),
    ("namenode --format", ONE, "FormattedRecord"),
    ("namenode recover", ONE, "RecoveredRecord"),
    ("namenode publish-secrets", LINES, "PublishedSecretRecord"),
    ("bench io", ONE, "IoRecord"),
    ("bench pread", ONE, "PreadRecord"),
    ("bench meta", ONE, "MetaRecord"),
    ("bench small", ONE, "SmallRecord"),
    ("bench load", ONE, "LoadRecord"),
    ("bench faults", ONE, "FaultsRecord"),
    ("Datanode", OTHER, "DatanodeReport"),
    ("Address of a datanode", OTHER, "NodeAddress"),
    ("Block", OTHER, "FsckBlock"),
    ("Stripe", OTHER, "StripeReport"),
    ("Waiting block", OTHER, "WaitingBlock"),
    ("Copy", OTHER, "RunningCopy"),
    ("Connection attempt", OTHER, "Probe"),
    ("State of a datanode", OTHER, "NodeState"),
    ("Mode of a datanode", OTHER, "NodeMode"),
    ("Data directory", OTHER, "DiskReport"),
    ("State of a data directory", OTHER, "DiskState"),
    ("Blocking file", OTHER, "BlockingFile"),
    ("Member", OTHER, "Member"),
    ("Role of a member", OTHER, "MemberRole"),
    ("Health of a member", OTHER, "MemberHealth"),
    ("Health of a block", OTHER, "BlockHealth"),
    ("Reason for a copy", OTHER, "CopyReason"),
    ("Cause of a refused login", OTHER, "RefusalCause"),
    ("Severity", OTHER, "Severity"),
];

/// Commands that print no records.
const CONTENT: &str = "cat, head, tail, text, completions, man";
/// Commands that print no records and refuse `--json`.
const REFUSING: &str = "dfs";

#[test]
fn the_json_reference_matches_the_record_structs() {
    let written = fs::read_to_string(root().join("docs/reference/json.md")).unwrap();
    let (by_hand, _) = written.split_once(GENERATED).expect("what is written by hand ends there");
    let mut page = format!("{by_hand}{GENERATED}\n\n");
    writeln!(page, "{} ignore `--json` for their results.", heading(CONTENT)).unwrap();
    writeln!(page, "{} refuses it.", heading(REFUSING)).unwrap();
    let sources = Sources::read();
    for (title, prints, name) in RECORDS {
        sources.section(&mut page, title, prints, name);
    }
    compare("json.md", &page);
}

#[test]
fn every_command_is_in_the_reference_of_records() {
    let titles = RECORDS.iter().map(|(title, ..)| *title).chain([CONTENT, REFUSING]);
    let told = titles.flat_map(|title| title.split(", "));
    let told = told.filter(|title| title.starts_with(char::is_lowercase));
    let told = told.map(|title| title.split_once(" --").map_or(title, |(command, _)| command));
    let told: BTreeSet<String> = told.map(str::to_owned).collect();
    let mut commands = BTreeSet::new();
    add_commands(&mut commands, &Cli::command(), "");
    assert_eq!(told, commands);
}

/// Adds the subcommands of `command` that can be run.
fn add_commands(found: &mut BTreeSet<String>, command: &Command, above: &str) {
    for command in command.get_subcommands().filter(|command| !command.is_hide_set()) {
        let name = format!("{above}{}", command.get_name());
        add_commands(found, command, &format!("{name} "));
        if !command.is_subcommand_required_set() {
            found.insert(name);
        }
    }
}

fn heading(title: &str) -> String {
    if title.starts_with(char::is_uppercase) {
        return title.to_owned();
    }
    let commands: Vec<String> = title.split(", ").map(|command| format!("`{command}`")).collect();
    commands.join(", ")
}

fn link(title: &str) -> String {
    let anchor = title.to_lowercase().replace(',', "").replace(' ', "-");
    format!("[{}](#{anchor})", heading(title))
}

/// Returns the title of the section that lists the fields or values of the type `name`.
fn section_of(name: &str) -> Option<&'static str> {
    RECORDS.iter().rev().find(|(.., of)| *of == name).map(|(title, ..)| *title)
}

/// The source of a struct or enum.
struct Definition<'a> {
    /// The text of the file that contains the definition. Field types are looked up there first.
    file: &'a str,
    is_enum: bool,
    words: String,
    /// The text between its braces.
    body: &'a str,
}

/// A field of a struct or a variant of an enum.
struct Member<'a> {
    name: &'a str,
    kind: &'a str,
    attributes: String,
    words: String,
}

/// The source files that may define a record or its field types.
struct Sources(Vec<String>);

impl Sources {
    fn read() -> Self {
        let mut sources = Self(Vec::new());
        for directory in ["cli/src", "client/src", "gateway/web/src", "proto/src"] {
            sources.add(&root().join(directory));
        }
        sources
    }

    fn add(&mut self, directory: &Path) {
        let entries = fs::read_dir(directory).unwrap();
        let mut paths: Vec<PathBuf> = entries.map(|entry| entry.unwrap().path()).collect();
        paths.sort();
        for path in paths {
            if path.is_dir() {
                self.add(&path);
            } else if path.extension().is_some_and(|end| end == "rs") {
                self.0.push(fs::read_to_string(path).unwrap());
            }
        }
    }

    /// Finds the definition of `name`, preferring the file `near`.
    fn find<'a>(&'a self, near: &'a str, name: &str) -> Definition<'a> {
        let define = |file: &'a str| {
            ["struct", "enum"].iter().find_map(|word| {
                let (above, below) = file.split_once(&format!("{word} {name} {{\n"))?;
                let (body, _) = below.split_once("\n}\n")?;
                let words = words_above(above);
                Some(Definition { file, is_enum: *word == "enum", words, body })
            })
        };
        let everywhere = self.0.iter().map(String::as_str);
        let found = once(near).chain(everywhere).find_map(define);
        found.unwrap_or_else(|| panic!("{name} is defined nowhere"))
    }

    fn section(&self, page: &mut String, title: &str, prints: &str, name: &str) {
        let record = self.find("", name);
        write!(page, "\n## {}\n\n{}{prints}", heading(title), record.words).unwrap();
        if let Some(other) = section_of(name).filter(|other| *other != title) {
            writeln!(page, " See {}.", link(other)).unwrap();
        } else if record.is_enum {
            page.push_str("\n\n| Value | Description |\n|---|---|\n");
            for value in members(record.body) {
                writeln!(page, "| `{}` | {} |", in_snake_case(value.name), value.words).unwrap();
            }
        } else {
            page.push_str("\n\n| Field | Type | Description |\n|---|---|---|\n");
            self.fields(page, &record, "");
        }
    }

    /// Adds a table row for each field of `record`, and for the fields of nested types that have no section of their
    /// own. `above` is prepended to each field name.
    fn fields(&self, page: &mut String, record: &Definition<'_>, above: &str) {
        for Member { name, kind, attributes, words } in members(record.body) {
            let (kind, may_be_null) = inside(kind, "Option<");
            let (kind, is_list) = inside(kind, "Vec<");
            if attributes.contains("serde(skip)") {
                continue;
            }
            if attributes.contains("serde(flatten)") {
                self.fields(page, &self.find(record.file, kind), above);
                continue;
            }
            let inner = scalar(kind).is_none().then(|| self.find(record.file, kind));
            let json = match &inner {
                Some(inner) if inner.is_enum => "string",
                Some(_) => "object",
                None => scalar(kind).unwrap_or_default(),
            };
            let mut json = if is_list { format!("array of {json}s") } else { json.to_owned() };
            if attributes.contains("skip_serializing_if") {
                json += ", optional";
            } else if may_be_null {
                json += " or `null`";
            }
            let section = section_of(kind);
            if let Some(title) = section {
                json += &format!(", see {}", link(title));
            }
            assert!(!words.is_empty(), "{name} has no documentation");
            writeln!(page, "| `{above}{name}` | {json} | {words} |").unwrap();
            if let Some(inner) = inner.filter(|inner| !inner.is_enum && section.is_none()) {
                let each = if is_list { "[]" } else { "" };
                self.fields(page, &inner, &format!("{above}{name}{each}."));
            }
        }
    }
}

fn members(body: &str) -> Vec<Member<'_>> {
    let (mut members, mut documentation) = (Vec::new(), Vec::new());
    let mut attributes = String::new();
    for line in body.lines().map(str::trim) {
        if line.starts_with("///") {
            documentation.push(line);
        } else if line.starts_with('#') {
            attributes += line;
        } else if let Some(member) = line.strip_suffix(',') {
            let (name, kind) = member.split_once(": ").unwrap_or((member, ""));
            members.push(Member {
                // Strip the visibility.
                name: name.rsplit_once(' ').map_or(name, |(_, name)| name),
                kind,
                attributes: take(&mut attributes),
                words: words(&take(&mut documentation)),
            });
        }
    }
    members
}

/// The first paragraph of a doc comment, for a table cell.
fn words(documentation: &[&str]) -> String {
    let lines = documentation.iter().map(|line| line.trim_start_matches('/').trim());
    let lines: Vec<&str> = lines.take_while(|line| !line.is_empty()).collect();
    lines.join(" ").replace('|', "\\|").replace("`None`", "`null`")
}

/// Returns the doc comment with which the source text `above` ends.
fn words_above(above: &str) -> String {
    let lines = above.lines().rev();
    let lines = lines.skip_while(|line| !line.starts_with("///") && !line.is_empty());
    let mut lines: Vec<&str> = lines.take_while(|line| line.starts_with("///")).collect();
    lines.reverse();
    words(&lines)
}

/// Strips the generic wrapper `around`, such as `Option<`, from the type `kind`. Returns the inner type, and whether
/// the wrapper was present.
fn inside<'a>(kind: &'a str, around: &str) -> (&'a str, bool) {
    let inner = kind.strip_prefix(around).and_then(|rest| rest.strip_suffix('>'));
    (inner.unwrap_or(kind), inner.is_some())
}

/// The JSON type of a primitive Rust type.
fn scalar(kind: &str) -> Option<&'static str> {
    match kind {
        "bool" => Some("boolean"),
        "f64" => Some("number"),
        "String" | "&'static str" | "&'a str" | "Scheme" => Some("string"),
        "BTreeMap<String, String>" | "Value" => Some("object"),
        "u8" | "u16" | "u32" | "u64" | "i64" | "i128" | "usize" => Some("integer"),
        // Newtypes of integers.
        "BlockId" | "Generation" | "NodeId" => scalar("u64"),
        _ => None,
    }
}

/// Converts a variant's name to snake case, as serde does.
fn in_snake_case(name: &str) -> String {
    let mut snake = String::new();
    for letter in name.chars() {
        if letter.is_uppercase() && !snake.is_empty() {
            snake.push('_');
        }
        snake.extend(letter.to_lowercase());
    }
    snake
}
