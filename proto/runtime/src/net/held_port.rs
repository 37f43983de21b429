//! Reserves a loopback port for the duration of a test.

use tokio::net::TcpSocket;

/// A TCP port on 127.0.0.1 that the kernel gives to no other socket until this is dropped. A test server can listen on
/// it, stop, and listen again. Connections are refused while no server listens.
pub(crate) struct HeldPort(TcpSocket);

impl HeldPort {
    pub(crate) fn take() -> Self {
        let held = TcpSocket::new_v4().unwrap();
        // Set `SO_REUSEADDR`, as the server's socket does. The server can then listen on the port while this socket,
        // which never listens, keeps it bound.
        held.set_reuseaddr(true).unwrap();
        held.bind(([127, 0, 0, 1], 0).into()).unwrap();
        Self(held)
    }

    /// Returns the reserved address as `HOST:PORT`.
    pub(crate) fn address(&self) -> String {
        self.0.local_addr().unwrap().to_string()
    }
}
