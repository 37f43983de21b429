//! Only Linux reports the owners of sockets here. Elsewhere, a server needs `--secure` or `--insecure`.

use std::io;
use std::net::SocketAddr;

use crate::net::Ends;

pub(super) enum SocketOwners {}

impl SocketOwners {
    pub(super) fn open(_listening: SocketAddr) -> io::Result<Self> {
        Err(io::ErrorKind::Unsupported.into())
    }

    pub(super) fn of_peer(&self, _ends: Ends) -> io::Result<Option<u32>> {
        match *self {}
    }
}
