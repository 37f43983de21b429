//! Tests encrypted files and the keys that wrap a directory's key.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use aes::cipher::BlockCipherEncrypt;
use doldam_proto::wire::ClusterKey;
use proptest::prelude::*;

use super::file::Buffer;
use super::ledger::Ledger;
use super::*;
use crate::Seams;
use crate::disk::unreliable::{Bytes, EIO, Fault, Names, UnreliableDisk, flip_bit};
use crate::disk::{Disk, DiskFile, OpenMode, RealDisk};

const NODE: NodeUuid = NodeUuid([7; 16]);

fn new_key() -> DirectoryKey {
    DirectoryKey::generate(&Seams::system().random)
}

fn create(disk: &dyn Disk, path: &Path, key: &DirectoryKey) -> EncryptedFile {
    EncryptedFile::create(disk.open(path, OpenMode::CreateNew).unwrap(), key, DATA_HEADER_BYTES)
}

fn open(disk: &dyn Disk, path: &Path, key: &DirectoryKey) -> EncryptedFile {
    EncryptedFile::open(disk.open(path, OpenMode::Write).unwrap(), key, DATA_HEADER_BYTES).unwrap()
}

fn content(file: &dyn DiskFile) -> Vec<u8> {
    let mut bytes = vec![9; file.len().unwrap() as usize];
    file.read_exact_at(&mut bytes, 0).unwrap();
    bytes
}

#[test]
fn a_counter_block_is_the_position_and_then_the_nonce() {
    let (key, nonce, position) = ([3; 32], 0x0102_0304_0506_0708_u64, 1_u64 << 33);
    let mut found = [0; 11];
    Cipher::new(key).encrypt(nonce, position * 16 + 5, &mut found);
    let block = [position.to_le_bytes(), nonce.to_le_bytes()].concat();
    let mut block = aes::Block::try_from(&block[..]).unwrap();
    aes::Aes256::new(&key.into()).encrypt_block(&mut block);
    assert_eq!(found, block[5..]);
}

#[test]
#[should_panic(expected = "a keystream is used twice")]
fn the_ledger_notices_one_reused_byte() {
    let (_ledger, cipher) = (Ledger::start(), new_key().pack_cipher(b"1"));
    cipher.encrypt(5, 0, &mut [0; 100]);
    cipher.encrypt(5, 99, &mut [0; 100]);
}

#[derive(Debug, Clone)]
enum Step {
    Append { gap: usize, bytes: usize },
    Direct(usize),
    FailedAppend(u64),
    Cut(usize),
    Reopen,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        (1..70_000_usize).prop_map(|bytes| Step::Append { gap: 0, bytes }),
        (1..9000_usize, 1..50_usize).prop_map(|(gap, bytes)| Step::Append { gap, bytes }),
        (1..4_usize).prop_map(Step::Direct),
        (0..4_u64).prop_map(Step::FailedAppend),
        (0..9000_usize).prop_map(Step::Cut),
        Just(Step::Reopen),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn a_file_reads_as_written_and_repeats_no_keystream(steps in prop::collection::vec(step(), 1..14)) {
        let (dir, disk) = (tempfile::tempdir().unwrap(), UnreliableDisk::untracked());
        let (path, key, _ledger) = (dir.path().join("file"), new_key(), Ledger::start());
        let (mut file, mut model) = (create(&disk, &path, &key), Vec::new());
        for (step, fill) in steps.into_iter().zip(1..) {
            match step {
                Step::Append { gap, bytes } => {
                    model.resize(model.len() + gap, 0);
                    file.write_all_at(&vec![fill; bytes], model.len() as u64).unwrap();
                    model.resize(model.len() + bytes, fill);
                }
                Step::Direct(pages) => {
                    model.resize(model.len().next_multiple_of(4096), 0);
                    let mut buffer = Buffer::zeroed(2 * pages * 4096);
                    buffer.fill(fill);
                    let (one, two) = buffer.split_at_mut(pages * 4096);
                    file.write_direct_at(&mut [one, two], model.len() as u64).unwrap();
                    model.resize(model.len() + buffer.len(), fill);
                }
                Step::FailedAppend(at) => {
                    disk.plan(Fault::From { at, errno: EIO });
                    file.write_all_at(&vec![fill; 300_000], model.len() as u64).unwrap_err();
                    disk.heal();
                    file.set_len(model.len() as u64).unwrap();
                }
                Step::Cut(bytes) => {
                    model.truncate(model.len().saturating_sub(bytes));
                    file.set_len(model.len() as u64).unwrap();
                }
                Step::Reopen => file = open(&disk, &path, &key),
            }
        }
        prop_assert!(content(&file) == model);
        prop_assert!(content(&open(&disk, &path, &key)) == model);
        let stored = std::fs::read(&path).unwrap();
        prop_assert!(!stored.windows(16).any(|run| run[0] != 0 && run == [run[0]; 16]));
    }
}

