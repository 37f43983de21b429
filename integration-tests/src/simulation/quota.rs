//! A workload on one directory with a name quota and a space quota, which all clients fill and empty concurrently.

use std::time::Duration;

use doldam_client::{Client, ClientError, FileStatus, FsError, Permissions, PolicyChange};
use doldam_runtime::random::Random;
use doldam_runtime::tasks::with_causes;
use futures::TryStreamExt;
use tokio::io::AsyncWriteExt;
use tokio::time::{Instant, sleep};

use super::Violation;
use super::rights::make_world_writable;
use super::workload::Actor;
use crate::simulation::oracle::content::bytes_of;

const DIRECTORY: &str = "/q";
/// The directory's name quota.
const QUOTA: u64 = 6;
/// The number of distinct names that clients try to create.
const NAMES: u64 = 12;
/// The replication factor of each file.
const REPLICAS: u64 = 3;
/// The size of the smallest files, in bytes.
const FILE_BYTES: u64 = 1000;
/// How many of the smallest files fit in the space quota. This is less than the name quota.
const FILES: u64 = 5;
/// The directory's space quota in bytes, counting all replicas.
const SPACE_QUOTA: u64 = FILES * FILE_BYTES * REPLICAS;
/// In a mixed run, this user creates the subdirectories, and has a user quota of [`OWNED`] names.
const LIMITED: &str = "limited";
const OWNED: u64 = 2;
const PROMISE: &str = "quotas hold, and no less";

fn path_of(name: u64) -> String {
    format!("{DIRECTORY}/n{name}")
}

async fn make(client: &Client) -> Result<(), ClientError> {
    make_world_writable(client, DIRECTORY).await?;
    let quotas = PolicyChange {
        names_quota: Some(QUOTA),
        space_quota: Some(SPACE_QUOTA),
        ..PolicyChange::default()
    };
    client.set_policy(DIRECTORY, quotas).await
}

/// Returns the number of entries in the directory, the total bytes of all replicas of its files, and the number of
/// entries that [`LIMITED`] owns.
async fn used(client: &Client) -> Result<(u64, u64, u64), ClientError> {
    let entries: Vec<FileStatus> = client.list(DIRECTORY).try_collect().await?;
    let space = entries.iter().map(|entry| entry.length * u64::from(entry.replication)).sum();
    Ok((
        entries.len() as u64,
        space,
        entries.iter().filter(|entry| entry.owner == LIMITED).count() as u64,
    ))
}

fn is_full(error: &ClientError) -> bool {
    let Some(refusal) = error.refusal() else { return false };
    matches!(refusal, FsError::NamesQuotaExceeded { .. } | FsError::SpaceQuotaExceeded { .. })
}

impl Actor {
    /// Runs one random operation in the quota directory.
    ///
    /// # Errors
    /// Fails if the directory exceeds a quota.
    pub(super) async fn use_quota_directory(&self, client: &Client) -> Result<(), Violation> {
        let name = self.chance().below(NAMES);
        let done = match self.chance().below(8) {
            _ if !self.world().has_quota.get() => {
                let mut made = make(client).await;
                if made.is_ok() && self.world().settings.is_mixed {
                    // This also begins the census, after which the invariants cover the usage of every user.
                    made = client.set_user_quota(LIMITED, Some(OWNED), None).await;
                }
                if made.is_ok() {
                    self.world().has_quota.set(true);
                }
                made
            }
            0..3 => self.put_small(client, name, FILE_BYTES + name).await,
            3 if self.world().settings.is_mixed => {
                async { client.acting_as(LIMITED)?.mkdir(path_of(name), false).await.map(drop) }
                    .await
            }
            3 => client.mkdir(path_of(name), false).await.map(drop),
            4 => client.rename(path_of(name), path_of(self.chance().below(NAMES)), true).await,
            5 | 6 => client.delete(path_of(name), true).await,
            _ => match used(client).await {
                Ok((names, space, owned))
                    if names > QUOTA || space > SPACE_QUOTA || owned > OWNED =>
                {
                    let what = format!(
                        "{names} names, {owned} of {LIMITED}, and {space} bytes in {DIRECTORY}"
                    );
                    return Err(Violation::new(PROMISE, what));
                }
                counted => counted.map(drop),
            },
        };
        if let Err(error) = done {
            let who = format!("c{}", self.number());
            self.world().trace.line(&who, format_args!("{}", with_causes(&error)));
        }
        Ok(())
    }

    async fn put_small(&self, client: &Client, name: u64, length: u64) -> Result<(), ClientError> {
        let block_bytes = 1 << 16;
        let content = self.world().contents.borrow_mut().add(length, block_bytes, false);
        let create = client.create(path_of(name)).block_bytes(block_bytes).overwrite(true);
        let create = create.replication(REPLICAS as u32).permissions(Permissions::OLD_FILE);
        let mut writer = create.open().await?;
        // A write error is returned again by `close`, with its cause.
        let _ = writer.write_all(&bytes_of(content, length)).await;
        writer.close().await.map(drop)
    }

    /// Checks the name quota after the faults: empties the directory, and creates subdirectories until the quota
    /// refuses one.
    ///
    /// # Errors
    /// Fails if more names fit than the quota allows, or if fewer still fit at `deadline`.
    pub(super) async fn settle_quota(
        &self,
        client: &Client,
        deadline: Instant,
    ) -> Result<(), Violation> {
        loop {
            match self.fill(client, false).await {
                Ok(QUOTA) => return Ok(()),
                // An unfinished file counts against the quota until its lease expires, so retry.
                Ok(count) if count < QUOTA && Instant::now() < deadline => {}
                Err(_) if Instant::now() < deadline => {}
                filled => return Err(Violation::new(PROMISE, format!("{filled:?} of {QUOTA}"))),
            }
            sleep(Duration::from_secs(1)).await;
        }
    }

    /// Checks the space quota: empties the directory, and writes files until the quota refuses one. The cluster must be
    /// healthy and have no unfinished files.
    ///
    /// # Errors
    /// Fails unless exactly `FILES` files fit.
    pub(super) async fn fill_space(&self, client: &Client) -> Result<(), Violation> {
        match self.fill(client, true).await {
            Ok(FILES) => Ok(()),
            filled => Err(Violation::new(PROMISE, format!("{filled:?} of {FILES} files"))),
        }
    }

    async fn fill(&self, client: &Client, with_files: bool) -> Result<u64, ClientError> {
        make(client).await?;
        for name in 0..NAMES {
            match client.delete(path_of(name), true).await {
                Err(error) if !error.is_not_found() => return Err(error),
                _ => {}
            }
        }
        for name in 0..NAMES {
            let made = if with_files {
                self.put_small(client, name, FILE_BYTES).await
            } else {
                client.mkdir(path_of(name), false).await.map(drop)
            };
            match made {
                Err(error) if is_full(&error) => return Ok(name),
                made => made?,
            }
        }
        Ok(NAMES)
    }
}
