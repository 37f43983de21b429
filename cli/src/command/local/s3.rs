//! The S3 gateway of a local cluster. It uses the certificate of the first namenode.

use std::sync::Arc;

use doldam_namenode::NamenodeConfig;
use doldam_runtime::access::Access;
use doldam_runtime::http::{Endpoints, HttpPort, Https, Listeners, Mode};
use doldam_runtime::net::Listener;
use doldam_runtime::security::Identity;
use doldam_runtime::tasks::BackgroundTasks;
use doldam_s3::{IDLE_TIMEOUT, Options, S3};

use super::cluster::ANY_PORT;
use crate::error::CommandError;
use crate::server::gateway::{bind, operator_certificate, pages};
use crate::session::Session;

/// Binds the `typed` address. Without one, binds the `usual` address or else any free port.
pub(super) async fn listen(
    session: &Session,
    typed: Option<&str>,
    usual: Option<&str>,
    access: &Access,
) -> Result<(Box<dyn Listener>, String), CommandError> {
    let bind = |address| bind(session, address, "--s3", access, HttpPort::S3);
    match bind(typed.or(usual).unwrap_or(ANY_PORT)).await {
        Err(_taken) if typed.is_none() => bind(ANY_PORT).await,
        bound => bound,
    }
}

/// Serves S3 at `listener`, with the HTTP settings of `namenode`.
pub(super) fn serve(
    session: &Session,
    listener: Box<dyn Listener>,
    is_secured: bool,
    namenode: &NamenodeConfig,
    identity: Arc<Identity>,
    namenodes: Vec<String>,
    tasks: &BackgroundTasks,
) -> Result<(), CommandError> {
    let mut options = Options::default();
    (options.names, options.read_only) = (namenode.http_names.clone(), namenode.http_read_only);
    options.root = session.file.s3.root_path()?;
    options.read_only |= session.file.s3.read_only.unwrap_or_default();
    options.copy_parts = session.file.s3.copy_parts.unwrap_or_default();
    let s3 = S3::new(namenodes, session.client_config(), options, session.seams.clone());
    let operator = operator_certificate(
        namenode.https_certificate.as_ref().zip(namenode.https_key.as_ref()),
        tasks,
    )?;
    let mode = if is_secured || identity.cluster().is_some() { Mode::Required } else { Mode::Open };
    let https = Https { identity: Some(identity), operator, mode: Box::new(move || mode) };
    let listeners = Listeners { http: Some(listener), metrics: None, https: Some(https) };
    Endpoints::new(pages(), None, None, tasks).serve_gateway(listeners, s3.router(), IDLE_TIMEOUT);
    Ok(())
}
