//! Looks up the groups of users in the operating system, and caches them.
//!
//! A static binary cannot load the name service modules of LDAP or SSSD, so the lookup runs `id` and `getent`. Only the
//! calls of the user in question wait for it.

use std::collections::BTreeMap;
use std::io;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use doldam_proto::FsError;
use doldam_proto::account::check_account;
use doldam_runtime::clock::{Clock, Uptime};
use doldam_runtime::net::BoxFuture;
use parking_lot::Mutex;
use tokio::io::AsyncReadExt;
use tokio::process::Command;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tracing::warn;

const USERS_MAX: usize = 10_000;
/// Every change that a user makes is journaled with the user's groups.
const GROUPS_MAX: usize = 1024;
const LOOKUPS_MAX: usize = 32;
/// `getent` also prints the members of each group.
const OUTPUT_BYTES_MAX: u64 = 16 << 20;
/// Shorter than the timeout of a client's attempt.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(8);
/// The longest time for which an unknown user, or old groups after a failed lookup, are used.
const RETRY_AFTER: Duration = Duration::from_secs(30);

type Lookup = Box<dyn Fn(String) -> BoxFuture<'static, io::Result<Vec<String>>> + Send + Sync>;
/// A user's groups and their expiry time. It stays locked during a lookup.
type Slot = tokio::sync::Mutex<Option<(Vec<String>, Uptime)>>;

pub(crate) struct SystemGroups {
    lookup: Lookup,
    lifetime: Duration,
    clock: Arc<dyn Clock>,
    users: Mutex<BTreeMap<String, Arc<Slot>>>,
    lookups: Semaphore,
}

impl std::fmt::Debug for SystemGroups {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("SystemGroups").finish_non_exhaustive()
    }
}

impl SystemGroups {
    pub(super) fn forget_all(&self) {
        self.users.lock().clear();
    }

    /// Creates an empty cache. Fails if the programs for the lookup cannot be run.
    pub(crate) async fn start(lifetime: Duration, clock: Arc<dyn Clock>) -> io::Result<Self> {
        for (program, arguments) in [("id", ["-G", "0"]), ("getent", ["group", "0"])] {
            // A slow directory service must not keep the namenode from starting.
            timeout(LOOKUP_TIMEOUT, run(program, &arguments)).await.ok().transpose()?;
        }
        Ok(Self::new(Box::new(|user| Box::pin(look_up(user))), lifetime, clock))
    }

    fn new(lookup: Lookup, lifetime: Duration, clock: Arc<dyn Clock>) -> Self {
        Self {
            lookup,
            lifetime,
            clock,
            users: Mutex::default(),
            lookups: Semaphore::new(LOOKUPS_MAX),
        }
    }

    /// Returns the groups of `user`, with the primary group first. If a lookup fails, the previous groups stay valid.
    ///
    /// # Errors
    /// `Unavailable` if the first lookup fails. No groups would be wrong, because an ACL may deny a group access.
    pub(crate) async fn of(&self, user: &str) -> Result<Vec<String>, FsError> {
        let slot = self.slot(user);
        let mut cached = slot.lock().await;
        if let Some((groups, _)) = cached.as_ref().filter(|(_, until)| self.clock.now() < *until) {
            return Ok(groups.clone());
        }
        let lookup = async {
            let _permit = self.lookups.acquire().await;
            (self.lookup)(user.to_owned()).await
        };
        let found =
            timeout(LOOKUP_TIMEOUT, lookup).await.unwrap_or_else(|elapsed| Err(elapsed.into()));
        let (groups, is_certain) = match found {
            Ok(groups) => (groups.clone(), !groups.is_empty()),
            Err(cause) => {
                warn!(user, %cause, "cannot look up a user's groups");
                let why = format!("it cannot look up the groups of {user}: {cause}");
                (cached.take().ok_or(FsError::Unavailable { why })?.0, false)
            }
        };
        let lifetime = if is_certain { self.lifetime } else { self.lifetime.min(RETRY_AFTER) };
        *cached = Some((groups.clone(), self.clock.now().saturating_add(lifetime)));
        Ok(groups)
    }

    fn slot(&self, user: &str) -> Arc<Slot> {
        let mut users = self.users.lock();
        if let Some(slot) = users.get(user) {
            return Arc::clone(slot);
        }
        if users.len() >= USERS_MAX {
            users.retain(|_, slot| Arc::strong_count(slot) > 1);
        }
        Arc::clone(users.entry(user.to_owned()).or_default())
    }
}

