//! Tests that each simulated disk fault has its documented effect on the process that uses the disk.

use std::io::ErrorKind;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;

use doldam_runtime::disk::{Disk, DiskFile, OpenMode};
use doldam_runtime::tasks::{inline, run_blocking};
use tokio::time::Instant;

use super::*;

const FILE: &str = "/file";

/// Creates a machine, one process's handle to its disk, and an empty file whose directory entry is durable.
fn machine_with_file() -> (Arc<Machine>, SimDisk, Box<dyn DiskFile>) {
    let machine = Machine::new("test", 1, Trace::new(false));
    let disk = machine.disk_of(&Incarnation::new("test", 1));
    let file = disk.open(Path::new(FILE), OpenMode::CreateNew).unwrap();
    disk.sync_dir(Path::new("/")).unwrap();
    (machine, disk, file)
}

fn ask_file<T>(machine: &Machine, ask: impl Fn(&Seen<'_>) -> T) -> T {
    let mut answers = Vec::new();
    let is_it = |file: &Seen<'_>| file.path() == Path::new(FILE);
    machine.each_file(|_| true, |file| answers.extend(is_it(file).then(|| ask(file))));
    answers.remove(0)
}

fn bytes_on(machine: &Machine) -> Vec<u8> {
    ask_file(machine, |file| file.bytes(u64::MAX))
}

#[test]
fn reads_fail_at_the_configured_rate() {
    let (machine, _, file) = machine_with_file();
    file.write_all_at(&[7; 10], 0).unwrap();
    for (read_errors, expected) in [(0, 0..=0), (500, 400..=600), (1000, 1000..=1000)] {
        machine.set_faults(Faults { read_errors, ..Faults::default() });
        let failed = (0..1000).filter(|_| file.read_at(&mut [0; 10], 0).is_err()).count();
        assert!(expected.contains(&failed), "{failed} of 1000 at {read_errors}");
    }
}

#[test]
fn data_of_a_failed_sync_is_lost_in_a_power_failure_despite_later_syncs() {
    let (machine, _, file) = machine_with_file();
    machine.set_faults(Faults { sync_fails_after: Some(1), ..Faults::default() });
    file.write_all_at(b"old", 0).unwrap();
    file.sync_data().unwrap();
    file.write_all_at(b"new", 0).unwrap();
    file.sync_data().unwrap_err();
    file.sync_data().unwrap();
    assert_eq!(bytes_on(&machine), b"new");
    assert!(!ask_file(&machine, |file| file.is_durable(3)));
    machine.lose_power();
    assert_eq!(bytes_on(&machine), b"old");
    assert!(ask_file(&machine, |file| file.is_durable(3)));
}

#[test]
fn a_full_disk_refuses_growth_and_accepts_overwrites() {
    let (machine, disk, file) = machine_with_file();
    machine.set_faults(Faults { room: Some(10_000), ..Faults::default() });
    let available = || disk.space(Path::new("/")).unwrap().available;
    assert_eq!(available(), 10_000);
    file.write_all_at(&[1; 8192], 0).unwrap();
    assert_eq!(available(), 10_000 - 8192);
    let refused = file.write_all_at(&[2; 4096], 8192).unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::StorageFull);
    file.write_all_at(&[3; 8192], 0).unwrap();
    assert_eq!(bytes_on(&machine), [3; 8192]);
}

#[test]
fn a_write_that_fills_the_disk_stores_the_pages_that_fit() {
    let (machine, _, file) = machine_with_file();
    machine.set_faults(Faults { room: Some(10_000), ..Faults::default() });
    assert_eq!(file.write_all_at(&[1; 16_000], 0).unwrap_err().kind(), ErrorKind::StorageFull);
    assert_eq!(bytes_on(&machine), [1; 8192]);
}

#[test]
fn the_data_of_a_failed_sync_can_be_evicted() {
    let (machine, _, file) = machine_with_file();
    file.write_all_at(b"old", 0).unwrap();
    file.sync_data().unwrap();
    let sync_fails_after = Some(0);
    machine.set_faults(Faults {
        sync_fails_after,
        evicts_after_failed_sync: true,
        ..Faults::default()
    });
    file.write_all_at(b"newer", 0).unwrap();
    file.sync_data().unwrap_err();
    assert_eq!(bytes_on(&machine), b"old\0\0");
}

#[test]
fn a_process_crashes_at_the_configured_write_and_its_earlier_writes_survive() {
    let (machine, disk, file) = machine_with_file();
    machine.set_faults(Faults { crash_after: Some(1), ..Faults::default() });
    file.write_all_at(b"done", 0).unwrap();
    file.write_all_at(b"lost", 0).unwrap_err();
    disk.list(Path::new("/")).unwrap_err();
    let next = machine.disk_of(&Incarnation::new("test", 2));
    let file = next.open(Path::new(FILE), OpenMode::Write).unwrap();
    file.write_all_at(b" well", 4).unwrap();
    assert_eq!(bytes_on(&machine), b"done well");
}

#[tokio::test(start_paused = true)]
async fn a_sync_on_a_slow_disk_takes_simulated_time() {
    pace::reset(false);
    let _entered = inline::enter(Rc::new(pace::DiskPace));
    let (machine, _, file) = machine_with_file();
    machine.set_faults(Faults { slow: Duration::from_secs(8), ..Faults::default() });
    let began = Instant::now();
    run_blocking(move || file.sync_data()).await.unwrap().unwrap();
    assert_eq!(began.elapsed().as_secs(), 4, "half of it is left for the next pause");
}

#[test]
fn a_flip_changes_one_bit_permanently() {
    let (machine, _, file) = machine_with_file();
    file.write_all_at(&[0; 5000], 0).unwrap();
    file.sync_data().unwrap();
    assert!(!machine.flip(Path::new("/nothing")));
    assert!(machine.flip(Path::new(FILE)));
    machine.lose_power();
    let bytes = bytes_on(&machine);
    let ones: u32 = bytes.iter().map(|byte| byte.count_ones()).sum();
    assert_eq!((bytes.len(), ones), (5000, 1));
}
