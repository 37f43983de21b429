//! Single HTTPS requests to a server outside the cluster.

use std::io;

use axum::body::{Body, to_bytes};
use bytes::Bytes;
use http::header::HOST;
use http::{HeaderValue, Request, Response};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use tokio_rustls::TlsConnector;

use super::tls::client_config;
use super::verify::Trust;
use crate::net::Net;

/// Sends `request` over a new connection to `address`, whose certificate must be one of `trusted_pem` or be issued by
/// one. It follows no redirect. The caller must apply a timeout.
///
/// # Errors
/// Fails if the server is unreachable or not trusted, or its response is malformed or exceeds `bytes_max`.
pub async fn https_request(
    net: &dyn Net,
    address: &str,
    trusted_pem: &[u8],
    mut request: Request<String>,
    bytes_max: usize,
) -> io::Result<Response<Bytes>> {
    let trusted = CertificateDer::pem_slice_iter(trusted_pem).collect::<Result<Vec<_>, _>>().ok();
    let trusted = trusted.filter(|trusted| !trusted.is_empty());
    let trusted =
        trusted.ok_or_else(|| io::Error::other("expected a CA certificate in PEM format"))?;
    let host = address.rsplit_once(':').map_or(address, |(host, _port)| host);
    let name =
        ServerName::try_from(host.trim_matches(['[', ']']).to_owned()).map_err(io::Error::other)?;
    request.headers_mut().insert(HOST, HeaderValue::from_str(address).map_err(io::Error::other)?);

    let connector = TlsConnector::from(client_config(Trust::Bundle(trusted), None)?);
    let stream = net.connect(address).await?;
    let stream = Box::new(Box::pin(connector.connect(name, stream)).await?);
    let (mut sender, connection) =
        http1::handshake::<_, String>(TokioIo::new(stream)).await.map_err(io::Error::other)?;
    let exchange = async {
        let (head, body) =
            sender.send_request(request).await.map_err(io::Error::other)?.into_parts();
        let body = to_bytes(Body::new(body), bytes_max).await.map_err(io::Error::other)?;
        Ok::<_, io::Error>(Response::from_parts(head, body))
    };
    let drive = async {
        // A failure of the connection also fails the exchange, unless the response is complete.
        _ = connection.await;
        std::future::pending().await
    };
    tokio::select! {
        biased;
        response = exchange => response,
        never = drive => never,
    }
}
