//! `lifecycle`: manages the rules by which old files and multipart uploads in a directory expire.

use std::fmt;
use std::time::Duration;

use clap::{ArgGroup, Args, Subcommand};
use doldam_client::Client;
use doldam_proto::object::ObjectPath;
use doldam_proto::wire::{BucketSettings, Lifecycle, LifecycleRule};
use doldam_runtime::config::HumanDuration;
use doldam_runtime::user::system_user;
use futures::TryStreamExt;
use serde::Serialize;

use crate::args::{parse_duration, parse_remote};
use crate::command::public::bucket_path;
use crate::error::{CommandError, CommandResult};
use crate::exit_code::ExitCode;
use crate::output::time::utc;
use crate::session::Session;
use crate::tree::sources::Outcomes;

/// Let old files and multipart uploads in a directory expire.
///
/// These are the rules that S3 clients set on a bucket. All rules of a directory act as the user who set them,
/// and expired files go to history, or to that user's trash where history is off.
#[derive(Debug, Subcommand)]
pub(crate) enum LifecycleCommand {
    /// Add a rule, or change the given ages of the one with the same prefix. Requires the directory's owner.
    #[command(group = ArgGroup::new("action").required(true).multiple(true), after_help = "\
Examples:
  doldam lifecycle set /logs --prefix debug/ --expire-after 30d
  doldam lifecycle set /reports --abort-uploads-after 1d
  doldam lifecycle set /reports --expire-versions-after 90d --keep-versions 3")]
    Set {
        /// The directory.
        #[arg(value_name = "PATH", value_parser = parse_remote)]
        path: String,
        /// Apply the rule only to the paths that start with this text, relative to PATH.
        #[arg(long, value_name = "TEXT", value_parser = parse_prefix)]
        prefix: Option<String>,
        #[command(flatten)]
        ages: Ages,
    },
    /// Remove rules.
    #[command(after_help = "Examples:\n  doldam lifecycle clear /logs --prefix debug/")]
    Clear {
        /// The directory.
        #[arg(value_name = "PATH", value_parser = parse_remote)]
        path: String,
        /// Remove only the rules with this prefix.
        #[arg(long, value_name = "TEXT")]
        prefix: Option<String>,
    },
    /// List the rules of a directory, and those of its ancestors that can apply in it.
    #[command(
        visible_alias = "list",
        after_help = "\
Examples:
  doldam lifecycle ls /logs
  doldam lifecycle ls           list the rules of all directories"
    )]
    Ls {
        /// The directory. By default, all directories that you can find by listing.
        #[arg(value_name = "PATH", value_parser = parse_remote)]
        path: Option<String>,
    },
}

/// What `lifecycle set` changes in a rule.
#[derive(Debug, Args)]
#[group(skip)]
pub(crate) struct Ages {
    /// Delete files this long after they were last written, such as 30d. Whole days end at midnight UTC.
    #[arg(long, group = "action", value_name = "DURATION", value_parser = parse_age)]
    expire_after: Option<u64>,
    /// Abort multipart uploads this long after they began.
    #[arg(long, group = "action", value_name = "DURATION", value_parser = parse_age)]
    abort_uploads_after: Option<u64>,
    /// Delete the versions in the bucket PATH this long after they became noncurrent.
    #[arg(long, group = "action", value_name = "DURATION", value_parser = parse_age)]
    expire_versions_after: Option<u64>,
    /// Keep this many of each key's noncurrent versions, whatever their age.
    #[arg(long, value_name = "COUNT", requires = "expire_versions_after")]
    keep_versions: Option<u32>,
}

impl Ages {
    /// Fails if the rule for the directory `path` would do nothing, or could not replace all `old` rules.
    async fn check(
        &self,
        client: &Client,
        path: &str,
        old: &[LifecycleRule],
    ) -> Result<(), CommandError> {
        let is_for_versions =
            |rule: &LifecycleRule| rule.noncurrent_after_ms != 0 || rule.removes_delete_markers();
        if old.len() > 1 && old.iter().any(is_for_versions) {
            return Err(CommandError::request(
                format!(
                    "{path} has several rules with this prefix, and those for versions cannot be merged"
                ),
                "change them with an S3 client, or first remove them with `doldam lifecycle clear`",
            ));
        }
        let settings = client.bucket_settings(path).await;
        let settings = settings.map_err(CommandError::cluster("read the settings of", path))?;
        if self.expire_versions_after.is_some() && settings.versioning.is_none() {
            return Err(CommandError::request(
                format!("{path} is not a bucket with versioning, so it has no versions to expire"),
                "enable its versioning, or name the bucket itself and select a part of it with --prefix",
            ));
        }
        Ok(())
    }

