//! The main client workload. Each client runs one random operation at a time and reports its result to the oracle.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use doldam_client::{Client, ClientError, Durability, FileKind, FileStatus};
use doldam_runtime::random::{Random, SeededRandom};
use futures::TryStreamExt;
use tokio::time::{sleep, timeout};

use super::Violation;
use super::change::answer_of;
use super::process::Incarnation;
use super::world::{World, home};
use crate::simulation::oracle::content::ContentId;
use crate::simulation::oracle::history::{Answer, STATES_MAX};
use crate::simulation::oracle::tree::{Change, Node};

/// The time limit for one operation. Every wait within an operation has a timeout, so exceeding this indicates a hang.
const OPERATION_MAX: Duration = Duration::from_mins(10);
/// How long to wait after a client's death. By then, its last request has either taken effect or never will.
const AFTER_DEATH: Duration = Duration::from_secs(6);
/// The upper bound of the modification times that clients set, in milliseconds since 1970. No simulated clock is ever
/// this early, so explicitly set times are recognizable.
pub(super) const SET_MS_MAX: u64 = 1_000_000;
/// File sizes that include the edge cases, such as empty files and block boundaries.
pub(super) const SIZES: [u64; 8] = [0, 1, 5000, 65_535, 65_536, 65_537, 131_072, 200_000];

/// A simulated client that runs random operations in its own home directory.
pub struct Actor {
    world: Rc<World>,
    number: usize,
    chance: SeededRandom,
    client: Option<Client>,
}

impl Actor {
    /// Creates the actor for client `number`.
    pub fn new(world: &Rc<World>, number: usize) -> Self {
        let chance = world.chance(&format!("client {number}"));
        Self { world: Rc::clone(world), number, chance, client: None }
    }

    /// Runs random operations until the faults end.
    ///
    /// # Errors
    /// Returns the first violated guarantee.
    pub async fn work(&mut self) -> Result<(), Violation> {
        while self.world.is_injecting_faults.get() {
            sleep(Duration::from_millis(self.chance.below(600))).await;
            let died = match self.client().await {
                None => continue,
                Some(client) => {
                    let incarnation = self.world.clients.borrow()[self.number].clone();
                    let operation = timeout(OPERATION_MAX, self.operate(&client, &incarnation));
                    let ended = operation.await.map_err(|_| self.broken("every operation ends"))?;
                    ended?;
                    !incarnation.is_alive()
                }
            };
            if died {
                self.client = None;
                sleep(AFTER_DEATH).await;
            }
            super::metadata_rot::check_invariants(&self.world)?;
        }
        Ok(())
    }

    fn broken(&self, promise: &'static str) -> Violation {
        Violation::new(promise, format!("client {}", self.number))
    }

    async fn client(&mut self) -> Option<Client> {
        if self.client.is_none() {
            self.client = self.world.connect(self.number).await.ok();
            // Create the home directory before any other operation, because the oracle assumes it exists in every
            // state.
            let client = self.client.clone()?;
            if client.mkdir(home(self.number), true).await.is_err() {
                self.client = None;
            }
        }
        self.client.clone()
    }

    async fn operate(
        &self,
        client: &Client,
        incarnation: &Arc<Incarnation>,
    ) -> Result<(), Violation> {
        self.world.summary.borrow_mut().operations += 1;
        let too_many = self.world.histories.borrow()[self.number].states().len() > STATES_MAX;
        if !too_many && self.chance.below(3) == 0 {
            return self.use_feature(client, incarnation).await;
        }
        let roll = if too_many { 90 } else { self.chance.below(100) };
        match roll {
            0..18 => tokio::select! {
                biased;
                () = incarnation.died() => Ok(()),
                result = self.stream(client, incarnation) => result,
            },
            18..65 => {
                let (change, durability) = self.choose();
                self.make(client, incarnation, &change, durability).await
            }
            65..80 => {
                let path = self.any_file();
                tokio::select! {
                    biased;
                    () = incarnation.died() => Ok(()),
                    result = self.read(client, self.number, &path) => result,
                }
            }
            80..85 => {
                let other = self.chance.below(self.world.settings.clients as u64) as usize;
                let path = self.file_of(other);
                tokio::select! {
                    biased;
                    () = incarnation.died() => Ok(()),
                    result = self.read(client, other, &path) => result,
                }
            }
            _ => tokio::select! {
                biased;
                () = incarnation.died() => Ok(()),
                result = self.look(client) => result,
            },
        }
    }

