//! `find`: recursively lists the files and directories that pass all given tests.

use std::str::FromStr;

use clap::ValueEnum;
use doldam_client::{Client, FileStatus, Permissions};
use doldam_proto::path::FsPath;
use doldam_runtime::config::ByteSize;
use futures::TryStreamExt;

use crate::args::parse_remote;
use crate::error::{CommandError, CommandResult};
use crate::output::entry::EntryRecord;
use crate::session::Session;
use crate::tree::expansion::expand;
use crate::tree::glob::name_matcher;
use crate::tree::glob::name_pattern::NamePattern;
use crate::tree::remote_tree::{RemoteEntry, RemoteWalk};
use crate::tree::sources::Outcomes;

const MINUTE_MS: u64 = 60_000;
const DAY_MS: u64 = 86_400_000;

/// Find files and directories that match all given tests.
///
/// Tests can also be written with a single dash, as in other `find` programs.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  doldam find /logs -name '*.gz'
  doldam find / -type f -size +1GiB
  doldam find / -path '*/2026/*' -iname '*.JPG'
  doldam find / -user ann -perm /022            writable by the group or others
  doldam find /scratch -mtime +30 -type f --json | jq -r .path")]
pub(crate) struct FindArgs {
    /// Starting points: directories, files or patterns in the cluster.
    #[arg(default_value = "/", value_name = "PATH", value_parser = parse_start)]
    pub(crate) paths: Vec<String>,

    /// Match the name against this pattern, which may use `*`, `?`, `[a-z]` and `{a,b}`.
    #[arg(long, value_name = "PATTERN")]
    name: Option<String>,

    /// Match like --name, ignoring case.
    #[arg(long, value_name = "PATTERN")]
    iname: Option<String>,

    /// Match the full path against this pattern; `*` and `?` also match slashes.
    #[arg(long = "path", value_name = "PATTERN")]
    whole_path: Option<String>,

    /// Match files (f), directories (d) or symbolic links (l).
    #[arg(long = "type", value_name = "TYPE")]
    kind: Option<Kind>,

    /// Match files of exactly SIZE, larger (+SIZE) or smaller (-SIZE), such as +10MiB.
    #[arg(long, value_name = "[+-]SIZE", allow_hyphen_values = true)]
    size: Vec<Bound<Size>>,

    /// Match entries modified exactly DAYS whole days ago, earlier (+DAYS) or later (-DAYS).
    #[arg(long, value_name = "[+-]DAYS", allow_hyphen_values = true)]
    mtime: Vec<Bound<Age>>,

    /// Match entries modified more than (+MINUTES) or less than (-MINUTES) so long ago, or in that minute.
    #[arg(long, value_name = "[+-]MINUTES", allow_hyphen_values = true)]
    mmin: Vec<Bound<Age>>,

    /// Match entries modified later than this entry in the cluster.
    #[arg(long, value_name = "PATH", value_parser = parse_remote)]
    pub(crate) newer: Option<String>,

    /// Match empty directories, and empty files that are not being written.
    #[arg(long)]
    empty: bool,

    /// Match entries owned by this user; `-user` is an alias.
    #[arg(long, value_name = "NAME")]
    owner: Option<String>,

    /// Match entries that belong to this group.
    #[arg(long, value_name = "NAME")]
    group: Option<String>,

    /// Match entries with exactly these octal permission bits, all of them (-BITS) or any of them (/BITS).
    #[arg(long, value_name = "[-/]BITS", allow_hyphen_values = true)]
    perm: Option<Perm>,

    /// Descend at most this many levels below PATH.
    #[arg(long, value_name = "LEVELS")]
    maxdepth: Option<usize>,

    /// Accepted for compatibility: matches are always printed.
    #[arg(long = "print", hide = true)]
    _print: bool,

    /// Match only entries that are at least this many levels below PATH.
    #[arg(long, value_name = "LEVELS", default_value_t = 0)]
    mindepth: usize,

