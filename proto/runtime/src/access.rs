//! Decides who may connect to a server. Every listener of every server passes through [`Access::guard`].
//!
//! A cluster without credentials believes the user name that a client states. So unless its operator has chosen
//! `--insecure`, a server of such a cluster listens only on loopback, and admits only its own account and root. Any
//! other peer is an *outsider*. A port's [`Protocols`] tell an outsider why it is refused, and no server code reads its
//! requests.

#[cfg_attr(not(target_os = "linux"), path = "access/no_socket_owners.rs")]
mod socket_owners;
#[cfg(test)]
mod tests;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncWriteExt, copy, sink};
use tokio::sync::{Mutex, Semaphore, mpsc};
use tokio::time::timeout;
use tracing::{debug, warn};

use self::socket_owners::SocketOwners;
use crate::net::{BoxFuture, BoxStream, Incoming, Listener};
use crate::security::TLS_FIRST_BYTE;
use crate::tasks::spawn_detached;

/// What an outsider is told.
pub const REFUSAL: &str = "this server admits only its own account and root without credentials; to admit others, \
                           secure its cluster with --secure, or start it with --insecure";
/// How many outsiders of one listener may wait for their refusal. Further ones are disconnected without it.
const OUTSIDERS_MAX: usize = 32;
/// How long an outsider may stay connected.
const OUTSIDER_TIMEOUT: Duration = Duration::from_secs(5);
const ROOT: u32 = 0;

/// Which requests must authenticate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Mode {
    /// No request needs authentication.
    #[default]
    Open,
    /// Only requests over TLS need authentication.
    Permissive,
    /// All requests need authentication, and credentials are accepted only over TLS.
    Required,
}

/// Why a server cannot keep outsiders away from a listener.
#[derive(Debug, thiserror::Error)]
pub enum AccessError {
    /// Other machines can reach the address.
    #[error("without --secure or --insecure, a server listens only on loopback")]
    BeyondLoopback,
    /// The operating system does not report the accounts of local peers.
    #[error(
        "without --secure or --insecure, a server admits only its own account and root, but this system does not \
         report who owns a connection"
    )]
    UnknownOwners(#[source] io::Error),
}

/// The protocols of a port, as far as outsiders see them.
pub trait Protocols: Send + Sync + 'static {
    /// Responds with [`REFUSAL`], in the protocol that starts with `first_byte`. The caller applies a timeout.
    fn refuse(&self, stream: BoxStream, first_byte: u8) -> BoxFuture<'_, io::Result<()>>;

    /// Whether a connection that starts with `first_byte` grants nothing without credentials, even in permissive mode.
    fn is_protected(&self, first_byte: u8) -> bool {
        first_byte == TLS_FIRST_BYTE
    }
}

/// A server's rule for admitting connections.
#[derive(Clone)]
pub struct Access {
    is_insecure: bool,
    mode: Arc<dyn Fn() -> Mode + Send + Sync>,
}

impl Access {
    /// Creates the rule of a server whose `mode` may become stricter while it runs. `is_insecure` admits everybody.
    pub fn new(is_insecure: bool, mode: impl Fn() -> Mode + Send + Sync + 'static) -> Self {
        Self { is_insecure, mode: Arc::new(mode) }
    }

    /// Creates the rule of a listener that is as safe as it will get once its server `is_secured`, even in permissive
    /// mode: it always demands credentials, or serves only metrics and health checks.
    pub fn fixed(is_insecure: bool, is_secured: bool) -> Self {
        Self::new(is_insecure, move || if is_secured { Mode::Required } else { Mode::Open })
    }

    /// Checks that the server may listen at the address of `listener`. A server calls this if it cannot
    /// [`guard`](Self::guard) the listener until it has started.
    ///
    /// # Errors
    /// Fails with an [`AccessError`] inside if it must not.
    pub fn check(&self, listener: &dyn Listener) -> io::Result<()> {
        let is_private =
            !self.is_insecure && (self.mode)() == Mode::Open && !listener.is_simulated();
        if is_private && !is_loopback(address_of(listener)?) {
            return Err(io::Error::other(AccessError::BeyondLoopback));
        }
        Ok(())
    }

