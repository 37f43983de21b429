//! Tests that no response reveals a change before it is durable.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use doldam_proto::FsError;
use doldam_proto::path::FsPath;
use doldam_proto::wire::Command;
use doldam_runtime::disk::{DirEntry, DirLock, Disk, DiskFile, OpenMode, RealDisk, Space};
use doldam_runtime::tasks::inline::block_on;
use futures::FutureExt;
use parking_lot::{Condvar, Mutex};

use super::{mkdir, options, start_with};
use crate::driver::queue::{Proposal, ProposalQueue, Refused};
use crate::engine::namespace::view;

/// Controls a test disk whose syncs can be blocked or made to fail.
#[derive(Default)]
struct Gate {
    is_shut: Mutex<bool>,
    changed: Condvar,
    is_broken: AtomicBool,
}

impl Gate {
    fn set(&self, is_shut: bool) {
        *self.is_shut.lock() = is_shut;
        self.changed.notify_all();
    }

    fn pass(&self) -> io::Result<()> {
        let mut is_shut = self.is_shut.lock();
        while *is_shut {
            self.changed.wait(&mut is_shut);
        }
        if self.is_broken.load(Ordering::Relaxed) {
            return Err(io::Error::other("the disk fails"));
        }
        Ok(())
    }
}

struct GatedDisk(Arc<Gate>);

struct GatedFile(Box<dyn DiskFile>, Arc<Gate>);

impl Disk for GatedDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn DiskFile>> {
        Ok(Box::new(GatedFile(RealDisk.open(path, mode)?, Arc::clone(&self.0))))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        RealDisk.rename(from, to)
    }

    fn hard_link(&self, original: &Path, link: &Path) -> io::Result<()> {
        RealDisk.hard_link(original, link)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        RealDisk.remove_file(path)
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        RealDisk.create_dir_all(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        RealDisk.remove_dir_all(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        RealDisk.sync_dir(path)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        RealDisk.list(path)
    }

    fn space(&self, path: &Path) -> io::Result<Space> {
        RealDisk.space(path)
    }

    fn file_bytes(&self, path: &Path) -> io::Result<Option<u64>> {
        RealDisk.file_bytes(path)
    }

    fn lock_dir(&self, path: &Path) -> io::Result<DirLock> {
        RealDisk.lock_dir(path)
    }
}

impl DiskFile for GatedFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.0.read_at(buffer, offset)
    }

    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.0.write_all_at(bytes, offset)
    }

    fn set_len(&self, bytes: u64) -> io::Result<()> {
        self.0.set_len(bytes)
    }

    fn len(&self) -> io::Result<u64> {
        self.0.len()
    }

    fn sync_data(&self) -> io::Result<()> {
        self.1.pass()?;
        self.0.sync_data()
    }

    fn sync_all(&self) -> io::Result<()> {
        self.1.pass()?;
        self.0.sync_all()
    }
}

#[tokio::test]
async fn neither_outcome_nor_refusal_nor_read_leaves_before_what_it_rests_on_is_durable() {
    let dir = tempfile::tempdir().unwrap();
    let gate = Arc::new(Gate::default());
    let disk = Arc::new(GatedDisk(Arc::clone(&gate)));
    let running = start_with(options(dir.path()), disk).await.unwrap();
    gate.set(true);

    let path = FsPath::parse("/d1").unwrap();
    let driver = running.driver.clone();
    let first = mkdir(&driver, 1);
    tokio::pin!(first);
    assert!((&mut first).now_or_never().is_none());
    // The state runs ahead of the disk: wait until the command is applied.
    let is_applied = || driver.peek(|tables| Ok(view::stat_if_exists(tables, &path)?.is_some())).0;
    while !is_applied().unwrap() {
        tokio::task::yield_now().await;
    }
    let read = driver.read(|tables| view::stat(tables, &path));
    let retry = mkdir(&driver, 1);
    let refused = driver.propose(None, other_mkdir("/d1"));
    tokio::pin!(read, retry, refused);
    assert!((&mut read).now_or_never().is_none(), "a read of what may be lost");
    assert!((&mut retry).now_or_never().is_none());
    assert!((&mut refused).now_or_never().is_none());
    while driver.waiting() > 0 {
        tokio::task::yield_now().await;
    }
    assert!((&mut retry).now_or_never().is_none(), "its first time is not durable yet");
    assert!((&mut refused).now_or_never().is_none(), "what is in its way may be lost");
    assert!((&mut first).now_or_never().is_none());

    gate.set(false);
    let outcome = first.await.unwrap();
    assert_eq!(retry.await.unwrap().kind, outcome.kind);
    assert!(matches!(refused.await, Err(FsError::AlreadyExists { .. })));
    assert!(read.await.unwrap().is_dir());
    running.stop().await;
}

