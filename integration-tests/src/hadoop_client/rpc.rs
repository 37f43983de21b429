//! Calls to the namenodes, with the retries of Java's `ConfiguredFailoverProxyProvider`.

use std::time::Duration;

use bytes::Bytes;
use doldam_hadoop::exception::{Exception, class};
use doldam_hadoop::rpc::CallId;
use doldam_hadoop::wire::response_header::Outcome;
use prost::Message;
use tokio::time::sleep;

use super::{Client, Error, Event, encode};

const ATTEMPTS_MAX: i32 = 30;
/// The pause before a retry grows by this much with each attempt.
const BACKOFF: Duration = Duration::from_millis(25);

impl Client {
    /// Calls `method` on the active namenode, with retries and failover. Every retry has the same client id and call
    /// id.
    ///
    /// # Errors
    /// Returns [`Error::Remote`] if the namenode refuses the call. After any other error, the outcome is unknown.
    pub async fn call<R: Message + Default>(
        &self,
        method: &str,
        request: &impl Message,
    ) -> Result<R, Error> {
        let number = self.next_call.replace(self.next_call.get() + 1);
        let request = request.encode_to_vec();
        let mut last = String::new();
        for retries in 0..ATTEMPTS_MAX {
            let id = CallId { client: self.id.clone(), number, retries: Some(retries) };
            let namenode = self.active.get();
            let error = match self.attempt(namenode, &id, method, &request).await {
                Ok(body) => {
                    if retries > 0 {
                        self.report(Event::Retry, &format!("{method} after {last}"));
                    }
                    let malformed = |error| Error::Protocol(format!("{method}: {error}"));
                    return R::decode(body).map_err(|error| self.note(malformed(error)));
                }
                Err(error) => self.note(error),
            };
            if error.is(class::STANDBY) {
                self.report(Event::Standby, &self.config.namenodes[namenode]);
            }
            if error.is(class::STANDBY) || matches!(error, Error::Network(_)) {
                // A concurrent call may have failed over already.
                if self.active.get() == namenode {
                    self.active.set((namenode + 1) % self.config.namenodes.len());
                }
            } else if !error.is(class::RETRIABLE) {
                return Err(error);
            }
            last = error.to_string();
            sleep(BACKOFF * retries.unsigned_abs()).await;
        }
        Err(Error::Failed(format!("{method} failed {ATTEMPTS_MAX} times, last with {last}")))
    }

    async fn attempt(
        &self,
        namenode: usize,
        id: &CallId,
        method: &str,
        request: &[u8],
    ) -> Result<Bytes, Error> {
        let address = &self.config.namenodes[namenode];
        let (mut connection, greeting) = match self.take_idle(address) {
            Some(connection) => (connection, Vec::new()),
            None => self.connect_to_namenode(address).await?,
        };
        connection.send(&[greeting, encode::call(id, method, request)].concat()).await?;
        if self.config.interrupts_one_call_in.is_some_and(|calls| self.random.below(calls) == 0) {
            // Randomly choose whether the retry starts after the first attempt has completed, or races with it.
            if self.random.below(2) == 0 {
                connection.response().await?;
            }
            return Err(Error::Network(format!("{address}: the call was interrupted")));
        }
        let (header, body) = connection.response().await?;
        let exception = || Exception::new(header.exception_class(), header.exception_message());
        if header.outcome() == Outcome::Fatal {
            return Err(Error::Remote(exception()));
        }
        if header.call_id != id.number.cast_unsigned() || header.client_id() != id.client {
            return Err(Error::Protocol(format!("{header:?} does not respond to {id:?}")));
        }
        self.keep_idle(address, connection);
        if header.outcome() == Outcome::Success {
            Ok(body)
        } else {
            Err(Error::Remote(exception()))
        }
    }
}
