//! Code shared by all `dfs` verbs: the connection, the expansion of path arguments, output, and running native
//! commands.

use std::ffi::OsString;
use std::future::ready;
use std::io::{self, IsTerminal, Write};

use clap::FromArgMatches;
use doldam_client::{Client, FileStatus};
use doldam_proto::path::FsPath;
use doldam_runtime::printable::escape_except;
use doldam_runtime::user::system_user;
use futures::stream::{self, LocalBoxStream, StreamExt, TryStreamExt};

use super::failure::{Failure, IS_DIRECTORY, Outcome};
use super::generic::Storage;
use super::location::{Location, show_below};
use crate::command::Command;
use crate::error::CommandError;
use crate::exit_code::ExitCode;
use crate::output::messages::Messages;
use crate::session::Session;
use crate::tree::expansion::{expand, expand_files, for_target};
use crate::tree::glob::{PathSyntax, has_bracketed_name};
use crate::tree::remote_tree::{RemoteEntry, RemoteWalk};

/// Maximum number of paths per call of a native command, if the work can be split across several calls.
pub(super) const BATCH_MAX: usize = 1000;

/// A stream of results. It can continue after a failure.
pub(super) type Found<T = Item> = LocalBoxStream<'static, Outcome<T>>;

/// An existing file or directory in the cluster.
#[derive(Debug, Clone)]
pub(super) struct Item {
    /// Its absolute path.
    pub(super) path: FsPath,
    /// Its metadata.
    pub(super) status: FileStatus,
    /// The path as it is printed, in the same style as the argument that matched it.
    pub(super) shown: String,
}

impl Item {
    /// Converts the item to the type that the native commands use.
    pub(super) fn entry(&self) -> RemoteEntry {
        RemoteEntry { path: self.path.clone(), status: self.status.clone() }
    }

    /// Returns the item if it is a file, and fails if it is a directory.
    pub(super) fn into_file(self) -> Outcome<Self> {
        if self.status.is_dir() { Err(Failure::at(&self.shown, IS_DIRECTORY)) } else { Ok(self) }
    }

    /// Streams the item and its descendants, at most `levels` deep, parents first.
    pub(super) fn walk(self, client: &Client, levels: usize) -> Found {
        let walk = RemoteWalk::new(client, self.entry()).levels_max(levels);
        let items = stream::unfold((walk, self), |(mut walk, root)| async move {
            let item = walk.next().await?.map_err(Failure::from).map(|(entry, _)| {
                let shown = show_below(&root.shown, entry.relative_to(&root.path));
                Self { path: entry.path, status: entry.status, shown }
            });
            Some((item, (walk, root)))
        });
        items.boxed_local()
    }
}

/// Why patterns are expanded.
#[derive(Clone)]
pub(super) enum Purpose {
    /// To inspect or change the metadata of the matches.
    Names,
    /// To read the content of the matches. Unfinished uploads do not match.
    Content,
    /// To copy or move the matches to this path. Files that the transfer creates there do not match.
    Transfer(FsPath),
}

/// Path arguments, and the connection to their cluster.
pub(super) struct Paths {
    /// The client that is connected to the cluster.
    pub(super) client: Client,
    /// The arguments, in order.
    pub(super) locations: Vec<Location>,
}

impl Paths {
    /// The matches of all arguments, in order. An argument without matches is a [`Failure::Missing`].
    pub(super) fn find(&self, purpose: Purpose) -> Found {
        let client = self.client.clone();
        let locations = stream::iter(self.locations.clone());
        locations.flat_map(move |at| matches(&client, at, purpose.clone())).boxed_local()
    }

    /// Streams the matches that are files. Each directory yields a failure.
    pub(super) fn files(&self) -> Found {
        self.find(Purpose::Content).map(|item| item?.into_file()).boxed_local()
    }

    /// The matches, each followed by everything below it if `is_recursive`.
    pub(super) fn walk(&self, is_recursive: bool) -> Found {
        let (client, levels) = (self.client.clone(), if is_recursive { usize::MAX } else { 0 });
        let walks = self.find(Purpose::Names).map_ok(move |item| item.walk(&client, levels));
        walks.try_flatten().boxed_local()
    }
}

/// Streams the matches of one argument, or a [`Failure::Missing`] if there are none.
pub(super) fn matches(client: &Client, location: Location, purpose: Purpose) -> Found {
    let client = client.clone();
    let found = async move {
        let missing = Failure::Missing(location.typed.clone());
        let entries = entries(&client, &location, purpose).await?.fuse();
        let mut items = entries
            .filter(|entry| ready(!entry.as_ref().is_err_and(CommandError::is_not_found)))
            .map_err(Failure::from)
            .map_ok(move |RemoteEntry { path, status }| {
                let shown = location.show(&path);
                Item { path, status, shown }
            });
        let first = items.next().await.unwrap_or(Err(missing));
        Ok::<_, Failure>(stream::iter([first]).chain(items))
    };
    stream::once(found).try_flatten().boxed_local()
}

