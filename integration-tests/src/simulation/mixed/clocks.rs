//! Lets the namenodes' wall clocks jump by hours and days in both directions, under lifecycle rules.

use std::time::Duration;

use doldam_client::Client;
use doldam_proto::wire::object_command::Change;
use doldam_proto::wire::{
    BucketSettings, CreateUpload, Lifecycle, LifecycleRule, ListUploadsRequest, ObjectName,
};
use doldam_runtime::random::Random;
use tokio::time::{Instant, sleep};

use crate::simulation::Violation;
use crate::simulation::convergence::{HEALING_MAX, retry};
use crate::simulation::settings::pick;
use crate::simulation::world::World;

/// The guarantee that this module checks.
pub const ON_TIME: &str = "lifecycle rules act no earlier than the real time says, but they act";
const BUCKET: &str = "/ageing";
const HOUR_MS: i64 = 3_600_000;
const DAY_MS: i64 = 24 * HOUR_MS;
/// How far the clocks may be from the real time.
const ERRORS_MS: [i64; 8] =
    [0, HOUR_MS, DAY_MS, 2 * DAY_MS, 60 * DAY_MS, -HOUR_MS, -DAY_MS, -60 * DAY_MS];
const JUMPS: usize = 4;
/// The age at which the keys below `short/` expire.
const SHORT: Duration = Duration::from_secs(10);
/// The namenode has recorded a jump after this time.
const JUMP_RECORDED: Duration = Duration::from_secs(2);

/// Returns the settings of a bucket whose files and uploads below each prefix expire at its age.
pub(super) fn rules(ages: &[(&str, Duration)]) -> BucketSettings {
    let rule = |entry: &(&str, Duration)| LifecycleRule {
        id: entry.0.to_owned(),
        prefix: entry.0.to_owned(),
        expire_after_ms: entry.1.as_millis() as u64,
        abort_after_ms: entry.1.as_millis() as u64,
        ..LifecycleRule::default()
    };
    let lifecycle = Lifecycle { rules: ages.iter().map(rule).collect(), ..Lifecycle::default() };
    BucketSettings { lifecycle: Some(lifecycle), ..BucketSettings::default() }
}

/// A key that has both a file and a multipart upload.
struct Ageing {
    key: String,
    /// The earliest real time at which they may be gone.
    due: Instant,
}

/// Runs the scenario in a healthy cluster that sweeps often.
pub(in crate::simulation) async fn check(world: &World, client: &Client) -> Result<(), Violation> {
    let chance = world.chance("clocks");
    let ages = [("short/", SHORT), ("long/", Duration::from_hours(30 * 24))];
    retry(async || client.mkdir(BUCKET, true).await).await?;
    retry(async || client.configure_bucket(BUCKET, rules(&ages)).await).await?;
    let mut error_ms = 0;
    let mut set_clocks = |new_ms: i64| {
        for number in 0..world.settings.namenode_machines() {
            world.jump(world.settings.server_of(number), new_ms - error_ms);
        }
        error_ms = new_ms;
    };
    let mut keys = Vec::new();
    for round in 0..JUMPS {
        for (prefix, age) in ages {
            let (key, due) = (format!("{prefix}{round}"), Instant::now() + age);
            let name = ObjectName { bucket: BUCKET.to_owned(), key: key.clone() };
            let upload = Change::CreateUpload(CreateUpload::default());
            let path = format!("{BUCKET}/{key}");
            retry(async || {
                client.create(&path).parents(true).overwrite(true).open().await?.close().await
            })
            .await?;
            retry(async || client.change_object(name.clone(), upload.clone()).await).await?;
            keys.push(Ageing { key, due });
        }
        sleep(JUMP_RECORDED).await;
        set_clocks(pick(&chance, &ERRORS_MS));
        if chance.below(3) == 0 {
            world.kill(world.settings.server_of(world.group.last_leader()), false, Duration::ZERO);
        }
        sleep(Duration::from_millis(chance.below(3000))).await;
        count_left(client, &keys).await?;
    }
    // A file from the future stays until the wall clock has reached it.
    set_clocks(100 * DAY_MS);
    let deadline = Instant::now() + HEALING_MAX;
    while count_left(client, &keys).await? > 2 * JUMPS {
        if Instant::now() >= deadline {
            return Err(Violation::new(ON_TIME, "a file or an upload below short/ stays"));
        }
        sleep(Duration::from_secs(2)).await;
    }
    set_clocks(0);
    retry(async || client.delete(BUCKET, true).await).await
}

/// Returns how many files and uploads are left. Fails if one is gone too early.
async fn count_left(client: &Client, keys: &[Ageing]) -> Result<usize, Violation> {
    let name = ObjectName { bucket: BUCKET.to_owned(), key: String::new() };
    let request = ListUploadsRequest { name: Some(name), ..ListUploadsRequest::default() };
    let uploads = retry(async || client.list_uploads(request.clone()).await).await?.uploads;
    let mut left = 0;
    for Ageing { key, due } in keys {
        let has_file =
            retry(async || client.try_stat(format!("{BUCKET}/{key}")).await).await?.is_some();
        let has_upload = uploads.iter().any(|upload| upload.key == *key);
        if !(has_file && has_upload) && Instant::now() < *due {
            return Err(Violation::new(
                ON_TIME,
                format!("{key}: file {has_file}, upload {has_upload}"),
            ));
        }
        left += usize::from(has_file) + usize::from(has_upload);
    }
    Ok(left)
}
