//! What the Tab key shows: commands, options, local paths, and paths in the cluster.
//!
//! The shell calls this binary for each word ([`clap_complete::CompleteEnv`]); what `doldam completions` prints only
//! registers that. The cluster is asked for one directory. Whatever goes wrong, nothing is shown and nothing is said.

use std::ffi::{OsStr, OsString};
use std::time::Duration;

use clap::{Arg, Command};
use clap_complete::engine::{
    ArgValueCompleter, CompletionCandidate, PathCompleter, ValueCompleter,
};
use clap_complete::env::CompleteEnv;
use doldam_client::{Client, ClientConfig, ClientError, is_partial};
use futures::StreamExt;

use crate::args::{parse_address, parse_duration};
use crate::config::{ConfigFile, NAMENODE_DEFAULT};
use crate::parser::help;

/// How long the cluster may take if nobody says: longer, and one would have typed the path.
const TIMEOUT: Duration = Duration::from_millis(1500);
/// Who says otherwise, for clusters that are far away.
const TIMEOUT_VARIABLE: &str = "DOLDAM_COMPLETE_TIMEOUT";
/// More are of no help.
const CANDIDATES_MAX: usize = 500;

/// Answers the shell and leaves, if that is why this process was started.
pub(crate) fn complete_if_asked() {
    let words = std::env::args_os().enumerate();
    let words = words.map(|(place, word)| if place == 0 { word } else { unquoted(word) });
    let folder = std::env::current_dir().ok();
    let asked = CompleteEnv::with_factory(command).bin("doldam");
    let answered = asked.try_complete(words, folder.as_deref());
    if answered.unwrap_or_else(|error| error.exit()) {
        std::process::exit(0);
    }
}

/// A word as a command would get it: shells hand it over as it was typed. A quote that is not closed belongs to the
/// name, since bash leaves out the one that a word begins with.
fn unquoted(word: OsString) -> OsString {
    let Some(text) = word.to_str() else { return word };
    let (mut plain, mut open, mut letters) = (String::new(), None, text.chars());
    while let Some(letter) = letters.next() {
        match (letter, open) {
            ('\\', _) => plain.extend(letters.next()),
            ('"' | '\'', None) => open = Some((letter, plain.len())),
            (_, Some((quote, _))) if quote == letter => open = None,
            _ => plain.push(letter),
        }
    }
    if let Some((quote, place)) = open {
        plain.insert(place, quote);
    }
    plain.into()
}

/// The command line, with somebody to ask for each path.
fn command() -> Command {
    help::command().mut_subcommands(with_paths)
}

fn with_paths(command: Command) -> Command {
    let command = command.mut_subcommands(with_paths);
    if command.get_name() == "sync" {
        return with_marked_paths(command);
    }
    let is_copy = matches!(command.get_name(), "cp" | "mv" | "concat");
    command.mut_args(|argument| {
        let name = argument.get_value_names().and_then(<[_]>::first).map(ToString::to_string);
        let name = name.unwrap_or_default();
        if !argument.is_positional() {
            argument
        } else if name == "LOCAL" || name == "REMOTE" {
            // Of several paths in a row the parser of words cannot tell which is the last.
            argument.add(ArgValueCompleter::new(Either { local_first: name == "LOCAL" }))
        } else if is_copy || name == "PATH" || name == "DIR" {
            argument.add(ArgValueCompleter::new(remote_paths))
        } else {
            argument
        }
    })
}

/// For `sync`, which has the paths in the cluster marked by a colon.
fn with_marked_paths(command: Command) -> Command {
    let asked = |argument: Arg| argument.add(ArgValueCompleter::new(marked_paths));
    let command = command
        .mut_args(|argument| if argument.is_positional() { asked(argument) } else { argument });
    // To bash a colon is a word of its own: there are more words than arguments.
    command.arg(asked(Arg::new("more").num_args(1..)))
}

fn marked_paths(current: &OsStr) -> Vec<CompletionCandidate> {
    if let Some(path) = current.to_str().and_then(|text| text.strip_prefix(':')) {
        let found = remote_paths(OsStr::new(path)).into_iter();
        return found.map(|candidate| candidate.add_prefix(":")).collect();
    }
    if std::env::args().nth_back(1).is_some_and(|before| before == ":") {
        return remote_paths(current);
    }
    PathCompleter::any().complete(current)
}

/// For `put` and `get`: the first word is on one side, the others may be on either.
struct Either {
    local_first: bool,
}

impl ValueCompleter for Either {
    fn complete(&self, current: &OsStr) -> Vec<CompletionCandidate> {
        let is_first = is_first_path(std::env::args());
        let mut found = Vec::new();
        if self.local_first || !is_first {
            found.extend(PathCompleter::any().complete(current));
        }
        if !self.local_first || !is_first {
            found.extend(remote_paths(current));
        }
        found
    }
}

