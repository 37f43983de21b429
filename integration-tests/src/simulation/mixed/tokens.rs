//! Gets, uses, renews and cancels delegation tokens during the faults of a *secured* run.
//!
//! Its namenodes are in permissive mode, so that all other clients work unchanged. They use real TLS among themselves,
//! so the seed determines the faults, but not every byte.
//!
//! The oracle knows only when each request was sent and answered, and how far the clocks have jumped. From that it
//! derives until when a token must work, and from when it must not.

use std::cell::{Cell, RefCell};
use std::error::Error as StdError;
use std::io;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use doldam_client::Credentials;
use doldam_hadoop::exception::class;
use doldam_hadoop::wire::Token;
use doldam_namenode::{ADMIN_CREDENTIALS, NamenodeConfig, SecureMode};
use doldam_proto::security::{JoinToken, ServerRole};
use doldam_runtime::Seams;
use doldam_runtime::disk::{Disk, write_file_durably};
use doldam_runtime::random::{Random, SeededRandom};
use futures::future::try_join_all;
use tokio::time::sleep;

use super::MACHINE;
use crate::hadoop_client::login::Kerberos;
use crate::hadoop_client::realm::{self, PROTECTIONS};
use crate::hadoop_client::{Client, Config, Error};
use crate::simulation::Violation;
use crate::simulation::process::Incarnation;
use crate::simulation::settings::{NAMENODE_DIR, namenode_address, pick};
use crate::simulation::world::World;

const PROMISE: &str = "a token works exactly until it expires or is cancelled";
const KEYTAB: &str = "/keytab";
const INTERVAL_MS: u64 = 10_000;
const LIFETIME_MS: u64 = 25_000;
const WORKERS: usize = 3;

/// The numbers of responses for which the oracle allowed only one outcome.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Verdicts {
    /// The token was within its first interval.
    pub fresh: u64,
    /// It was valid only because of a renewal.
    pub renewed: u64,
    /// It was cancelled before its expiry.
    pub cancelled: u64,
    /// It had expired.
    pub expired: u64,
}

/// The state of a secured run.
#[derive(Debug, Default)]
pub struct Tokens {
    /// What the oracle has confirmed so far.
    pub verdicts: RefCell<Verdicts>,
    join_token: RefCell<Option<JoinToken>>,
    /// The sum of all jumps of the namenodes' clocks.
    drift_ms: Cell<u64>,
    /// The tokens of the workers that have finished.
    left: RefCell<Vec<Tracked>>,
}

/// When a request was sent and answered, by a clock that never jumps.
#[derive(Debug, Clone, Copy)]
struct Span {
    sent_ms: u64,
    answered_ms: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Cancellation {
    None,
    Requested,
    Done,
}

#[derive(Debug)]
struct Tracked {
    token: Token,
    issued: Span,
    earliest_end_ms: u64,
    latest_end_ms: u64,
    cancellation: Cancellation,
}

impl Tokens {
    /// Secures a namenode that is about to start.
    pub(in crate::simulation) fn configure(
        &self,
        config: &mut NamenodeConfig,
        disk: &dyn Disk,
    ) -> io::Result<()> {
        config.secure = Some(SecureMode::Permissive);
        config.join_token.clone_from(&self.join_token.borrow());
        config.kerberos_keytab = Some(KEYTAB.into());
        write_file_durably(disk, Path::new(KEYTAB), &realm::keytab())
    }

    /// Shortens the jump of a namenode's clock from an hour to two seconds, so that it still accepts tickets.
    pub(in crate::simulation) fn shorten_jump(&self, by_ms: i64) -> i64 {
        let by_ms = by_ms / 1800;
        self.drift_ms.set(self.drift_ms.get() + by_ms.unsigned_abs());
        by_ms
    }
}

/// Allows Kerberos at the first namenode, and creates the join token for the others.
pub(in crate::simulation) async fn prepare(world: &World) -> Result<(), Box<dyn StdError>> {
    let mut text = Vec::new();
    world.servers.borrow()[0].machine.each_file(
        |directory| directory == Path::new(NAMENODE_DIR),
        |file| {
            if file.name == ADMIN_CREDENTIALS {
                text = file.bytes(1 << 16);
            }
        },
    );
    let credentials: Credentials = str::from_utf8(&text)?.parse()?;
    let seams = world.client_seams(&Incarnation::new("security", 0));
    let admin = doldam_client::Client::builder().namenodes([namenode_address(0)]).seams(seams);
    let admin = admin.credentials(credentials).connect().await?;
    realm::allow(&admin, INTERVAL_MS, LIFETIME_MS).await?;
    let token =
        admin.create_join_token(ServerRole::Namenode, Duration::from_hours(24), 1000).await?;
    world.mixed.tokens.join_token.replace(Some(token));
    let token =
        admin.create_join_token(ServerRole::Datanode, Duration::from_hours(24), 1000).await?;
    world.mixed.encryption.join_token.replace(Some(token));
    Ok(())
}

/// Works with tokens until the faults end, and then tries each.
pub(in crate::simulation) async fn run(world: &World) -> Result<(), Violation> {
    let workers = (0..WORKERS).filter(|_| world.settings.is_secured);
    try_join_all(workers.map(|number| Worker::new(world, number).work())).await.map(drop)
}

/// Tries each token in the healthy cluster, which must also issue a new one.
pub(super) async fn check_last(world: &World) -> Result<(), Violation> {
    let worker = Worker::new(world, WORKERS);
    let unanswered = || Violation::new(PROMISE, "a healthy cluster does not respond");
    let new = worker.get().await?.ok_or_else(unanswered)?;
    for tracked in [new].into_iter().chain(world.mixed.tokens.left.take()) {
        worker.try_out(&tracked, &worker.task(&tracked)).await?.ok_or_else(unanswered)?;
    }
    Ok(())
}

struct Worker<'a> {
    world: &'a World,
    seams: Seams,
    chance: SeededRandom,
}

