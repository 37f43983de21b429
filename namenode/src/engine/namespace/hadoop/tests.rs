//! Tests of the Hadoop commands: their atomicity, their retries, and the two steps of a pipeline recovery.

use doldam_proto::wire::{
    AddBlockCommand, AllocateOutcome, BlockCommand, Command, ForgetRequestsCommand, Outcome,
    RecoverBlockCommand, SetPolicyCommand,
};

use super::*;
use crate::engine::namespace::testing::world::{
    self, BLOCK, World, allocated, client_id, commit_of, create_command,
};
use crate::engine::namespace::view;

fn wrapped(holder: u8, change: HadoopChange) -> Change {
    let lease_holder = client_id(holder).to_bytes();
    Change::Hadoop(Box::new(HadoopCommand { lease_holder, change: Some(change) }))
}

/// Runs a change for the lease holder `holder`, without a request id.
fn run(world: &mut World, holder: u8, change: HadoopChange) -> Result<Outcome, FsError> {
    world.own(wrapped(holder, change))
}

fn create(world: &mut World, holder: u8, path: &str, overwrite: bool) -> Result<u64, FsError> {
    let command = CreateCommand {
        overwrite,
        parents: true,
        allocate_first: false,
        first_targets: vec![],
        ..create_command(path)
    };
    // All holders share one RPC client, as in a JVM.
    world.request(9, wrapped(holder, HadoopChange::Create(command)))?;
    Ok(world.stat(path).inode.0)
}

fn add_block(
    world: &mut World,
    previous: BlockCommand,
    excluded: &[u32],
) -> Result<AllocateOutcome, FsError> {
    let targets = (1..=4).filter(|node| !excluded.contains(node)).take(3).collect();
    let command =
        AddBlockCommand { previous: Some(previous), targets, excluded: excluded.to_vec() };
    run(world, 1, HadoopChange::AddBlock(command)).map(allocated)
}

fn block(inode_id: u64, block_id: u64, length: u64) -> BlockCommand {
    BlockCommand { inode_id, block_id, length }
}

/// Sends the report of the pipeline's first datanode about block 0.
fn report(
    world: &mut World,
    at: BlockCommand,
    generation: u64,
    finalized: bool,
) -> Result<Outcome, FsError> {
    let commit = commit_of(generation, at.block_id, 0, at.length, &[1, 2, 3]);
    let (commits, open) = if finalized { (vec![commit], None) } else { (vec![], Some(commit)) };
    let flush = FlushCommand {
        inode_id: at.inode_id,
        length: at.length,
        commits,
        open,
        synced: false,
        defer: false,
        keeps_existing: false,
    };
    let common = Command { change: Some(Change::Flush(flush)), ..Command::default() };
    run(world, 1, HadoopChange::Common(Box::new(common)))
}

#[test]
fn create_is_a_lock_until_it_overwrites() {
    let mut world = World::new();
    let first = create(&mut world, 1, "/a/lock", false).unwrap();
    assert!(world.stat("/a/lock").being_written);
    for holder in [1, 2] {
        assert!(matches!(
            create(&mut world, holder, "/a/lock", false),
            Err(FsError::LeaseHeld { .. })
        ));
    }
    assert!(matches!(create(&mut world, 2, "/a", true), Err(FsError::AlreadyExists { .. })));
    assert_ne!(create(&mut world, 2, "/a/lock", true).unwrap(), first);
    assert_eq!(
        add_block(&mut world, block(first, 0, 0), &[]),
        Err(FsError::LeaseLost { inode: first })
    );
}

#[test]
fn blocks_and_the_close_are_idempotent_and_need_the_committed_length() {
    let mut world = World::new();
    let inode = create(&mut world, 1, "/f", false).unwrap();
    let first = add_block(&mut world, block(inode, 0, 0), &[]).unwrap();
    assert_eq!(add_block(&mut world, block(inode, 0, 0), &[]).unwrap(), first);
    let second = add_block(&mut world, block(inode, 0, 0), &[2]).unwrap();
    assert_eq!((second.block_id > first.block_id, &second.targets[..]), (true, &[1, 3, 4][..]));

    let last = block(inode, second.block_id, 100);
    let refusal = run(&mut world, 1, HadoopChange::Complete(last)).unwrap_err();
    assert!(refusal.to_string().contains("has 0 committed bytes"), "{refusal}");
    report(&mut world, last, 1, true).unwrap();
    assert!(
        add_block(&mut world, last, &[]).unwrap_err().to_string().contains("only the last block")
    );
    assert!(run(&mut world, 1, HadoopChange::AbandonBlock(last)).is_err());
    for _ in 0..2 {
        run(&mut world, 1, HadoopChange::Complete(last)).unwrap();
    }
    assert_eq!((world.stat("/f").length, world.stat("/f").being_written), (100, false));
    let longer = HadoopChange::Complete(BlockCommand { length: 101, ..last });
    assert_eq!(run(&mut world, 1, longer), Err(FsError::LeaseLost { inode }));
}