    /// Requests `change` and reports its outcome to the oracle. If the client is killed meanwhile, the outcome is
    /// unknown.
    pub(super) async fn make(
        &self,
        client: &Client,
        incarnation: &Arc<Incarnation>,
        change: &Change,
        durability: Durability,
    ) -> Result<(), Violation> {
        let answer = tokio::select! {
            biased;
            () = incarnation.died() => Answer::Unknown,
            answer = self.change(client, change, durability) => answer?,
        };
        self.note(change, answer)
    }

    /// Returns this client's random number generator.
    pub fn chance(&self) -> &SeededRandom {
        &self.chance
    }

    /// Returns this client's number.
    pub fn number(&self) -> usize {
        self.number
    }

    /// Returns the state shared by the whole simulation.
    pub fn world(&self) -> &World {
        &self.world
    }

    /// Reports the outcome of `change` to the oracle.
    ///
    /// # Errors
    /// Fails if no possible state allows that outcome.
    pub fn note(&self, change: &Change, answer: Answer) -> Result<(), Violation> {
        let world = &self.world;
        world.trace.line(&format!("c{}", self.number), format_args!("{answer:?}: {change:?}"));
        if answer != Answer::Unknown {
            world.summary.borrow_mut().known += 1;
        }
        self.note_content(change, answer);
        world.trash.borrow_mut()[self.number].noted(change, answer);
        let noted = world.histories.borrow_mut()[self.number].changed(change, answer);
        noted.map_err(|what| Violation::new("answers are true", what))
    }

    /// Picks a random directory: the home directory or one of its two subdirectories.
    pub(super) fn folder(&self) -> String {
        match self.chance.below(4) {
            0 => format!("{}/a", home(self.number)),
            1 => format!("{}/b", home(self.number)),
            _ => home(self.number),
        }
    }

    pub(super) fn any_file(&self) -> String {
        format!("{}/f{}", self.folder(), self.chance.below(4))
    }

    fn file_of(&self, other: usize) -> String {
        format!("{}/f{}", home(other), self.chance.below(4))
    }

    fn choose(&self) -> (Change, Durability) {
        let (path, to) = (self.any_file(), self.any_file());
        let replication = 2 + self.chance.below(2) as u32;
        let half = |chance: &SeededRandom| chance.below(2) == 0;
        let durability = match self.chance.below(4) {
            0 => Durability::One,
            1 => Durability::Memory,
            _ => Durability::All,
        };
        let change = match self.chance.below(100) {
            0..50 => {
                let length = SIZES[self.chance.below(SIZES.len() as u64) as usize];
                let length = if half(&self.chance) { length } else { self.chance.below(300_000) };
                let block_bytes = 1 << (16 + self.chance.below(2));
                let volatile = durability == Durability::Memory;
                let content = self.world.contents.borrow_mut().add(length, block_bytes, volatile);
                let replication = (self.chance.below(4) > 0).then_some(replication);
                Change::Put { path, content, replication, overwrite: self.chance.below(3) > 0 }
            }
            50..62 => Change::Delete { path, recursive: half(&self.chance) },
            62..78 => Change::Rename { from: path, to, replace: half(&self.chance) },
            78..90 => {
                let name = if half(&self.chance) { "a" } else { "b" };
                Change::Mkdir { path: format!("{}/{name}", home(self.number)) }
            }
            90..94 => {
                let (from, to) = if half(&self.chance) { ("a", "b") } else { ("b", "a") };
                let at = |name| format!("{}/{name}", home(self.number));
                Change::Rename { from: at(from), to: at(to), replace: half(&self.chance) }
            }
            94..96 => {
                let path = format!("{}/a", home(self.number));
                Change::Delete { path, recursive: half(&self.chance) }
            }
            _ => Change::Replicate { path, replication },
        };
        (change, durability)
    }

