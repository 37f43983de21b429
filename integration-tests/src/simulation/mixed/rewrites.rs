//! Rewrites files from an offset during the faults, as a mount does. Each round has a new file.

use std::cell::RefCell;

use doldam_client::{Client, ClientError};
use doldam_proto::digest::FileDigest;
use doldam_runtime::random::{Random, SeededRandom};

use crate::simulation::Violation;
use crate::simulation::settings::pick;

const DIRECTORY: &str = "/rewrites";
const PROMISE: &str = "a rewrite is atomic and durable, and changes only the expected version";
const BLOCK_BYTES: u64 = 64 << 10;
const ROUNDS_MAX: usize = 8;

#[derive(Debug, Default)]
pub(super) struct Rewrites {
    /// The contents that each round's file may have. There are none unless its creation was acknowledged.
    allowed: RefCell<Vec<Vec<Vec<u8>>>>,
}

fn content(chance: &SeededRandom) -> Vec<u8> {
    let mut bytes = vec![0; pick(chance, &[1000, 70_000, 140_000])];
    chance.fill(&mut bytes);
    bytes
}

impl Rewrites {
    pub(super) async fn add(
        &self,
        client: &Client,
        chance: &SeededRandom,
    ) -> Result<(), ClientError> {
        let round = self.allowed.borrow().len();
        if round == ROUNDS_MAX {
            return Ok(());
        }
        client.mkdir(DIRECTORY, true).await?;
        self.allowed.borrow_mut().push(Vec::new());
        let path = format!("{DIRECTORY}/f{round}");
        let old = content(chance);
        let mut writer =
            client.create(&path).block_bytes(BLOCK_BYTES).replication(3).open().await?;
        writer.write_chunk(&old).await?;
        let status = writer.close().await?.status;
        self.allowed.borrow_mut()[round].push(old.clone());

        let kept = pick(chance, &[0, 10, BLOCK_BYTES, 69_000]).min(status.length - 1);
        let append = client.append(&path).expected_inode(status.inode).truncate_to(kept);
        let append = append.expected_digest(FileDigest(*blake3::hash(&old).as_bytes()));
        let tail = content(chance);
        let mut writer = append.clone().open().await?;
        writer.write_chunk(&tail).await?;
        writer.release_memory().await?;
        if chance.below(4) == 0 {
            return writer.abandon().await;
        }
        self.allowed.borrow_mut()[round].push([&old[..kept as usize], &tail[..]].concat());
        writer.close().await?;
        self.allowed.borrow_mut()[round].remove(0);
        // The digest is outdated now, so this truncation must change nothing.
        if let Ok(writer) = append.open().await {
            writer.close().await?;
        }
        Ok(())
    }

    /// Reads and deletes all files.
    pub(super) async fn check(&self, client: &Client) -> Result<Option<Violation>, ClientError> {
        let rounds = self.allowed.borrow().clone();
        for (round, allowed) in rounds.iter().enumerate().filter(|it| !it.1.is_empty()) {
            let found = client.read(format!("{DIRECTORY}/f{round}")).await?;
            if !allowed.contains(&found.to_vec()) {
                let what = format!("round {round} left {} unexpected bytes", found.len());
                return Ok(Some(Violation::new(PROMISE, what)));
            }
        }
        self.allowed.take();
        client.mkdir(DIRECTORY, true).await?;
        client.delete(DIRECTORY, true).await?;
        Ok(None)
    }
}
