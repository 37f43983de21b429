//! Tries every call of every protocol as the owner, a group member, another user and a superuser. The expected results
//! come from the namenode's table of permissions. A call without a row fails the test.
//!
//! The users have access keys. Each kind of Kerberos login repeats a third of the calls with one pair of modes, or
//! all of them in a full-size run.

mod hadoop;
mod http;
mod native;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};

use doldam_client::{Client, ClientError, Credentials, ErrorKind, Permissions, XattrMode};
use doldam_integration_tests::cluster::Cluster;
use doldam_integration_tests::test_size;
use doldam_namenode::engine::namespace::access::{Need, Operation, Protocol};
use futures::{StreamExt, stream};

use super::kerberos_http::{Login, start_kerberized};

/// The owner, a member of the group, another user and a superuser.
const USERS: [&str; 4] = ["ann", "bob", "eve", "admin"];
/// The modes of an entry's parent, and of the entry.
const MODES: [(u32, u32); 4] = [(0o770, 0o750), (0o755, 0o762), (0o1777, 0o1777), (0o777, 0o714)];

/// How the users log in. `None` stands for an access key.
const LOGINS: [Option<Login>; 4] =
    [None, Some(Login::Ticket), Some(Login::DelegationToken), Some(Login::Proxy)];
const NEED_AN_ACCESS_KEY: [&str; 3] = ["SetUserQuota", "ChangeHistory", "saveNamespace"];

/// The entry that a call is tried on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Entry {
    Missing,
    /// An empty file with the attribute `user.a`.
    File,
    Directory,
    /// A directory with the snapshot `s`.
    Snapshotted,
}

/// A call's name, its entry, and the operations that it performs on that entry.
type Row = (&'static str, Entry, &'static [Operation]);

/// One attempt at a call.
struct Trial<'a> {
    cluster: &'a Cluster,
    credentials: &'a Credentials,
    client: &'a Client,
    path: String,
    /// An empty file that every user may read and write, in a directory that every user may change.
    other: String,
}

/// The text of a successful response, or of a denial. Any other result is a failure of the test.
type Outcome = Result<String, String>;

fn outcome<T: std::fmt::Debug>(result: Result<T, ClientError>) -> Outcome {
    result.map(|response| format!("{response:?}")).map_err(|error| {
        assert_eq!(error.kind(), ErrorKind::Denied, "{error}");
        error.to_string()
    })
}

/// Whether `user` meets `need`, by an implementation that is independent of the namenode's.
fn meets(need: Need, user: usize, entry: Entry, modes: (u32, u32)) -> bool {
    let (parent, mode) = modes;
    let has = |mode: u32, bits: u32| (mode >> (6 - 3 * user)) & bits == bits;
    let is_owner = user == 0;
    let is_directory = matches!(entry, Entry::Directory | Entry::Snapshotted);
    match need {
        Need::Superuser => false,
        Need::WriteParent | Need::WriteAncestor => entry != Entry::Missing || has(parent, 2),
        _ if entry == Entry::Missing => true,
        Need::Read => has(mode, 4),
        Need::Write => has(mode, 2),
        Need::Browse => !is_directory || has(mode, 5),
        Need::Own => is_owner,
        Need::WriteOrOwn => is_owner || has(mode, 2),
        Need::OwnIfSticky => is_owner || !is_directory || mode & 0o1000 == 0,
        Need::Unlink => has(parent, 2) && (is_owner || parent & 0o1000 == 0),
        Need::BrowseOrOwn | Need::EmptyTree | Need::EmptyTreeOrOwn => {
            is_owner || !is_directory || has(mode, 5)
        }
        Need::WriteIfNotEmpty
        | Need::OutsideTrash
        | Need::OutsideHadoopTrash
        | Need::NotTrashRoot => true,
    }
}

fn is_allowed(row: Row, user: usize, modes: (u32, u32)) -> bool {
    let (_, entry, operations) = row;
    let mut needs = operations.iter().flat_map(|operation| operation.needs(Protocol::Native, true));
    user == 3
        || ((modes.0 >> (6 - 3 * user)) & 1 == 1
            && needs.all(|need| meets(need, user, entry, modes)))
}