    /// End each path with NUL instead of a line break, for `xargs -0`.
    #[arg(long)]
    print0: bool,

    /// Accepted for compatibility: all tests must match.
    #[arg(long = "and", short = 'a', hide = true, action = clap::ArgAction::Count)]
    _and: u8,
}

/// Refuses the operators of other `find` programs. If `!` were a path, the opposite entries would be printed.
fn parse_start(text: &str) -> Result<String, String> {
    if matches!(text, "!" | "(" | ")") {
        return Err(format!("this operator is not supported; for a path, write ./{text}"));
    }
    parse_remote(text)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Kind {
    /// A file.
    F,
    /// A directory.
    D,
    /// A symbolic link.
    L,
}

impl Kind {
    fn of(status: &FileStatus) -> Self {
        match (status.is_dir(), status.is_link()) {
            (true, _) => Self::D,
            (false, true) => Self::L,
            (false, false) => Self::F,
        }
    }
}

/// A numeric comparison, written as `N` (exactly), `+N` (more) or `-N` (less).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Bound<T> {
    Exactly(T),
    More(T),
    Less(T),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Size(u64);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Age(u64);

impl FromStr for Size {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        text.trim_end_matches('c')
            .parse::<ByteSize>()
            .map(|size| Self(size.0))
            .map_err(|error| error.to_string())
    }
}

impl FromStr for Age {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        text.parse::<u32>()
            .map(|count| Self(count.into()))
            .map_err(|_| format!("{text:?} is not a whole number"))
    }
}

/// The `--perm` test: an entry must have exactly, all, or any of these permission bits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Perm {
    Exactly(u32),
    All(u32),
    Any(u32),
}

impl FromStr for Perm {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let bits = |text| {
            let bits = u32::from_str_radix(text, 8).ok().and_then(Permissions::new);
            bits.map(Permissions::bits).ok_or_else(|| {
                format!("invalid permissions {text:?}: expected an octal number from 0 to 1777")
            })
        };
        if let Some(all) = text.strip_prefix('-') {
            bits(all).map(Self::All)
        } else if let Some(any) = text.strip_prefix('/') {
            bits(any).map(Self::Any)
        } else {
            bits(text).map(Self::Exactly)
        }
    }
}

impl Perm {
    fn holds(self, found: Permissions) -> bool {
        match self {
            Self::Exactly(bits) => found.bits() == bits,
            Self::All(bits) => found.bits() & bits == bits,
            Self::Any(bits) => bits == 0 || found.bits() & bits != 0,
        }
    }
}

impl<T: FromStr<Err = String>> FromStr for Bound<T> {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if let Some(more) = text.strip_prefix('+') {
            more.parse().map(Self::More)
        } else if let Some(less) = text.strip_prefix('-') {
            less.parse().map(Self::Less)
        } else {
            text.parse().map(Self::Exactly)
        }
    }
}

impl<T> Bound<T> {
    fn holds(&self, value: u64, number: impl Fn(&T) -> u64) -> bool {
        match self {
            Self::Exactly(bound) => value == number(bound),
            Self::More(bound) => value > number(bound),
            Self::Less(bound) => value < number(bound),
        }
    }
}

