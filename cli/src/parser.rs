//! Parses the command line into the global options and one [`Command`].

pub(crate) mod completion;
pub(crate) mod help;

use std::cell::LazyCell;
use std::ffi::OsString;

use clap::{CommandFactory, FromArgMatches, Parser};

use crate::args::GlobalArgs;
use crate::command::Command;
use crate::error::ErrorRecord;
use crate::exit_code::EXIT_CODES_HELP;

/// Doldam, a distributed file system: upload, download and manage files, and run the servers.
///
/// Data is checksummed end to end: what `get` writes is verified against what `put` read. Results go to standard
/// output; progress and errors go to standard error.
#[derive(Debug, Parser)]
#[command(name = "doldam", version, after_help = EXIT_CODES_HELP, max_term_width = 100)]
#[command(subcommand_required = true, arg_required_else_help = true)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) global: GlobalArgs,

    #[command(subcommand)]
    pub(crate) command: Command,
}

impl Cli {
    /// Reads the process's command line; prints help or what is wrong with it and leaves.
    pub(crate) fn from_command_line() -> Self {
        let arguments: Vec<OsString> = std::env::args_os().collect();
        let wants_json = arguments.iter().any(|argument| argument == "--json");
        Self::from_arguments(spell_out(arguments)).unwrap_or_else(|error| {
            if wants_json && error.use_stderr() {
                eprintln!("{}", ErrorRecord::of_arguments(&error.render().to_string()));
                std::process::exit(error.exit_code());
            }
            error.exit()
        })
    }

    fn from_arguments(arguments: Vec<OsString>) -> Result<Self, clap::Error> {
        Self::from_arg_matches(&help::command().try_get_matches_from(arguments)?)
    }
}

/// What other tools of the same name call by one dash, as the parser wants it: `-skipTrash` is `--skipTrash`.
pub(crate) fn spell_out(mut arguments: Vec<OsString>) -> Vec<OsString> {
    let Some(at) = subcommand_position(&arguments) else { return arguments };
    let name = arguments[at].clone();
    // Made only when it is asked: few lines have such a word.
    let commands = LazyCell::new(Cli::command);
    let is_option =
        |word: &str| commands.find_subcommand(&name).is_some_and(|command| has_long(command, word));
    for argument in arguments[at + 1..].iter_mut().take_while(|argument| *argument != "--") {
        let Some(word) = argument.to_str().and_then(|text| text.strip_prefix('-')) else {
            continue;
        };
        let long = match (name.to_str(), word) {
            // `--user` says who asks, and `-v` says more.
            (Some("find"), "user") => "owner",
            (Some("setfattr"), "v") => "value",
            _ if word.len() > 1 && !word.starts_with('-') && is_option(word) => word,
            _ => continue,
        };
        *argument = OsString::from(format!("--{long}"));
    }
    arguments
}

/// Whether `command` has the option `--word`, and `-word` is not one letter after another.
fn has_long(command: &clap::Command, word: &str) -> bool {
    let is_long = |option: &clap::Arg| {
        let is_alias = option.get_all_aliases().is_some_and(|aliases| aliases.contains(&word));
        is_alias || option.get_long() == Some(word)
    };
    let is_short =
        |letter| command.get_arguments().any(|option| option.get_short() == Some(letter));
    command.get_arguments().any(is_long) && !word.chars().all(is_short)
}

