//! Ports that no other test takes, although servers give them up and take them again at every restart.

use std::io;
use std::net::UdpSocket;

use tokio::net::TcpSocket;

/// Below the range from which systems give out ports by themselves.
const FIRST: u16 = 20_000;
const COUNT: u16 = 12_000;

/// A TCP port of 127.0.0.1 that is ours until this is dropped.
///
/// It is held by its UDP namesake, which no server uses: a test in another process that wants the same number
/// finds that taken, and our own servers may come and go on the TCP port.
#[derive(Debug)]
pub struct ReservedPort {
    number: u16,
    _held: UdpSocket,
}

impl ReservedPort {
    /// Takes a free one.
    pub fn take() -> Self {
        let start = (std::process::id() as u16).wrapping_mul(31) % COUNT;
        (0..COUNT)
            .find_map(|step| Self::try_take(FIRST + (start + step) % COUNT))
            .expect("12,000 ports are not all taken")
    }

    fn try_take(number: u16) -> Option<Self> {
        let held = UdpSocket::bind(("127.0.0.1", number)).ok()?;
        probe(number).ok()?;
        Some(Self { number, _held: held })
    }

    /// The port.
    pub fn number(&self) -> u16 {
        self.number
    }
}

/// Fails if somebody listens at the port. It does not listen itself: a child that another thread is starting has a
/// copy of the socket until it runs its program, and would keep our server out for so long.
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
    fn a_port_is_given_once_and_free_for_a_server() {
        let (first, second) = (ReservedPort::take(), ReservedPort::take());
        assert_ne!(first.number(), second.number());
        assert!(ReservedPort::try_take(first.number()).is_none());
        for _restart in 0..2 {
            TcpListener::bind(("127.0.0.1", first.number())).unwrap();
        }
    }

    #[test]
    fn a_probe_that_lingers_keeps_no_server_out_and_a_server_is_noticed() {
        let port = ReservedPort::take();
        let _lingering = probe(port.number()).unwrap();
        let _server = TcpListener::bind(("127.0.0.1", port.number())).unwrap();
        assert!(probe(port.number()).is_err());
    }
}
