//! A running command's settings, output streams and cluster connection.

use std::fmt;
use std::io::{self, IsTerminal};
use std::sync::OnceLock;
use std::time::Duration;

use doldam_client::{Client, ClientConfig, Credentials};
use doldam_runtime::Seams;
use doldam_runtime::clock::Uptime;
use doldam_runtime::tasks::with_causes;
use serde::Serialize;

use crate::args::{ColorChoice, GlobalArgs};
use crate::config::{ConfigFile, Settings};
use crate::error::CommandError;
use crate::output::messages::{Messages, no_color};
use crate::output::progress::Progress;
use crate::output::{Format, Output};
use crate::transfer::shortfalls::Shortfalls;
use crate::tree::glob::PathSyntax;

/// How long an interrupted command may take to abort its writes.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(2);

/// The settings, output streams and cluster connection of a running command.
pub(crate) struct Session {
    /// The global options.
    pub(crate) global: GlobalArgs,
    /// The merged flags, environment variables and configuration file.
    pub(crate) settings: Settings,
    /// The configuration file.
    pub(crate) file: ConfigFile,
    /// Standard output.
    pub(crate) output: Output,
    /// Standard error.
    pub(crate) messages: Messages,
    /// Progress bars on standard error.
    pub(crate) progress: Progress,
    /// Files that this command stored with too few replicas.
    pub(crate) shortfalls: Shortfalls,
    /// The clock, randomness, disk and network.
    pub(crate) seams: Seams,
    /// The user's credentials, if any. Set by [`authenticate`](Self::authenticate).
    pub(crate) credentials: Option<Credentials>,
    /// Whether copies disregard the permissions of their sources, as in Hadoop's shell.
    pub(crate) ignore_source_permissions: bool,
    client: OnceLock<Client>,
    /// The cluster that earlier paths in this session referred to.
    selected: Option<Cluster>,
}

/// The cluster that a path refers to.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Cluster {
    /// The cluster in the settings.
    Configured,
    /// A different one, named by the `HOST:PORT` of a URI.
    Other(String),
}

impl Session {
    /// Opens the session of `command`.
    ///
    /// # Errors
    /// Fails if the configuration file cannot be used, or standard output is closed.
    pub(crate) fn open(
        command: &'static str,
        global: &GlobalArgs,
        progress: &Progress,
    ) -> Result<Self, CommandError> {
        let file = ConfigFile::load(global.config.as_deref())?;
        if global.glob {
            PathSyntax::Glob.select();
        } else if global.literal {
            PathSyntax::Literal.select();
        }
        let format = if global.json { Format::Json } else { Format::Text };
        Ok(Self {
            global: global.clone(),
            settings: Settings::merge(global, &file.client),
            file,
            output: Output::standard(format).map_err(CommandError::Output)?,
            messages: Messages::new(command, global, progress.clone()),
            progress: progress.clone(),
            seams: Seams::system(),
            shortfalls: Shortfalls::default(),
            credentials: None,
            ignore_source_permissions: false,
            client: OnceLock::new(),
            selected: None,
        })
    }

    /// Reads the credentials file, if one is configured, and sets the session's user from it. The namenodes in the file
    /// are added to the settings, unless a flag or an environment variable names the namenodes.
    ///
    /// # Errors
    /// Fails if the file is unreadable or invalid, or if a different user is configured.
    pub(crate) fn authenticate(&mut self) -> Result<(), CommandError> {
        if self.global.credentials.is_none() {
            let expanded =
                self.file.client.credentials.take().map(crate::args::local_path::file).transpose();
            self.file.client.credentials = expanded.map_err(|why| {
                CommandError::request(
                    format!("invalid `credentials`: {why}"),
                    "correct the configuration file",
                )
            })?;
        }
        let Some(path) = self.global.credentials.as_ref().or(self.file.client.credentials.as_ref())
        else {
            return Ok(());
        };
        let credentials = Credentials::read(path).map_err(|error| {
            let next_step = "pass the path of a file from `doldam admin key create` with --credentials or \
                             DOLDAM_CREDENTIALS";
            CommandError::request(with_causes(&error), next_step)
        })?;
        let user = &credentials.key.user;
        if let Some(other) = self.settings.user.as_ref().filter(|other| *other != user) {
            return Err(CommandError::request(
                format!("the user is set to {other}, but the credentials are those of {user}"),
                format!(
                    "remove --user, DOLDAM_USER and the setting `user`, or use the credentials of {other}"
                ),
            ));
        }
        self.settings.user = Some(user.clone());
        let configured = &self.file.client.namenodes;
        if self.global.namenode.is_empty() && !credentials.namenodes.is_empty() {
            let further = credentials.namenodes.iter().filter(|it| !configured.contains(it));
            self.settings.namenodes = configured.iter().chain(further).cloned().collect();
        }
        self.credentials = Some(credentials);
        Ok(())
    }