/// The first argument that is neither an option nor an option's value.
fn subcommand_position(arguments: &[OsString]) -> Option<usize> {
    let mut is_value = false;
    for (index, argument) in arguments.iter().enumerate().skip(1) {
        let text = argument.to_string_lossy();
        if !is_value && !text.starts_with('-') {
            return Some(index);
        }
        let takes_value = [
            "--namenode",
            "--user",
            "--umask",
            "--config",
            "--color",
            "--timeout",
            "--hedge",
            "--client-host",
            "--client-rack",
            "--min-replication",
            "--threads",
            "--otlp",
        ];
        is_value = !is_value && takes_value.contains(&&*text);
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spelled(line: &str) -> String {
        let arguments = line.split(' ').map(OsString::from).collect();
        spell_out(arguments).join(std::ffi::OsStr::new(" ")).into_string().unwrap()
    }

    #[test]
    fn the_command_line_is_well_formed() {
        Cli::command().debug_assert();
    }

    #[test]
    fn only_known_words_take_single_dashes() {
        assert_eq!(spelled("doldam find / -name a -type f"), "doldam find / --name a --type f");
        assert_eq!(
            spelled("doldam --namenode find find -size +1M -- -name"),
            "doldam --namenode find find --size +1M -- -name"
        );
        assert_eq!(spelled("doldam ls -name"), "doldam ls -name");
        assert_eq!(spelled("doldam --user a find -user b"), "doldam --user a find --owner b");
        assert_eq!(
            spelled("doldam -v setfattr -n user.a -v 1 /a"),
            "doldam -v setfattr -n user.a --value 1 /a"
        );
        assert_eq!(spelled("doldam getmerge -nl /a b"), "doldam getmerge --nl /a b");
        assert_eq!(spelled("doldam rm -rf -skipTrash /a"), "doldam rm -rf --skipTrash /a");
        assert_eq!(spelled("doldam find / -frobnicate"), "doldam find / -frobnicate");
        assert_eq!(spelled("doldam -q find -name x"), "doldam -q find --name x");
        assert_eq!(spelled("doldam"), "doldam");
    }

    #[test]
    fn the_command_lines_of_other_tools_users_expect_are_accepted() {
        for line in [
            "doldam local --dir d --datanodes 3 --listen 127.0.0.1:8020",
            "doldam namenode --dir d --listen a:1 --http a:2",
            "doldam datanode --dir d --dir e --listen a:1 --namenode b:2 --rack /r1 --http a:3",
            "doldam --namenode a:1,b:2 put --parallel 4 --replication 2 x y /z",
            "doldam put --block-size 1MiB --durability one --overwrite - /z",
            "doldam get /a /b .",
            "doldam append x - /a",
            "doldam truncate 64KiB /a",
            "doldam --hedge 20ms..200ms cat /a",
            "doldam get --hedge off --client-rack /r1 --client-host a,b /a .",
            "doldam ls -l -R -h / --json",
            "doldam rm -r -f /a",
            "doldam find / --name *.gz --size +1M --mtime -7",
            "doldam test -e /a",
            "doldam setrep -w 2 /a",
            "doldam chmod -R u+rwX,go-w /a /b",
            "doldam chown -R ann:staff /a",
            "doldam chgrp staff /a",
            "doldam find / --owner ann --perm -022",
            "doldam bench io --size 1GiB --runs 3",
            "doldam bench meta --clients 32",
            "doldam bench faults --size 1GiB --runs 1 --dead-after 5s",
        ] {
            Cli::try_parse_from(line.split(' ')).unwrap_or_else(|error| panic!("{line}: {error}"));
        }
    }

    #[test]
    fn bad_values_are_refused_with_the_rule() {
        for (line, reason) in [
            ("doldam put --replication 0 a /a", "0 is not in 1..=16"),
            ("doldam put --block-size 100000 a /a", "power of two"),
            ("doldam put --block-size 32KiB a /a", "power of two from 64KiB to 1GiB"),
            ("doldam put --durability some a /a", "possible values: all, one, memory"),
            ("doldam --namenode nowhere ls", "HOST:PORT"),
            ("doldam --namenode :1 ls", "HOST:PORT"),
            ("doldam --namenode a:99999 ls", "is no port"),
            ("doldam --timeout 0s ls", "longer than 0"),
            ("doldam --user a:b ls", "without `:` and `,`"),
            ("doldam get --hedge 1s /a .", "50ms..400ms"),
            ("doldam test /a", "required"),
            ("doldam truncate 1parsec /a", "parsec"),
            ("doldam append /a", "required"),
            ("doldam mkdir relative", "starts with `/`"),
            ("doldam get /a/../b .", "`.` and `..` are not resolved"),
        ] {
            let refusal = Cli::try_parse_from(line.split(' ')).unwrap_err().to_string();
            assert!(refusal.contains(reason), "{line}: {refusal}");
        }
    }

    #[test]
    fn every_subcommand_has_an_example() {
        fn check(command: &clap::Command, path: &str) {
            let path = format!("{path} {}", command.get_name());
            let leaf = command.get_subcommands().next().is_none();
            let help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
            assert!(!leaf || help.contains("doldam "), "{path} has no example");
            command.get_subcommands().filter(|c| c.get_name() != "help").for_each(|subcommand| {
                check(subcommand, &path);
            });
        }
        check(&Cli::command(), "");
    }

    /// The commands in the second column of the tables of docs/switching.md, as typed.
    fn commands_for_switchers(table: &str) -> Vec<&str> {
        let rows = table.lines().filter_map(|line| line.strip_prefix("| `")?.split(" | ").nth(1));
        let spans = rows.flat_map(|cell| cell.split('`').skip(1).step_by(2));
        spans
            .flat_map(|span| span.split(" && "))
            .filter(|span| span.starts_with("doldam "))
            .collect()
    }

    #[test]
    fn every_command_of_the_table_for_switchers_is_understood() {
        let path = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/switching.md");
        let table = std::fs::read_to_string(path).unwrap();
        let commands = commands_for_switchers(&table);
        assert!(commands.len() > 40, "{commands:?}");
        for line in commands {
            // Quotes hold what a shell would take apart.
            let words = line.split('\'').enumerate().flat_map(|(index, part)| {
                let parts = if index % 2 == 1 { vec![part] } else { part.split(' ').collect() };
                parts.into_iter().filter(|word| !word.is_empty()).map(OsString::from)
            });
            if let Err(error) = Cli::from_arguments(spell_out(words.collect())) {
                let is_help = error.kind() == clap::error::ErrorKind::DisplayHelp;
                assert!(is_help, "{line}: {error}");
            }
        }
        let verbs = "appendToFile cat checksum chgrp chmod chown concat copyFromLocal copyToLocal count cp \
                     createSnapshot deleteSnapshot df du dus expunge find get getfacl getfattr getmerge head help \
                     ls lsr mkdir moveFromLocal moveToLocal mv put renameSnapshot rm rmdir rmr setfacl setfattr \
                     setrep stat tail test text touch touchz truncate usage";
        for verb in verbs.split_whitespace() {
            assert!(table.contains(&format!("\n| `-{verb}` |")), "{verb} is not in the table");
        }
    }
}

#[cfg(test)]
mod help_examples_test;
#[cfg(test)]
pub(crate) mod reference;
