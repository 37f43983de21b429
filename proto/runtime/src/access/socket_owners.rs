//! Asks Linux which account owns the other end of a local TCP connection. See `sock_diag(7)`.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::OwnedFd;

use netlink_packet_core::{NLM_F_REQUEST, NetlinkMessage, NetlinkPayload};
use netlink_packet_sock_diag::SockDiagMessage;
use netlink_packet_sock_diag::constants::{AF_INET, AF_INET6, IPPROTO_TCP, TCP_LISTEN};
use netlink_packet_sock_diag::inet::{
    ExtensionFlags, InetRequest, InetResponseHeader, SocketId, StateFlags,
};
use parking_lot::Mutex;
use rustix::net::{self, AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink};

use crate::net::Ends;

/// `INET_DIAG_NOCOOKIE`, which selects a socket by its addresses alone.
const NO_COOKIE: [u8; 8] = [0xff; 8];
const RESPONSE_BYTES_MAX: usize = 4096;

/// A netlink socket that carries one lookup at a time. The kernel responds before `send` returns, so nothing waits.
pub(super) struct SocketOwners(Mutex<OwnedFd>);

impl SocketOwners {
    /// Opens the socket, and checks that it finds the listener at `listening`. A kernel without TCP diagnostics finds
    /// nothing, and would make every client an outsider.
    pub(super) fn open(listening: SocketAddr) -> io::Result<Self> {
        let socket = net::socket_with(
            AddressFamily::NETLINK,
            SocketType::DGRAM,
            SocketFlags::CLOEXEC | SocketFlags::NONBLOCK,
            Some(netlink::SOCK_DIAG),
        )?;
        let owners = Self(Mutex::new(socket));
        let any = match listening.ip().to_canonical() {
            IpAddr::V4(_) => IpAddr::from(Ipv4Addr::UNSPECIFIED),
            IpAddr::V6(_) => IpAddr::from(Ipv6Addr::UNSPECIFIED),
        };
        owners.find(listening, SocketAddr::new(any, 0))?.ok_or(io::ErrorKind::Unsupported)?;
        Ok(owners)
    }

    /// Returns the user id of a connection's peer, or `None` if that is on another machine or has closed its socket.
    pub(super) fn of_peer(&self, ends: Ends) -> io::Result<Option<u32>> {
        let found = self.find(ends.peer, ends.local)?;
        // Without such a connection, the kernel returns a listener on the peer's port. A closed socket has no inode,
        // and may be reported as root's.
        Ok(found.filter(|socket| socket.state != TCP_LISTEN && socket.inode != 0).map(|it| it.uid))
    }

    fn find(
        &self,
        source: SocketAddr,
        destination: SocketAddr,
    ) -> io::Result<Option<InetResponseHeader>> {
        // An IPv4 lookup also finds the IPv6 sockets with mapped addresses.
        let source_address = source.ip().to_canonical();
        let mut request = NetlinkMessage::from(SockDiagMessage::InetRequest(InetRequest {
            family: if source_address.is_ipv4() { AF_INET } else { AF_INET6 },
            protocol: IPPROTO_TCP,
            extensions: ExtensionFlags::empty(),
            states: StateFlags::all(),
            socket_id: SocketId {
                source_port: source.port(),
                destination_port: destination.port(),
                source_address,
                destination_address: destination.ip().to_canonical(),
                interface_id: 0,
                cookie: NO_COOKIE,
            },
        }));
        request.header.flags = NLM_F_REQUEST;
        request.finalize();
        let mut buffer = [0; RESPONSE_BYTES_MAX];
        request.serialize(&mut buffer);
        let (received, _) = {
            let socket = self.0.lock();
            net::send(&*socket, &buffer[..request.buffer_len()], SendFlags::empty())?;
            net::recv(&*socket, &mut buffer[..], RecvFlags::empty())?
        };
        let response =
            NetlinkMessage::deserialize(&buffer[..received]).map_err(io::Error::other)?;
        match response.payload {
            NetlinkPayload::InnerMessage(SockDiagMessage::InetResponse(found)) => {
                Ok(Some(found.header))
            }
            NetlinkPayload::Error(error) => match error.to_io() {
                cause if cause.kind() == io::ErrorKind::NotFound => Ok(None),
                cause => Err(cause),
            },
            _ => Err(io::Error::other("unexpected response to a socket lookup")),
        }
    }
}