fn other_mkdir(path: &str) -> doldam_proto::wire::command::Change {
    let command = doldam_proto::wire::MkdirCommand {
        path: path.to_owned(),
        parents: false,
        permissions: None,
    };
    doldam_proto::wire::command::Change::Mkdir(command)
}

#[tokio::test]
async fn a_read_waits_only_for_changes_that_it_has_seen() {
    let dir = tempfile::tempdir().unwrap();
    let gate = Arc::new(Gate::default());
    let disk = Arc::new(GatedDisk(Arc::clone(&gate)));
    let running = start_with(options(dir.path()), disk).await.unwrap();
    let driver = running.driver.clone();
    for path in ["/changed", "/other"] {
        driver.propose(None, other_mkdir(path)).await.unwrap();
    }
    gate.set(true);
    let change = driver.propose(None, other_mkdir("/changed/new"));
    tokio::pin!(change);
    assert!((&mut change).now_or_never().is_none());
    let path = |path| FsPath::parse(path).unwrap();
    let new = path("/changed/new");
    let is_applied = || driver.peek(|tables| Ok(view::stat_if_exists(tables, &new)?.is_some())).0;
    while !is_applied().unwrap() {
        tokio::task::yield_now().await;
    }
    let stat = |of| driver.read(move |tables| view::stat(tables, &path(of))).boxed_local();
    assert!(stat("/other").now_or_never().unwrap().unwrap().is_dir());
    assert!(matches!(stat("/none").now_or_never().unwrap(), Err(FsError::NotFound { .. })));
    let (changed, new) = (stat("/changed"), stat("/changed/new"));
    tokio::pin!(changed, new);
    assert!((&mut changed).now_or_never().is_none(), "its time of change may be lost");
    assert!((&mut new).now_or_never().is_none(), "it may be lost");

    gate.set(false);
    change.await.unwrap();
    assert!(changed.await.unwrap().is_dir() && new.await.unwrap().is_dir());
    running.stop().await;
}

#[tokio::test]
async fn a_stop_finishes_what_was_accepted() {
    let dir = tempfile::tempdir().unwrap();
    let gate = Arc::new(Gate::default());
    let disk = Arc::new(GatedDisk(Arc::clone(&gate)));
    let running = start_with(options(dir.path()), disk).await.unwrap();
    gate.set(true);
    let driver = running.driver.clone();
    let first = mkdir(&driver, 1);
    tokio::pin!(first);
    assert!((&mut first).now_or_never().is_none());
    running.tasks.stop();
    gate.set(false);
    assert!(first.await.is_ok());
    let late = loop {
        match mkdir(&driver, 2).await {
            Ok(_) => tokio::task::yield_now().await, // The shutdown has not begun yet.
            Err(refusal) => break refusal,
        }
    };
    assert!(matches!(late, FsError::Unavailable { .. }));
    running.stop().await;
}

#[tokio::test]
async fn a_failure_refuses_what_comes_and_leaves_open_what_was_accepted() {
    let dir = tempfile::tempdir().unwrap();
    let gate = Arc::new(Gate::default());
    let disk = Arc::new(GatedDisk(Arc::clone(&gate)));
    let running = start_with(options(dir.path()), disk).await.unwrap();
    gate.set(true);
    let driver = running.driver.clone();
    let accepted = mkdir(&driver, 1);
    tokio::pin!(accepted);
    assert!((&mut accepted).now_or_never().is_none());
    gate.is_broken.store(true, Ordering::Relaxed);
    gate.set(false);
    // The sync failed, but the record may still be in the journal file.
    assert_eq!(accepted.await, Err(FsError::AnswerLost));
    assert!(matches!(mkdir(&driver, 2).await, Err(FsError::Unavailable { .. })));
    running.stop().await;
}

#[test]
fn a_full_queue_refuses_and_a_closed_one_gives_out_what_it_has() {
    let proposal = || {
        let (answer, _) = tokio::sync::oneshot::channel();
        Proposal { command: Command::default(), payload: Bytes::default(), answer }
    };
    let queue = ProposalQueue::new(2);
    assert_eq!(queue.push(proposal()), Ok(()));
    assert_eq!(queue.push(proposal()), Ok(()));
    assert_eq!(queue.push(proposal()), Err(Refused::Full));
    queue.close();
    assert_eq!(queue.push(proposal()), Err(Refused::Closed));
    let timeout = std::time::Duration::ZERO;
    assert!(
        matches!(block_on(queue.take(timeout)), super::super::queue::Taken::Proposals(two) if two.len() == 2)
    );
    assert!(matches!(block_on(queue.take(timeout)), super::super::queue::Taken::Closed));
}