    /// Selects the cluster for the path argument `typed`. `namenode` is the address in its URI; a path without one is
    /// in the configured cluster.
    ///
    /// A URI overrides the environment and the configuration file, as it overrides `fs.defaultFS` in Hadoop.
    ///
    /// # Errors
    /// Fails if `namenode` contradicts `--namenode`, or the session already uses a different cluster.
    pub(crate) fn select_cluster(
        &mut self,
        typed: &str,
        namenode: Option<&str>,
    ) -> Result<(), CommandError> {
        let current = self.selected.clone().or(self.client.get().map(|_| Cluster::Configured));
        let is_in_use = |namenode: &str| {
            self.settings.namenodes.iter().any(|known| known.eq_ignore_ascii_case(namenode))
        };
        let wanted = match namenode {
            None => Cluster::Configured,
            Some(namenode) if is_in_use(namenode) => current.clone().unwrap_or(Cluster::Configured),
            Some(namenode) => Cluster::Other(namenode.to_owned()),
        };
        let in_use = self.settings.namenodes.join(",");
        if current.is_some_and(|current| current != wanted) {
            let named = namenode.map_or("the default cluster".to_owned(), |namenode| {
                format!("the cluster at {namenode}")
            });
            return Err(CommandError::request(
                format!("{typed:?} is in {named}, but another path is in the cluster at {in_use}"),
                "a command works on one cluster: start every path with the same hdfs://HOST:PORT, or use \
                 --namenode and plain paths",
            ));
        }
        if let Cluster::Other(namenode) = &wanted {
            if self.global.namenode_is_flag {
                return Err(CommandError::request(
                    format!(
                        "{typed:?} is in the cluster at {namenode}, but --namenode is {in_use}"
                    ),
                    "remove --namenode, or give the path without hdfs://HOST:PORT",
                ));
            }
            self.settings.namenodes = vec![namenode.clone()];
        }
        self.selected = Some(wanted);
        Ok(())
    }

    /// The connection to the cluster, if one has been made.
    pub(crate) fn connection(&self) -> Option<&Client> {
        self.client.get()
    }

    /// Makes `client` the connection whose aborted writes are awaited when the command ends.
    pub(crate) fn adopt(&self, client: &Client) {
        self.client.get_or_init(|| client.clone());
    }

    /// Connects to the cluster, or returns the existing connection.
    ///
    /// # Errors
    /// Fails if no namenode responds in time.
    pub(crate) async fn connect(&self) -> Result<Client, CommandError> {
        match self.client.get() {
            Some(client) => Ok(client.clone()),
            None => self.connect_with(|_| {}).await,
        }
    }

    /// Connects to the cluster with an adjusted client configuration.
    ///
    /// # Errors
    /// Fails if no namenode responds in time.
    pub(crate) async fn connect_with(
        &self,
        adjust: impl FnOnce(&mut ClientConfig),
    ) -> Result<Client, CommandError> {
        let mut config = self.client_config();
        adjust(&mut config);
        let namenodes = self.settings.namenodes.iter().cloned();
        let builder = Client::builder().namenodes(namenodes).config(config);
        let connected = builder.connect().await;
        let client = connected.map_err(CommandError::cluster("reach", self.cluster_name()))?;
        // A command has only one client, so keep the first if there already is one.
        Ok(self.client.get_or_init(|| client).clone())
    }

    /// The client configuration for the user's settings.
    pub(crate) fn client_config(&self) -> ClientConfig {
        let mut config = ClientConfig::default();
        if let Some(timeout) = self.settings.timeout {
            apply_timeout(&mut config, timeout);
        }
        if let Some(hedge) = self.settings.hedge {
            hedge.apply(&mut config);
        }
        config.user.clone_from(&self.settings.user);
        config.credentials.clone_from(&self.credentials);
        config.ignore_source_permissions = self.ignore_source_permissions;
        config.umask = self.settings.umask.unwrap_or(config.umask);
        config.min_replication = self.settings.min_replication.unwrap_or(config.min_replication);
        config.client_host.clone_from(&self.settings.host);
        config.client_rack.clone_from(&self.settings.rack);
        config
    }

    /// Waits briefly until the cluster has been notified of aborted writes.
    pub(crate) async fn wait_for_cleanup(&self) {
        if let Some(client) = self.client.get() {
            client.wait_for_cleanup(CLEANUP_TIMEOUT).await;
        }
    }

    /// Describes the cluster in messages.
    pub(crate) fn cluster_name(&self) -> String {
        format!("the cluster at {}", self.settings.namenodes.join(","))
    }

    /// Records that a path was changed: counts it for the summary after an interruption, and prints `record` if
    /// `--json` or `-v` is given.
    ///
    /// # Errors
    /// Fails if standard output cannot be written.
    pub(crate) fn changed<R: Serialize + fmt::Display>(
        &mut self,
        record: &R,
    ) -> Result<(), CommandError> {
        self.progress.path_changed();
        self.output.ignore_closed_pipe();
        if self.output.is_json() || self.global.verbose > 0 {
            self.output.record(record)?;
        }
        Ok(())
    }

    /// Whether results on standard output may be coloured.
    pub(crate) fn colors_output(&self) -> bool {
        match self.global.color {
            ColorChoice::Always => true,
            ColorChoice::Never => false,
            ColorChoice::Auto => !self.global.json && io::stdout().is_terminal() && !no_color(),
        }
    }

    /// Returns the current time of the monotonic clock.
    pub(crate) fn now(&self) -> Uptime {
        self.seams.clock.now()
    }

    /// Returns the seconds elapsed since `start`.
    pub(crate) fn seconds_since(&self, start: Uptime) -> f64 {
        self.now().saturating_sub(start).as_secs_f64()
    }
}

/// Limits the time to connect, and the wait for each response, to `timeout`.
fn apply_timeout(config: &mut ClientConfig, timeout: Duration) {
    config.connect_timeout = timeout;
    config.operation_timeout = timeout;
    config.attempt_timeout = config.attempt_timeout.min(timeout);
    config.datanode_connect_timeout = config.datanode_connect_timeout.min(timeout);
    config.read_timeout = timeout;
    config.write_timeout = timeout;
    config.stall_timeout = config.stall_timeout.min(timeout / 2);
}