#[test]
fn an_overwrite_is_refused_and_changes_nothing() {
    let (dir, key) = (tempfile::tempdir().unwrap(), new_key());
    let path = dir.path().join("file");
    let file = create(&RealDisk, &path, &key);
    file.write_all_at(b"abcd", 0).unwrap();
    for file in [&file, &file, &open(&RealDisk, &path, &key)] {
        let refusal = file.write_all_at(b"xy", 3).unwrap_err();
        assert_eq!(refusal.to_string(), "cannot overwrite an encrypted file of 4 bytes at 3");
    }
    assert_eq!(content(&file), b"abcd");
}

#[test]
fn a_full_header_stores_holes_as_zeros_and_refuses_to_resume() {
    let (dir, key) = (tempfile::tempdir().unwrap(), new_key());
    let path = dir.path().join("file");
    let file = create(&RealDisk, &path, &key);
    for index in 0..200 {
        file.write_all_at(b"x", index * 3).unwrap();
    }
    let file = open(&RealDisk, &path, &key);
    assert!(!file.can_resume());
    assert_eq!(file.write_all_at(b"y", 598).unwrap_err().kind(), std::io::ErrorKind::StorageFull);
    assert_eq!(content(&open(&RealDisk, &path, &key)), b"x\0\0".repeat(200)[..598]);
}

#[test]
fn a_damaged_slot_spoils_only_its_own_bytes() {
    let (dir, key) = (tempfile::tempdir().unwrap(), new_key());
    let path = dir.path().join("file");
    create(&RealDisk, &path, &key).write_all_at(&[1; 100], 0).unwrap();
    open(&RealDisk, &path, &key).write_all_at(&[2; 100], 100).unwrap();
    for place in 32..48 {
        flip_bit(&path, place, 6).unwrap();
        let found = content(&open(&RealDisk, &path, &key));
        assert!(found[..100] == [1; 100] && found[100..] != [2; 100], "byte {place}");
        flip_bit(&path, place, 6).unwrap();
    }
}

fn file_key(path: &Path) -> MachineKey {
    MachineKey::of(&Seams::system(), Some(path), None).unwrap()
}

fn unlock(file: &KeyFile, machine: &MachineKey) -> Result<Secret, String> {
    let unlocked = file.unlock(machine, &Seams::system().random);
    unlocked.map(|key| key.secret).map_err(|error| error.to_string())
}

#[test]
fn a_machine_key_is_created_once_and_its_problems_are_named() {
    let (dir, key) = (tempfile::tempdir().unwrap(), new_key());
    let path = dir.path().join("new/disk.key");
    let machine = file_key(&path);
    machine.prepare().unwrap();
    let text = std::fs::read_to_string(&path).unwrap();
    let file = KeyFile::new(&key, NODE, &machine).unwrap();
    machine.prepare().unwrap();
    assert_eq!(std::fs::read_to_string(&path).unwrap(), text);

    let typed = format!("\u{feff}\r\n {}\r\n", text.trim().to_uppercase());
    let utf16: Vec<u8> = typed.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for saved in [text.trim().as_bytes(), typed.as_bytes(), &utf16] {
        std::fs::write(&path, saved).unwrap();
        assert_eq!(unlock(&file, &machine).unwrap(), key.secret);
    }
    let other = "0".repeat(64);
    for (saved, problem) in [("", "is missing"), (&other, "is not the one"), ("\nabc", "line 2")] {
        std::fs::write(&path, saved).unwrap();
        let error = unlock(&file, &machine).unwrap_err();
        assert!(error.contains(problem) && error.contains("disk.key"), "{error}");
    }
    assert!(machine.prepare().is_err() && machine.rotate().is_err());
    assert_eq!(std::fs::read(&path).unwrap(), b"\nabc");
}

#[test]
fn a_link_to_a_key_on_an_absent_volume_is_not_replaced() {
    let dir = tempfile::tempdir().unwrap();
    let [volume, away, link] = ["volume", "away", "link"].map(|name| dir.path().join(name));
    let (direct, linked) = (file_key(&volume.join("disk.key")), file_key(&link));
    direct.prepare().unwrap();
    std::os::unix::fs::symlink(volume.join("disk.key"), &link).unwrap();
    assert_eq!(direct.current().unwrap(), linked.current().unwrap());

    std::fs::rename(&volume, away).unwrap();
    for machine in [&linked, &file_key(&link)] {
        assert!(machine.prepare().is_err() && machine.rotate().is_err());
    }
    assert!(link.is_symlink() && !volume.exists());
    let error = linked.prepare().unwrap_err().to_string();
    assert!(error.contains("it links to") && error.contains("volume/disk.key"), "{error}");
}

#[test]
fn a_rotation_keeps_the_keys_of_another_datanode_and_of_a_deleted_file() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("disk.key");
    let (ours, theirs) = (file_key(&path), file_key(&path));
    ours.prepare().unwrap();
    ours.current().unwrap();
    theirs.rotate().unwrap();
    ours.rotate().unwrap();
    let before = ours.candidates(&[]).unwrap();
    assert_eq!(before.len(), 3);

    std::fs::remove_file(&path).unwrap();
    ours.rotate().unwrap();
    assert_eq!(theirs.candidates(&[]).unwrap()[1..], before);
}

