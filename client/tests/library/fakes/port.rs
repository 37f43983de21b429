//! TCP ports that stay reserved for one test.

use tokio::net::TcpSocket;

/// A TCP port on 127.0.0.1 that stays reserved until this is dropped. Connections are refused while no fake server
/// listens on it. Without the reservation, another test could take the port of a killed server and respond there.
pub(crate) struct Port(TcpSocket);

impl Port {
    pub(crate) fn take() -> Self {
        let held = TcpSocket::new_v4().unwrap();
        // With `SO_REUSEADDR` on both sockets, a server can listen on a port to which this non-listening socket is
        // bound.
        held.set_reuseaddr(true).unwrap();
        held.bind(([127, 0, 0, 1], 0).into()).unwrap();
        Self(held)
    }

    /// Returns the address as `HOST:PORT`.
    pub(crate) fn address(&self) -> String {
        self.0.local_addr().unwrap().to_string()
    }
}
