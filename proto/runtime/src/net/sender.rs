//! The write half of a connection that may be able to send files without copying them.

use std::io;
use std::ops::Range;
use std::os::fd::BorrowedFd;

use tokio::io::{AsyncWrite, Interest};
use tokio::net::TcpStream;
use tokio::net::tcp::OwnedWriteHalf;

use super::BoxWriteHalf;
use crate::disk::DiskFile;

/// The write half of a connection. On plain TCP, it can also send a file directly from the page cache.
pub struct Sender(pub(super) Half);

pub(super) enum Half {
    Tcp(OwnedWriteHalf),
    Other(BoxWriteHalf),
}

impl Sender {
    /// Returns the stream, for ordinary writes.
    pub fn stream(&mut self) -> &mut (dyn AsyncWrite + Send + Unpin) {
        match &mut self.0 {
            Half::Tcp(half) => half,
            Half::Other(half) => half,
        }
    }

    /// Returns whether [`send_file`](Self::send_file) is available for `file`.
    pub fn can_send(&self, file: &dyn DiskFile) -> bool {
        matches!(self.0, Half::Tcp(_)) && file.descriptor().is_some()
    }

    /// Sends the first bytes of `head` followed by `range` of `file`, and returns their number. It is 0 if the file
    /// ends before the range. The thread waits for the disk unless the range is in the page cache. Cancel-safe.
    ///
    /// # Errors
    /// Fails if the connection is broken, the file cannot be read, or either does not support this.
    pub async fn send_file(
        &mut self,
        head: &[u8],
        file: &dyn DiskFile,
        range: Range<u64>,
    ) -> io::Result<usize> {
        let (Half::Tcp(half), Some(file)) = (&mut self.0, file.descriptor()) else {
            return Err(io::ErrorKind::Unsupported.into());
        };
        let socket: &TcpStream = half.as_ref();
        socket.async_io(Interest::WRITABLE, || send(socket, head, file, range.clone())).await
    }
}

#[cfg(target_os = "linux")]
fn send(
    socket: &TcpStream,
    head: &[u8],
    file: BorrowedFd<'_>,
    mut range: Range<u64>,
) -> io::Result<usize> {
    if !head.is_empty() {
        // Otherwise the head would get a TCP segment of its own, and wake the peer.
        return Ok(rustix::net::send(socket, head, rustix::net::SendFlags::MORE)?);
    }
    let count = (range.end - range.start) as usize;
    Ok(rustix::fs::sendfile(socket, file, Some(&mut range.start), count)?)
}

#[cfg(not(target_os = "linux"))]
fn send(_: &TcpStream, _: &[u8], _: BorrowedFd<'_>, _: Range<u64>) -> io::Result<usize> {
    Err(io::ErrorKind::Unsupported.into())
}