    /// Returns a rule with these ages, and otherwise with the earliest that the `old` rules have.
    fn merged_with(&self, old: &[LifecycleRule]) -> LifecycleRule {
        let kept = |field: fn(&LifecycleRule) -> u64| {
            old.iter().map(field).filter(|age| *age != 0).min().unwrap_or(0)
        };
        let kept_versions = old.first().map_or(0, |rule| rule.newer_noncurrent);
        let expire_after_ms = self.expire_after.unwrap_or(kept(|rule| rule.expire_after_ms));
        // S3 has no rule with both, and an age removes lone delete markers too.
        let removes_markers =
            expire_after_ms == 0 && old.iter().any(LifecycleRule::removes_delete_markers);
        LifecycleRule {
            expire_after_ms,
            expire_at_ms: self.expire_after.map_or(kept(|rule| rule.expire_at_ms), |_| 0),
            abort_after_ms: self.abort_uploads_after.unwrap_or(kept(|rule| rule.abort_after_ms)),
            noncurrent_after_ms: self
                .expire_versions_after
                .unwrap_or(kept(|rule| rule.noncurrent_after_ms)),
            newer_noncurrent: self.keep_versions.unwrap_or(kept_versions),
            removes_delete_markers: removes_markers.then_some(true),
            ..LifecycleRule::default()
        }
    }
}

impl LifecycleCommand {
    pub(crate) fn path(&mut self) -> Option<&mut String> {
        match self {
            Self::Set { path, .. } | Self::Clear { path, .. } => Some(path),
            Self::Ls { path } => path.as_mut(),
        }
    }
}

fn parse_age(text: &str) -> Result<u64, String> {
    let age = parse_duration(text)?;
    // Other durations default to seconds, but S3 counts these in days.
    if !text.trim().ends_with(char::is_alphabetic)
        || !(1..=36_500 * 86_400).contains(&age.as_secs())
    {
        return Err("must be from 1s to 36500d, with a unit".to_owned());
    }
    Ok(age.as_millis() as u64)
}

fn parse_prefix(text: &str) -> Result<String, &'static str> {
    let is_valid = !text.contains('*') && ObjectPath::new("/bucket", &format!("{text}x")).is_ok();
    is_valid.then(|| text.to_owned()).ok_or("expected the start of a relative path, without `*`")
}

/// A lifecycle rule. After a change, the directory's remaining rules are printed.
#[derive(Debug, Serialize)]
struct RuleRecord {
    /// Path of the directory that has the rule.
    path: String,
    /// The rule's ID in S3.
    id: String,
    /// The start of the relative paths to which it applies.
    prefix: String,
    /// Whether its status in S3 is `Enabled`.
    enabled: bool,
    /// The user as whom it acts.
    user: String,
    /// Whether it has no effect, because that user is disabled or deleted.
    stopped: bool,
    /// The age in milliseconds at which files expire, if any.
    expire_after_ms: Option<u64>,
    /// The time from which all files expire, if any, in milliseconds since the Unix epoch.
    expire_at_ms: Option<u64>,
    /// The age in milliseconds at which multipart uploads are aborted, if any.
    abort_uploads_after_ms: Option<u64>,
    /// The time in milliseconds after which noncurrent versions expire, if any.
    expire_versions_after_ms: Option<u64>,
    /// The number of each key's noncurrent versions that never expire.
    keep_versions: u32,
    /// Whether it removes delete markers that are the only version of their key.
    remove_delete_markers: bool,
}

impl fmt::Display for RuleRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let age = |milliseconds| HumanDuration(Duration::from_millis(milliseconds));
        let parts = [
            self.stopped.then(|| "stopped, because its user is disabled or deleted".to_owned()),
            (!self.enabled).then(|| "disabled".to_owned()),
            self.expire_after_ms.map(|it| format!("files expire after {}", age(it))),
            self.expire_at_ms.map(|it| format!("files expire from {}", utc(it))),
            self.abort_uploads_after_ms.map(|it| format!("uploads are aborted after {}", age(it))),
            self.expire_versions_after_ms
                .map(|after| format!("noncurrent versions expire after {}", age(after))),
            (self.keep_versions > 0).then(|| format!("except the newest {}", self.keep_versions)),
            self.remove_delete_markers.then(|| "lone delete markers are removed".to_owned()),
            Some(format!("set by {}", self.user)),
        ];
        let parts: Vec<String> = parts.into_iter().flatten().collect();
        write!(formatter, "{}/{}*: {}", self.path, self.prefix, parts.join(", "))
    }
}

