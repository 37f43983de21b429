//! The two ways in which a sync copies: between this machine and the cluster, or from HDFS into the cluster.

use super::applier::{Copier, Roots};
use super::change::{Action, Change, ChangeRecord, Entry};
use super::endpoints::{Root, TargetSide};
use super::hdfs::{Importer, Source};
use super::merge::Side;
use super::target::Target;
use super::{SyncArgs, directories, filter, find_ends};
use crate::config::Settings;
use crate::error::CommandError;
use crate::exit_code::Tally;
use crate::session::Session;
use crate::transfer::destination::remote_path;
use crate::transfer::links::refuse_downloaded;
use crate::transfer::preserve::PreservedAttributes;

/// Applies the planner's changes, either between this machine and the cluster or from HDFS.
pub(super) enum Route {
    Local(Box<Copier>),
    Hdfs(Box<Importer>),
}

/// A target directory that gets the attributes of its source once everything in it is done.
pub(super) enum Pending {
    /// A directory of a local sync: its relative path, and the attributes to set.
    Local(String, PreservedAttributes),
    Hdfs(Box<Entry>),
}

/// A sync that is ready to start.
pub(super) struct Connected {
    pub(super) route: Route,
    pub(super) source: Side,
    pub(super) target: Target,
}

/// Connects to both ends, and checks that the source is a directory. Changes nothing.
pub(super) async fn connect(
    session: &Session,
    settings: &Settings,
    args: &SyncArgs,
    rules: &filter::Filter,
) -> Result<Connected, CommandError> {
    let patterns = args.exclude.iter().chain(&args.include).chain(rules.rules.texts());
    if let Some(target) = args.target.strip_prefix(':').filter(|_| args.has_hdfs_source()) {
        let root = remote_path(target)?;
        let mut source = Source::connect(session, &args.source).await?;
        source.bandwidth = args.bandwidth();
        filter::refuse_rooted(patterns, &[source.root.as_str().into(), root.as_str().into()])?;
        let client = session.connect().await?;
        source.refuse_overlap(&client, &root).await?;
        let target = Target::new(settings, client.clone(), Root::Cluster(root.clone()));
        let importer = Importer::new(session, settings, client, source, root, args);
        let source = Side::Hdfs(importer.side().await?);
        return Ok(Connected { route: Route::Hdfs(Box::new(importer)), source, target });
    }
    if !args.ignore.is_empty() {
        return Err(CommandError::request(
            "--ignore applies only to a copy from hdfs:// into the cluster",
            "remove it; use --exclude to skip files",
        ));
    }
    let (local, remote, towards) = find_ends(&args.source, &args.target)?;
    if args.delete && towards == TargetSide::ThisMachine && local != *args.target {
        return Err(CommandError::request(
            format!(
                "{} was not expanded by a shell, and --delete does not guess its target",
                args.target
            ),
            format!("write {} or ./{}", local.display(), args.target),
        ));
    }
    let absolute = std::path::absolute(&local).map_err(CommandError::local("read", &local))?;
    filter::refuse_rooted(patterns, &[absolute, remote.as_str().into()])?;
    let client = session.connect().await?;
    let client = args
        .bandwidth()
        .into_iter()
        .fold(client, |client, limit| client.with_bandwidth_limit(limit));
    if towards == TargetSide::ThisMachine {
        refuse_downloaded(&local)?;
    }
    let roots = Roots { client, local, remote, towards };
    let source = roots.source().source_side(&roots.client, args.links).await?;
    let target = Target::new(settings, roots.client.clone(), roots.target());
    let copier = Copier::new(session, settings, roots, args);
    Ok(Connected { route: Route::Local(Box::new(copier)), source, target })
}

impl Route {
    /// Checks that a source entry can be copied, and gives it the permissions that its copy should have.
    pub(super) async fn admit(&self, source: &mut Entry) -> Result<(), CommandError> {
        match self {
            Self::Local(copier) => {
                source.permissions = copier.permissions_of_copy(source).await?;
                Ok(())
            }
            Self::Hdfs(importer) => importer.admit(source),
        }
    }

    /// Applies `change`, unless this is a dry run, and returns its record.
    pub(super) async fn apply(&self, change: Change) -> Result<ChangeRecord, CommandError> {
        match (self, change) {
            (_, Change::Deleted(Entry { relative: path, bytes, .. })) => {
                Ok(ChangeRecord { action: Action::Delete, path, bytes, saved_bytes: 0 })
            }
            (Self::Local(copier), Change::Copy { source, target }) => {
                copier.apply(source, target).await
            }
            (Self::Hdfs(importer), Change::Copy { source, target }) => {
                importer.apply(&source, target.as_ref()).await
            }
        }
    }

    /// Starts another walk of the source.
    pub(super) async fn source_again(&self, keeps_links: bool) -> Result<Side, CommandError> {
        match self {
            Self::Local(copier) => {
                let roots = copier.roots();
                roots.source().source_side(&roots.client, keeps_links).await
            }
            Self::Hdfs(importer) => Ok(Side::Hdfs(importer.walk())),
        }
    }

    /// Creates the target directory at `relative` if necessary. `listed` is its source, if the walk returned it.
    pub(super) async fn create_directory(
        &self,
        relative: &str,
        listed: Option<&Entry>,
    ) -> Result<(), CommandError> {
        match self {
            Self::Local(copier) => directories::create(copier.roots(), relative, listed).await,
            // The importer creates each directory when it opens it, with private permissions.
            Self::Hdfs(_) => Ok(()),
        }
    }

    /// Creates the target directory at `relative` if necessary, and gives its owner full access so that it can be
    /// filled.
    pub(super) async fn open_directory(&self, relative: &str) -> Result<Pending, CommandError> {
        Ok(match self {
            Self::Local(copier) => {
                let kept = directories::open(copier.roots(), relative).await?;
                Pending::Local(relative.to_owned(), kept)
            }
            Self::Hdfs(importer) => {
                Pending::Hdfs(Box::new(importer.open_directory(relative).await?))
            }
        })
    }

    /// Sets the final attributes of a directory that [`open_directory`](Self::open_directory) returned.
    pub(super) async fn finish_directory(&self, pending: Pending) -> Result<(), CommandError> {
        match (self, pending) {
            (Self::Local(copier), Pending::Local(relative, kept)) => {
                directories::finish(copier.roots(), &relative, kept).await
            }
            (Self::Hdfs(importer), Pending::Hdfs(source)) => {
                importer.finish_directory(&source).await
            }
            _ => unreachable!("a route finishes only the directories that it opened"),
        }
    }

    /// Reports the metadata that was not preserved, and returns it as failures.
    pub(super) fn finish(&self) -> Tally {
        match self {
            Self::Local(_) => Tally::default(),
            Self::Hdfs(importer) => importer.omissions.finish(),
        }
    }
}
