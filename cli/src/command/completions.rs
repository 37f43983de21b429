//! `completions`: what a shell needs to complete command lines.

use clap_complete::Shell;

use crate::command::CommandResult;
use crate::completion;
use crate::error::CommandError;
use crate::exit_code::ExitCode;
use crate::session::Session;

/// Print what makes a shell complete command lines, with paths on this machine and in the cluster.
///
/// The shell then asks this program for each word, so that new commands are known at once. Let it be read anew by each
/// shell, since another release may print something else.
///
/// The Tab key waits at most 1.5 s for the cluster; if that is far away, set `DOLDAM_COMPLETE_TIMEOUT` to more.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  doldam completions bash                       for this shell: source <(doldam completions bash)
  echo 'source <(doldam completions bash)' >> ~/.bashrc
  echo 'source <(doldam completions zsh)' >> ~/.zshrc        behind compinit
  echo 'doldam completions fish | source' >> ~/.config/fish/config.fish")]
pub(crate) struct CompletionsArgs {
    /// The shell.
    shell: Shell,
}

/// Does it.
///
/// # Errors
/// If standard output fails.
pub(crate) fn run(session: &mut Session, args: CompletionsArgs) -> CommandResult {
    let name = args.shell.to_string();
    let script = completion::registration(&name).ok_or_else(|| {
        CommandError::request(format!("there are no completions for {name}"), "use another shell")
    })?;
    session.output.bytes(&script)?;
    Ok(ExitCode::Done)
}
