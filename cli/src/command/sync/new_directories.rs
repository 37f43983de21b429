//! Creates the directories that the planner finds missing. In the cluster, several are created concurrently.

use std::path::Path;
use std::rc::Rc;

use doldam_client::Permissions;
use futures::future::{OptionFuture, ready};
use futures::stream::{self, Stream, StreamExt};

use super::SyncArgs;
use super::applier::Applier;
use super::change::{Change, Step};
use super::endpoints::Root;
use crate::error::CommandError;
use crate::transfer::ahead::{Creations, LOOK_AHEAD};

/// What the planner emits. A directory comes before its contents.
pub(super) enum Planned {
    /// A missing directory, and its permissions before the umask.
    Directory(String, Permissions),
    Step(Box<Step>),
}

/// Returns each step once its directory exists. If that cannot be created, its subtree is skipped.
///
/// With `--delete` or `--preserve`, the planner makes changes itself, and so does not run ahead. An interrupted sync
/// would not report them, and a call to HDFS would time out while all slots are taken.
pub(super) fn create<P: Stream<Item = Result<Planned, CommandError>>>(
    applier: Rc<Applier>,
    planned: P,
    args: &SyncArgs,
) -> impl Stream<Item = Result<Step, CommandError>> + use<P> {
    let mut creations = match &applier.target.root {
        Root::Cluster(client, root) if !args.delete && !args.preserve => {
            Some(Creations::new(client, root))
        }
        Root::Cluster(..) | Root::ThisMachine(_) => None,
    };
    let look_ahead = if creations.is_some() { LOOK_AHEAD } else { 1 };
    let start = move |planned| {
        let creation = match (&planned, &mut creations) {
            (Ok(Planned::Directory(relative, permissions)), Some(creations)) => {
                Some(creations.create(relative, Some(*permissions)))
            }
            _ => None,
        };
        async move { (OptionFuture::from(creation).await != Some(true)).then_some(planned) }
    };
    let rest = Box::pin(planned.map(start).buffered(look_ahead).filter_map(ready));
    stream::unfold((applier, rest, None), async |(applier, mut rest, mut failed)| {
        let next = next_step(&applier, &mut rest, &mut failed).await?;
        Some((next, (applier, rest, failed)))
    })
}

/// Creates the directories that precede the next step. `failed` is the last one that could not be created.
async fn next_step(
    applier: &Applier,
    rest: &mut (impl Stream<Item = Result<Planned, CommandError>> + Unpin),
    failed: &mut Option<String>,
) -> Option<Result<Step, CommandError>> {
    loop {
        let is_skipped =
            |path: &str| failed.as_ref().is_some_and(|it| Path::new(path).starts_with(it));
        match rest.next().await? {
            Ok(Planned::Directory(relative, permissions)) => {
                if !is_skipped(&relative)
                    && let Err(error) =
                        applier.target.create_directory(&relative, permissions).await
                {
                    *failed = Some(relative);
                    return Some(Err(error));
                }
            }
            Ok(Planned::Step(step)) => match &step.change {
                Change::Copy { source, .. } if is_skipped(&source.relative) => {}
                Change::Copy { .. } | Change::Deleted(_) => return Some(Ok(*step)),
            },
            Err(error) => return Some(Err(error)),
        }
    }
}
