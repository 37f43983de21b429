//! Measures a pipeline of loopback connections in which each hop does only the work that a datanode cannot avoid.

use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::thread;

use doldam_proto::digest::group::group_chaining_value;
use doldam_proto::limits::GROUP_BYTES;

use crate::disk::{PIECE_BYTES, cached_file, noise};
use crate::{Bench, Outcome};

/// The size of each file that a hop writes, which matches the default block size.
const BLOCK_BYTES: u64 = 128 << 20;

/// The work that each hop does with the data, besides forwarding it.
#[derive(Debug, Clone, Copy)]
struct Duty {
    piece_bytes: usize,
    hashing: Hashing,
    write: bool,
    sync: bool,
    /// Whether files are kept, as in an upload, instead of being deleted when the next file starts.
    keep: bool,
}

/// Whether the data is hashed, and on which thread.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Hashing {
    None,
    Here,
    /// On a separate thread, to which each buffer is passed.
    Apart,
}

const FORWARDED: Duty = Duty {
    piece_bytes: PIECE_BYTES,
    hashing: Hashing::None,
    write: false,
    sync: false,
    keep: false,
};
const HASHED: Duty = Duty { hashing: Hashing::Here, ..FORWARDED };
const WRITTEN: Duty = Duty { write: true, ..HASHED };
const SYNCED: Duty = Duty { sync: true, ..WRITTEN };

pub(crate) fn one_hop(bench: &Bench) -> Outcome<()> {
    pipeline(bench, 1, FORWARDED)
}

pub(crate) fn three_hops(bench: &Bench) -> Outcome<()> {
    pipeline(bench, 3, FORWARDED)
}

pub(crate) fn three_hops_hashed(bench: &Bench) -> Outcome<()> {
    pipeline(bench, 3, HASHED)
}

pub(crate) fn three_hops_written(bench: &Bench) -> Outcome<()> {
    pipeline(bench, 3, WRITTEN)
}

pub(crate) fn three_hops_kept(bench: &Bench) -> Outcome<()> {
    pipeline(bench, 3, Duty { keep: true, ..WRITTEN })
}

pub(crate) fn three_hops_synced(bench: &Bench) -> Outcome<()> {
    pipeline(bench, 3, SYNCED)
}

pub(crate) fn one_hop_written(bench: &Bench) -> Outcome<()> {
    pipeline(bench, 1, WRITTEN)
}

pub(crate) fn read_hashed(bench: &Bench) -> Outcome<()> {
    download(bench, HASHED)
}

pub(crate) fn read_written(bench: &Bench) -> Outcome<()> {
    download(bench, WRITTEN)
}

pub(crate) fn three_hops_64_kib(bench: &Bench) -> Outcome<()> {
    pipeline(bench, 3, Duty { piece_bytes: 64 << 10, ..WRITTEN })
}

pub(crate) fn three_hops_256_kib(bench: &Bench) -> Outcome<()> {
    pipeline(bench, 3, Duty { piece_bytes: 256 << 10, ..WRITTEN })
}

pub(crate) fn three_hops_4_mib(bench: &Bench) -> Outcome<()> {
    pipeline(bench, 3, Duty { piece_bytes: 4 << 20, ..WRITTEN })
}

pub(crate) fn three_hops_hashed_apart(bench: &Bench) -> Outcome<()> {
    pipeline(bench, 3, Duty { hashing: Hashing::Apart, ..WRITTEN })
}

/// Sends `bench.bytes` through a chain of `hops` threads. The client hashes the data if the hops do.
fn pipeline(bench: &Bench, hops: usize, duty: Duty) -> Outcome<()> {
    let piece = noise(bench, duty.piece_bytes);
    thread::scope(|scope| {
        let mut next = None;
        let mut nodes = Vec::new();
        for hop in (0..hops).rev() {
            let listener = TcpListener::bind("127.0.0.1:0")?;
            let forward = next.replace(listener.local_addr()?);
            let files = bench.files().join(format!("hop{hop}"));
            nodes.push(scope.spawn(move || -> io::Result<()> {
                let forward = forward.map(TcpStream::connect).transpose()?;
                receive(listener.accept()?.0, forward, duty, &files)
            }));
        }
        let Some(first) = next else { return Ok(()) };
        let mut client = TcpStream::connect(first)?;
        let piece_bytes = duty.piece_bytes as u64;
        for index in 0..bench.bytes / piece_bytes {
            if duty.hashing != Hashing::None {
                hash(index * piece_bytes, &piece);
            }
            client.write_all(&piece)?;
        }
        client.shutdown(std::net::Shutdown::Write)?;
        // The first hop closes its connection only after all later hops have finished.
        client.read_to_end(&mut Vec::new())?;
        nodes.into_iter().try_for_each(|node| join(node.join()))
    })
}

/// Runs one hop, which forwards, hashes and writes each buffer in that order.
fn receive(
    mut from: TcpStream,
    mut forward: Option<TcpStream>,
    duty: Duty,
    files: &Path,
) -> io::Result<()> {
    let mut buffer = vec![0; duty.piece_bytes];
    let mut blocks = Blocks::new(files, duty);
    let mut offset = 0;
    thread::scope(|scope| {
        let mut hasher =
            (duty.hashing == Hashing::Apart).then(|| Hasher::start(scope, duty.piece_bytes));
        while read_piece(&mut from, &mut buffer)? {
            if let Some(forward) = &mut forward {
                forward.write_all(&buffer)?;
            }
            take(&buffer, offset, duty, &mut blocks)?;
            if let Some(hasher) = &mut hasher {
                buffer = hasher.hash(offset, buffer)?;
            }
            offset += buffer.len() as u64;
        }
        Ok::<_, io::Error>(())
    })?;
    blocks.end()?;
    if let Some(mut forward) = forward {
        forward.shutdown(std::net::Shutdown::Write)?;
        forward.read_to_end(&mut Vec::new())?;
    }
    Ok(())
}

