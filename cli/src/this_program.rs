//! Runs this program again, with another user or environment.

use std::os::unix::process::CommandExt;
use std::process::Command;
use std::{env, io};

/// Returns a command that runs this binary with the name and the arguments of this process.
///
/// # Errors
/// Fails if the path of the binary is unknown.
pub(crate) fn command() -> io::Result<Command> {
    let mut command = Command::new(env::current_exe()?);
    let mut arguments = env::args_os();
    command.arg0(arguments.next().unwrap_or_default()).args(arguments);
    Ok(command)
}