#[test]
fn recovery_keys_open_only_their_own_datanode() {
    let (dir, key, random) = (tempfile::tempdir().unwrap(), new_key(), Seams::system().random);
    let machine = file_key(&dir.path().join("disk.key"));
    machine.prepare().unwrap();
    let cluster = |id, byte| {
        RecoveryKeys::of_cluster_keys(&[ClusterKey { id, secret: vec![byte; 32].into() }])
    };
    let mut file = KeyFile::new(&key, NODE, &machine).unwrap();
    for keys in [cluster(1, 1), cluster(2, 2), cluster(1, 1)] {
        file.add_recovery(&key, &keys.for_node(NODE));
    }
    assert_eq!(file.message().by_recovery.len(), 2);
    let recover = |keys: RecoveryKeys, node| file.recover(&keys.for_node(node), &random);
    assert_eq!(recover(cluster(1, 1), NODE).unwrap().secret, key.secret);
    assert_eq!(recover(cluster(2, 2), NODE).unwrap().secret, key.secret);
    assert!(recover(cluster(1, 3), NODE).is_none());
    assert!(recover(cluster(1, 1), NodeUuid([8; 16])).is_none());
}

#[test]
fn no_crash_in_a_rotation_locks_a_directory_even_with_one_damaged_copy() {
    let losses =
        [(Names::Kept, Bytes::Kept), (Names::Kept, Bytes::Zeroed), (Names::Synced, Bytes::Synced)];
    for (damaged, (names, bytes)) in [None, Some("KEY"), Some("KEY.copy")]
        .into_iter()
        .flat_map(|it| losses.map(|loss| (it, loss)))
    {
        for at in 0.. {
            let (dir, key) = (tempfile::tempdir().unwrap(), new_key());
            let path = dir.path().join("system/disk.key");
            file_key(&path).prepare().unwrap();
            let before = std::fs::read(&path).unwrap();
            let mut file = KeyFile::new(&key, NODE, &file_key(&path)).unwrap();
            file.store(&RealDisk, dir.path()).unwrap();
            damaged.inspect(|name| flip_bit(&dir.path().join(name), 20, 0).unwrap());

            let disk = UnreliableDisk::over(dir.path()).unwrap();
            let seams = Seams { disk: disk.handle(), ..Seams::system() };
            let machine = MachineKey::of(&seams, Some(&path), None).unwrap();
            disk.plan(Fault::Crash { at });
            let is_done =
                machine.rotate().and_then(|()| file.wrap_by_machine(&key, &machine)).is_ok()
                    && file.store(&disk, dir.path()).is_ok();
            disk.lose_power(names, bytes).unwrap();

            let found = KeyFile::read(&RealDisk, dir.path()).unwrap().unwrap();
            assert_eq!(unlock(&found, &file_key(&path)).unwrap(), key.secret, "crash at {at}");
            if is_done {
                assert!(!file.store(&RealDisk, dir.path()).unwrap(), "both copies are current");
                std::fs::write(&path, before).unwrap();
                assert!(unlock(&found, &file_key(&path)).is_err(), "the former key is useless");
                break;
            }
        }
    }
}

fn command_key(dir: &Path, name: &str, script: &str) -> MachineKey {
    let path: PathBuf = dir.join(name);
    // A descriptor that this process had open for writing could be inherited by another test's child, and block `exec`.
    std::fs::write(dir.join("text"), format!("#!/bin/sh\n{script}\n")).unwrap();
    assert!(
        std::process::Command::new("cp")
            .arg(dir.join("text"))
            .arg(&path)
            .status()
            .unwrap()
            .success()
    );
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o700)).unwrap();
    MachineKey::of(&Seams::system(), None, Some(&path)).unwrap()
}

#[test]
fn a_command_must_unwrap_what_it_wraps() {
    let (dir, key) = (tempfile::tempdir().unwrap(), new_key());
    let good = command_key(
        dir.path(),
        "good",
        "if [ $1 = wrap ]; then tr 0-9 g-p; else tr g-p 0-9; echo; fi",
    );
    let file = KeyFile::new(&key, NODE, &good).unwrap();
    assert_eq!(unlock(&file, &good).unwrap(), key.secret);

    let failing = command_key(dir.path(), "failing", "exit 3");
    assert!(
        unlock(&file, &failing).unwrap_err().ends_with("failing unwrap` failed: exit status: 3")
    );
    for (name, script) in [("one-way", "tr 0-9 a"), ("silent", "true"), ("endless", "yes")] {
        assert!(
            KeyFile::new(&key, NODE, &command_key(dir.path(), name, script)).is_err(),
            "{name}"
        );
    }
}

#[test]
#[ignore = "waits for the command's timeout"]
fn a_command_that_closes_its_output_and_hangs_is_killed() {
    let dir = tempfile::tempdir().unwrap();
    let hanging = command_key(dir.path(), "hanging", "exec sleep 60 >&-");
    let error = hanging.current().unwrap_err().to_string();
    assert!(error.ends_with("hanging wrap` failed: no response for 20s"), "{error}");
}
