//! Writes and deletes versions in a bucket with object locks, across failovers and a jump of the wall clocks.
//!
//! The oracle is the set of acknowledged versions. A retried upload may add others, which are ignored.

use std::collections::BTreeMap;
use std::time::Duration;

use doldam_client::objects::NewObject;
use doldam_client::{Client, ClientError, FsError, Permissions};
use doldam_proto::object::VersionPath;
use doldam_proto::wire::object_command::Change;
use doldam_proto::wire::version_command::Change as VersionChange;
use doldam_proto::wire::versioning_command::Change as VersioningChange;
use doldam_proto::wire::{
    Conditions, DefaultRetention, EnableLocks, ListKeysRequest, ObjectEnd, ObjectName,
    ObjectStatus, VersionCommand, VersioningCommand,
};
use doldam_runtime::random::Random;

use super::deputies::connect;
use super::history::read;
use crate::simulation::Violation;
use crate::simulation::convergence::retry;
use crate::simulation::settings::pick;
use crate::simulation::world::World;

/// The first guarantee that this module checks.
pub const KEPT: &str = "an S3 version stays until it is deleted, and a locked one until its time";
/// The second.
pub const PRIVATE: &str = "the S3 versions of a private directory stay private";
const BUCKET: &str = "/versions";
const KEYS: [&str; 3] = ["a", "d/a", "d/e/a"];
const CHANGES: u8 = 6;
const TWO_DAYS_MS: i64 = 2 * 86_400_000;

fn name(key: &str) -> ObjectName {
    ObjectName { bucket: BUCKET.to_owned(), key: key.to_owned() }
}

fn path(key: &str, id: u64) -> String {
    VersionPath { bucket: BUCKET, id, moment: "", key }.to_string()
}

/// Runs the scenario in a healthy, open cluster. `admin` is a superuser's client.
pub(in crate::simulation) async fn check(world: &World, admin: &Client) -> Result<(), Violation> {
    let chance = world.chance("versions");
    let jump = |by_ms| {
        for number in 0..world.settings.namenode_machines() {
            world.jump(world.settings.server_of(number), by_ms);
        }
    };
    retry(async || prepare(admin).await).await?;
    let mut versions = BTreeMap::new();
    for step in 0..CHANGES {
        let (key, bytes) = (pick(&chance, &KEYS), vec![step; 1 + chance.below(9000) as usize]);
        versions.insert((key, retry(async || put(admin, key, &bytes).await).await?), bytes);
        if chance.below(CHANGES.into()) == 0 {
            world.kill(world.settings.server_of(world.group.last_leader()), false, Duration::ZERO);
        }
        let top = format!("{BUCKET}/{}", pick(&chance, &["a", "d", "missing"]));
        retry(async || unless_refused(admin.delete(&top, true).await)).await?;
    }
    jump(TWO_DAYS_MS);
    for (key, id) in versions.keys() {
        let (from, to) = (format!("{BUCKET}/{key}"), "/moved-version");
        retry(async || unless_refused(admin.rename(&from, to, false).await)).await?;
        retry(async || unless_refused(delete(admin, key, *id, false).await)).await?;
    }
    jump(-TWO_DAYS_MS);
    for ((key, id), bytes) in &versions {
        let path = path(key, *id);
        let found = read(admin, &path, |why| matches!(why, FsError::NotFound { .. }));
        if found.await?.as_ref() != Some(bytes) {
            return Err(Violation::new(KEPT, format!("{path} is gone or differs")));
        }
    }
    check_private(world, admin).await?;
    retry(async || remove_all(admin).await).await
}

async fn prepare(admin: &Client) -> Result<(), ClientError> {
    admin.mkdir(BUCKET, true).await?;
    admin.set_permissions(BUCKET, Permissions::DIRECTORY).await?;
    let retention = Some(DefaultRetention { is_compliance: false, days: 1, years: 0 });
    for change in
        [VersioningChange::IsEnabled(true), VersioningChange::Locks(EnableLocks { retention })]
    {
        let command = VersioningCommand { change: Some(change) };
        admin.change_object(name(""), Change::Versioning(command)).await?;
    }
    Ok(())
}

/// Lets a change be refused, but not fail for a reason that may pass.
fn unless_refused<T>(result: Result<T, ClientError>) -> Result<(), ClientError> {
    let is_final =
        |why: &FsError| matches!(why, FsError::NotAllowed { .. } | FsError::NotFound { .. });
    result
        .map(drop)
        .or_else(|error| if error.refusal().is_some_and(is_final) { Ok(()) } else { Err(error) })
}

async fn put(client: &Client, key: &str, bytes: &[u8]) -> Result<u64, ClientError> {
    let permissions = Some(Permissions::FILE);
    let object = NewObject { name: name(key), permissions, ..NewObject::default() };
    Ok(client.put_object(&object, bytes, ObjectEnd::default()).await?.version_id)
}

async fn delete(
    client: &Client,
    key: &str,
    id: u64,
    bypasses_governance: bool,
) -> Result<(), ClientError> {
    let change = Some(VersionChange::Delete(Conditions::default()));
    let command = VersionCommand { id: Some(id), bypasses_governance, change };
    client.delete_object(name(key), Change::Version(command)).await.map(drop)
}

async fn check_private(world: &World, admin: &Client) -> Result<(), Violation> {
    let (key, directory) = ("private/a", format!("{BUCKET}/private"));
    let id = retry(async || {
        let id = put(admin, key, b"secret").await?;
        admin.set_permissions(&directory, Permissions::PRIVATE).await?;
        admin.delete(&directory, true).await.map(|()| id)
    })
    .await?;
    let ann = retry(async || connect(world).await).await?;
    match read(&ann, &path(key, id), |why| matches!(why, FsError::AccessDenied { .. })).await? {
        Some(_) => Err(Violation::new(PRIVATE, format!("Ann reads {}", path(key, id)))),
        None => Ok(()),
    }
}

async fn remove_all(admin: &Client) -> Result<(), ClientError> {
    admin.mkdir(BUCKET, true).await?;
    let request =
        ListKeysRequest { name: Some(name("")), with_versions: true, ..Default::default() };
    for ObjectStatus { key, version_id, .. } in admin.list_keys(request).await?.entries {
        unless_refused(delete(admin, &key, version_id, true).await)?;
    }
    admin.delete(BUCKET, true).await
}