/// Runs `find`.
///
/// # Errors
/// Fails if a pattern is malformed, the cluster is unreachable, or standard output cannot be written.
pub(crate) async fn run(session: &mut Session, args: FindArgs) -> CommandResult {
    let mut tests = Tests {
        mmin: args.mmin,
        after_ms: None,
        name: args.name.as_deref().map(name_matcher).transpose()?,
        iname: args.iname.map(|name| name_matcher(&name.to_lowercase())).transpose()?,
        whole_path: args.whole_path.as_deref().map(name_matcher).transpose()?,
        kind: args.kind,
        size: args.size,
        mtime: args.mtime,
        owner: args.owner,
        group: args.group,
        perm: args.perm,
        now_ms: session.seams.clock.wall_ms(),
    };
    let client = session.connect().await?;
    if let Some(path) = &args.newer {
        tests.after_ms =
            Some(client.stat(path).await.map_err(CommandError::cluster("stat", path))?.modified_ms);
    }
    let mut outcomes = Outcomes::default();
    let mut found = expand(&client, "search", &args.paths);
    while let Some(entry) = outcomes.next(session, &mut found).await {
        let levels = args.maxdepth.unwrap_or(usize::MAX);
        let mut walk = RemoteWalk::new(&client, entry).levels_max(levels);
        while let Some(found) = walk.next().await {
            if let Some((RemoteEntry { path, status }, level)) = outcomes.take(session, found)?
                && level >= args.mindepth
                && tests.hold(&path, &status)
                && (!args.empty
                    || outcomes.take(session, is_empty(&client, &path, &status).await)?
                        == Some(true))
            {
                if args.print0 && !session.output.is_json() {
                    session.output.bytes(format!("{path}\0").as_bytes())?;
                } else {
                    session.output.record(&EntryRecord::new(&path, &status))?;
                }
            }
        }
    }
    Ok(outcomes.exit_code())
}

async fn is_empty(
    client: &Client,
    path: &FsPath,
    status: &FileStatus,
) -> Result<bool, CommandError> {
    if !status.is_dir() {
        return Ok(status.length == 0 && !status.being_written);
    }
    Ok(client.list(path).try_next().await.map_err(CommandError::cluster("list", path))?.is_none())
}

/// The tests that an entry must pass to be printed.
struct Tests {
    name: Option<NamePattern>,
    /// The `--iname` pattern, converted to lower case.
    iname: Option<NamePattern>,
    whole_path: Option<NamePattern>,
    kind: Option<Kind>,
    size: Vec<Bound<Size>>,
    mtime: Vec<Bound<Age>>,
    owner: Option<String>,
    group: Option<String>,
    perm: Option<Perm>,
    mmin: Vec<Bound<Age>>,
    after_ms: Option<u64>,
    now_ms: u64,
}

impl Tests {
    fn hold(&self, path: &FsPath, status: &FileStatus) -> bool {
        let name = path.name().unwrap_or("/");
        let age_ms = self.now_ms.saturating_sub(status.modified_ms);
        let age_days = age_ms / DAY_MS;
        // Unlike -mtime, GNU's -mmin compares exact times.
        let is_of_age = |bound: &Bound<Age>| match bound {
            Bound::Exactly(minutes) => age_ms / MINUTE_MS + 1 == minutes.0,
            Bound::More(_) | Bound::Less(_) => bound.holds(age_ms, |minutes| minutes.0 * MINUTE_MS),
        };
        self.name.as_ref().is_none_or(|matcher| matcher.matches(name))
            && self.iname.as_ref().is_none_or(|matcher| matcher.matches(&name.to_lowercase()))
            && self.whole_path.as_ref().is_none_or(|matcher| matcher.matches(path.as_str()))
            && self.kind.is_none_or(|kind| kind == Kind::of(status))
            && self
                .size
                .iter()
                .all(|bound| !status.is_dir() && bound.holds(status.length, |size| size.0))
            && self.mtime.iter().all(|bound| bound.holds(age_days, |days| days.0))
            && self.mmin.iter().all(is_of_age)
            && self.after_ms.is_none_or(|after| status.modified_ms > after)
            && self.owner.as_ref().is_none_or(|owner| *owner == status.owner)
            && self.group.as_ref().is_none_or(|group| *group == status.group)
            && self.perm.is_none_or(|perm| perm.holds(status.permissions))
    }
}

#[cfg(test)]
mod tests {
    use doldam_client::{DirectoryPolicy, FileKind, InodeId};

    use super::*;

