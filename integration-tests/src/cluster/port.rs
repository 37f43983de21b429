//! Reserves ports so that no other test takes them, even while a restarting server has released its port.

use std::io;
use std::net::UdpSocket;
use std::sync::atomic::{AtomicU32, Ordering};

use tokio::net::TcpSocket;

/// The lowest port to reserve. The whole range lies below the operating system's ephemeral ports.
const FIRST: u16 = 20_000;
const COUNT: u16 = 12_000;

/// A TCP port on 127.0.0.1 that stays reserved until this value is dropped.
///
/// The reservation is a UDP socket bound to the same port number. No server uses UDP, so this test's servers can bind
/// and release the TCP port freely, while a test in another process fails to reserve the same number.
#[derive(Debug)]
pub struct ReservedPort {
    number: u16,
    _held: UdpSocket,
}

impl ReservedPort {
    /// Reserves a free port.
    pub fn take() -> Self {
        // Continue after the previous port. Another test's servers may still call a port that it has released.
        static TRIED: AtomicU32 = AtomicU32::new(0);
        let next =
            || (std::process::id() * 31 + TRIED.fetch_add(1, Ordering::Relaxed)) % u32::from(COUNT);
        (0..COUNT)
            .find_map(|_| Self::try_take(FIRST + next() as u16))
            .expect("12,000 ports are not all taken")
    }

    fn try_take(number: u16) -> Option<Self> {
        let held = UdpSocket::bind(("127.0.0.1", number)).ok()?;
        probe(number).ok()?;
        Some(Self { number, _held: held })
    }

    /// Returns the port number.
    pub fn number(&self) -> u16 {
        self.number
    }
}

/// Fails if a server is listening on the port. The probe binds but does not listen: a child process that another thread
/// is spawning inherits the socket until it calls `exec`, and a listening socket would block our server until then.
fn probe(number: u16) -> io::Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.bind(([127, 0, 0, 1], number).into())?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn a_reserved_port_is_unique_and_a_server_can_bind_it() {
        let (first, second) = (ReservedPort::take(), ReservedPort::take());
        assert_ne!(first.number(), second.number());
        assert!(ReservedPort::try_take(first.number()).is_none());
        for _restart in 0..2 {
            TcpListener::bind(("127.0.0.1", first.number())).unwrap();
        }
    }

    #[test]
    fn a_lingering_probe_does_not_block_a_server_and_a_probe_detects_one() {
        let port = ReservedPort::take();
        let _lingering = probe(port.number()).unwrap();
        let _server = TcpListener::bind(("127.0.0.1", port.number())).unwrap();
        assert!(probe(port.number()).is_err());
    }
}
