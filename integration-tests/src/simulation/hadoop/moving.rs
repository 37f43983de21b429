//! Hadoop's `concat` and `truncate`, for which the namenode runs a client of its own.
//!
//! A call that succeeds has taken effect. A call that fails has taken effect completely or not at all.

use std::sync::Arc;
use std::time::Duration;

use doldam_client::data_mover::ClientMover;
use doldam_client::{ClientConfig, FsError};
use doldam_hadoop::wire;
use doldam_namenode::{DataMover, NamenodeHandle};
use doldam_runtime::Seams;
use doldam_runtime::net::BoxFuture;
use doldam_runtime::random::Random;
use tokio::time::{Instant, sleep};

use super::{Actor, broken};
use crate::hadoop_client::{Client, CreateOptions, Error};
use crate::simulation::Violation;
use crate::simulation::oracle::content::{ContentId, bytes_of};
use crate::simulation::settings::{client_config, pick};

const ATOMIC: &str = "concat and truncate are atomic and durable";
const BLOCK_BYTES: u64 = 1 << 16;
/// File lengths around the block boundaries.
const LENGTHS: [u64; 6] =
    [1, 1000, BLOCK_BYTES - 1, BLOCK_BYTES, BLOCK_BYTES + 1, 2 * BLOCK_BYTES + 500];

struct Mover(ClientMover);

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
}

/// Gives a simulated namenode a client on the namenode's own machine.
pub(in crate::simulation) fn attach(namenode: &NamenodeHandle, seams: Seams) {
    let config = ClientConfig { holder: Some("mover".to_owned()), ..client_config(0) };
    let mover =
        ClientMover::new(namenode.local_addr(), Arc::clone(namenode.identity()), seams, config);
    namenode.set_data_mover(Arc::new(Mover(mover)));
}

/// The contents of a target and its source. `None` means that the file does not exist.
type State = [Option<Vec<u8>>; 2];

/// Two files, and the states in which the calls so far may have left them.
#[derive(Debug, Clone)]
pub(super) struct Pair {
    paths: [String; 2],
    /// Empty if the files could not be written.
    allowed: Vec<State>,
}

impl Pair {
    /// Records a call that leads to `next`. Returns its error.
    fn called<T>(&mut self, next: State, result: Result<T, Error>) -> Result<(), Error> {
        if result.is_ok() {
            self.allowed.clear();
        }
        self.allowed.push(next);
        result.map(drop)
    }
}