#[test]
fn a_recovery_fences_the_old_pipeline_and_resumes_with_the_datanodes_that_have_the_bytes() {
    let mut world = World::new();
    let inode_id = create(&mut world, 1, "/f", false).unwrap();
    let block_id = add_block(&mut world, block(inode_id, 0, 0), &[]).unwrap().block_id;
    let flushed = block(inode_id, block_id, 100);
    report(&mut world, flushed, 1, false).unwrap();
    let renew = |world: &mut World| {
        allocated(run(world, 1, HadoopChange::RenewGeneration(flushed)).unwrap()).generation
    };
    let resume = |world: &mut World, generation, length, targets: &[u32]| {
        let targets = targets.to_vec();
        let command = RecoverBlockCommand {
            inode_id,
            block_id,
            generation,
            length,
            targets,
            holders: vec![],
        };
        let Some(Kind::RecoverBlock(resumed)) =
            run(world, 1, HadoopChange::ResumeBlock(command)).ok()?.kind
        else {
            panic!("another outcome")
        };
        Some((resumed.length, resumed.holders))
    };
    assert_eq!(renew(&mut world), 2);
    assert!(report(&mut world, block(inode_id, block_id, 200), 1, false).is_err());
    assert_eq!(resume(&mut world, 2, 40, &[1, 3, 4]), Some((100, vec![1, 3])));
    assert_eq!(renew(&mut world), 3);
    assert_eq!(resume(&mut world, 2, 40, &[1, 3, 4]), None, "a delayed registration");
    assert_eq!(resume(&mut world, 3, 100, &[4]), None, "the replacement has reported nothing");
    assert_eq!(resume(&mut world, 3, 100, &[3, 4]), Some((100, vec![3])));
    assert_eq!(
        resume(&mut world, 3, 150, &[3, 4]),
        Some((150, vec![3, 4])),
        "it has acknowledged more"
    );
}

#[test]
fn a_block_needs_quota_for_its_whole_size() {
    let mut world = World::new();
    let inode = create(&mut world, 1, "/q/f", false).unwrap();
    let needed = BLOCK * u64::from(world.stat("/q/f").replication);
    for (quota, fits) in [(needed - 1, false), (needed, true)] {
        let policy = SetPolicyCommand {
            path: "/q".to_owned(),
            space_quota: Some(quota),
            ..Default::default()
        };
        world.request(1, Change::SetPolicy(policy)).unwrap();
        assert_eq!(add_block(&mut world, block(inode, 0, 0), &[]).is_ok(), fits);
    }
}

#[test]
fn outcomes_of_hadoop_calls_expire_early() {
    let mut world = World::new();
    world.mkdir("/to");
    world.write_file("/f", &[]);
    let rename =
        RenameCommand { from: "/f".to_owned(), to: "/to".to_owned(), replace: false, access: None };
    let hadoop = world.command(8, wrapped(1, HadoopChange::MoveInto(rename)));
    let native = world.command(7, world::mkdir("/native", false));
    for command in [&hadoop, &native] {
        world.run(command.clone()).unwrap();
    }
    assert!(world.exists("/to/f"));
    for (minutes, expected) in [(20, [true, true]), (10, [false, true])] {
        let forget = ForgetRequestsCommand {
            max_items: 100,
            passed_ms: minutes * 60_000,
            retention_ms: 86_400_000,
        };
        world.own(Change::ForgetRequests(forget)).unwrap();
        let is_kept =
            |it: &Command| view::was_applied(&world.tables, it.request.as_ref().unwrap()).unwrap();
        assert_eq!([is_kept(&hadoop), is_kept(&native)], expected);
    }
}

#[test]
fn catching_up_only_lengthens_a_file_and_only_until_the_deferral_ends() {
    let mut world = World::new();
    let inode_id = create(&mut world, 1, "/log", false).unwrap();
    let block_id = add_block(&mut world, block(inode_id, 0, 0), &[]).unwrap().block_id;
    let prefix = |length| Some(commit_of(1, block_id, 0, length, &[1, 2, 3]));
    let catch_up = |world: &mut World, length, ends_deferral| {
        let longer = prefix(length);
        let command = doldam_proto::wire::CatchUpCommand {
            inode_id,
            block_id,
            generation: 1,
            longer,
            ends_deferral,
            unheard: Vec::new(),
        };
        world.own(Change::CatchUp(command)).unwrap();
        world.stat("/log").length
    };
    report(&mut world, block(inode_id, block_id, 5), 1, false).unwrap();
    assert_eq!(catch_up(&mut world, 7, false), 5, "nothing is deferred");
    let flush = FlushCommand {
        inode_id,
        length: 10,
        open: prefix(10),
        defer: true,
        ..FlushCommand::default()
    };
    let common = Command { change: Some(Change::Flush(flush)), ..Command::default() };
    run(&mut world, 1, HadoopChange::Common(Box::new(common))).unwrap();

    assert_eq!(catch_up(&mut world, 30, true), 30);
    report(&mut world, block(inode_id, block_id, 20), 1, false).unwrap();
    assert_eq!(catch_up(&mut world, 25, false), 30);
    run(&mut world, 1, HadoopChange::RenewGeneration(block(inode_id, block_id, 30))).unwrap();
    assert_eq!(catch_up(&mut world, 40, true), 40, "the deferral of a running pipeline ended");
    assert_eq!(catch_up(&mut world, 50, false), 40, "the replicas may be truncated by now");
}
