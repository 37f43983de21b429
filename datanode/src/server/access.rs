//! Applies the [access rule](doldam_runtime::access) to a datanode's listeners.

use std::io;
use std::sync::Arc;

use bytes::BytesMut;
use doldam_hadoop::put_delimited;
use doldam_hadoop::transfer;
use doldam_hadoop::wire::{OperationResponse, Status};
use doldam_proto::frame::{codec, handshake};
use doldam_proto::wire;
use doldam_runtime::Seams;
use doldam_runtime::access::{Access, Protocols, REFUSAL, respond_and_linger};
use doldam_runtime::net::{BoxFuture, BoxStream, Listener};
use doldam_runtime::security::secret_file;

use crate::config::DatanodeConfig;
use crate::failure::{Code, Failure};
use crate::node::Node;

/// Returns the rule for the status page and the metrics, which are served before the data directories are opened. It
/// blocks on disk I/O.
pub(super) fn before_start(config: &DatanodeConfig, seams: &Seams) -> Access {
    let has_token = config.join_token.is_some() || config.join_token_file.is_some();
    let has_key = config
        .dirs
        .iter()
        .any(|dir| matches!(seams.disk.file_bytes(&dir.join(secret_file::DIRECTORY)), Ok(Some(_))));
    Access::fixed(config.insecure, has_token || has_key)
}

/// Guards the listener for block transfers.
pub(super) fn guard_blocks(
    node: &Arc<Node>,
    listener: Box<dyn Listener>,
) -> io::Result<Box<dyn Listener>> {
    let current = Arc::clone(node);
    let access = Access::new(node.config.insecure, move || current.security.mode());
    access.guard(listener, BlockPort(Arc::clone(node)))
}

struct BlockPort(Arc<Node>);

impl Protocols for BlockPort {
    fn refuse(&self, stream: BoxStream, first_byte: u8) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async move {
            let mut response = BytesMut::new();
            if transfer::starts_with(first_byte) {
                let refusal = OperationResponse {
                    status: Status::Error.into(),
                    message: Some(REFUSAL.to_owned()),
                    ..OperationResponse::default()
                };
                put_delimited(&refusal, &mut response);
            } else {
                let membership = &self.0.membership;
                let failure = Failure::here(Code::BadRequest, REFUSAL).to_wire(membership);
                let kind = Some(wire::block_response::Kind::Failure(failure));
                response.extend_from_slice(&handshake::encode(membership.joined().await));
                codec::encode_message(&wire::BlockResponse { kind }, &mut response)
                    .map_err(io::Error::other)?;
            }
            respond_and_linger(stream, &response).await
        })
    }
}
