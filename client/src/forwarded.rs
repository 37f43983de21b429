//! A client that makes calls for a remote caller, as a gateway does.

use std::net::SocketAddr;
use std::sync::Arc;

use crate::client::{Client, Inner};

impl Client {
    /// Returns a client whose calls name `caller` as their origin. The namenode records that address as
    /// `forwarded_for` in its audit log. It does not affect permissions.
    ///
    /// The new client shares its connections, lease and user with this one, so it is cheap to create one per request.
    #[must_use]
    pub fn forwarding_for(&self, caller: SocketAddr) -> Self {
        let metadata = Arc::new(self.inner.metadata.forwarding_for(caller));
        Self { inner: Arc::new(Inner { metadata, ..Inner::clone(&self.inner) }) }
    }
}
