//! Gives a namenode the client that it needs for Hadoop's `concat` and `truncate`. Neither crate depends on the other.

use std::sync::Arc;

use bytes::Bytes;
use doldam_client::data_mover::ClientMover;
use doldam_client::{ClientConfig, FsError, HadoopResponse};
use doldam_namenode::{DataMover, Forwarded, NamenodeHandle};
use doldam_runtime::Seams;
use doldam_runtime::net::BoxFuture;

struct Mover(ClientMover);

/// Enables `concat` and `truncate` on `namenode`, by giving it a client of its own cluster with the settings `config`.
pub(crate) fn attach(namenode: &NamenodeHandle, config: ClientConfig) {
    let identity = Arc::clone(namenode.identity());
    let mover = ClientMover::new(namenode.local_addr(), identity, Seams::system(), config);
    namenode.set_data_mover(Arc::new(Mover(mover)));
}

impl DataMover for Mover {
    fn concat<'a>(
        &'a self,
        user: &'a str,
        target: &'a str,
        sources: &'a [String],
    ) -> BoxFuture<'a, Result<(), FsError>> {
        self.0.concat(user, target, sources)
    }

    fn truncate<'a>(
        &'a self,
        user: &'a str,
        path: &'a str,
        length: u64,
    ) -> BoxFuture<'a, Result<(), FsError>> {
        self.0.truncate(user, path, length)
    }

    fn reopen<'a>(&'a self, user: &'a str, path: &'a str) -> BoxFuture<'a, Result<(), FsError>> {
        self.0.reopen(user, path)
    }

    fn forward<'a>(
        &'a self,
        user: &'a str,
        method: &'static str,
        body: Bytes,
    ) -> BoxFuture<'a, Forwarded> {
        Box::pin(async move {
            Ok(match self.0.forward(user, method, body).await? {
                HadoopResponse::Success(body) => Ok(body),
                HadoopResponse::Exception { class, message } => Err((class, message)),
            })
        })
    }
}