async fn entries(
    client: &Client,
    location: &Location,
    purpose: Purpose,
) -> Outcome<LocalBoxStream<'static, Result<RemoteEntry, CommandError>>> {
    if let Some(path) = location.literal().transpose()? {
        let status = client.stat(&path).await.map_err(CommandError::cluster("access", &path));
        return Ok(stream::iter([status.map(|status| RemoteEntry { path, status })]).boxed_local());
    }
    let patterns = location.patterns()?;
    Ok(match purpose {
        Purpose::Names => expand(client, "access", &patterns),
        Purpose::Content => expand_files(client, "access", &patterns),
        Purpose::Transfer(target) => {
            for_target(expand_files(client, "access", &patterns), &patterns, &target).await?
        }
    })
}

/// Returns the only item in `found`, and fails if the argument `typed` has no match or several.
pub(super) async fn only(mut found: Found, typed: &str) -> Outcome<Item> {
    let first = found.try_next().await?.ok_or_else(|| Failure::Missing(typed.to_owned()))?;
    match found.try_next().await? {
        Some(_) => Err(Failure::at(typed, "Too many matches")),
        None => Ok(first),
    }
}

/// The verbs that warn when they interpret a name with brackets as a pattern.
const DESTRUCTIVE_VERBS: [&str; 6] = ["rm", "rmr", "rmdir", "mv", "truncate", "concat"];

/// The state of one `dfs` invocation.
pub(super) struct Shell<'a> {
    /// The settings and the output streams.
    pub(super) session: &'a mut Session,
    /// The verb's name, without its dash.
    pub(super) verb: &'static str,
    /// The storage settings from generic options.
    pub(super) storage: Storage,
    syntax: fn() -> clap::Command,
    /// The namenodes to use for paths that do not specify one.
    default_namenodes: Vec<String>,
    /// The connected client, and each list of namenode addresses that is known to lead to the same cluster.
    cluster: Option<(Client, Vec<Vec<String>>)>,
    is_terminal: bool,
    has_failed: bool,
}

impl<'a> Shell<'a> {
    /// Prepares `session` for `verb`. From now on, native commands print no summaries, and treat patterns and
    /// permissions as Hadoop does.
    pub(super) fn new(
        session: &'a mut Session,
        verb: &'static str,
        storage: Storage,
        syntax: fn() -> clap::Command,
    ) -> Self {
        session.global.quiet = true;
        session.ignore_source_permissions = true;
        if !PathSyntax::Literal.is_selected() {
            PathSyntax::Glob.select();
        }
        session.messages = Messages::new(verb, &session.global, session.progress.clone());
        let default_namenodes = session.settings.namenodes.clone();
        let cluster = None;
        let is_terminal = io::stdout().is_terminal();
        let has_failed = false;
        Self { session, verb, storage, syntax, default_namenodes, cluster, is_terminal, has_failed }
    }

    /// The directory that relative paths start at.
    pub(super) fn home(&self) -> String {
        format!("/user/{}", self.session.settings.user.clone().unwrap_or_else(system_user))
    }

    /// Resolves `operands` and connects to their cluster. All paths of a command must be in one cluster.
    pub(super) async fn locate(&mut self, operands: &[String]) -> Outcome<Paths> {
        let home = self.home();
        let locations = operands.iter().map(|typed| Location::parse(typed, &home));
        let locations: Vec<Location> = locations.collect::<Outcome<_>>()?;
        let mut client = None;
        for location in &locations {
            if DESTRUCTIVE_VERBS.contains(&self.verb)
                && PathSyntax::Glob.is_selected()
                && has_bracketed_name(&location.typed)
            {
                let (verb, typed) = (self.verb, &location.typed);
                self.say(&format!(
                    "{verb}: warning: `{typed}' is a pattern unless it exists; --literal turns patterns off"
                ));
            }
            client = Some(self.connect(location).await?);
        }
        Ok(Paths { client: client.ok_or_else(|| Failure::usage("No path given"))?, locations })
    }

    async fn connect(&mut self, location: &Location) -> Outcome<Client> {
        let namenodes = match location.namenode.clone() {
            Some(address) => {
                let namenodes = self.storage.namenodes(address, &self.default_namenodes);
                namenodes.map_err(|why| Failure::at(&location.typed, why))?
            }
            None => self.default_namenodes.clone(),
        };
        let Some((client, known)) = &mut self.cluster else {
            self.session.settings.namenodes.clone_from(&namenodes);
            let client = self.session.connect().await?;
            self.cluster = Some((client.clone(), vec![namenodes]));
            return Ok(client);
        };
        if !known.contains(&namenodes) {
            let other = Client::builder().namenodes(namenodes.clone());
            let other = other.config(self.session.client_config()).connect().await;
            if other.map_err(Failure::of(&location.typed))?.cluster_id() != client.cluster_id() {
                let why = "Is in another cluster; one command can use only one cluster";
                return Err(Failure::at(&location.typed, why));
            }
            known.push(namenodes);
        }
        Ok(client.clone())
    }

