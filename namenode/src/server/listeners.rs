//! Binds a namenode's addresses, and applies the [access rule](doldam_runtime::access) to them.

use std::io;
use std::sync::Arc;

use bytes::BytesMut;
use doldam_hadoop::exception::{Exception, class};
use doldam_hadoop::rpc;
use doldam_proto::error::status::unauthenticated;
use doldam_runtime::access::{Access, Protocols, REFUSAL, respond_and_linger};
use doldam_runtime::grpc;
use doldam_runtime::http::HttpPort;
use doldam_runtime::net::{BoxFuture, BoxStream, Listener};
use doldam_runtime::security::TLS_FIRST_BYTE;

use crate::error::NamenodeError;
use crate::member::inquiry;
use crate::role::Role;
use crate::security::notice;

/// A listener, and the `HOST:PORT` that it has bound.
type Bound = (Box<dyn Listener>, String);

pub(crate) struct Ports {
    pub(crate) rpc: Bound,
    pub(crate) http: Option<Bound>,
    pub(crate) metrics: Option<Bound>,
}

impl Ports {
    /// Binds `rpc_address` and the configured HTTP addresses.
    pub(crate) async fn bind(role: &Arc<Role>, rpc_address: &str) -> Result<Self, NamenodeError> {
        let config = &role.security.config;
        let current = Arc::clone(role);
        let access = Access::new(config.insecure, move || current.security.mode());
        let rpc = listen(role, rpc_address, &access, RpcPort).await?;
        let http = match &config.http {
            Some(address) => Some(listen(role, address, &access, HttpPort::Text).await?),
            None => None,
        };
        let monitoring = Access::fixed(config.insecure, role.security.is_secured());
        let metrics = match &config.metrics_listen {
            Some(address) => Some(listen(role, address, &monitoring, HttpPort::Text).await?),
            None => None,
        };
        Ok(Self { rpc, http, metrics })
    }
}

async fn listen(
    role: &Role,
    address: &str,
    access: &Access,
    protocols: impl Protocols,
) -> Result<Bound, NamenodeError> {
    let failed = |source| NamenodeError::Listen { address: address.to_owned(), source };
    let listener = role.security.seams.net.bind(address).await.map_err(failed)?;
    let local_addr = listener.local_addr().map_err(failed)?;
    Ok((access.guard(listener, protocols).map_err(failed)?, local_addr))
}

struct RpcPort;

impl Protocols for RpcPort {
    fn refuse(&self, stream: BoxStream, first_byte: u8) -> BoxFuture<'_, io::Result<()>> {
        if first_byte != rpc::MAGIC[0] {
            return grpc::refuse(stream, unauthenticated(REFUSAL, None));
        }
        let mut response = BytesMut::new();
        rpc::put_fatal(Exception::new(class::ACCESS_CONTROL, REFUSAL), &mut response);
        Box::pin(async move { respond_and_linger(stream, &response).await })
    }

    fn is_protected(&self, first_byte: u8) -> bool {
        [TLS_FIRST_BYTE, notice::MAGIC[0], inquiry::MAGIC[0]].contains(&first_byte)
    }
}
