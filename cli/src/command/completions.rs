//! `completions`: prints the script that sets up tab completion in a shell.

use clap_complete::Shell;
use clap_complete::env::Shells;

use crate::error::{CommandError, CommandResult};
use crate::exit_code::ExitCode;
use crate::session::Session;

/// The end of the bash completion function, which marks the candidates as file names only if one of them needs quoting.
/// Bash quotes special characters only in file names. Always marking them would complete the command `get` to `get/` if
/// a local directory has that name.
const QUOTING_IN_BASH: &str = r#"
    local candidate quoted
    for candidate in "${COMPREPLY[@]}"; do
        printf -v quoted %q "$candidate"
        [[ $quoted == "$candidate" ]] || compopt -o filenames 2> /dev/null
    done
}
"#;

/// Print a shell script that completes commands, local paths and cluster paths.
///
/// The script calls this program for each completion, so new commands are available immediately. Generate it at every
/// shell startup instead of saving it, because it may change between releases.
///
/// Completion waits at most 1.5 s for the cluster. Increase `DOLDAM_COMPLETE_TIMEOUT` for a distant cluster.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  doldam completions bash                       load with: source <(doldam completions bash)
  echo 'source <(doldam completions bash)' >> ~/.bashrc
  echo 'source <(doldam completions zsh)' >> ~/.zshrc        after compinit
  echo 'doldam completions fish | source' >> ~/.config/fish/config.fish")]
pub(crate) struct CompletionsArgs {
    /// Shell to generate the script for.
    shell: Shell,
}

/// Prints the completion script.
///
/// # Errors
/// Fails if the shell is not supported or standard output cannot be written.
pub(crate) fn run(session: &mut Session, args: CompletionsArgs) -> CommandResult {
    let name = args.shell.to_string();
    let script = registration(&name).ok_or_else(|| {
        CommandError::request(format!("there are no completions for {name}"), "use another shell")
    })?;
    session.output.bytes(&script)?;
    Ok(ExitCode::Done)
}

/// The registration script, or `None` if the shell is not supported.
fn registration(shell: &str) -> Option<Vec<u8>> {
    // A binary that was found in `PATH` is called by name, so that the script survives an upgrade.
    let called = std::env::args().next().unwrap_or_default();
    let binary = match std::env::current_exe() {
        Ok(path) if called.contains('/') => path.display().to_string(),
        _ => "doldam".to_owned(),
    };
    let (shells, mut script) = (Shells::builtins(), Vec::new());
    let completer = shells.completer(shell)?;
    let written =
        completer.write_registration("COMPLETE", "doldam", "doldam", &binary, &mut script);
    written.ok()?;
    if shell != "bash" {
        return Some(script);
    }
    let script = String::from_utf8(script).ok()?;
    Some(script.replacen("\n}\n", QUOTING_IN_BASH, 1).into_bytes())
}
