//! Tests which blocks are read ahead, and that damage found on the way is reported.

use std::path::Path;
use std::sync::Arc;

use doldam_proto::id::BlockId;
use doldam_proto::wire::{Caller, RequestId};
use doldam_runtime::disk::Disk;
use doldam_test_support::disk::SimDisk;

use super::{CLIENT, GRACE, Running, options, start_with};
use crate::driver::{DriverOptions, RequestContext};
use crate::engine::namespace::testing::world::{commit, complete, create, created, register};

const DIR: &str = "/nn";

async fn start(disk: &Arc<SimDisk>) -> Running {
    let options = DriverOptions { cache_bytes: 0, ..options(Path::new(DIR)) };
    start_with(options, Arc::clone(disk) as Arc<dyn Disk>).await.unwrap()
}

async fn fill(disk: &Arc<SimDisk>) -> Vec<BlockId> {
    let running = start(disk).await;
    for node in 1..=3 {
        running.driver.propose(None, register(node)).await.unwrap();
    }
    let propose = |sequence, change| {
        let request = RequestId {
            client_id: CLIENT.to_vec().into(),
            sequence,
            answered_below: 0,
            ignores_quotas: false,
            fence: None,
        };
        let caller = Caller { superuser: true, ..Caller::default() };
        running.driver.propose(Some(RequestContext { request, caller }), change)
    };
    let mut blocks = Vec::new();
    for number in 1..=125 {
        let file = created(propose(2 * number, create(&format!("/{number}"))).await.unwrap());
        let commits = vec![commit(file.block_id, 0, 1, &[1, 2])];
        propose(2 * number + 1, complete(file.inode_id, 1, commits)).await.unwrap();
        blocks.push(BlockId(file.block_id));
    }
    running.stop().await;
    blocks
}

#[tokio::test]
async fn the_named_blocks_are_read_and_damage_stops_the_namenode() {
    let filled = SimDisk::with_directory(DIR);
    let blocks = fill(&filled).await;
    let file = Path::new(DIR).join("store/tables.redb");
    for (damaged, distant) in [(blocks[0], &blocks[80..]), (blocks[124], &blocks[..40])] {
        let disk = filled.copy();
        let running = start(&disk).await;
        let hash = commit(damaged.0, 0, 1, &[]).chaining_value;
        let field = [&[32][..], &hash].concat();
        let bytes = disk.bytes_of(&file);
        for (offset, _) in bytes.windows(field.len()).enumerate().filter(|it| it.1 == field) {
            disk.flip(&file, offset);
        }
        running.driver.read_ahead([distant, &[BlockId(9999)]].concat()).await;
        assert!(!running.driver.has_failed());
        running.driver.read_ahead(blocks.clone()).await;
        let cause = running.tasks.first_failure().unwrap().cause;
        assert!(cause.contains("does not match its checksum"), "{cause}");
        _ = running.tasks.shutdown(GRACE).await;
    }
}