    /// Reads a file of client `of`, or a range of it, and verifies every byte.
    ///
    /// # Errors
    /// Fails if a byte is wrong or the oracle does not allow this file at `path`.
    pub async fn read(&self, client: &Client, of: usize, path: &str) -> Result<(), Violation> {
        let reader = match client.open(self.real_path(path)).await {
            Ok(reader) => reader,
            Err(error) if error.is_not_found() => return self.saw(of, path, None),
            Err(_) => return Ok(()),
        };
        let content = self.content(reader.status())?;
        self.saw(of, path, Some(&self.node(reader.status())?))?;
        let length = self.world.contents.borrow().get(content).length;
        let (offset, count) = match self.chance.below(2) {
            0 => (0, length),
            _ => (self.chance.below(length + 1), 1 + self.chance.below(100_000)),
        };
        let Ok(bytes) = reader.read_at(offset, count as usize).await else { return Ok(()) };
        let expected = self.world.contents.borrow().bytes(content);
        let end = (offset + count).min(length) as usize;
        if bytes != expected[offset as usize..end] {
            let what = format!("{path} from {offset}, {count} bytes, of {content:?}");
            return Err(Violation::new("what is read was written", what));
        }
        Ok(())
    }

    pub(super) fn saw(&self, of: usize, path: &str, node: Option<&Node>) -> Result<(), Violation> {
        if of != self.number {
            return Ok(()); // Skip the check: the path's owner may be changing it concurrently.
        }
        let seen = self.world.histories.borrow_mut()[of].saw(path, node);
        seen.map_err(|what| Violation::new("what is seen is so", what))
    }

    fn content(&self, status: &FileStatus) -> Result<ContentId, Violation> {
        let contents = self.world.contents.borrow();
        let found = status
            .digest
            .and_then(|digest| contents.find(&digest.to_bytes().as_ref().try_into().ok()?));
        let is_so = |found: &ContentId| {
            let facts = contents.get(*found);
            // All empty files share one content id, so their block size is not compared.
            let is_cut_alike = status.length == 0 || facts.block_bytes == status.block_bytes;
            facts.length == status.length && is_cut_alike
        };
        let content = found.filter(is_so);
        content.ok_or_else(|| Violation::new("what is seen was written", format!("{status:?}")))
    }

    pub(super) fn node(&self, status: &FileStatus) -> Result<Node, Violation> {
        Ok(match status.kind {
            FileKind::Directory => Node::Folder(status.policy),
            FileKind::File => Node::File {
                content: self.content(status)?,
                replication: status.replication,
                modified_ms: Some(status.modified_ms).filter(|time| *time < SET_MS_MAX),
            },
        })
    }

    /// Checks the home directory's own policy (such as its defaults for new files), which no listing shows. Returns
    /// whether the request succeeded.
    ///
    /// # Errors
    /// Fails if the result contradicts the oracle.
    pub(super) async fn check_home_status(&self, client: &Client) -> Result<bool, Violation> {
        let path = home(self.number);
        let Ok(status) = client.try_stat(&path).await else { return Ok(false) };
        let node = status.map(|status| self.node(&status)).transpose()?;
        self.saw(self.number, &path, node.as_ref())?;
        Ok(true)
    }

    /// Checks the home directory's status, and lists the home directory and one random directory.
    async fn look(&self, client: &Client) -> Result<(), Violation> {
        self.check_home_status(client).await?;
        for path in [home(self.number), self.folder()] {
            self.list(client, &path).await?;
        }
        Ok(())
    }

    /// Lists a directory and checks its entries against the oracle. Returns whether the namenode gave a definite
    /// response.
    ///
    /// # Errors
    /// Fails if the oracle does not allow these entries.
    pub async fn list(&self, client: &Client, path: &str) -> Result<bool, Violation> {
        let entries = client.list(self.real_path(path)).try_collect().await;
        let entries: Result<Vec<FileStatus>, ClientError> = entries;
        let names = match &entries {
            Ok(entries) => {
                let mut names = BTreeMap::new();
                for entry in entries {
                    names.insert(entry.path.clone(), self.node(entry)?);
                }
                Some(names)
            }
            Err(error) if answer_of(error) == Answer::Refused => None,
            Err(_) => return Ok(false),
        };
        let listed = self.world.histories.borrow_mut()[self.number].listed(path, names.as_ref());
        listed.map_err(|what| Violation::new("what is listed is there", what))?;
        Ok(true)
    }
}
