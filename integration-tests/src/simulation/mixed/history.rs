//! Changes a tree at random while leaders die and wall clocks jump, and compares the views of its past and a restore
//! with copies of it.
//!
//! The oracle is a map from paths to bytes, which is cloned after each change. In a run that shrinks history to a few
//! rows, a time may be refused, but its view must not differ.

use std::collections::BTreeMap;
use std::time::Duration;

use doldam_client::history::{ChangeFilter, RestoreEvent, RestoreOptions, When};
use doldam_client::{Client, ClientError, ErrorKind, FsError, Permissions};
use doldam_runtime::limit::Limit;
use doldam_runtime::random::{Random, SeededRandom};
use futures::TryStreamExt;
use futures::future::join;
use tokio::time::sleep;

use super::deputies::connect;
use crate::simulation::Violation;
use crate::simulation::convergence::retry;
use crate::simulation::oracle::tree::BLOCK_BYTES;
use crate::simulation::settings::pick;
use crate::simulation::world::World;

/// The first guarantee that this module checks.
pub const AS_IT_WAS: &str = "history shows and restores a tree as it was";
/// The second.
pub const NO_NEW_READER: &str = "only who could read a file then, and can now, reads its history";
const TOP: &str = "/past";
const MARKER: &str = "/past-marker";
const FILES: [&str; 5] = ["a", "b", "d/a", "d/b", "d/e/a"];
const CHANGES: u8 = 8;
/// It keeps a marker's millisecond apart from the changes around it.
const GAP: Duration = Duration::from_millis(20);
const HOUR_MS: i64 = 3_600_000;
/// Shows whether this run shrinks the namenode's limit of the same name.
const SHORT_LIVED_ROWS: Limit = Limit::new("namenode.short_lived_rows", usize::MAX);

type Tree = BTreeMap<String, Vec<u8>>;

/// A point in the past.
struct Moment {
    /// The path of the root at that time.
    view: String,
    time_ms: u64,
}

impl Moment {
    fn is_time(&self) -> bool {
        self.view.split_once('@').is_some_and(|(_, name)| !name.starts_with('c'))
    }
}

/// Runs the scenario in a healthy, open cluster. `admin` is a superuser's client.
pub(in crate::simulation) async fn check(world: &World, admin: &Client) -> Result<(), Violation> {
    let keep = restart_with_keep(world, Duration::from_hours(1));
    let chance = world.chance("history");
    let evicts = SHORT_LIVED_ROWS.get() < usize::MAX;
    // A time names one moment only if the clocks agree, and do not show it twice.
    let errors_ms: Vec<_> = namenodes(world).map(|server| world.clock_error_ms(server)).collect();
    for (server, error_ms) in namenodes(world).zip(&errors_ms) {
        world.jump(server, 240 * HOUR_MS - error_ms);
    }
    let (mut tree, mut past) = (Tree::new(), Vec::new());
    retry(async || admin.mkdir(TOP, true).await).await?;
    for step in 0..CHANGES {
        let next = change(&chance, &tree, step);
        join(retry(async || next.apply(admin).await), disturb(world, &chance)).await.0?;
        next.apply_to_model(&mut tree);
        past.push((retry(async || mark(admin).await).await?, tree.clone()));
    }
    if !evicts {
        let (moment, then) = &past[chance.below(past.len() as u64) as usize];
        let restored = retry(async || restore(admin, moment).await);
        if let Some(why) = join(restored, disturb(world, &chance)).await.0? {
            return Err(Violation::new(AS_IT_WAS, why));
        }
        compare(admin, "", then).await?;
        check_readers(world, admin).await?;
    }
    disturb(world, &chance).await;
    let reset_clocks = || {
        for (server, error_ms) in namenodes(world).zip(&errors_ms) {
            world.jump(server, error_ms - world.clock_error_ms(server));
        }
    };
    // After a jump back, the reported time of the evictions could not be compared with the moments.
    if !evicts {
        reset_clocks();
    }
    // A view that has a number instead of a time shows whatever remains.
    for (moment, then) in past.iter().filter(|(moment, _)| !evicts || moment.is_time()) {
        match compare(admin, &moment.view, then).await {
            Err(_) if evicts && is_reported_as_evicted(admin, moment).await? => {}
            compared => compared?,
        }
    }
    reset_clocks();
    retry(async || {
        admin.mkdir(TOP, true).await?;
        admin.delete(TOP, true).await
    })
    .await?;
    restart_with_keep(world, keep);
    Ok(())
}

