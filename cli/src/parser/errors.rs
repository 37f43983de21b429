//! Makes errors name the argument or environment variable that caused them.

use std::ffi::{OsStr, OsString};

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command, Error};

/// Rewrites a clap `error` to name the argument or variable that caused it. `root` is the command definition, and
/// `name` the subcommand that was typed.
pub(super) fn clarify(mut error: Error, root: &Command, name: Option<&OsStr>) -> Error {
    // clap can display an argument only after its command is built.
    let mut root = root.clone();
    root.build();
    let command = name.and_then(|name| root.find_subcommand(name)).unwrap_or(&root);
    let culprit = match error.kind() {
        ErrorKind::InvalidValue | ErrorKind::ValueValidation => variable(&error, command),
        ErrorKind::MissingRequiredArgument => missing_target(&error, command),
        _ => None,
    };
    if let Some(word) = error.get(ContextKind::InvalidArg).map(ToString::to_string)
        && error.kind() == ErrorKind::UnknownArgument
        && crate::command::dfs::has_flag(command.get_name(), &word)
    {
        let tip =
            format!("`doldam dfs -{} {word}` takes the flags of `hdfs dfs`", command.get_name());
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    if let Some(culprit) = culprit {
        error.insert(ContextKind::InvalidArg, culprit);
    }
    error
}

/// Makes the error about an unknown option such as `-cmin` name that word, which clap takes for `-c -m -i -n`.
pub(super) fn name_whole_word(mut error: Error, root: &Command, arguments: &[OsString]) -> Error {
    let unknown = |error: &Error| {
        error
            .get(ContextKind::InvalidArg)
            .filter(|_| error.kind() == ErrorKind::UnknownArgument)
            .map(ToString::to_string)
    };
    let Some(short) = unknown(&error).filter(|it| it.starts_with('-') && it.chars().count() == 2)
    else {
        return error;
    };
    let is_culprit = |at: &usize| {
        arguments[*at]
            .to_str()
            .is_some_and(|word| word.starts_with('-') && word.contains(&short[1..]))
            && root
                .clone()
                .try_get_matches_from(&arguments[..=*at])
                .is_err_and(|error| unknown(&error).is_some())
    };
    if let Some(at) = (1..arguments.len()).find(is_culprit).filter(|at| arguments[*at] != *short) {
        error.insert(
            ContextKind::InvalidArg,
            ContextValue::String(arguments[at].to_string_lossy().into_owned()),
        );
        error.remove(ContextKind::Suggested);
    }
    error
}

/// Returns the subcommand's own options that were read from the environment, as pairs of option name and variable name.
pub(super) fn options_from_environment(
    root: &Command,
    matches: &ArgMatches,
) -> Vec<(String, String)> {
    let Some((name, matches)) = matches.subcommand() else { return Vec::new() };
    let options = root.find_subcommand(name).into_iter().flat_map(Command::get_arguments);
    let used = options.filter(|option| !option.is_global_set()).filter_map(|option| {
        let (id, variable) = (option.get_id().as_str(), option.get_env()?);
        (matches.value_source(id)? == ValueSource::EnvVariable)
            .then(|| (id.to_owned(), variable.to_string_lossy().into_owned()))
    });
    used.collect()
}

/// Returns the environment variable that supplied the invalid value, if any. clap would name the flag instead.
fn variable(error: &Error, command: &Command) -> Option<ContextValue> {
    let flag = error.get(ContextKind::InvalidArg)?.to_string();
    let invalid = error.get(ContextKind::InvalidValue)?.to_string();
    let arguments = command.get_arguments().filter(|argument| argument.to_string() == flag);
    let has_value = |variable: &&OsStr| {
        let value = std::env::var(variable);
        value.is_ok_and(|value| value == invalid || value.split(',').any(|item| item == invalid))
    };
    match arguments.filter_map(Arg::get_env).find(has_value) {
        Some(variable) => Some(ContextValue::String(variable.to_string_lossy().into_owned())),
        None => command.get_subcommands().find_map(|command| variable(error, command)),
    }
}

/// Returns the `TARGET` argument of `SOURCE... TARGET` if only one path was given. clap takes that path for the target,
/// and would report the source as missing.
fn missing_target(error: &Error, command: &Command) -> Option<ContextValue> {
    let [sources, target] = command.get_positionals().collect::<Vec<_>>()[..] else { return None };
    let missing = error.get(ContextKind::InvalidArg)?;
    let is_list = sources.get_num_args()?.max_values() > 1;
    (is_list && *missing == ContextValue::Strings(vec![sources.to_string()]))
        .then(|| ContextValue::Strings(vec![target.to_string()]))
}
