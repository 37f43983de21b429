//! The operands of `get`: `REMOTE... [LOCAL]`.
//!
//! clap cannot declare an optional argument after a list, so one list is declared and split here.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::error::ErrorKind;
use clap::{Arg, ArgAction, ArgMatches, Args, Command, Error, FromArgMatches, value_parser};

use crate::args::{local_path, parse_remote};

const ID: &str = "paths";
const HELP: &str = "Files, directories or patterns in the cluster. The last of two or more paths is LOCAL: an \
                    existing directory, the path of the new file or directory, or `-` for standard output. \
                    LOCAL defaults to the current directory";

/// The sources and the destination of a download.
#[derive(Debug)]
pub(crate) struct Operands {
    /// Paths or patterns in the cluster; never empty.
    pub(crate) sources: Vec<String>,
    /// The local destination, or `-`.
    pub(crate) target: PathBuf,
}

impl Args for Operands {
    fn augment_args(command: Command) -> Command {
        let paths = Arg::new(ID).value_name("REMOTE").help(HELP).required(true).num_args(1..);
        command.arg(paths.action(ArgAction::Append).value_parser(value_parser!(OsString)))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for Operands {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, Error> {
        let mut paths: Vec<&OsString> = matches.get_many(ID).into_iter().flatten().collect();
        let target = match paths[..] {
            [_, .., last] => {
                paths.pop();
                parse_target(last).map_err(|why| invalid("[LOCAL]", last, &why))?
            }
            _ => PathBuf::from("."),
        };
        let sources = paths.into_iter().map(|path| {
            let text = path.to_str().ok_or_else(|| "the path is not valid UTF-8".to_owned());
            text.and_then(parse_remote).map_err(|why| invalid("<REMOTE>...", path, &why))
        });
        Ok(Self { sources: sources.collect::<Result<_, _>>()?, target })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

fn parse_target(path: &OsString) -> Result<PathBuf, String> {
    if path.is_empty() {
        return Err("the path is empty; check for an unset shell variable".to_owned());
    }
    local_path::file(path.into())
}

fn invalid(name: &str, value: &OsString, why: &str) -> Error {
    let value = value.to_string_lossy();
    let message = format!(
        "invalid value '{}' for '{name}': {why}\n\nFor more information, try '--help'.\n",
        value.escape_debug()
    );
    Error::raw(ErrorKind::ValueValidation, message)
}