    /// Returns a listener that accepts only the connections that this rule admits.
    ///
    /// # Errors
    /// Fails with an [`AccessError`] inside if the server must not listen there.
    pub fn guard(
        &self,
        listener: Box<dyn Listener>,
        protocols: impl Protocols,
    ) -> io::Result<Box<dyn Listener>> {
        self.check(listener.as_ref())?;
        let mode = (self.mode)();
        if mode == Mode::Required || listener.is_simulated() {
            return Ok(listener);
        }
        let address = address_of(listener.as_ref())?;
        if self.is_insecure {
            if mode == Mode::Open && !is_loopback(address) {
                warn!(%address, "--insecure admits everyone who reaches this address, without credentials");
            }
            return Ok(listener);
        }
        let owners = match SocketOwners::open(address) {
            Err(cause) if mode == Mode::Open => {
                return Err(io::Error::other(AccessError::UnknownOwners(cause)));
            }
            // A secured server can do without the clients that have no credentials.
            opened => opened.ok(),
        };
        let (sender, protected) = mpsc::channel(OUTSIDERS_MAX);
        Ok(Box::new(GuardedListener {
            listener,
            owners,
            account: rustix::process::geteuid().as_raw(),
            places: Arc::new(Semaphore::new(OUTSIDERS_MAX)),
            outsiders: Arc::new(Outsiders {
                access: self.clone(),
                protocols: Box::new(protocols),
                protected: sender,
            }),
            protected: Mutex::new(protected),
        }))
    }
}

fn address_of(listener: &dyn Listener) -> io::Result<SocketAddr> {
    listener.local_addr()?.parse().map_err(io::Error::other)
}

fn is_loopback(address: SocketAddr) -> bool {
    address.ip().to_canonical().is_loopback()
}

/// Sends `response`, and discards the peer's bytes until it disconnects. Closing earlier would reset the connection,
/// and the peer might not see the response.
///
/// # Errors
/// Fails if the connection breaks.
pub async fn respond_and_linger(mut stream: BoxStream, response: &[u8]) -> io::Result<()> {
    stream.write_all(response).await?;
    stream.shutdown().await?;
    copy(&mut stream, &mut sink()).await.map(drop)
}

struct GuardedListener {
    listener: Box<dyn Listener>,
    owners: Option<SocketOwners>,
    account: u32,
    /// One permit for each connected outsider.
    places: Arc<Semaphore>,
    outsiders: Arc<Outsiders>,
    /// The outsiders that turned out to use a [protected](Protocols::is_protected) protocol.
    protected: Mutex<mpsc::Receiver<Box<dyn Incoming>>>,
}

impl GuardedListener {
    fn admits(&self, incoming: &dyn Incoming) -> io::Result<bool> {
        if (self.outsiders.access.mode)() == Mode::Required {
            return Ok(true);
        }
        let Some((owners, ends)) = self.owners.as_ref().zip(incoming.ends()) else {
            return Ok(false);
        };
        let owner = owners.of_peer(ends)?;
        // After a reset, the peer's port may already belong to another account's connection.
        let is_connected = || incoming.ends().is_some();
        Ok(owner.is_some_and(|owner| owner == self.account || owner == ROOT) && is_connected())
    }
}

impl Listener for GuardedListener {
    fn local_addr(&self) -> io::Result<String> {
        self.listener.local_addr()
    }

    fn accept(&self) -> BoxFuture<'_, io::Result<Box<dyn Incoming>>> {
        Box::pin(async move {
            let mut protected = self.protected.lock().await;
            loop {
                let incoming = tokio::select! {
                    biased;
                    Some(incoming) = protected.recv() => return Ok(incoming),
                    accepted = self.listener.accept() => accepted?,
                };
                if self.admits(incoming.as_ref())? {
                    return Ok(incoming);
                }
                let Ok(place) = Arc::clone(&self.places).try_acquire_owned() else { continue };
                let outsiders = Arc::clone(&self.outsiders);
                drop(spawn_detached("outsider", async move {
                    // The connection is closed whether or not the peer receives the refusal.
                    _ = timeout(OUTSIDER_TIMEOUT, outsiders.handle(incoming)).await;
                    drop(place);
                }));
            }
        })
    }
}

struct Outsiders {
    access: Access,
    protocols: Box<dyn Protocols>,
    protected: mpsc::Sender<Box<dyn Incoming>>,
}

impl Outsiders {
    async fn handle(&self, mut incoming: Box<dyn Incoming>) -> io::Result<()> {
        let Some(first_byte) = incoming.first_byte().await else { return Ok(()) };
        if (self.access.mode)() != Mode::Open && self.protocols.is_protected(first_byte) {
            _ = self.protected.send(incoming).await; // Fails only if the listener was closed.
            return Ok(());
        }
        debug!(peer = incoming.peer(), "refused a connection of another account or machine");
        self.protocols.refuse(incoming.register()?, first_byte).await
    }
}