/// Returns the names of the groups of `user`, or none if the system does not know the user.
async fn look_up(user: String) -> io::Result<Vec<String>> {
    // `id` would take a number for a user id.
    if user.bytes().all(|byte| byte.is_ascii_digit() || byte == b'+') {
        return Ok(Vec::new());
    }
    // `id -Gn` separates names with spaces, which they may also contain.
    let ids = run("id", &["-G", "--", &user]).await?;
    let ids: Vec<&str> = ids.split_whitespace().collect();
    if ids.len() > GROUPS_MAX {
        return Err(io::Error::other(format!(
            "{} groups exceed the limit of {GROUPS_MAX}",
            ids.len()
        )));
    }
    if ids.is_empty() {
        return Ok(Vec::new());
    }
    let groups = run("getent", &[&["group"], ids.as_slice()].concat()).await?;
    let names = groups.lines().filter_map(|line| line.split(':').next());
    Ok(names.filter(|name| check_account(name).is_ok()).map(str::to_owned).collect())
}

/// Returns the output of a program. Both programs exit with 1 or 2 for a name that they do not know.
async fn run(program: &str, arguments: &[&str]) -> io::Result<String> {
    let mut command = Command::new(program);
    command.args(arguments).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
    let failed =
        |cause: io::Error| io::Error::new(cause.kind(), format!("cannot run {program}: {cause}"));
    let mut child = command.kill_on_drop(true).spawn().map_err(failed)?;
    let mut output = Vec::new();
    if let Some(stdout) = child.stdout.take() {
        stdout.take(OUTPUT_BYTES_MAX).read_to_end(&mut output).await?;
    }
    match child.wait().await? {
        status
            if matches!(status.code(), Some(0..=2)) && (output.len() as u64) < OUTPUT_BYTES_MAX =>
        {
            Ok(String::from_utf8_lossy(&output).into_owned())
        }
        status => Err(io::Error::other(format!("{program} failed or printed too much: {status}"))),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use doldam_runtime::Seams;
    use futures::FutureExt;

    use super::*;
    use crate::callers::{Callers, KerberosUser, PresentedKey, Proof};
    use crate::config::NamenodeConfig;

    /// The first two lookups of `ann` succeed, and all others never end.
    fn groups(lifetime: Duration) -> SystemGroups {
        let count = AtomicU32::new(0);
        let lookup: Lookup = Box::new(move |user| {
            match (user == "ann").then(|| count.fetch_add(1, Ordering::Relaxed)) {
                Some(count @ 0..=1) => Box::pin(async move { Ok(vec![format!("team {count}")]) }),
                _ => Box::pin(std::future::pending()),
            }
        });
        SystemGroups::new(lookup, lifetime, Seams::system().clock)
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_lookup_delays_only_its_own_user() {
        let groups = groups(Duration::from_hours(1));
        let mut slow = Box::pin(groups.of("bob"));
        assert!((&mut slow).now_or_never().is_none());
        for _ in 0..2 {
            assert_eq!(groups.of("ann").now_or_never(), Some(Ok(vec!["team 0".to_owned()])));
        }
        assert!(matches!(slow.await, Err(FsError::Unavailable { .. })));
    }

    #[tokio::test(start_paused = true)]
    async fn a_proxy_rule_covers_the_members_of_a_system_group_and_fails_closed() {
        let callers = Callers::new(&NamenodeConfig::default(), "daemon")
            .with_system_groups(Some(groups(Duration::from_hours(1))));
        let check = async |user: &str, group: &str| {
            let key = PresentedKey::of_ticket(KerberosUser {
                principal: "hive@R".to_owned(),
                real_user: Some("hive".to_owned()),
                proxy_groups: Some(vec![group.to_owned()]),
                proof: Proof::Ticket,
                signer: None,
            });
            callers.check_proxy(Some(&PresentedKey { user: user.to_owned(), ..key })).await
        };
        check("ann", "team 0").await.unwrap();
        assert!(matches!(check("ann", "others").await, Err(FsError::NotAllowed { .. })));
        assert!(matches!(check("bob", "team 0").await, Err(FsError::Unavailable { .. })));
    }

    #[tokio::test(start_paused = true)]
    async fn expired_groups_are_replaced_unless_the_lookup_fails() {
        let groups = groups(Duration::ZERO);
        for expected in ["team 0", "team 1", "team 1"] {
            assert_eq!(groups.of("ann").await.unwrap(), [expected]);
        }
    }
}