impl<'a> Worker<'a> {
    fn new(world: &'a World, number: usize) -> Self {
        let seams = world.client_seams(&Incarnation::new(MACHINE, (1 << 40) + number as u64));
        Self { world, seams, chance: world.chance(&format!("tokens {number}")) }
    }

    async fn work(self) -> Result<(), Violation> {
        // Each token has a client that keeps its connections.
        let mut jobs: Vec<(Tracked, Client)> = Vec::new();
        while self.world.is_injecting_faults.get() {
            sleep(Duration::from_millis(self.chance.below(600))).await;
            // As YARN does, renew the tokens of long jobs in time.
            for (tracked, _) in jobs.iter_mut().step_by(2) {
                let left_ms = tracked.earliest_end_ms.saturating_sub(self.seams.clock.wall_ms());
                if tracked.cancellation == Cancellation::None
                    && (1..INTERVAL_MS * 2 / 3).contains(&left_ms)
                {
                    self.renew(tracked).await?;
                }
            }
            let index = self.chance.below(jobs.len().max(1) as u64) as usize;
            match (self.chance.below(16), jobs.get_mut(index)) {
                (0 | 1, _) | (_, None) => {
                    if let Some(tracked) = self.get().await? {
                        let task = self.task(&tracked);
                        jobs.push((tracked, task));
                    }
                }
                (2, Some((tracked, task))) => {
                    self.cancel(tracked).await?;
                    self.try_out(tracked, task).await?;
                }
                (3, Some((tracked, _))) => self.meddle(tracked).await?,
                (4, Some((tracked, _))) => self.renew(tracked).await?,
                (5..11, Some((tracked, task))) => _ = self.try_out(tracked, task).await?,
                (_, Some((tracked, _))) => _ = self.try_out(tracked, &self.task(tracked)).await?,
            }
        }
        for (tracked, task) in jobs {
            self.try_out(&tracked, &task).await?;
            self.world.mixed.tokens.left.borrow_mut().push(tracked);
        }
        Ok(())
    }

    fn client(&self, kerberos: Option<Kerberos>, delegation: Option<Token>) -> Client {
        let count = self.world.settings.namenode_machines();
        let first = self.chance.below(count as u64) as usize;
        let namenodes = (0..count).map(|it| namenode_address((first + it) % count)).collect();
        let config = Config {
            kerberos,
            delegation,
            protection: pick(&self.chance, &PROTECTIONS),
            timeout: Duration::from_secs(3),
            interrupts_one_call_in: Some(10),
            ..Config::new(namenodes, "nobody")
        };
        let Seams { net, random, .. } = &self.seams;
        Client::new(Arc::clone(net), Arc::clone(random), config, Rc::new(|_, _: &str| {}))
    }

    fn user(&self, name: &str) -> Client {
        self.client(Some(realm::login(name, self.seams.clock.wall_ms())), None)
    }

    fn task(&self, tracked: &Tracked) -> Client {
        self.client(None, Some(tracked.token.clone()))
    }

    async fn timed<T>(
        &self,
        what: &str,
        call: impl Future<Output = Result<T, Error>>,
    ) -> (Span, Result<T, Error>) {
        let sent_ms = self.seams.clock.wall_ms();
        let result = call.await;
        self.world
            .trace
            .line(MACHINE, format_args!("{what} a token: {:?}", result.as_ref().map(|_| ())));
        (Span { sent_ms, answered_ms: self.seams.clock.wall_ms() }, result)
    }

    async fn get(&self) -> Result<Option<Tracked>, Violation> {
        let (issued, result) =
            self.timed("gets", Box::pin(self.user("ann").get_token("yarn"))).await;
        Ok(known(result)?.map(|token| Tracked {
            token,
            issued,
            earliest_end_ms: issued.sent_ms + INTERVAL_MS,
            latest_end_ms: issued.answered_ms + INTERVAL_MS,
            cancellation: Cancellation::None,
        }))
    }

