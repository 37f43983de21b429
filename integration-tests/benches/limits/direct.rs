//! Measures the minimum work of a synced upload with three replicas, using direct I/O.
//!
//! A client reads a file, hashes it and sends it through a chain of receivers. Each receiver forwards a frame, hashes
//! it and queues it for a thread that writes and syncs one preallocated block file. Only the kernel and BLAKE3's
//! assembly code touch the data, so the build profile hardly affects the figures.

use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread::{self, ScopedJoinHandle};

use blake3::{Hash, Hasher};
use doldam_runtime::disk::direct::ALIGNMENT;
use doldam_runtime::disk::huge_buffer::HugeBuffer;
use rustix::fs::{FallocateFlags, Mode, OFlags};

const REPLICAS: usize = 3;
const BLOCK_BYTES: u64 = 128 << 20;
const FRAME_BYTES: usize = 1 << 20;
/// Buffers per receiver.
const BUFFERS: usize = 8;

/// A reusable buffer in huge pages, like those of a datanode.
struct Frame {
    memory: HugeBuffer,
    length: usize,
}

impl Frame {
    fn new() -> io::Result<Self> {
        Ok(Self { memory: HugeBuffer::take().ok_or(io::ErrorKind::OutOfMemory)?, length: 0 })
    }

    /// Reads a full frame, or `left` bytes if that is less.
    fn fill(&mut self, from: &mut impl Read, left: u64) -> io::Result<&[u8]> {
        self.length = left.min(FRAME_BYTES as u64) as usize;
        let data = &mut self.memory[..self.length];
        from.read_exact(data)?;
        Ok(data)
    }

    /// Returns the frame's data, padded with arbitrary bytes to the alignment that direct I/O requires.
    fn padded(&self) -> &[u8] {
        &self.memory[..self.length.next_multiple_of(ALIGNMENT)]
    }
}

/// Stores three durable copies of `source` in `directory`, one file per block and replica.
pub(crate) fn put(source: &Path, directory: &Path) -> io::Result<()> {
    let source = File::open(source)?;
    let bytes = source.metadata()?.len();
    thread::scope(|scope| {
        let (mut upstream, mut input) = connected_pair()?;
        let mut receivers = Vec::new();
        for replica in 0..REPLICAS - 1 {
            let (output, next_input) = connected_pair()?;
            let prefix = directory.join(format!("replica{replica}"));
            receivers.push(scope.spawn(move || receive(input, Some(output), bytes, &prefix)));
            input = next_input;
        }
        let prefix = directory.join(format!("replica{}", REPLICAS - 1));
        receivers.push(scope.spawn(move || receive(input, None, bytes, &prefix)));

        let sent = send(source, &mut upstream, bytes);
        drop(upstream);
        // Report all errors, not just the first: when one receiver fails, its neighbors fail too, and their errors
        // could hide the cause.
        let mut hashes: Vec<_> = receivers.into_iter().map(join).collect();
        hashes.push(sent);
        let errors = hashes.iter().filter_map(|hash| hash.as_ref().err().map(ToString::to_string));
        let errors: Vec<String> = errors.collect();
        if !errors.is_empty() {
            return Err(io::Error::other(errors.join("; ")));
        }
        if !hashes.windows(2).all(|pair| pair[0].as_ref().ok() == pair[1].as_ref().ok()) {
            return Err(io::Error::other("a receiver's hash differs from the client's"));
        }
        File::open(directory)?.sync_all()
    })
}

/// The sending and the receiving end of a loopback connection.
fn connected_pair() -> io::Result<(TcpStream, TcpStream)> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let sending = TcpStream::connect(listener.local_addr()?)?;
    sending.set_nodelay(true)?;
    Ok((sending, listener.accept()?.0))
}

fn send(mut source: File, output: &mut TcpStream, bytes: u64) -> io::Result<Hash> {
    let (mut frame, mut hasher) = (Frame::new()?, Hasher::new());
    for offset in (0..bytes).step_by(FRAME_BYTES) {
        let data = frame.fill(&mut source, bytes - offset)?;
        hasher.update(data);
        output.write_all(data)?;
    }
    Ok(hasher.finalize())
}

/// Runs one receiver of the chain. Each block has its own writer thread, so one block is synced while the next is
/// received.
fn receive(
    mut input: TcpStream,
    mut output: Option<TcpStream>,
    bytes: u64,
    prefix: &Path,
) -> io::Result<Hash> {
    let (release, pool) = mpsc::channel();
    for _ in 0..BUFFERS {
        release.send(Frame::new()?).map_err(io::Error::other)?;
    }
    let mut hasher = Hasher::new();
    thread::scope(|scope| {
        let mut writers = Vec::new();
        for block in 0..bytes.div_ceil(BLOCK_BYTES) {
            let length = BLOCK_BYTES.min(bytes - block * BLOCK_BYTES);
            let file = create_block(&prefix.with_extension(block.to_string()), length)?;
            let ((queue, frames), release) = (mpsc::channel(), release.clone());
            writers.push(scope.spawn(move || write_block(&file, length, frames, release)));
            for offset in (0..length).step_by(FRAME_BYTES) {
                let mut frame = pool.recv().map_err(io::Error::other)?;
                let data = frame.fill(&mut input, length - offset)?;
                if let Some(output) = &mut output {
                    output.write_all(data)?;
                }
                hasher.update(data);
                queue.send((offset, frame)).map_err(io::Error::other)?;
            }
        }
        writers.into_iter().try_for_each(join)
    })?;
    Ok(hasher.finalize())
}

fn create_block(path: &Path, length: u64) -> io::Result<File> {
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC | OFlags::DIRECT;
    let created = rustix::fs::open(path, flags, Mode::RUSR | Mode::WUSR).and_then(|file| {
        let padded = length.next_multiple_of(ALIGNMENT as u64);
        rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, padded)?;
        Ok(File::from(file))
    });
    created.map_err(|cause| {
        io::Error::other(format!("cannot create {} for direct I/O: {cause}", path.display()))
    })
}

/// Writes and syncs one block file. Every buffer goes back to the pool, even after a failed write, because the receiver
/// blocks until a buffer is free.
fn write_block(
    file: &File,
    length: u64,
    frames: Receiver<(u64, Frame)>,
    release: Sender<Frame>,
) -> io::Result<()> {
    let mut written = Ok(());
    for (offset, frame) in frames {
        written = written.and_then(|()| file.write_all_at(frame.padded(), offset));
        release.send(frame).map_err(io::Error::other)?;
    }
    written?;
    if !length.is_multiple_of(ALIGNMENT as u64) {
        file.set_len(length)?;
    }
    file.sync_data()
}

fn join<T>(thread: ScopedJoinHandle<'_, io::Result<T>>) -> io::Result<T> {
    thread.join().map_err(|_panicked| io::Error::other("a thread panicked"))?
}
