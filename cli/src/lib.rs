//! The `doldam` command: every client command and the servers in one binary.
//!
//! Dependencies run one way. The [`parser`] depends on the [`command`]s, the commands depend on the other modules, and
//! those depend on neither. Results go to standard output and all other messages to standard error ([`output`]).

mod allocator;
mod args;
mod command;
mod config;
mod error;
mod exit_code;
mod failover;
mod hadoop;
mod kubernetes;
mod outliers;
mod output;
mod parser;
mod run_as;
mod server;
mod session;
mod signals;
mod this_program;
mod traces;
mod transfer;
mod tree;

use clap::CommandFactory;
use doldam_runtime::descriptors;
use doldam_runtime::telemetry::{LOG_VARIABLE, LogFormat, LogOptions};

pub use self::allocator::Allocator;
use self::args::GlobalArgs;
use self::command::Command;
use self::error::{CommandError, CommandResult};
use self::exit_code::ExitCode;
use self::output::messages::Messages;
use self::output::progress::Progress;
use self::parser::Cli;
use self::parser::completion;
use self::server::LogFormatChoice;
use self::session::Session;
use self::signals::Signals;
use self::traces::Tracing;

/// The maximum number of threads for a client command. More do not increase throughput.
const CLIENT_THREADS_MAX: usize = 4;

/// Runs the command line of this process and returns its exit code.
pub fn main() -> std::process::ExitCode {
    if let Some(code) = command::mount::helper::run_if_invoked() {
        return code.into();
    }
    if let Err(cause) = args::environment::normalize() {
        eprintln!("doldam: {cause}");
        return ExitCode::BadRequest.into();
    }
    completion::complete_if_asked();
    let Cli { mut global, command } = Cli::from_command_line();
    #[cfg(target_env = "gnu")]
    configure_allocator(&command);
    global.logs_json = command.log_format() == Some(LogFormatChoice::Json);
    let draw = !global.quiet
        && !global.json
        && !command.is_server()
        && std::io::IsTerminal::is_terminal(&std::io::stderr());
    let progress = Progress::new(draw);
    let messages = Messages::new(command.name(), &global, progress.clone());
    let started =
        run_as::drop_root(command.is_server()).and_then(|()| init_logging(&global, &command));
    let result = started.and_then(|tracing| {
        if let Err(cause) = descriptors::raise_limit() {
            messages.warn(&format!("cannot raise the limit on open files: {cause}"));
        }
        // A panic must not drop the runtime, which would wait for the signal thread.
        let runtime = std::mem::ManuallyDrop::new(runtime(&command, &global)?);
        let result = runtime.block_on(tracing.during(&messages, run(command, &global, &progress)));
        // Abandons tasks that block indefinitely, such as a read of standard input.
        std::mem::ManuallyDrop::into_inner(runtime).shutdown_background();
        result
    });
    progress.finish();
    exit(&messages, result).into()
}

#[cfg(target_env = "gnu")]
fn configure_allocator(command: &Command) {
    use allocator::glibc;
    match command {
        Command::Mount(_) => glibc::configure(glibc::ONE_ARENA),
        Command::Namenode(_) | Command::Web(_) | Command::S3(_) if command.is_server() => {
            glibc::configure(glibc::MAPPED_FRAMES);
        }
        _ => {}
    }
}

/// Starts logging: warnings for client commands, informational messages for servers, and more with -v. Also starts
/// tracing if a collector is configured.
///
/// # Errors
/// Fails if `DOLDAM_LOG` is invalid.
fn init_logging(global: &GlobalArgs, command: &Command) -> Result<Tracing, CommandError> {
    let mut options = match (command.is_server(), command.is_cluster() || global.quiet) {
        (true, false) => LogOptions::server(),
        // The logs of a whole cluster would bury the output of `doldam local`.
        (true, true) | (false, _) => LogOptions::quiet(),
    };
    match global.verbose {
        // When all members stop together, the leader's handover is expected to fail.
        0 if command.is_cluster() => {
            options.filter += ",doldam_namenode::member::runner::admin=error";
        }
        // `sync` reports a failed read itself; these warnings are dumps of internal state. fuser warns about optional
        // requests for which the kernel has a fallback.
        0 => options.filter += ",hdfs_native=error,fuser=error",
        1 => options.filter = LogOptions::server().filter,
        _ => {
            options.filter = String::from(
                "info,doldam=debug,doldam_namenode=debug,doldam_datanode=debug,\
                 doldam_client=debug,doldam_runtime=debug",
            );
        }
    }
    if let Some(LogFormatChoice::Json) = command.log_format() {
        options.format = LogFormat::Json;
    }
    let overriding = std::env::var(LOG_VARIABLE).ok();
    Tracing::init(global, command.name(), command.is_server(), &options, overriding.as_deref()).map_err(|error| {
        CommandError::request(
            format!("{LOG_VARIABLE}: {error}"),
            "write a level, or MODULE=LEVEL separated by commas, such as info,doldam_client=debug",
        )
    })
}

