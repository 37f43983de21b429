//! Clients that compete for a few paths, and record their history for the
//! [`linearizability`](super::oracle::linearizability) check.

use std::cell::Cell;
use std::time::Duration;

use doldam_client::{Client, ClientError, FileStatus, FsError, XattrMode};
use doldam_runtime::random::{Random, SeededRandom};
use doldam_runtime::tasks::with_causes;
use futures::TryStreamExt;
use futures::future::try_join_all;
use tokio::time::{sleep, timeout};

use super::Violation;
use super::convergence::{HEALING_MAX, unhealthy};
use super::oracle::linearizability::{NAMES, Request, Response};
use super::world::World;

/// The clients' machines. The first client mostly reads, and the second mostly makes changes that should succeed. The
/// roles are separate because a client of a deposed leader gets stuck at its first call that needs a quorum, and then
/// tests nothing more.
pub const MACHINES: [&str; 3] = ["s0", "s1", "s2"];
const DIRECTORY: &str = "/linearizable";
const ATTRIBUTE: &str = "user.value";
/// Once this many changes have an unknown outcome, the clients only read. This bounds the linearizability checker's
/// work.
const OPEN_CHANGES_MAX: usize = 10;
/// The maximum padding of an attribute value, in bytes. Padding makes the Raft log grow quickly enough to be purged.
const PADDING_MAX: u64 = 3000;

/// Runs all clients until the faults end. Each then reads the whole state, which exposes lost changes.
///
/// # Errors
/// Fails if a client cannot read the final state in time, or reads a value that no client wrote.
pub async fn run(world: &World) -> Result<(), Violation> {
    let clients = (0..MACHINES.len()).map(|number| {
        let chance = world.chance(&format!("shared client {number}"));
        SharedClient { world, number, chance, existing: Cell::new(None) }.work()
    });
    let finished = timeout(world.settings.trouble + HEALING_MAX, try_join_all(clients)).await;
    finished.map_err(|_| unhealthy("the shared paths cannot be read"))?.map(drop)
}

struct SharedClient<'a> {
    world: &'a World,
    number: usize,
    chance: SeededRandom,
    /// A subdirectory that existed when this client last accessed it.
    existing: Cell<Option<usize>>,
}

impl SharedClient<'_> {
    async fn work(self) -> Result<(), Violation> {
        let client = self.connect().await;
        // With a namenode group, send requests frequently, to hit the window of less than a second in which a deposed
        // leader could serve stale data. A single namenode has no such window.
        let pause_max_ms = if self.world.settings.group.is_some() { 400 } else { 3000 };
        let mut value = self.number as u64;
        while self.world.is_injecting_faults.get() {
            sleep(Duration::from_millis(self.chance.below(pause_max_ms))).await;
            value += MACHINES.len() as u64;
            self.perform(&client, self.choose(value)).await?;
        }
        for name in 0..NAMES {
            while !self.perform(&client, Request::Get(name)).await? {
                sleep(Duration::from_secs(1)).await;
            }
        }
        Ok(())
    }

    async fn connect(&self) -> Client {
        let mut attempt = 0;
        loop {
            attempt += 1;
            let addresses = self.world.settings.addresses_for(self.number);
            if let Ok(client) =
                self.world.connect_from(MACHINES[self.number], attempt, addresses).await
                && client.mkdir(DIRECTORY, true).await.is_ok()
            {
                return client;
            }
            sleep(Duration::from_millis(500)).await;
        }
    }

    fn choose(&self, value: u64) -> Request {
        let name = self.chance.below(NAMES as u64) as usize;
        let other = (name + 1 + self.chance.below(NAMES as u64 - 1) as usize) % NAMES;
        let changes_percent = [5, 95, 50][self.number];
        let may_change = self.world.shared_history.borrow().open_changes() < OPEN_CHANGES_MAX;
        let is_change = self.chance.below(100) < changes_percent && may_change;
        if is_change && self.number == 1 && self.chance.below(4) > 0 {
            return self.existing.get().map_or(Request::Mkdir(name), |it| Request::Set(it, value));
        }
        match (is_change, self.chance.below(10)) {
            (true, 0..3) => Request::Mkdir(name),
            (true, 3) => Request::Delete(name),
            (true, 4..6) => Request::Rename(name, other),
            (true, _) => Request::Set(name, value),
            (false, 0) => Request::Stat(name),
            (false, 1..4) => Request::List,
            (false, _) => Request::Get(name),
        }
    }

    /// Performs and records an operation. Returns whether its outcome is known.
    async fn perform(&self, client: &Client, request: Request) -> Result<bool, Violation> {
        let (world, machine) = (self.world, MACHINES[self.number]);
        let number = world.shared_history.borrow_mut().call(self.number as u32, request);
        world.trace.line(machine, format_args!("operation {number} begins: {request:?}"));
        let response = match self.send(client, request).await {
            Ok(Some(response)) => response,
            Ok(None) => {
                let what = format!("operation {number}: {request:?}");
                return Err(Violation::new("what is read was written", what));
            }
            Err(ClientError::Refused(FsError::NotFound { .. })) => Response::NotFound,
            Err(ClientError::Refused(FsError::AlreadyExists { .. })) => Response::AlreadyExists,
            Err(error) => {
                let why = with_causes(&error);
                world.trace.line(machine, format_args!("operation {number} is unknown: {why}"));
                return Ok(false);
            }
        };
        world.trace.line(machine, format_args!("operation {number} returns {response:?}"));
        world.shared_history.borrow_mut().returned(number, response);
        if let Request::Mkdir(name) | Request::Set(name, _) = request {
            self.existing.set((response != Response::NotFound).then_some(name));
        }
        Ok(true)
    }

    /// Sends `request` and returns the response, or `None` if it contains a value or a name that no client writes.
    async fn send(
        &self,
        client: &Client,
        request: Request,
    ) -> Result<Option<Response>, ClientError> {
        match request {
            Request::Mkdir(name) => drop(client.mkdir(path(name), false).await?),
            Request::Delete(name) => client.delete(path(name), false).await?,
            Request::Rename(from, to) => client.rename(path(from), path(to), false).await?,
            Request::Set(name, value) => {
                let text =
                    format!("{value}{}", " ".repeat(self.chance.below(PADDING_MAX) as usize));
                client.set_xattr(path(name), ATTRIBUTE, text, XattrMode::Any).await?;
            }
            Request::Stat(name) => drop(client.stat(path(name)).await?),
            Request::Get(name) => {
                let bytes = client.xattr(path(name), ATTRIBUTE).await?;
                let parse = |bytes: &[u8]| std::str::from_utf8(bytes).ok()?.trim().parse().ok();
                return Ok(bytes.as_deref().map_or(Some(0), parse).map(Response::Value));
            }
            Request::List => {
                let entries: Vec<FileStatus> = client.list(DIRECTORY).try_collect().await?;
                let has = |name: usize| entries.iter().any(|entry| entry.path == name.to_string());
                let exists: [bool; NAMES] = std::array::from_fn(has);
                let known = exists.iter().filter(|exists| **exists).count();
                return Ok((known == entries.len()).then_some(Response::Names(exists)));
            }
        }
        Ok(Some(Response::Ok))
    }
}

fn path(name: usize) -> String {
    format!("{DIRECTORY}/{name}")
}
