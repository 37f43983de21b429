//! How an HTTP port refuses an [outsider](crate::access).

use std::io;

use crate::access::{Protocols, REFUSAL, respond_and_linger};
use crate::net::{BoxFuture, BoxStream};

/// A port that serves HTTP, by the format of its errors.
#[derive(Debug, Clone, Copy)]
pub enum HttpPort {
    /// Plain text.
    Text,
    /// S3's XML, without which its clients show no message.
    S3,
}

impl Protocols for HttpPort {
    fn refuse(&self, stream: BoxStream, _first_byte: u8) -> BoxFuture<'_, io::Result<()>> {
        let (kind, body) = match self {
            Self::Text => ("text/plain", format!("{REFUSAL}\n")),
            Self::S3 => (
                "application/xml",
                format!("<Error><Code>AccessDenied</Code><Message>{REFUSAL}</Message></Error>"),
            ),
        };
        let length = body.len();
        // Hadoop's WebHDFS client shows only the status line.
        let response = format!(
            "HTTP/1.1 403 Forbidden: {REFUSAL}\r\nContent-Type: {kind}\r\nContent-Length: {length}\r\n\
             Connection: close\r\n\r\n{body}"
        );
        Box::pin(async move { respond_and_linger(stream, response.as_bytes()).await })
    }
}
