//! How a member of a secured group tells a wiped namenode that the group expects a member at its address.
//!
//! The wiped namenode has created a CA of its own, or none, so the member's TLS handshake fails before any call. The
//! member then sends a *notice* on a second, plain connection: [`MAGIC`], a length (u16, little-endian) and a
//! `GroupHistory`. It contains no secret, and gets no response. Anybody can forge one, so it stops a secured namenode
//! only while that is [unused](crate::engine::succession::Witness::Unverified).

use std::io;
use std::sync::Arc;
use std::time::Duration;

use doldam_proto::wire::GroupHistory;
use doldam_runtime::net::{BoxFuture, BoxStream, Listener, Net};
use prost::Message;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

/// Its first byte starts no other protocol on a namenode's port.
pub(crate) const MAGIC: [u8; 4] = *b"\x01DLG";
/// A notice with two addresses of the greatest length is smaller than this.
const NOTICE_BYTES_MAX: u16 = 1024;
/// How long the sender waits for the peer to read a notice and disconnect.
const READ_TIMEOUT: Duration = Duration::from_millis(500);

fn encode(history: &GroupHistory) -> Vec<u8> {
    let message = history.encode_to_vec();
    [&MAGIC[..], &(message.len() as u16).to_le_bytes(), &message].concat()
}

/// Reads a notice. Returns `None` if it is malformed. The caller must apply a timeout.
pub(crate) async fn read(mut stream: impl AsyncRead + Unpin) -> Option<GroupHistory> {
    let mut magic = [0; MAGIC.len()];
    stream.read_exact(&mut magic).await.ok().filter(|_| magic == MAGIC)?;
    let length = stream.read_u16_le().await.ok().filter(|length| *length <= NOTICE_BYTES_MAX)?;
    let mut message = vec![0; length.into()];
    stream.read_exact(&mut message).await.ok()?;
    GroupHistory::decode(&message[..]).ok()
}

/// The network of a member's links. It sends a notice whenever a TLS handshake fails.
pub(crate) struct Notifying {
    pub(crate) net: Arc<dyn Net>,
    pub(crate) plain: Arc<dyn Net>,
    /// The member's cluster and group, with only its own address.
    pub(crate) history: GroupHistory,
}

impl Notifying {
    async fn notify(&self, address: &str) -> io::Result<()> {
        let mut history = self.history.clone();
        history.addresses.push(address.to_owned());
        let mut stream = self.plain.connect(address).await?;
        stream.write_all(&encode(&history)).await?;
        stream.shutdown().await?;
        // The peer cannot tell which account owns a closed socket, and would refuse the notice.
        timeout(READ_TIMEOUT, stream.read(&mut [0])).await?.map(drop)
    }
}

impl Net for Notifying {
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<BoxStream>> {
        Box::pin(async move {
            let connected = self.net.connect(address).await;
            // This is the kind of error for a foreign certificate, and for a response without TLS.
            if connected.as_ref().is_err_and(|cause| cause.kind() == io::ErrorKind::Other) {
                _ = self.notify(address).await; // The next attempt sends another notice.
            }
            connected
        })
    }

    fn bind<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        self.net.bind(address)
    }

    fn resolve<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Vec<String>>> {
        self.net.resolve(address)
    }

    fn local_names<'a>(&'a self, peer: &'a str) -> BoxFuture<'a, Vec<String>> {
        self.net.local_names(peer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_truncated_or_oversized_notice_is_not_read() {
        let history = |address_bytes| GroupHistory {
            cluster_id: vec![1; 16].into(),
            group_id: vec![2; 16].into(),
            addresses: vec!["a".repeat(address_bytes); 2],
            ..GroupHistory::default()
        };
        let notice = encode(&history(300));
        assert_eq!(read(&notice[..]).await, Some(history(300)));
        assert_eq!(read(&notice[..notice.len() - 1]).await, None);
        assert_eq!(read(&notice[1..]).await, None);
        assert_eq!(read(&encode(&history(600))[..]).await, None);
    }
}
