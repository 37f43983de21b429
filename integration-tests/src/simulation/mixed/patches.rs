//! Commits random writes and takes locks while the leader and the datanodes are killed or lose power.
//!
//! The oracle is the file's bytes in a vector, and those of a snapshot.

use std::time::Duration;

use doldam_client::locks::{FileLocks, LockRange};
use doldam_client::{Client, ClientError};
use doldam_runtime::random::{Random, SeededRandom};
use futures::future::join;
use tokio::time::sleep;

use crate::simulation::Violation;
use crate::simulation::convergence::retry;
use crate::simulation::disk::Journal;
use crate::simulation::settings::pick;
use crate::simulation::world::World;

/// The first guarantee that this module checks.
pub const WHOLE: &str =
    "a commit of random writes is whole or absent, and durable once acknowledged";
/// The second.
pub const EXCLUSIVE: &str = "a lock has one holder, and a former one cannot commit";
const TOP: &str = "/patches";
const PATH: &str = "/patches/file";
const SNAPSHOT: &str = "/patches/.snapshot/s";
const BLOCK_BYTES: u64 = 256 << 10;
const COMMITS: u64 = 5;
const WHOLE_FILE: LockRange = LockRange { first: 0, last: u64::MAX, exclusive: true };

/// The changes of one commit: a new length, and then bytes at an offset.
struct Edit(usize, usize, Vec<u8>);

impl Edit {
    fn new(chance: &SeededRandom, length: usize) -> Self {
        let other = 1 + chance.below(2 * BLOCK_BYTES) as usize;
        let length = pick(chance, &[length, length, length, other]);
        let mut bytes = vec![0; pick(chance, &[1, 4096, 70_000])];
        chance.fill(&mut bytes);
        Self(length, chance.below(length as u64 + 100) as usize, bytes)
    }

    fn applied_to(&self, old: &[u8]) -> Vec<u8> {
        let (mut new, end) = (old.to_vec(), self.1 + self.2.len());
        new.resize(self.0, 0);
        new.resize(self.0.max(end), 0);
        new[self.1..end].copy_from_slice(&self.2);
        new
    }

    async fn commit(&self, client: &Client) -> Result<(), ClientError> {
        let mut editor = client.edit(PATH).open().await?;
        editor.set_length(self.0 as u64)?;
        editor.write_at(self.1 as u64, self.2.clone()).await?;
        editor.commit().await.map(drop)
    }
}

/// Runs the scenario in a healthy, open cluster. `admin` is a superuser's client.
pub(in crate::simulation) async fn check(world: &World, admin: &Client) -> Result<(), Violation> {
    let chance = world.chance("patches");
    let mut bytes = vec![0; BLOCK_BYTES as usize * 3 / 2];
    chance.fill(&mut bytes);
    world.contents.borrow_mut().knows(&bytes, BLOCK_BYTES);
    let create = admin.create(PATH).parents(true).overwrite(true).block_bytes(BLOCK_BYTES);
    retry(async || create.clone().replication(3).write(&bytes).await).await?;
    let (snapshot_at, mut kept) = (chance.below(COMMITS), Vec::new());
    for step in 0..COMMITS {
        if step == snapshot_at {
            retry(async || match admin.try_stat(SNAPSHOT).await? {
                None => admin.create_snapshot(TOP, "s").await.map(drop),
                Some(_) => Ok(()),
            })
            .await?;
            kept.clone_from(&bytes);
        }
        let edit = Edit::new(&chance, bytes.len());
        let new = edit.applied_to(&bytes);
        world.contents.borrow_mut().knows(&new, BLOCK_BYTES);
        let (committed, ()) = join(Box::pin(edit.commit(admin)), disturb(world, &chance)).await;
        if committed.is_err() {
            expect(admin, PATH, &[&bytes, &new]).await?;
            // A commit without a response may still take effect. Repeating the edit gives the same bytes either way.
            retry(async || Box::pin(edit.commit(admin)).await).await?;
        }
        bytes = new;
        expect(admin, PATH, &[&bytes]).await?;
    }
    Box::pin(check_locks(world, admin, &chance, &bytes)).await?;
    expect(admin, &format!("{SNAPSHOT}/file"), &[&kept]).await?;
    retry(async || {
        if admin.try_stat(SNAPSHOT).await?.is_some() {
            admin.delete_snapshot(TOP, "s").await?;
        }
        admin.mkdir(TOP, true).await?;
        admin.delete(TOP, true).await
    })
    .await
}

async fn expect(client: &Client, path: &str, allowed: &[&[u8]]) -> Result<(), Violation> {
    let read = async || Ok((client.read(path).await?, client.stat(path).await?.digest));
    let (found, digest) =
        retry(read).await.map_err(|why| Violation::new(WHOLE, format!("{why:?}")))?;
    let has_digest =
        |bytes: &&[u8]| digest.is_some_and(|it| it.0 == *blake3::hash(bytes).as_bytes());
    if allowed.contains(&&found[..]) && allowed.iter().any(has_digest) {
        return Ok(());
    }
    Err(Violation::new(WHOLE, format!("{path} has {} unexpected bytes", found.len())))
}

/// Causes a fault within the time of a commit, or just after it.
async fn disturb(world: &World, chance: &SeededRandom) {
    sleep(Duration::from_millis(chance.below(60))).await;
    let datanode = 1 + chance.below(world.settings.datanodes as u64) as usize;
    match chance.below(6) {
        0 => world.kill(world.settings.server_of(world.group.last_leader()), true, Duration::ZERO),
        1 => world.kill(datanode, true, Duration::ZERO),
        2 | 3 => world.cut_power_of_datanodes(Journal::Writeback, Duration::ZERO),
        _ => {}
    }
}

/// A lock survives a failover. Once its holder stops renewing it, another gets it, and the first can change nothing.
async fn check_locks(
    world: &World,
    admin: &Client,
    chance: &SeededRandom,
    bytes: &[u8],
) -> Result<(), Violation> {
    let inode = retry(async || admin.stat(PATH).await).await?.inode;
    let try_lock = async || {
        let mut locks = FileLocks::new(admin.with_own_lease(), inode);
        Ok::<_, ClientError>(locks.set(vec![WHOLE_FILE]).await?.is_none().then_some(locks))
    };
    let lock = async || loop {
        match retry(&try_lock).await? {
            Some(locks) => return Ok::<_, Violation>(locks),
            None => sleep(Duration::from_secs(1)).await,
        }
    };
    let first = lock().await?;
    world.kill(world.settings.server_of(world.group.last_leader()), true, Duration::ZERO);
    if retry(&try_lock).await?.is_some() {
        return Err(Violation::new(EXCLUSIVE, "a failover released a lock"));
    }
    let writer = admin.with_own_lease();
    writer.set_fence(first.fence());
    drop(first);
    let mut second = lock().await?;
    let edit = Edit::new(chance, bytes.len());
    world.contents.borrow_mut().knows(&edit.applied_to(bytes), BLOCK_BYTES);
    if Box::pin(edit.commit(&writer)).await.is_ok() {
        return Err(Violation::new(EXCLUSIVE, "a client committed after it had lost its lock"));
    }
    _ = second.set(Vec::new()).await; // Otherwise it expires.
    Ok(())
}
