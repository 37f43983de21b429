//! Clients that make calls for remote callers, as a gateway does.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use doldam_proto::security::AccessKey;

use crate::block_stream::Streams;
use crate::client::{Client, Inner};
use crate::config::ClientConfig;
use crate::error::ClientError;
use crate::metadata::Metadata;
use crate::write::small::Spares;

/// The effect of a [Hadoop call](Client::hadoop_call), which decides how it is retried.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum HadoopCallKind {
    /// Changes nothing.
    Read,
    /// Changes the namespace. Every attempt carries the same request id.
    Change,
    /// A change for which the namenode copies data, such as `concat`. An attempt may take up to an hour.
    MoveData,
}

/// The namenode's response to a [Hadoop call](Client::hadoop_call).
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HadoopResponse {
    /// The encoded response message.
    Success(Bytes),
    /// The call failed with a Java exception.
    Exception {
        /// The full name of the class.
        class: String,
        /// The exception's message.
        message: String,
    },
}

impl Client {
    /// Returns a client whose calls name `caller` as their origin. The namenode records that address as
    /// `forwarded_for` in its audit log. It does not affect permissions.
    ///
    /// The new client shares its connections, lease and user with this one, so it is cheap to create one per request.
    #[must_use]
    pub fn forwarding_for(&self, caller: SocketAddr) -> Self {
        let (metadata, config) =
            (self.inner.metadata.forwarding_for(caller), self.inner.config.clone());
        self.with(metadata, config, Arc::clone(&self.inner.spares))
    }

    /// Returns a client whose calls are checked and audited as those of `user`. An unsecured cluster trusts the name. A
    /// secured cluster lets only a namenode act for another user, so use [`with_access_key`](Self::with_access_key)
    /// there.
    ///
    /// The new client shares its connections, lease and request ids with this one, so it is cheap to create one per
    /// request. Combine it with [`with_own_lease`](Self::with_own_lease) if several callers may write the same path.
    ///
    /// # Errors
    /// Fails if `user` is not a valid user name, or this client has the access key of another user.
    pub fn acting_as(&self, user: &str) -> Result<Self, ClientError> {
        if let Some(own) = self.inner.config.user.as_ref().filter(|own| *own != user)
            && self.inner.metadata.has_access_key()
        {
            let why = format!("is {user}, but the access key is that of {own}");
            return Err(ClientError::InvalidOption { option: "user", why });
        }
        let config = ClientConfig { user: Some(user.to_owned()), ..self.inner.config.clone() };
        let metadata = self.inner.metadata.acting_as(config.user_name()?);
        Ok(self.with(metadata, config, Arc::clone(&self.inner.spares)))
    }

    /// Returns a client that authenticates each call with `key`. It shares its connections with this one, and has its
    /// [own lease](Self::with_own_lease), so reuse it for the same key.
    ///
    /// This client must use TLS, through its credentials or a server's network. Otherwise the key is sent unencrypted.
    ///
    /// # Errors
    /// Fails if the key's user name is invalid.
    pub fn with_access_key(&self, key: &AccessKey) -> Result<Self, ClientError> {
        let (user, credentials) = (Some(key.user.clone()), None);
        let config = ClientConfig { user, credentials, ..self.inner.config.clone() };
        Ok(self.with(
            self.inner.metadata.with_access_key(key, config.user_name()?),
            config,
            Arc::default(),
        ))
    }

    /// Returns a client that shares its connections with this one, but that the namenode treats as a separate lease
    /// holder.
    ///
    /// A client that creates a path again aborts its own unfinished write of that path. Between clients with different
    /// leases, the second write fails with [`FsError::LeaseHeld`](crate::FsError::LeaseHeld) instead. The namenode
    /// remembers each writer for some time, so reuse the new client for consecutive writes.
    #[must_use]
    pub fn with_own_lease(&self) -> Self {
        self.with(self.inner.metadata.with_own_lease(), self.inner.config.clone(), Arc::default())
    }

    /// Makes one call of Hadoop's `ClientProtocol`, such as `getFileInfo`, with the encoded request message `body`. It
    /// is retried and fails over like every other metadata operation.
    ///
    /// # Errors
    /// Fails if no leader responds in time. A Java exception is returned as a response, not as an error.
    pub async fn hadoop_call(
        &self,
        kind: HadoopCallKind,
        method: &'static str,
        body: Bytes,
    ) -> Result<HadoopResponse, ClientError> {
        self.inner.metadata.hadoop_call(kind, method, body).await
    }

    fn with(&self, metadata: Metadata, config: ClientConfig, spares: Arc<Spares>) -> Self {
        let metadata = Arc::new(metadata);
        let streams = Streams { metadata: Arc::clone(&metadata), ..self.inner.streams.clone() };
        let inner = Inner { config, metadata, streams, spares, ..Inner::clone(&self.inner) };
        Self { inner: Arc::new(inner) }
    }
}
