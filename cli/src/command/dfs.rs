//! `dfs`: the verbs, flags, output and exit codes of `hdfs dfs`.
//!
//! [`verbs`] parses the command line, and [`location`] resolves its paths. A verb that moves data or prints nothing
//! checks its arguments as Hadoop does, and then runs the native command through the [`Shell`]. A verb with its own
//! output format, or one that is a single request, calls the client library.

mod attributes;
mod change;
mod content;
mod copy;
mod failure;
mod generic;
mod inspect;
mod location;
mod ls;
mod preserve;
mod shell;
mod sizes;
mod verbs;

use self::failure::{Failure, Outcome};
use self::shell::Shell;
use self::verbs::{Call, Verb};
use crate::exit_code::ExitCode;
use crate::session::Session;

/// Run an `hdfs dfs` command line.
///
/// Takes the verbs and flags of Hadoop's file system shell, and prints the same columns. The exit code is 0 on success,
/// 1 on failure and 255 for invalid arguments. `HADOOP_USER_NAME` sets the user, and relative paths start at
/// /user/NAME. The site files in `HADOOP_CONF_DIR` apply. Global options go before the verb.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  doldam dfs -help                              list the verbs
  doldam dfs -ls -h hdfs://namenode:8020/logs
  doldam dfs -put -f report.csv /reports/
  doldam dfs -D dfs.replication=2 -cp '/logs/{01,02}' /archive")]
pub(crate) struct DfsArgs {
    /// Generic options (-D, -fs, -conf), then a verb such as -ls with its flags and paths.
    #[arg(value_name = "ARGUMENT", trailing_var_arg = true, allow_hyphen_values = true)]
    words: Vec<String>,
}

/// Whether `dfs -VERB` accepts `flag`, which includes its dash.
pub(crate) fn has_flag(verb: &str, flag: &str) -> bool {
    Verb::named(&format!("-{verb}"))
        .ok()
        .zip(flag.strip_prefix('-'))
        .is_some_and(|(verb, flag)| verb.takes_value(flag).is_some())
}

/// Runs the verb. `syntax` describes the native commands.
///
/// Failures are printed in Hadoop's format and turned into its exit codes.
pub(crate) async fn run(
    session: &mut Session,
    args: DfsArgs,
    syntax: fn() -> clap::Command,
) -> ExitCode {
    let parsed = generic::apply(session, &args.words).and_then(|(storage, words)| {
        let (name, words) = words.split_first().ok_or_else(|| Failure::usage("No verb given"))?;
        Ok((storage, Verb::named(name)?, words))
    });
    let (storage, verb, words) = match parsed {
        Ok(parsed) => parsed,
        Err(failure) => {
            shell::say(session, &failure.to_string());
            if matches!(failure, Failure::Usage(_)) {
                for line in verbs::overview() {
                    shell::say(session, &line);
                }
            }
            return ExitCode::DfsUsage;
        }
    };
    let mut shell = Shell::new(session, verb.name, storage, syntax);
    let outcome = async {
        dispatch(&mut shell, verb.parse(words)?).await?;
        shell.flush()
    };
    match Box::pin(outcome).await {
        Ok(()) => {}
        Err(Failure::Usage(why)) => {
            shell.say(&format!("-{}: {why}", verb.name));
            shell.say(&verb.usage());
            return ExitCode::DfsUsage;
        }
        Err(Failure::Command(error)) if error.is_closed_pipe() => {}
        Err(failure) => shell.fail(&failure),
    }
    if shell.has_failed() { ExitCode::AnswerIsNo } else { ExitCode::Done }
}

async fn dispatch(shell: &mut Shell<'_>, mut call: Call) -> Outcome {
    let replacement = match shell.verb {
        "lsr" => Some(("ls", "R")),
        "dus" => Some(("du", "s")),
        "rmr" => Some(("-rm", "r")),
        _ => None,
    };
    if let Some((verb, flag)) = replacement {
        shell.say(&format!("{}: DEPRECATED: Please use '{verb} -{flag}' instead.", shell.verb));
        call.set(flag);
    }
    let call = &call;
    match shell.verb {
        "appendToFile" => content::append(shell, call).await,
        "cat" | "text" => content::cat(shell, call).await,
        "checksum" => inspect::checksum(shell, call).await,
        "chgrp" | "chmod" | "chown" => attributes::change_access(shell, call).await,
        "concat" => content::concat(shell, call).await,
        "copyFromLocal" | "moveFromLocal" | "put" => copy::put(shell, call).await,
        "copyToLocal" | "get" => copy::get(shell, call).await,
        "count" => sizes::count(shell, call).await,
        "cp" | "mv" => copy::cp_or_mv(shell, call).await,
        "createSnapshot" | "deleteSnapshot" | "renameSnapshot" => {
            change::snapshot(shell, call).await
        }
        "df" => sizes::df(shell, call).await,
        "du" | "dus" => sizes::du(shell, call).await,
        "expunge" => change::expunge(shell, call).await,
        "find" => inspect::find(shell, call).await,
        "getfacl" => attributes::getfacl(shell, call).await,
        "getfattr" => attributes::getfattr(shell, call).await,
        "getmerge" => content::getmerge(shell, call).await,
        "head" | "tail" => content::head_or_tail(shell, call).await,
        "help" | "usage" => help(shell, call),
        "ls" | "lsr" => ls::ls(shell, call).await,
        "mkdir" => change::mkdir(shell, call).await,
        "rm" | "rmr" => change::rm(shell, call).await,
        "rmdir" => change::rmdir(shell, call).await,
        "setfacl" => attributes::setfacl(shell, call).await,
        "setfattr" => attributes::setfattr(shell, call).await,
        "setrep" => attributes::setrep(shell, call).await,
        "stat" => inspect::stat(shell, call).await,
        "test" => inspect::test(shell, call).await,
        "touch" | "touchz" => change::touch(shell, call).await,
        "truncate" => change::truncate(shell, call).await,
        _ => Err(Failure::Message(Verb::named(&format!("-{}", shell.verb))?.summary.to_owned())),
    }
}

/// Implements `-help` and `-usage`.
fn help(shell: &mut Shell<'_>, call: &Call) -> Outcome {
    if call.operands.is_empty() {
        return verbs::overview().iter().try_for_each(|line| shell.print(line));
    }
    for name in &call.operands {
        let verb = Verb::named(&format!("-{}", name.trim_start_matches('-')))?;
        shell.print(&verb.usage())?;
        if shell.verb == "help" {
            shell.print(&format!("  {}", verb.summary))?;
        }
    }
    Ok(())
}
