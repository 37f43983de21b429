//! A network whose outgoing connections all use TLS. It never falls back to plain traffic.

use std::io;
use std::sync::Arc;

use doldam_proto::id::NodeId;

use super::tls::Tls;
use crate::net::{BoxFuture, BoxStream, Listener, Net};

pub(super) struct SecureNet {
    pub(super) plain: Arc<dyn Net>,
    pub(super) tls: Tls,
}

impl Net for SecureNet {
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<BoxStream>> {
        Box::pin(async move { self.tls.to_namenode(self.plain.connect(address).await?).await })
    }

    fn connect_datanode<'a>(
        &'a self,
        address: &'a str,
        node: Option<NodeId>,
    ) -> BoxFuture<'a, io::Result<BoxStream>> {
        Box::pin(
            async move { self.tls.to_datanode(self.plain.connect(address).await?, node).await },
        )
    }

    fn bind<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        self.plain.bind(address)
    }

    fn resolve<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Vec<String>>> {
        self.plain.resolve(address)
    }

    fn local_names<'a>(&'a self, peer: &'a str) -> BoxFuture<'a, Vec<String>> {
        self.plain.local_names(peer)
    }
}
