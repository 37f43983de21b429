//! Measures appends to a log that was preallocated with zeros, with group commit as in a journal.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;

use crate::disk::PIECE_BYTES;
use crate::{Bench, Outcome};

/// The size of one record in bytes.
const RECORD_BYTES: usize = 128;

/// A record, and the channel on which its producer waits for the sync.
type Append = ([u8; RECORD_BYTES], Sender<()>);

pub(crate) fn one(bench: &Bench) -> Outcome<()> {
    append(bench, 1)
}

pub(crate) fn many(bench: &Bench) -> Outcome<()> {
    append(bench, 32)
}

/// Runs `producers` threads that each repeatedly append a record and wait until it is on stable storage.
fn append(bench: &Bench, producers: u64) -> Outcome<()> {
    let path = bench.dir.path().join("log");
    let log = File::create(&path)?;
    let pieces = (bench.calls * RECORD_BYTES as u64).div_ceil(PIECE_BYTES as u64);
    let zeros = vec![0; PIECE_BYTES];
    for index in 0..pieces {
        log.write_all_at(&zeros, index * PIECE_BYTES as u64)?;
    }
    log.sync_all()?;
    let (appends, queue) = channel();
    thread::scope(|scope| {
        let writer = scope.spawn(move || write(&log, &queue));
        for producer in 0..producers {
            let appends = appends.clone();
            let count = bench.calls / producers + u64::from(producer < bench.calls % producers);
            scope.spawn(move || produce(&appends, count));
        }
        drop(appends);
        writer.join().map_err(|_panicked| io::Error::other("a thread panicked"))?
    })?;
    Ok(std::fs::remove_file(path)?)
}

fn produce(appends: &Sender<Append>, count: u64) {
    let (done, is_done) = channel();
    for _ in 0..count {
        if appends.send(([7; RECORD_BYTES], done.clone())).is_err() || is_done.recv().is_err() {
            return; // The writer thread failed, and reports its own error.
        }
    }
}

/// Writes the queued records in batches, syncs once per batch, and notifies their producers.
fn write(log: &File, queue: &Receiver<Append>) -> io::Result<()> {
    let mut offset = 0;
    let mut batch = Vec::new();
    let mut waiting = Vec::new();
    while let Ok(first) = queue.recv() {
        batch.clear();
        for (record, done) in std::iter::once(first).chain(queue.try_iter()) {
            batch.extend_from_slice(&record);
            waiting.push(done);
        }
        log.write_all_at(&batch, offset)?;
        log.sync_data()?;
        offset += batch.len() as u64;
        for done in waiting.drain(..) {
            _ = done.send(()); // The producer may have exited.
        }
    }
    Ok(())
}