/// Whether the last word is the first path of its command, for all that can be told without knowing the options: the
/// shell calls with `-- doldam put WORD...`.
fn is_first_path(arguments: impl Iterator<Item = String>) -> bool {
    let words = arguments.skip_while(|word| word != "--").skip(1);
    words.filter(|word| word.is_empty() || !word.starts_with('-')).count() <= 3
}

/// The entries of the cluster that `current` may become.
fn remote_paths(current: &OsStr) -> Vec<CompletionCandidate> {
    let Some(current) = current.to_str().filter(|text| text.is_empty() || text.starts_with('/'))
    else {
        return Vec::new();
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let Ok(runtime) = runtime else { return Vec::new() };
    let timeout = parse_timeout(std::env::var(TIMEOUT_VARIABLE).ok().as_deref());
    let listing = async { tokio::time::timeout(timeout, list(current, timeout)).await };
    let found = runtime.block_on(listing);
    runtime.shutdown_background();
    let found = found.unwrap_or(Ok(Vec::new())).unwrap_or_default();
    found.into_iter().map(CompletionCandidate::new).collect()
}

/// How long the cluster may take, given what the environment says; what cannot be read counts as nothing.
fn parse_timeout(set: Option<&str>) -> Duration {
    set.and_then(|text| parse_duration(text).ok()).unwrap_or(TIMEOUT)
}

async fn list(current: &str, timeout: Duration) -> Result<Vec<String>, ClientError> {
    let (folder, start) = current.rsplit_once('/').unwrap_or_default();
    let config = ClientConfig { connect_timeout: timeout, ..ClientConfig::default() };
    let client = Client::builder().namenodes(namenodes()).config(config).connect().await?;
    let mut entries = client.list(if folder.is_empty() { "/" } else { folder });
    let mut found = Vec::new();
    while let Some(entry) = entries.next().await {
        let entry = entry?;
        if !entry.path.starts_with(start) || is_partial(&entry.path) {
            continue;
        }
        let slash = if entry.is_dir() { "/" } else { "" };
        found.push(format!("{folder}/{}{slash}", entry.path));
        if found.len() == CANDIDATES_MAX {
            break;
        }
    }
    Ok(found)
}

/// Where the cluster is: as typed so far, else as the environment or the configuration file says.
fn namenodes() -> Vec<String> {
    let words: Vec<String> = std::env::args().collect();
    let typed = words.iter().enumerate().find_map(|(index, word)| match word.as_str() {
        "--namenode" => words.get(index + 1).cloned(),
        word => word.strip_prefix("--namenode=").map(ToOwned::to_owned),
    });
    let named = typed.or_else(|| std::env::var("DOLDAM_NAMENODE").ok());
    let named =
        named.map(|text| text.split(',').filter_map(|one| parse_address(one).ok()).collect());
    let named: Vec<String> = named.unwrap_or_default();
    if !named.is_empty() {
        return named;
    }
    let file = std::env::var_os("DOLDAM_CONFIG").map(std::path::PathBuf::from);
    let configured = ConfigFile::load(file.as_deref()).map(|file| file.client.namenodes);
    match configured {
        Ok(namenodes) if !namenodes.is_empty() => namenodes,
        _ => vec![NAMENODE_DEFAULT.to_owned()],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_that_is_far_away_may_be_given_more_time() {
        assert_eq!(parse_timeout(Some("5s")), Duration::from_secs(5));
        for none in [None, Some(""), Some("long"), Some("0s")] {
            assert_eq!(parse_timeout(none), TIMEOUT, "{none:?}");
        }
    }

    #[test]
    fn the_first_path_is_told_from_those_behind_it() {
        let is_first = |line: &str| is_first_path(line.split(' ').map(ToOwned::to_owned));
        assert!(is_first("doldam -- doldam put "));
        assert!(is_first("doldam -- doldam put -f /h"));
        assert!(!is_first("doldam -- doldam put a /h"));
        assert!(!is_first("doldam -- doldam put a "));
    }

    #[test]
    fn words_are_taken_as_they_are_meant() {
        let plain = |word: &str| unquoted(word.into()).into_string().unwrap();
        assert_eq!(plain(r"/My\ Documents/\\"), r"/My Documents/\");
        assert_eq!(plain(r#""/My Documents/"'to'"#), "/My Documents/to");
        assert_eq!(plain(r#"/Ann's "last" words"#), r#"/Ann's "last" words"#);
        assert_eq!(plain(r"--user=a\"), "--user=a");
    }
}