    async fn try_out(&self, tracked: &Tracked, task: &Client) -> Result<Option<bool>, Violation> {
        let (span, result) = self.timed("uses", Box::pin(task.status("/"))).await;
        self.judge(tracked, span, result.map(drop))
    }

    async fn renew(&self, tracked: &mut Tracked) -> Result<(), Violation> {
        let (span, result) =
            self.timed("renews", Box::pin(self.user("yarn").renew_token(&tracked.token))).await;
        self.judge(tracked, span, result.clone().map(drop))?;
        let drift_ms = self.world.mixed.tokens.drift_ms.get();
        if span.sent_ms <= tracked.latest_end_ms + drift_ms {
            // An interrupted attempt may still arrive at any time.
            tracked.latest_end_ms = tracked.issued.answered_ms + LIFETIME_MS;
        }
        let Ok(promised_ms) = result else { return Ok(()) };
        tracked.earliest_end_ms =
            (span.sent_ms + INTERVAL_MS).min(tracked.issued.sent_ms + LIFETIME_MS);
        let latest_ms = (span.answered_ms + INTERVAL_MS).min(tracked.latest_end_ms);
        if (tracked.earliest_end_ms - drift_ms..=latest_ms + drift_ms).contains(&promised_ms) {
            return Ok(());
        }
        Err(Violation::new(PROMISE, format!("{span:?} renewed {tracked:?} until {promised_ms}")))
    }

    async fn cancel(&self, tracked: &mut Tracked) -> Result<(), Violation> {
        let user = self.user(pick(&self.chance, &["ann", "yarn"]));
        let (span, result) =
            self.timed("cancels", Box::pin(user.cancel_token(&tracked.token))).await;
        let is_done = match result {
            // Before the expiry, only an earlier attempt explains this.
            Err(error) if error.is(class::INVALID_TOKEN) => self.is_unexpired(tracked, span),
            result => known(result)?.is_some(),
        };
        let is_done = is_done || tracked.cancellation == Cancellation::Done;
        tracked.cancellation = if is_done { Cancellation::Done } else { Cancellation::Requested };
        Ok(())
    }

    /// Makes requests that must be refused, and so leave the oracle as it is.
    async fn meddle(&self, tracked: &Tracked) -> Result<(), Violation> {
        let renewed = Box::pin(self.user("ann").renew_token(&tracked.token)).await;
        let cancelled = Box::pin(self.user("bob").cancel_token(&tracked.token)).await;
        let unlisted = Box::pin(self.user("admin").status("/")).await;
        if renewed.is_ok() || cancelled.is_ok() || unlisted.is_ok() {
            return Err(Violation::new(
                PROMISE,
                format!("the wrong user got {renewed:?}, {cancelled:?}, {unlisted:?}"),
            ));
        }
        Ok(())
    }

    fn is_unexpired(&self, tracked: &Tracked, span: Span) -> bool {
        span.answered_ms + self.world.mixed.tokens.drift_ms.get() < tracked.earliest_end_ms
    }

    /// Compares a response with the oracle. Returns whether the token has worked, if a namenode has said so.
    fn judge(
        &self,
        tracked: &Tracked,
        span: Span,
        result: Result<(), Error>,
    ) -> Result<Option<bool>, Violation> {
        let has_worked = match result {
            Err(error) if error.is(class::INVALID_TOKEN) => Some(false),
            result => known(result)?.map(|()| true),
        };
        let tokens = &self.world.mixed.tokens;
        let verdicts = &mut *tokens.verdicts.borrow_mut();
        let (must_work, count) = match tracked.cancellation {
            _ if has_worked.is_none() => return Ok(None),
            _ if span.sent_ms > tracked.latest_end_ms + tokens.drift_ms.get() => {
                (false, &mut verdicts.expired)
            }
            Cancellation::Done => (false, &mut verdicts.cancelled),
            Cancellation::None if self.is_unexpired(tracked, span) => {
                let is_fresh = span.sent_ms < tracked.issued.answered_ms + INTERVAL_MS;
                (true, if is_fresh { &mut verdicts.fresh } else { &mut verdicts.renewed })
            }
            Cancellation::None | Cancellation::Requested => return Ok(has_worked),
        };
        *count += 1;
        if has_worked == Some(must_work) {
            return Ok(has_worked);
        }
        let how = if must_work { "was refused" } else { "has worked" };
        Err(Violation::new(PROMISE, format!("{tracked:?} {how} in {span:?}")))
    }
}

/// Returns `None` if faults have hidden the outcome. No fault excuses a refusal after which a client gives up.
fn known<T>(result: Result<T, Error>) -> Result<Option<T>, Violation> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(Error::Network(_) | Error::Failed(_)) => Ok(None),
        // Damaged metadata, or a connection that has stalled.
        Err(error) if error.is(class::IO) || error.is(class::RPC_SERVER) => Ok(None),
        Err(error) => Err(Violation::new(PROMISE, error.to_string())),
    }
}