fn namenodes(world: &World) -> impl Iterator<Item = usize> {
    (0..world.settings.namenode_machines()).map(|number| world.settings.server_of(number))
}

/// Sometimes kills the leader or cuts its power, or advances the wall clocks, within the time of a change.
async fn disturb(world: &World, chance: &SeededRandom) {
    let choice = chance.below(8);
    sleep(Duration::from_millis(chance.below(30))).await;
    if choice < 2 {
        world.kill(
            world.settings.server_of(world.group.last_leader()),
            choice == 0,
            Duration::ZERO,
        );
    } else if choice == 2 {
        // More than history's retention, which must not make anything expire.
        namenodes(world).for_each(|server| world.jump(server, 2 * HOUR_MS));
    }
}

/// Returns the earlier value.
fn restart_with_keep(world: &World, keep: Duration) -> Duration {
    let earlier = world.history_keep.replace(keep);
    for number in world.enabled_namenodes() {
        world.stop(world.settings.server_of(number));
    }
    earlier
}

enum Change {
    Write(&'static str, Vec<u8>),
    Truncate(&'static str, usize),
    Rename(&'static str, &'static str),
    /// A file or a directory.
    Delete(&'static str),
}

fn change(chance: &SeededRandom, tree: &Tree, step: u8) -> Change {
    let (name, other) = (pick(chance, &FILES), pick(chance, &FILES));
    match (tree.get(name), chance.below(5)) {
        (Some(bytes), 0) => Change::Truncate(name, bytes.len() / 3),
        (Some(_), 1) if name != other => Change::Rename(name, other),
        (Some(_), 2) => Change::Delete(name),
        (Some(_), 3) => Change::Delete("d"),
        _ => Change::Write(name, vec![step; 1 + chance.below(2 * BLOCK_BYTES) as usize]),
    }
}

impl Change {
    /// Can be repeated after a failure.
    async fn apply(&self, client: &Client) -> Result<(), ClientError> {
        let path = |name: &str| format!("{TOP}/{name}");
        match self {
            Self::Write(name, bytes) => {
                client.create(path(name)).parents(true).overwrite(true).write(bytes).await.map(drop)
            }
            Self::Truncate(name, length) => {
                client.truncate(path(name), *length as u64).await.map(drop)
            }
            Self::Rename(name, _) | Self::Delete(name)
                if client.try_stat(path(name)).await?.is_none() =>
            {
                Ok(())
            }
            Self::Rename(from, to) => {
                let to = path(to);
                client.mkdir(to.rsplit_once('/').map_or(TOP, |(parent, _)| parent), true).await?;
                client.rename(path(from), to, true).await.map(drop)
            }
            Self::Delete(name) => client.delete(path(name), true).await,
        }
    }

    fn apply_to_model(&self, tree: &mut Tree) {
        match self {
            Self::Write(name, bytes) => _ = tree.insert((*name).to_owned(), bytes.clone()),
            Self::Truncate(name, length) => {
                tree.entry((*name).to_owned()).or_default().truncate(*length);
            }
            Self::Rename(from, to) => {
                let bytes = tree.remove(*from).unwrap_or_default();
                tree.insert((*to).to_owned(), bytes);
            }
            Self::Delete(name) => {
                tree.retain(|path, _| path != name && !path.starts_with(&format!("{name}/")));
            }
        }
    }
}

/// Returns the present moment, by the namenode's clock.
async fn mark(client: &Client) -> Result<Moment, ClientError> {
    sleep(GAP).await;
    client.mkdir(MARKER, true).await?;
    client.delete(MARKER, false).await?;
    sleep(GAP).await;
    let changes: Vec<_> =
        client.history().changes(MARKER, ChangeFilter::default()).try_collect().await?;
    Ok(changes.last().map_or(Moment { view: "/no-history".to_owned(), time_ms: 0 }, |last| {
        Moment { view: last.version.trim_end_matches(MARKER).to_owned(), time_ms: last.time_ms }
    }))
}

/// Returns why an entry was not restored, if one was not.
async fn restore(client: &Client, moment: &Moment) -> Result<Option<String>, ClientError> {
    let events = client.history().restore(TOP, When::At(moment.time_ms), RestoreOptions::default());
    let events: Vec<_> = match events.try_collect().await {
        Err(error) if error.kind() != ErrorKind::Unavailable => return Ok(Some(error.to_string())),
        events => events?,
    };
    Ok(events.iter().find_map(|event| match event {
        RestoreEvent::Skipped(path, why) => Some(format!("{path} was skipped: {why}")),
        _ => None,
    }))
}

/// Reads a file, or returns `None` if that is refused as expected.
pub(super) async fn read(
    client: &Client,
    path: &str,
    is_expected: fn(&FsError) -> bool,
) -> Result<Option<Vec<u8>>, Violation> {
    retry(async || match client.read(path).await {
        Err(error) if error.refusal().is_some_and(is_expected) => Ok(None),
        read => read.map(|bytes| Some(bytes.to_vec())),
    })
    .await
}

async fn compare(client: &Client, view: &str, expected: &Tree) -> Result<(), Violation> {
    for name in FILES {
        let path = format!("{view}{TOP}/{name}");
        let is_absent = |why: &FsError| matches!(why, FsError::NotFound { .. }) || is_bad_time(why);
        let found = read(client, &path, is_absent).await?;
        if found.as_ref() != expected.get(name) {
            let [found, expected] = [found.as_ref(), expected.get(name)]
                .map(|bytes| bytes.map(|bytes| (bytes.first().copied(), bytes.len())));
            return Err(Violation::new(
                AS_IT_WAS,
                format!("{path} has {found:?}, not {expected:?}"),
            ));
        }
    }
    Ok(())
}

fn is_bad_time(why: &FsError) -> bool {
    matches!(why, FsError::InvalidArgument { field, .. } if field == "time")
}

/// Whether the view of `moment` is refused, and history says that it is complete only after that time.
async fn is_reported_as_evicted(client: &Client, moment: &Moment) -> Result<bool, Violation> {
    retry(async || match client.try_stat(format!("{}{TOP}", moment.view)).await {
        Err(error) if error.refusal().is_some_and(is_bad_time) => {
            let status = client.history().status().await?;
            Ok(status.is_some_and(|status| moment.time_ms <= status.complete_from_ms))
        }
        found => found.map(|_| false),
    })
    .await
}

/// Deletes a file in each of three directories, of which one is opened to others afterwards, and one is closed.
async fn check_readers(world: &World, admin: &Client) -> Result<(), Violation> {
    let (open, closed) = (Permissions::new(0o755).expect("a mode"), Permissions::PRIVATE);
    let cases = [("opened", closed, open), ("closed", open, closed), ("public", open, open)];
    let ann = retry(async || connect(world).await).await?;
    for (name, then, now) in cases {
        let (directory, file) = (format!("{TOP}/{name}"), format!("{TOP}/{name}/file"));
        let moment = retry(async || {
            admin.create(&file).parents(true).overwrite(true).write(name).await?;
            for (path, mode) in [(TOP, open), (&file, open), (&directory, then)] {
                admin.set_permissions(path, mode).await?;
            }
            let moment = mark(admin).await?;
            admin.delete(&file, false).await?;
            admin.set_permissions(&directory, now).await?;
            Ok(moment)
        })
        .await?;
        let version = format!("{}{file}", moment.view);
        let is_read = read(&ann, &version, |why| matches!(why, FsError::AccessDenied { .. }))
            .await?
            .is_some();
        if is_read != (then == now) {
            return Err(Violation::new(NO_NEW_READER, format!("Ann reads {version}: {is_read}")));
        }
    }
    Ok(())
}
