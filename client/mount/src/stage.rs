//! The local copy of a file that is written randomly.
//!
//! The copy has no name, so a crash leaves nothing behind. Each chunk has a checksum in memory, so damage on the local
//! disk is neither returned nor committed. Bytes that were never written are zeros.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use crc32c::crc32c;
use doldam_runtime::tasks::run_blocking;
use parking_lot::Mutex;
use rustix::io::Errno;
use tracing::warn;

use crate::engine::errno::Outcome;
use crate::engine::inode::Version;

const CHUNK: usize = 32 << 10;

type Work = Box<dyn FnOnce(&mut Chunks) -> io::Result<Bytes> + Send>;

/// A local copy. It must be dropped after a failed change.
#[derive(Debug)]
pub(crate) struct Stage {
    /// The committed version that it is based on.
    pub(crate) version: Version,
    chunks: Arc<Mutex<Chunks>>,
}

impl Stage {
    pub(crate) async fn new(directory: &Path, version: Version) -> io::Result<Self> {
        let directory = directory.to_owned();
        let file = run_blocking(move || tempfile::tempfile_in(directory)).await??;
        Ok(Self { version, chunks: Arc::new(Mutex::new(Chunks { file, sums: Vec::new() })) })
    }

    pub(crate) async fn read(&self, offset: u64, length: usize) -> Outcome<Bytes> {
        self.run(Box::new(move |it| it.read(offset as usize, length))).await
    }

    pub(crate) async fn write(&self, offset: u64, data: Bytes) -> Outcome {
        self.run(Box::new(move |it| it.write(offset as usize, &data).map(|()| data)))
            .await
            .map(drop)
    }

    pub(crate) async fn truncate(&self, size: u64) -> Outcome {
        self.run(Box::new(move |it| it.truncate(size as usize).map(|()| Bytes::new())))
            .await
            .map(drop)
    }

    async fn run(&self, work: Work) -> Outcome<Bytes> {
        let chunks = Arc::clone(&self.chunks);
        run_blocking(move || work(&mut chunks.lock())).await.map_err(|_| Errno::IO)?.map_err(failed)
    }
}

/// Logs a failure of the local disk, and returns its error number.
pub(crate) fn failed(error: io::Error) -> Errno {
    warn!(%error, "cannot use a staged file: check the disk and the free space of --staging-dir");
    let is_full = matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded);
    if is_full { Errno::NOSPC } else { Errno::IO }
}

#[derive(Debug)]
struct Chunks {
    file: File,
    /// The checksum of each chunk that was written.
    sums: Vec<Option<u32>>,
}

impl Chunks {
    fn load(&self, first: usize, count: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; count * CHUNK];
        for (index, chunk) in (first..).zip(bytes.chunks_mut(CHUNK)) {
            if let Some(Some(sum)) = self.sums.get(index) {
                self.file.read_exact_at(chunk, (index * CHUNK) as u64)?;
                if crc32c(chunk) != *sum {
                    return Err(io::Error::other("checksum mismatch"));
                }
            }
        }
        Ok(bytes)
    }

    fn store(&mut self, index: usize, chunk: &[u8]) -> io::Result<()> {
        self.sums.resize(self.sums.len().max(index + 1), None);
        self.sums[index] = Some(crc32c(chunk));
        self.file.write_all_at(chunk, (index * CHUNK) as u64)
    }

    fn read(&self, offset: usize, length: usize) -> io::Result<Bytes> {
        let skip = offset % CHUNK;
        let bytes = self.load(offset / CHUNK, (skip + length).div_ceil(CHUNK))?;
        Ok(Bytes::from(bytes).slice(skip..skip + length))
    }

    fn write(&mut self, mut offset: usize, mut data: &[u8]) -> io::Result<()> {
        while !data.is_empty() {
            let skip = offset % CHUNK;
            let (part, rest) = data.split_at(data.len().min(CHUNK - skip));
            if part.len() == CHUNK {
                self.store(offset / CHUNK, part)?;
            } else {
                let mut chunk = self.load(offset / CHUNK, 1)?;
                chunk[skip..skip + part.len()].copy_from_slice(part);
                self.store(offset / CHUNK, &chunk)?;
            }
            offset += part.len();
            data = rest;
        }
        Ok(())
    }

    fn truncate(&mut self, size: usize) -> io::Result<()> {
        self.sums.truncate(size.div_ceil(CHUNK));
        let kept = self.sums.len() * CHUNK;
        self.file.set_len(kept as u64)?;
        self.write(size, &vec![0; kept.saturating_sub(size)])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damage_on_the_local_disk_is_neither_read_nor_given_a_new_checksum() {
        let mut chunks = Chunks { file: tempfile::tempfile().unwrap(), sums: Vec::new() };
        chunks.write(2 * CHUNK - 2, b"abcd").unwrap();
        chunks.truncate(2 * CHUNK + 1).unwrap();
        assert_eq!(chunks.read(2 * CHUNK - 3, 6).unwrap(), "\0abc\0\0");
        chunks.file.write_all_at(b"x", CHUNK as u64).unwrap();
        assert!(chunks.read(CHUNK, 1).is_err());
        assert!(chunks.write(CHUNK + 9, b"y").is_err());
    }
}