/// Creates a new entry of Ann's. Returns its path, and that of another file.
async fn prepare(
    ann: &Client,
    entry: Entry,
    modes: (u32, u32),
) -> Result<(String, String), ClientError> {
    static NEXT: AtomicUsize = AtomicUsize::new(0);
    let (parent, mode) = modes;
    let number = NEXT.fetch_add(1, Ordering::Relaxed);
    let bits = |bits| Permissions::new(bits).unwrap();
    let (directory, other) = (format!("/t/{number}"), format!("/t/{number}.other"));
    let path = format!("{directory}/entry");
    ann.mkdir(if matches!(entry, Entry::Missing | Entry::File) { &directory } else { &path }, true)
        .await?;
    ann.create(&other).permissions(bits(0o666)).open().await?.close().await?;
    if entry == Entry::File {
        ann.write(&path, b"").await?;
        ann.set_xattr(&path, "user.a", "1", XattrMode::default()).await?;
    }
    if entry != Entry::Missing {
        ann.set_permissions(&path, bits(mode)).await?;
    }
    ann.set_permissions(&directory, bits(parent)).await?;
    if entry == Entry::Snapshotted {
        ann.create_snapshot(&path, "s").await?;
    }
    Ok((path, other))
}

/// No proxy may act for the superuser, who then has an access key.
fn login_of(name: &str, login: Option<Login>) -> Option<Login> {
    login.filter(|it| *it != Login::Proxy || name != "admin")
}

/// Logs in each of the [`USERS`].
async fn log_in(
    cluster: &Cluster,
    admin: &Client,
    login: Option<Login>,
) -> Vec<(Credentials, Client)> {
    let mut users = Vec::new();
    for name in USERS {
        let credentials = match login_of(name, login) {
            Some(login) => login.credentials(cluster, name),
            None => admin.create_access_key(name, None).await.unwrap(),
        };
        users.push((credentials.clone(), cluster.client_with(credentials).await.unwrap()));
    }
    users
}

/// Tries the calls in `rows` with `call`. Together with `without_path`, they must be all `declared` calls.
async fn check(
    declared: BTreeSet<String>,
    rows: &[Row],
    without_path: &str,
    call: impl AsyncFn(&str, &Trial<'_>) -> Outcome,
) {
    let names = rows
        .iter()
        .map(|row| row.0.split('/').next().unwrap())
        .chain(without_path.split_whitespace());
    assert_eq!(names.map(str::to_owned).collect::<BTreeSet<_>>(), declared, "give each call a row");
    let (cluster, _keytab) = start_kerberized(1, "default_block_bytes = \"64KiB\"").await;
    let admin = cluster.client().await;
    let mut logins = Vec::new();
    for login in LOGINS {
        logins.push(log_in(&cluster, &admin, login).await);
    }
    cluster.doldam_ok(&["admin", "group", "add", "team", "bob"]);
    admin.mkdir("/t", false).await.unwrap();
    admin.set_owner("/t", None, Some("team")).await.unwrap();
    admin.set_permissions("/t", Permissions::OLD_DIRECTORY).await.unwrap();
    let digest = blake3::hash(b"").to_string();
    let cluster = &cluster;
    let check_row = async |(row, login, modes): (Row, usize, (u32, u32))| {
        let users = &logins[login];
        let mut paths = None;
        for (user, (credentials, client)) in users.iter().enumerate().rev() {
            let (path, other) = match paths.take() {
                Some(paths) => paths,
                None => prepare(&users[0].1, row.1, modes).await.unwrap(),
            };
            let trial = Trial { cluster, credentials, client, path, other };
            let result = call(row.0, &trial).await;
            let case = format!(
                "{} as {} ({:?}) with the modes {:o} and {:o}: {result:?}",
                row.0, USERS[user], LOGINS[login], modes.0, modes.1
            );
            let lacks_key = NEED_AN_ACCESS_KEY.contains(&row.0)
                && login_of(USERS[user], LOGINS[login]).is_some();
            assert_eq!(result.is_ok(), is_allowed(row, user, modes) && !lacks_key, "{case}");
            let only_reads = row.2.iter().all(|it| {
                matches!(
                    it,
                    Operation::Stat | Operation::Read | Operation::List | Operation::Summarize
                )
            });
            if only_reads
                && row.1 == Entry::File
                && !is_allowed((row.0, row.1, &[Operation::Read]), user, modes)
            {
                assert!(!case.contains(&digest), "the digest leaked: {case}");
            }
            paths = (only_reads || result.is_err()).then_some((trial.path, trial.other));
        }
    };
    let cases = rows.iter().flat_map(|row| MODES.map(|modes| (*row, 0, modes)));
    let kerberos_cases = |(index, row): (usize, &Row)| {
        let (row, all) = (*row, 1..LOGINS.len());
        let in_turn = 1 + index % all.len();
        test_size(in_turn..in_turn + 1, all).map(move |login| (row, login, MODES[login - 1]))
    };
    let with_kerberos = rows.iter().enumerate().flat_map(kerberos_cases);
    stream::iter(cases.chain(with_kerberos)).for_each_concurrent(16, check_row).await;
}
