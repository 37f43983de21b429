//! Measures random reads of a cached file. A client requests each range over loopback, the server reads and sends it,
//! and the client hashes it.

use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::FileExt;
use std::thread;

use doldam_proto::digest::group::group_chaining_value;
use doldam_proto::limits::GROUP_BYTES;

use crate::disk::cached_file;
use crate::stream::{join, read_piece};
use crate::{Bench, Outcome};

/// The distance between consecutive reads, in 64 KiB checksum chunks, wrapping around at the end of the file. It is a
/// prime that does not divide the file's number of chunks, so the reads cover the whole file.
const STEP: u64 = 7_368_787;

pub(crate) fn one(bench: &Bench) -> Outcome<()> {
    reads(bench, 1)
}

pub(crate) fn eight(bench: &Bench) -> Outcome<()> {
    reads(bench, 8)
}

/// Runs `readers` clients. Each has its own connection, and requests one 64 KiB checksum chunk at a time.
fn reads(bench: &Bench, readers: u64) -> Outcome<()> {
    let source = File::open(cached_file(bench, "source")?)?;
    let groups = (bench.bytes / GROUP_BYTES).max(1);
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?;
    thread::scope(|scope| {
        let mut ends = Vec::new();
        for reader in 0..readers {
            let asking = TcpStream::connect(address)?;
            let (answering, _) = listener.accept()?;
            let source = &source;
            ends.push(scope.spawn(move || answer(answering, source)));
            let numbers = (reader..bench.calls).step_by(readers as usize);
            let places = numbers.map(move |number| number * STEP % groups * GROUP_BYTES);
            ends.push(scope.spawn(move || ask(asking, places)));
        }
        ends.into_iter().try_for_each(|end| join(end.join()))
    })
}

fn ask(mut server: TcpStream, places: impl Iterator<Item = u64>) -> io::Result<()> {
    server.set_nodelay(true)?;
    let mut group = vec![0; GROUP_BYTES as usize];
    for place in places {
        server.write_all(&place.to_be_bytes())?;
        server.read_exact(&mut group)?;
        std::hint::black_box(group_chaining_value(place, &group));
    }
    Ok(())
}

/// Serves read requests until the reader disconnects.
fn answer(mut reader: TcpStream, source: &File) -> io::Result<()> {
    reader.set_nodelay(true)?;
    let (mut place, mut group) = ([0; 8], vec![0; GROUP_BYTES as usize]);
    while read_piece(&mut reader, &mut place)? {
        source.read_exact_at(&mut group, u64::from_be_bytes(place))?;
        reader.write_all(&group)?;
    }
    Ok(())
}
