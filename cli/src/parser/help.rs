//! `doldam --help`: the commands in groups, since a flat list of them is none a newcomer reads.

use std::collections::BTreeMap;

use clap::{Command, CommandFactory};

use crate::parser::Cli;

/// Commands by what they are for, in the order in which one gets to know them. One that is in none comes last.
const GROUPS: [(&str, &[&str]); 6] = [
    (
        "Get files in and out",
        &["put", "get", "sync", "append", "cat", "text", "head", "tail", "getmerge"],
    ),
    (
        "Look around",
        &["ls", "stat", "find", "du", "count", "df", "checksum", "test", "getfattr", "snapshot"],
    ),
    (
        "Change what is there",
        &[
            "mkdir", "cp", "mv", "rm", "rmdir", "trash", "touch", "truncate", "concat", "setrep",
            "chmod", "chown", "chgrp", "setfattr", "quota", "defaults",
        ],
    ),
    ("Run a cluster", &["local", "namenode", "datanode", "web"]),
    ("Look after a cluster", &["fsck", "admin", "doctor", "explain", "top", "bench"]),
    ("Help and shells", &["help", "completions", "man"]),
];

/// The name of the last group.
const OTHERS: &str = "More";

/// The command line with its commands in groups.
pub(crate) fn command() -> Command {
    let command = Cli::command();
    let commands = grouped(&command);
    command.help_template(format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{commands}Options:\n{{options}}{{after-help}}"
    ))
}

fn grouped(command: &Command) -> String {
    let described = |command: &Command| {
        let about = command.get_about().map(ToString::to_string).unwrap_or_default();
        (command.get_name().to_owned(), about.trim_end_matches('.').to_owned())
    };
    let mut all: BTreeMap<String, String> =
        command.get_subcommands().filter(|command| !command.is_hide_set()).map(described).collect();
    all.insert("help".to_owned(), "Print this, or the help of a command".to_owned());
    let width = all.keys().map(String::len).max().unwrap_or(0);
    let mut text = String::new();
    let mut add = |title: &str, commands: Vec<(String, String)>| {
        if !commands.is_empty() {
            text += &format!("{title}:\n");
        }
        for (name, about) in &commands {
            text += &format!("  {name:width$}  {about}\n");
        }
        if !commands.is_empty() {
            text.push('\n');
        }
    };
    for (title, names) in GROUPS {
        add(title, names.iter().filter_map(|name| all.remove_entry(*name)).collect());
    }
    add(OTHERS, all.into_iter().collect());
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_is_in_exactly_one_group_with_what_it_does() {
        let help = command().render_help().to_string();
        let mut built = Cli::command();
        built.build();
        for command in built.get_subcommands().filter(|command| !command.is_hide_set()) {
            let line = format!("\n  {} ", command.get_name());
            assert_eq!(help.matches(&line).count(), 1, "{}", command.get_name());
        }
        assert!(help.starts_with("Doldam, a distributed file system"), "{help}");
        for part in ["\nUsage: doldam", "\nLook around:\n  ls ", "--namenode", "\nExit codes:"] {
            assert!(help.contains(part), "{part:?} is not in\n{help}");
        }
    }
}
