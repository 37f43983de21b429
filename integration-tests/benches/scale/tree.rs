//! Defines the generated namespace: its files, and the datanodes that hold their blocks.
//!
//! Every file has one block with four replicas, one in each of four groups of 1, 10, 100 and 1,000 datanodes. Each
//! group therefore holds every block exactly once, and the same namenode state can be used to simulate any of the four
//! cluster sizes.

/// The number of files per directory, except in the flat layout.
pub(crate) const FILES_PER_DIRECTORY: u64 = 1000;
/// The number of datanodes in each simulated cluster size.
pub(crate) const GROUPS: [u32; 4] = [1, 10, 100, 1000];
/// Length of every block.
pub(crate) const BLOCK_LENGTH: u64 = 1 << 20;
/// The initial generation stamp of a block.
pub(crate) const GENERATION: u64 = 1;
/// The directory that contains all generated files.
pub(crate) const ROOT: &str = "/scale";
/// The number of consecutive blocks that are placed on the same datanodes. It equals the number of block report
/// buckets, so each such run puts one block in every bucket.
const RUN_BLOCKS: u64 = doldam_proto::limits::REPORT_BUCKETS as u64;

/// The directory that file `number` is in.
pub(crate) fn directory_of(number: u64) -> String {
    format!("{ROOT}/part-{:05}", number / FILES_PER_DIRECTORY)
}

/// The path of file `number`.
pub(crate) fn path_of(number: u64) -> String {
    format!("{}/file-{number:08}", directory_of(number))
}

/// Maps `index` to a number below `count`. Consecutive indexes give distant numbers, and every number occurs once
/// before any repeats.
pub(crate) fn scattered(index: u64, count: u64) -> u64 {
    // No count used here is a multiple of this prime, so the mapping is a permutation.
    (index % count) * 7_368_787 % count
}

/// Returns the id of the first datanode of the simulated cluster size `GROUPS[group]`. Ids start at 1.
pub(crate) fn first_node(group: usize) -> u32 {
    1 + GROUPS[..group].iter().sum::<u32>()
}

/// Returns the total number of datanodes across all simulated cluster sizes.
pub(crate) fn node_count() -> u32 {
    GROUPS.iter().sum()
}

/// Returns the datanodes that hold `block`: one for each simulated cluster size.
pub(crate) fn nodes_of(block: u64) -> Vec<u32> {
    let nodes = (0..GROUPS.len()).map(|group| first_node(group) + member_of(block, GROUPS[group]));
    nodes.collect()
}

fn member_of(block: u64, members: u32) -> u32 {
    (block / RUN_BLOCKS % u64::from(members)) as u32
}

/// Returns the sorted ids of the blocks in one block report `bucket` of a datanode. The datanode is number `member` in
/// a cluster of `members` datanodes, which holds the blocks 1 to `blocks`.
pub(crate) fn blocks_of(
    member: u32,
    members: u32,
    bucket: u32,
    blocks: u64,
) -> impl Iterator<Item = u64> {
    let runs = (u64::from(member)..=blocks / RUN_BLOCKS).step_by(members as usize);
    let found = runs.map(move |run| run * RUN_BLOCKS + u64::from(bucket));
    found.filter(move |block| (1..=blocks).contains(block))
}