async fn rules_of(client: &Client, path: &str) -> Result<Lifecycle, CommandError> {
    let settings = client.bucket_settings(path).await;
    settings
        .map_err(CommandError::cluster("read the lifecycle rules of", path))?
        .lifecycle
        .ok_or_else(|| {
            CommandError::request(
                format!("cannot read the lifecycle rules of {path}: you may not read it"),
                "ask the owner or a superuser for access",
            )
        })
}

fn records(path: &str, lifecycle: Lifecycle) -> impl Iterator<Item = RuleRecord> {
    let set = |value: u64| (value != 0).then_some(value);
    lifecycle.rules.into_iter().map(move |rule| RuleRecord {
        path: path.to_owned(),
        remove_delete_markers: rule.removes_delete_markers(),
        id: rule.id,
        prefix: rule.prefix,
        enabled: !rule.is_disabled,
        user: lifecycle.user.clone(),
        stopped: lifecycle.is_stopped,
        expire_after_ms: set(rule.expire_after_ms),
        expire_at_ms: set(rule.expire_at_ms),
        abort_uploads_after_ms: set(rule.abort_after_ms),
        expire_versions_after_ms: set(rule.noncurrent_after_ms),
        keep_versions: rule.newer_noncurrent,
    })
}

/// Runs `lifecycle`.
///
/// # Errors
/// Fails if the directory does not exist, or the user may not read or change its rules.
pub(crate) async fn run(session: &mut Session, mut command: LifecycleCommand) -> CommandResult {
    let client = session.connect().await?;
    let Some(path) = command.path() else { return list_all(session, &client).await };
    let path = bucket_path(&client, path).await?.to_string();
    let Lifecycle { mut rules, user, .. } = rules_of(&client, &path).await?;
    let had_rules = !rules.is_empty();
    match command {
        LifecycleCommand::Ls { .. } => return list(session, &client, &path).await,
        LifecycleCommand::Clear { prefix: None, .. } => rules.clear(),
        LifecycleCommand::Clear { prefix: Some(prefix), .. } => {
            if rules.extract_if(.., |rule| rule.prefix == prefix).count() == 0 {
                return Err(CommandError::request(
                    format!("{path} has no rule with the prefix {prefix:?}"),
                    "list its rules with `doldam lifecycle ls`",
                ));
            }
        }
        LifecycleCommand::Set { prefix, ages, .. } => {
            let prefix = prefix.unwrap_or_default();
            let old: Vec<_> =
                rules.extract_if(.., |rule| rule.prefix == prefix && !rule.is_disabled).collect();
            ages.check(&client, &path, &old).await?;
            let id = format!("{:016x}", session.seams.random.next_u64());
            rules.push(LifecycleRule { id, prefix, ..ages.merged_with(&old) });
        }
    }
    if had_rules
        && !rules.is_empty()
        && client.config().user.clone().unwrap_or_else(system_user) != user
    {
        return Err(CommandError::request(
            format!("the rules of {path} act as {user}, and would act as you"),
            "ask that user, or first remove all rules with `doldam lifecycle clear`",
        ));
    }
    let lifecycle = Some(Lifecycle { rules, ..Lifecycle::default() });
    let changed =
        client.configure_bucket(&path, BucketSettings { lifecycle, ..Default::default() }).await;
    changed.map_err(CommandError::cluster("change the lifecycle rules of", &path))?;
    records(&path, rules_of(&client, &path).await?)
        .try_for_each(|record| session.output.record(&record))?;
    Ok(ExitCode::Done)
}

async fn list_all(session: &mut Session, client: &Client) -> CommandResult {
    let failed = || CommandError::cluster("list", "the lifecycle rules");
    let mut directories = client.lifecycles();
    while let Some(directory) = directories.try_next().await.map_err(failed())? {
        records(&directory.path, directory.lifecycle.unwrap_or_default())
            .try_for_each(|record| session.output.record(&record))?;
    }
    Ok(ExitCode::Done)
}

async fn list(session: &mut Session, client: &Client, path: &str) -> CommandResult {
    let mut outcomes = Outcomes::default();
    let whole = format!("{path}/");
    for (end, _) in whole.match_indices('/').skip(1) {
        let directory = &whole[..end];
        let below = &whole[end + 1..];
        let rules = outcomes.take(session, rules_of(client, directory).await)?;
        for record in records(directory, rules.unwrap_or_default()) {
            if record.prefix.starts_with(below) || below.starts_with(&record.prefix) {
                session.output.record(&record)?;
            }
        }
    }
    Ok(outcomes.exit_code())
}