/// Sends a cached file to a client, which hashes and writes it as `duty` specifies.
fn download(bench: &Bench, duty: Duty) -> Outcome<()> {
    let source = cached_file(bench, "source")?;
    let files = bench.files().join("client");
    thread::scope(|scope| {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let address = listener.local_addr()?;
        let server = scope.spawn(move || -> io::Result<()> {
            let (mut to, file) = (listener.accept()?.0, File::open(source)?);
            let (mut buffer, mut offset) = (vec![0; PIECE_BYTES], 0);
            loop {
                let count = file.read_at(&mut buffer, offset)?;
                if count == 0 {
                    return Ok(());
                }
                to.write_all(&buffer[..count])?;
                offset += count as u64;
            }
        });
        receive(TcpStream::connect(address)?, None, duty, &files)?;
        join(server.join())
    })
}

/// Converts the result of joining a thread, treating a panic as an error.
pub(crate) fn join(ended: thread::Result<io::Result<()>>) -> Outcome<()> {
    Ok(ended.map_err(|_panicked| io::Error::other("a thread panicked"))??)
}

/// Fills `buffer` from the connection. Returns `false` if the stream ends first.
pub(crate) fn read_piece(from: &mut TcpStream, buffer: &mut [u8]) -> io::Result<bool> {
    match from.read_exact(buffer) {
        Ok(()) => Ok(true),
        Err(cause) if cause.kind() == io::ErrorKind::UnexpectedEof => Ok(false),
        Err(cause) => Err(cause),
    }
}

fn take(piece: &[u8], offset: u64, duty: Duty, blocks: &mut Blocks) -> io::Result<()> {
    if duty.hashing == Hashing::Here {
        hash(offset, piece);
    }
    if duty.write { blocks.write(piece) } else { Ok(()) }
}

/// Hashes one buffer on a separate thread while the next is being received.
struct Hasher {
    work: mpsc::SyncSender<(u64, Vec<u8>)>,
    done: mpsc::Receiver<Vec<u8>>,
}

impl Hasher {
    fn start<'scope>(scope: &'scope thread::Scope<'scope, '_>, piece_bytes: usize) -> Self {
        let (work, pieces) = mpsc::sync_channel::<(u64, Vec<u8>)>(1);
        let (hashed, done) = mpsc::sync_channel(2);
        _ = hashed.send(vec![0; piece_bytes]); // The spare buffer for double buffering. This send cannot fail.
        scope.spawn(move || {
            for (offset, piece) in pieces {
                hash(offset, &piece);
                if hashed.send(piece).is_err() {
                    break;
                }
            }
        });
        Self { work, done }
    }

    /// Passes a buffer to the hashing thread, and returns the previous buffer for reuse.
    fn hash(&mut self, offset: u64, piece: Vec<u8>) -> io::Result<Vec<u8>> {
        let gone = || io::Error::other("the hasher is gone");
        self.work.send((offset, piece)).map_err(|_gone| gone())?;
        self.done.recv().map_err(|_gone| gone())
    }
}

fn hash(offset: u64, piece: &[u8]) {
    for (index, group) in piece.chunks(GROUP_BYTES as usize).enumerate() {
        std::hint::black_box(group_chaining_value(offset + index as u64 * GROUP_BYTES, group));
    }
}

/// Writes a stream as one file per block. Unless `keep` is set, the previous file is deleted when the next begins.
struct Blocks {
    path: PathBuf,
    sync: bool,
    keep: bool,
    current: Option<(File, u64)>,
    count: u64,
}

impl Blocks {
    fn new(path: &Path, Duty { sync, keep, .. }: Duty) -> Self {
        Self { path: path.to_owned(), sync, keep, current: None, count: 0 }
    }

    fn name(&self, number: u64) -> PathBuf {
        self.path.with_extension(number.to_string())
    }

    fn write(&mut self, piece: &[u8]) -> io::Result<()> {
        let (file, length) = match self.current.take() {
            Some(current) => current,
            None => (self.begin()?, 0),
        };
        file.write_all_at(piece, length)?;
        let length = length + piece.len() as u64;
        if length < BLOCK_BYTES {
            self.current = Some((file, length));
        } else if self.sync {
            file.sync_data()?;
        }
        Ok(())
    }

    fn begin(&mut self) -> io::Result<File> {
        let file = File::create(self.name(self.count))?;
        if let Some(before) = self.count.checked_sub(1)
            && !self.keep
        {
            std::fs::remove_file(self.name(before))?;
        }
        self.count += 1;
        Ok(file)
    }

    fn end(&mut self) -> io::Result<()> {
        if let Some((file, _)) = self.current.take()
            && self.sync
        {
            file.sync_data()?;
        }
        match self.count.checked_sub(1) {
            Some(last) if !self.keep => std::fs::remove_file(self.name(last)),
            Some(_) | None => Ok(()),
        }
    }
}