/// Reports a failure and returns the exit code.
fn exit(messages: &Messages, result: CommandResult) -> ExitCode {
    match result {
        Ok(code) => code,
        Err(error) if error.is_closed_pipe() => ExitCode::Done,
        Err(error) => {
            messages.error(&error);
            error.exit_code()
        }
    }
}

async fn run(command: Command, global: &GlobalArgs, progress: &Progress) -> CommandResult {
    if let Command::Mount(args) = &command {
        // A dead mount may hide the configuration file and the credentials.
        args.prepare()?;
    }
    let mut session = Session::open(command.name(), global, progress)?;
    if command.is_server() {
        session.output.treat_as_log()?;
        let result = Box::pin(command.run(&mut session, Cli::command)).await;
        return result.inspect_err(|error| name_variables(&session, error));
    }
    if let Some(rack) = &session.settings.rack
        && let Err(why) = doldam_proto::node::normal_rack(rack)
    {
        session.messages.warn(&format!("no datanode can be in this client's rack {rack:?}: {why}"));
    }
    let mut signals = Signals::listen()?;
    signals::start_exit_watchdog()?;
    let (messages, resumption) = (session.messages.clone(), command.resumption());
    let result = tokio::select! {
        result = Box::pin(command.run(&mut session, Cli::command)) => Some(result),
        signal = signals.next() => {
            progress.finish();
            let done = progress.summary_so_far().into_iter();
            let told: Vec<String> = done.chain(resumption.map(ToOwned::to_owned)).collect();
            // Stay silent if there is neither progress to report nor a hint on resuming, as when `tail -f` is stopped.
            if !told.is_empty() {
                messages.warn(&format!("{signal}: {}", told.join("; ")));
            }
            None
        }
    };
    // Wait until the cluster has been told about aborted writes and unused spare blocks. An interrupted command aborts
    // its writes when its future is dropped, and a failed command may have aborted them itself.
    session.wait_for_cleanup().await;
    let Some(result) = result else { return Ok(ExitCode::Interrupted) };
    // A closed pipe during the final flush does not change the exit code.
    session.output.ignore_closed_pipe();
    let flushed = session.output.flush();
    let code = match result {
        // A closed pipe must not hide earlier failures.
        Err(error) if error.is_closed_pipe() && messages.has_reported_error() => ExitCode::Partial,
        result => result?,
    };
    flushed?;
    Ok(code)
}

/// If a server's `error` mentions a setting that came from an environment variable, prints a warning that names the
/// variable. The error itself names only the setting's key in the configuration file.
fn name_variables(session: &Session, error: &CommandError) {
    let text = error.one_line();
    for (setting, variable) in &session.global.from_environment {
        if text.split([' ', ':', ',', '`']).any(|word| word == setting) {
            session
                .messages
                .warn(&format!("`{setting}` was set by the environment variable {variable}"));
        }
    }
}

/// Builds the Tokio runtime for `command`.
fn runtime(
    command: &Command,
    global: &GlobalArgs,
) -> Result<tokio::runtime::Runtime, CommandError> {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let threads = global.threads.map_or(cores.min(CLIENT_THREADS_MAX), usize::from);
    let mut builder = if command.is_server() {
        tokio::runtime::Builder::new_multi_thread()
    } else if threads == 1 {
        tokio::runtime::Builder::new_current_thread()
    } else {
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        builder.worker_threads(threads);
        builder
    };
    builder.enable_all().build().map_err(|source| CommandError::Server {
        what: "cannot start threads".to_owned(),
        next_step: "raise the process limit (`ulimit -u`)".to_owned(),
        source: Some(Box::new(source)),
    })
}