    fn status(kind: FileKind, length: u64, age_days: u64) -> FileStatus {
        FileStatus {
            path: String::new(),
            inode: InodeId(2),
            kind,
            length,
            replication: 3,
            block_bytes: 1 << 20,
            modified_ms: 100 * DAY_MS - age_days * DAY_MS,
            created_ms: 0,
            digest: None,
            durability: None,
            being_written: false,
            owner: "ann".to_owned(),
            group: "analysts".to_owned(),
            permissions: Permissions::FILE,
            accessed_ms: 0,
            below: None,
            policy: DirectoryPolicy::default(),
            changed_below: None,
            link_target: None,
            first_inode: None,
        }
    }

    fn holds(tests: &Tests, path: &str, status: &FileStatus) -> bool {
        tests.hold(&FsPath::parse(path).unwrap(), status)
    }

    fn no_tests() -> Tests {
        Tests {
            name: None,
            iname: None,
            whole_path: None,
            kind: None,
            size: Vec::new(),
            mtime: Vec::new(),
            mmin: Vec::new(),
            after_ms: None,
            owner: None,
            group: None,
            perm: None,
            now_ms: 100 * DAY_MS,
        }
    }

    #[test]
    fn both_sides_of_each_bound() {
        let file = |length, age| status(FileKind::File, length, age);
        for (bound, length, expected) in [
            ("+10", 10, false),
            ("+10", 11, true),
            ("-10", 10, false),
            ("-10", 9, true),
            ("1KiB", 1024, true),
            ("1KiB", 1023, false),
        ] {
            let tests = Tests { size: vec![bound.parse().unwrap()], ..no_tests() };
            assert_eq!(holds(&tests, "/a", &file(length, 0)), expected, "{bound} {length}");
        }
        for (bound, age, expected) in
            [("+7", 7, false), ("+7", 8, true), ("-7", 7, false), ("-7", 6, true), ("7", 7, true)]
        {
            let tests = Tests { mtime: vec![bound.parse().unwrap()], ..no_tests() };
            assert_eq!(holds(&tests, "/a", &file(0, age)), expected, "{bound} {age}");
        }
    }

    #[test]
    fn all_tests_must_hold() {
        let tests =
            Tests { name: Some(name_matcher("*.gz").unwrap()), kind: Some(Kind::F), ..no_tests() };
        assert!(holds(&tests, "/a/b.gz", &status(FileKind::File, 0, 0)));
        assert!(!holds(&tests, "/a/b.gz", &status(FileKind::Directory, 0, 0)));
        assert!(!holds(&tests, "/a.gz/b", &status(FileKind::File, 0, 0)));
        let sized = Tests { size: vec!["0".parse().unwrap()], ..no_tests() };
        assert!(
            !holds(&sized, "/a", &status(FileKind::Directory, 0, 0)),
            "a directory has no size"
        );
    }

    #[test]
    fn permission_owner_and_group_tests_match_a_file() {
        let file = status(FileKind::File, 0, 0); // Owner ann, group analysts, mode 0644.
        for (perm, expected) in [
            ("644", true),
            ("640", false),
            ("-440", true),
            ("-022", false),
            ("/022", false),
            ("/042", true),
        ] {
            let tests = Tests { perm: Some(perm.parse().unwrap()), ..no_tests() };
            assert_eq!(holds(&tests, "/a", &file), expected, "{perm}");
        }
        for (name, expected) in [("ann", true), ("analysts", false)] {
            let owner = Tests { owner: Some(name.to_owned()), ..no_tests() };
            let group = Tests { group: Some(name.to_owned()), ..no_tests() };
            assert_eq!(holds(&owner, "/a", &file), expected);
            assert_eq!(holds(&group, "/a", &file), !expected);
        }
    }

    #[test]
    fn invalid_size_and_age_bounds_are_refused() {
        for text in ["x", "+", "-", "+1.5X", ""] {
            assert!(text.parse::<Bound<Size>>().is_err(), "{text:?}");
            assert!(text.parse::<Bound<Age>>().is_err(), "{text:?}");
        }
    }
}