    /// Returns the URI of the connected cluster.
    pub(super) fn uri(&self) -> String {
        format!("hdfs://{}", self.session.settings.namenodes[0])
    }

    /// Returns the next successful result in `found`, and reports the failures before it.
    pub(super) async fn next<T>(&mut self, found: &mut Found<T>) -> Outcome<Option<T>> {
        while let Some(result) = found.next().await {
            if let Some(value) = self.check(result)? {
                return Ok(Some(value));
            }
        }
        Ok(None)
    }

    /// Checks the result for one path. A fatal failure is returned. Any other failure is reported and becomes `None`,
    /// so that the verb can continue.
    pub(super) fn check<T>(&mut self, result: Outcome<T>) -> Outcome<Option<T>> {
        match result {
            Ok(value) => Ok(Some(value)),
            Err(failure) if failure.is_fatal() => Err(failure),
            Err(failure) => {
                self.fail(&failure);
                Ok(None)
            }
        }
    }

    /// Like [`check`](Self::check), but for the result of a modification. The verb then continues even if standard
    /// output is closed.
    pub(super) fn changed<T>(&mut self, result: Outcome<T>) -> Outcome<Option<T>> {
        self.session.output.ignore_closed_pipe();
        if result.is_ok() {
            self.session.progress.path_changed();
        }
        self.check(result)
    }

    /// Reports `failure`, and makes the exit code 1.
    pub(super) fn fail(&mut self, failure: &Failure) {
        self.fail_silently();
        self.say(&format!("{}: {failure}", self.verb));
    }

    /// Makes the exit code 1.
    pub(super) fn fail_silently(&mut self) {
        self.has_failed = true;
    }

    /// Whether the exit code is 1.
    pub(super) fn has_failed(&self) -> bool {
        self.has_failed
    }

    /// Prints a line on standard output.
    pub(super) fn print(&mut self, line: &str) -> Outcome {
        let output = &mut self.session.output;
        Ok(if self.is_terminal { output.text(&printable(line)) } else { output.text(line) }?)
    }

    /// Flushes standard output.
    pub(super) fn flush(&mut self) -> Outcome {
        Ok(self.session.output.flush()?)
    }

    /// Prints a line on standard error.
    pub(super) fn say(&mut self, line: &str) {
        say(self.session, line);
    }

    /// Runs the native command `doldam OPTIONS -- OPERANDS`, and returns whether it succeeded completely.
    pub(super) async fn native(
        &mut self,
        options: &[&str],
        operands: Vec<OsString>,
    ) -> Outcome<bool> {
        let words = ["doldam"].iter().chain(options).chain(&["--"]).map(OsString::from);
        let command = (self.syntax)()
            .try_get_matches_from(words.chain(operands))
            .and_then(|matches| Command::from_arg_matches(&matches))
            .map_err(|error| {
                let text = error.to_string();
                Failure::usage(
                    text.lines().next().unwrap_or_default().trim_start_matches("error: "),
                )
            })?;
        self.flush()?;
        let result = Box::pin(command.run(self.session, self.syntax)).await;
        let code = self.check(result.map_err(Failure::from))?;
        if code == Some(ExitCode::Denied) {
            // The native command has printed the details, but scripts look for Hadoop's wording.
            self.say(&format!("{}: Permission denied", self.verb));
        }
        let is_done = code == Some(ExitCode::Done);
        self.has_failed |= !is_done;
        Ok(is_done)
    }

    /// Runs the native command `doldam OPTIONS -- LEADING PATH...` on the paths in `found`, a batch at a time. The
    /// `leading` operands precede the paths in each call.
    pub(super) async fn forward(
        &mut self,
        options: &[&str],
        leading: &[String],
        found: Found,
    ) -> Outcome {
        let mut found = found.fuse().boxed_local();
        loop {
            let mut operands: Vec<OsString> = leading.iter().map(OsString::from).collect();
            while operands.len() < BATCH_MAX
                && let Some(item) = self.next(&mut found).await?
            {
                operands.push(item.path.as_str().into());
            }
            if operands.len() == leading.len() {
                return Ok(());
            }
            self.native(options, operands).await?;
        }
    }
}

/// Prints a line on standard error, after the output so far.
pub(super) fn say(session: &mut Session, line: &str) {
    // Ignore an error here: the next write to standard output, or the final flush, reports it.
    drop(session.output.flush());
    session.progress.around(|| drop(writeln!(io::stderr(), "{}", printable(line))));
}

/// Escapes unprintable characters, except the tabs that separate columns.
pub(super) fn printable(text: &str) -> String {
    escape_except(text, |letter| letter == '\t').into_owned()
}
