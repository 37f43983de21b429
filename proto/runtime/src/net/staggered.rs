//! Connects to a host name that has several addresses, with the staggered attempts of RFC 8305 ("Happy Eyeballs").
//!
//! An address that drops packets never fails before the caller's timeout. The next attempt therefore starts after a
//! short delay, while the earlier ones continue.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

/// Time between the starts of two attempts, unless one fails sooner.
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// Tries `addresses` with staggered starts, and returns the first success or the last error. The caller must apply a
/// timeout.
pub(super) async fn connect_any<T, F: Future<Output = io::Result<T>>>(
    addresses: Vec<SocketAddr>,
    connect: impl Fn(SocketAddr) -> F,
) -> io::Result<T> {
    let mut waiting = addresses.into_iter();
    let mut attempts = Vec::new();
    let mut last_error = None;
    loop {
        attempts.extend(waiting.next().map(|address| Box::pin(connect(address))));
        if attempts.is_empty() {
            let none = || io::Error::new(io::ErrorKind::NotFound, "the host name has no address");
            return Err(last_error.unwrap_or_else(none));
        }
        tokio::select! {
            biased;
            finished = next_finished(&mut attempts) => match finished {
                Ok(connected) => return Ok(connected),
                Err(error) => last_error = Some(error),
            },
            () = tokio::time::sleep(ATTEMPT_DELAY), if waiting.len() > 0 => {}
        }
    }
}

/// Waits until one of `attempts` finishes, and removes it. Cancel-safe.
async fn next_finished<F: Future>(attempts: &mut Vec<Pin<Box<F>>>) -> F::Output {
    poll_fn(|context| {
        for index in 0..attempts.len() {
            if let Poll::Ready(output) = attempts[index].as_mut().poll(context) {
                drop(attempts.remove(index));
                return Poll::Ready(output);
            }
        }
        Poll::Pending
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;

    const SILENT: u16 = 1;
    const REFUSES: u16 = 2;
    const SLOW: u16 = 3;
    const WORKS: u16 = 4;

    /// Connects to a fake host whose port numbers determine how each address behaves. Returns the port that was
    /// reached.
    async fn connect(ports: &[u16]) -> io::Result<u16> {
        let addresses = ports.iter().map(|port| ([127, 0, 0, 1], *port).into()).collect();
        let attempt = |address: SocketAddr| async move {
            match address.port() {
                SILENT => std::future::pending().await,
                REFUSES => return Err(io::ErrorKind::ConnectionRefused.into()),
                SLOW => tokio::time::sleep(8 * ATTEMPT_DELAY).await,
                _ => {}
            }
            Ok(address.port())
        };
        tokio::time::timeout(Duration::from_secs(3), connect_any(addresses, attempt)).await?
    }

    #[tokio::test(start_paused = true)]
    async fn unresponsive_and_refusing_addresses_are_skipped() {
        assert_eq!(connect(&[SILENT, REFUSES, SILENT, WORKS]).await.unwrap(), WORKS);
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_attempt_continues_after_later_ones_fail() {
        assert_eq!(connect(&[SLOW, REFUSES, SILENT]).await.unwrap(), SLOW);
    }

    #[tokio::test(start_paused = true)]
    async fn a_host_without_a_working_address_is_an_error() {
        let refused = connect(&[REFUSES, REFUSES]).await.unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::ConnectionRefused);
        assert_eq!(connect(&[]).await.unwrap_err().kind(), io::ErrorKind::NotFound);
    }
}