impl Actor<'_> {
    /// Writes two files, appends one to the other and truncates the result. Stops at the first call that fails.
    pub(super) async fn concat_and_truncate(
        &self,
        client: &Client,
    ) -> Result<Result<(), Error>, Violation> {
        let number = self.world.hadoop.next_number();
        let paths = ["target", "source"].map(|name| format!("/hadoop/{name}{number}"));
        let contents = [0, 1].map(|index| {
            bytes_of(ContentId((1 << 59) + 2 * number + index), pick(&self.chance, &LENGTHS))
        });
        for (path, content) in paths.clone().iter().zip(&contents) {
            if let Err(error) = write(client, path, content).await {
                self.world.hadoop.pairs.borrow_mut().push(Pair { paths, allowed: Vec::new() });
                return Ok(Err(error));
            }
        }
        let joined = contents.concat();
        let length = self.chance.below(joined.len() as u64);
        let concat =
            wire::ConcatRequest { target: paths[0].clone(), sources: vec![paths[1].clone()] };
        let truncate = wire::TruncateRequest {
            path: paths[0].clone(),
            length,
            client: client.name().to_owned(),
        };
        let mut pair = Pair { paths, allowed: vec![contents.map(Some)] };
        let mut result = pair.called(
            [Some(joined.clone()), None],
            client.call::<wire::Empty>("concat", &concat).await,
        );
        if result.is_ok() {
            self.check_if_readable(client, &pair).await?;
            let truncated = client.call::<wire::BoolResponse>("truncate", &truncate).await;
            result = pair.called([Some(joined[..length as usize].to_vec()), None], truncated);
        }
        self.tell(&pair.paths[0], format_args!("concat, and truncate to {length}: {result:?}"));
        if result.is_ok() {
            self.check_if_readable(client, &pair).await?;
        } else {
            self.check_unfinished(client, &pair).await?;
        }
        self.world.hadoop.pairs.borrow_mut().push(pair);
        Ok(result)
    }

    async fn check_if_readable(&self, client: &Client, pair: &Pair) -> Result<(), Violation> {
        let found = self.tolerate(&pair.paths[0], "read", read(client, pair).await);
        found.map_or(Ok(()), |found| self.check(pair, &found))
    }

    /// Checks `pair` while a call may still be running. The call may take effect between two reads, but no read may see
    /// an earlier state than the one before it.
    async fn check_unfinished(&self, client: &Client, pair: &Pair) -> Result<(), Violation> {
        let mut states = &pair.allowed[..];
        for index in [1, 0, 1] {
            let path = &pair.paths[index];
            let Some(found) = self.tolerate(path, "read", read_one(client, path).await) else {
                break;
            };
            let Some(first) = states.iter().position(|state| state[index] == found) else {
                let length = found.map(|content| content.len());
                return Err(broken(ATOMIC, path, format!("a failed call left {length:?} bytes")));
            };
            states = &states[first..];
        }
        Ok(())
    }

    /// Checks `pair` after the faults, or deletes it if it is incomplete. A call with an unknown outcome may still be
    /// running at first.
    pub(super) async fn settle_pair(
        &self,
        client: &Client,
        pair: &Pair,
        deadline: Instant,
    ) -> Result<(), Violation> {
        loop {
            let failed = |error| broken(ATOMIC, &pair.paths[0], error);
            let checked = if pair.allowed.is_empty() {
                delete(client, pair).await.map_err(failed)
            } else {
                read(client, pair).await.map_err(failed).and_then(|found| self.check(pair, &found))
            };
            if checked.is_ok() || Instant::now() >= deadline {
                return checked;
            }
            sleep(Duration::from_secs(1)).await;
        }
    }

    fn check(&self, pair: &Pair, found: &State) -> Result<(), Violation> {
        if pair.allowed.contains(found) {
            // Known blocks get bit flips, which a block that is being truncated may not survive.
            if !self.world.is_injecting_faults.get() {
                for content in found.iter().flatten() {
                    self.world.contents.borrow_mut().knows(content, BLOCK_BYTES);
                }
            }
            return Ok(());
        }
        let lengths =
            |state: &State| state.each_ref().map(|content| content.as_ref().map(Vec::len));
        let allowed: Vec<_> = pair.allowed.iter().map(lengths).collect();
        Err(broken(
            ATOMIC,
            &pair.paths[0],
            format!("wrong bytes; the lengths are {:?}, and may be {allowed:?}", lengths(found)),
        ))
    }
}

async fn delete(client: &Client, pair: &Pair) -> Result<(), Error> {
    client.delete(&pair.paths[0]).await?;
    client.delete(&pair.paths[1]).await.map(drop)
}

async fn write(client: &Client, path: &str, content: &[u8]) -> Result<(), Error> {
    let options = CreateOptions { overwrite: false, replication: 3, block_bytes: BLOCK_BYTES };
    let mut writer = client.create(path, options).await?;
    writer.write(content).await?;
    writer.close().await
}

async fn read(client: &Client, pair: &Pair) -> Result<State, Error> {
    Ok([read_one(client, &pair.paths[0]).await?, read_one(client, &pair.paths[1]).await?])
}

async fn read_one(client: &Client, path: &str) -> Result<Option<Vec<u8>>, Error> {
    match client.open(path).await? {
        Some(reader) => reader.read_all().await.map(Some),
        None => Ok(None),
    }
}
