//! A user tries to make the namenode's background tasks delete a file that the user may not delete.
//!
//! The oracle accepts any response to the rename. It only looks for the file, once the tasks have removed a marker.

use std::time::Duration;

use doldam_client::{Client, ClientConfig, ClientError, Permissions};
use doldam_runtime::random::Random;
use doldam_runtime::tasks::with_causes;
use futures::TryStreamExt;
use tokio::time::{Instant, sleep};

use super::clocks::rules;
use crate::simulation::Violation;
use crate::simulation::convergence::{HEALING_MAX, retry};
use crate::simulation::process::Incarnation;
use crate::simulation::rights::make_world_writable;
use crate::simulation::settings::client_config;
use crate::simulation::world::World;

/// The guarantee that this module checks.
pub const NO_DEPUTY: &str = "background tasks delete nothing for a user who may not delete it";
const PROJECT: &str = "/project";
const SCRATCH: &str = "/scratch";
const TRASH: &str = "/user/ann/.Trash/Current";
const LIFETIME: Duration = Duration::from_secs(3);

/// Runs the scenario in a healthy, open cluster that sweeps often. `admin` is a superuser's client.
pub(in crate::simulation) async fn check(world: &World, admin: &Client) -> Result<(), Violation> {
    let keep = restart_with_trash_keep(world, LIFETIME);
    let ann = retry(async || connect(world).await).await?;
    retry(async || prepare(admin, &ann).await).await?;
    let chance = world.chance("deputies");
    let place = [SCRATCH, TRASH][chance.below(2) as usize];
    let moved = ann.rename(PROJECT, format!("{place}/project"), false).await;
    let result = moved.map_err(|error| with_causes(&error));
    world.trace.line("ann", format_args!("moves {PROJECT} to {place}: {result:?}"));
    if chance.below(3) == 0 {
        world.kill(world.settings.server_of(world.group.last_leader()), false, Duration::ZERO);
    }
    // When the second marker is gone, a whole round has run since the rename.
    for _ in 0..2 {
        let marker = format!("{place}/marker");
        retry(async || touch(admin, &marker).await).await?;
        let (deadline, mut leader) = (Instant::now() + HEALING_MAX, world.group.last_leader());
        while retry(async || has_file(admin, place, "marker").await).await? {
            // To a new leader whose clock is behind, the marker is from the future.
            if std::mem::replace(&mut leader, world.group.last_leader()) != leader {
                retry(async || touch(admin, &marker).await).await?;
            }
            if Instant::now() >= deadline {
                return Err(Violation::new(NO_DEPUTY, format!("{marker} does not expire")));
            }
            sleep(Duration::from_secs(1)).await;
        }
    }
    if retry(async || admin.try_stat(format!("{PROJECT}/bob/thesis")).await).await?.is_none()
        && !retry(async || has_file(admin, place, "thesis").await).await?
    {
        return Err(Violation::new(NO_DEPUTY, format!("Bob's file expired in {place}")));
    }
    for top in [PROJECT, SCRATCH, "/user"] {
        retry(async || {
            admin.mkdir(top, true).await?;
            admin.delete(top, true).await
        })
        .await?;
    }
    restart_with_trash_keep(world, keep);
    Ok(())
}

/// Returns the earlier value.
fn restart_with_trash_keep(world: &World, keep: Duration) -> Duration {
    let earlier = world.trash_keep.replace(keep);
    for number in world.enabled_namenodes() {
        world.stop(world.settings.server_of(number));
    }
    earlier
}

/// Connects as Ann, who is not a superuser.
pub(super) async fn connect(world: &World) -> Result<Client, ClientError> {
    let seams = world.client_seams(&Incarnation::new("ann", 0));
    let config = ClientConfig { user: Some("ann".to_owned()), ..client_config(0) };
    let builder = Client::builder().namenodes(world.settings.addresses_for(0));
    builder.seams(seams).config(config).connect().await
}

/// Gives Ann a project that contains a private directory of Bob's, a trash, and a directory with a superuser's rule.
async fn prepare(admin: &Client, ann: &Client) -> Result<(), ClientError> {
    let private = format!("{PROJECT}/bob");
    ann.mkdir(PROJECT, true).await?;
    ann.mkdir(TRASH, true).await?;
    touch(admin, &format!("{private}/thesis")).await?;
    admin.set_owner(&private, Some("bob"), None).await?;
    admin.set_permissions(&private, Permissions::PRIVATE).await?;
    make_world_writable(admin, SCRATCH).await?;
    let settings = rules(&[("project", LIFETIME), ("marker", LIFETIME)]);
    admin.configure_bucket(SCRATCH, settings).await
}

async fn touch(client: &Client, path: &str) -> Result<(), ClientError> {
    client.create(path).parents(true).overwrite(true).open().await?.close().await.map(drop)
}

/// Whether a file `name` is in `place`. The namenode renames [`TRASH`], so its parent is searched.
async fn has_file(admin: &Client, place: &str, name: &str) -> Result<bool, ClientError> {
    let top = if place == TRASH { "/user" } else { place };
    let files: Vec<_> = admin.fsck(top, false).try_collect().await?;
    Ok(files.iter().any(|file| file.path.ends_with(name)))
}
