//! A workload for owners and permissions. Each client keeps a private file in a world-writable directory. Clients that
//! are not superusers try to access the private files and home directories of the others, and must be refused.

use doldam_client::{Client, ClientError, CopyOptions, Permissions, XattrMode};
use doldam_runtime::random::Random;
use doldam_runtime::tasks::with_causes;
use tokio::io::AsyncWriteExt;

use super::Violation;
use super::features::Feature;
use super::workload::Actor;
use super::world::{World, home};

/// The client that is a superuser in every run. It sets the quotas and administers the cluster.
const SUPERUSER: usize = 0;
/// Permission bits that grant access only to the owner.
const PRIVATE: u32 = 0o600;
const SECRET: &[u8] = b"nobody else's";
const PROMISE: &str = "what is its owner's stays its owner's";

fn path_of(owner: usize) -> String {
    format!("/k{owner}")
}

fn private() -> Permissions {
    Permissions::new(PRIVATE).unwrap_or(Permissions::FILE)
}

/// Creates a directory in which all users have full permissions.
pub(super) async fn make_world_writable(
    client: &Client,
    directory: &str,
) -> Result<(), ClientError> {
    client.mkdir(directory, true).await?;
    client.set_permissions(directory, Permissions::OLD_DIRECTORY).await
}

impl World {
    /// Returns the names of the superusers. All clients are superusers unless the run tests permissions.
    pub(super) fn superusers(&self) -> Vec<String> {
        let is_one =
            |client: &usize| *client == SUPERUSER || !self.features.contains(&Feature::Rights);
        let clients = (0..self.settings.clients).filter(is_one);
        clients.map(|client| format!("c{client}")).collect()
    }
}

impl Actor {
    /// Creates or verifies this client's private file, or attempts a forbidden operation on another client's files.
    ///
    /// # Errors
    /// Fails if the private file has changed or the forbidden operation succeeds.
    pub(super) async fn guard(&self, client: &Client) -> Result<(), Violation> {
        let other = self.chance().below(self.world().settings.clients as u64) as usize;
        let done = if other == self.number() || self.number() == SUPERUSER {
            self.keep(client).await?
        } else {
            self.intrude(client, other).await?
        };
        if let Err(error) = done {
            let who = format!("c{}", self.number());
            self.world().trace.line(&who, format_args!("{}", with_causes(&error)));
        }
        Ok(())
    }

    async fn keep(&self, client: &Client) -> Result<Result<(), ClientError>, Violation> {
        let path = path_of(self.number());
        if !self.world().kept.borrow()[self.number()] {
            self.world().contents.borrow_mut().knows(SECRET, client.default_block_bytes());
            let create = client.create(&path).overwrite(true).permissions(private());
            let made = async {
                let mut writer = create.open().await?;
                // A write error is returned again by `close`, with its cause.
                let _ = writer.write_all(SECRET).await;
                writer.close().await
            };
            let made = made.await.map(drop);
            self.world().kept.borrow_mut()[self.number()] = made.is_ok();
            return Ok(made);
        }
        let status = match client.stat(&path).await {
            Ok(status) => status,
            Err(error) if error.is_not_found() => return Err(broken(&path, "is gone")),
            Err(error) => return Ok(Err(error)),
        };
        let owner = format!("c{}", self.number());
        if status.owner != owner || status.permissions != private() {
            return Err(broken(&path, &format!("is changed: {status:?}")));
        }
        let read = async { client.open(&path).await?.read_at(0, SECRET.len() + 1).await };
        match read.await {
            Ok(bytes) if bytes == SECRET => Ok(Ok(())),
            Ok(bytes) => Err(broken(&path, &format!("has {bytes:?}"))),
            Err(error) => Ok(Err(error)),
        }
    }

    /// Attempts a forbidden operation on the private file or home directory of client `of`. Any error is acceptable,
    /// but success is a violation.
    async fn intrude(
        &self,
        client: &Client,
        of: usize,
    ) -> Result<Result<(), ClientError>, Violation> {
        let path = path_of(of);
        let is_kept = self.world().kept.borrow()[of];
        let (what, tried) = match self.chance().below(if is_kept { 15 } else { 4 }) {
            0 => ("mkdir", client.mkdir(format!("{}/x", home(of)), false).await.map(drop)),
            1 => ("create", client.create(format!("{}/f0", home(of))).open().await.map(drop)),
            2 => ("delete", client.delete(format!("{}/f1", home(of)), true).await),
            3 => ("snapshot", client.create_snapshot(home(of), "x").await),
            4 => ("open", client.open(&path).await.map(drop)),
            5 => ("replace", client.create(&path).overwrite(true).open().await.map(drop)),
            6 => ("delete", client.delete(&path, false).await),
            7 => ("trash", client.trash(&path, false).await.map(drop)),
            8 => ("rename", client.rename(&path, format!("{}/f2", self.folder()), true).await),
            9 => ("append", client.append(&path).open().await.map(drop)),
            10 => ("truncate", client.truncate(&path, 1).await.map(drop)),
            11 => ("chmod", client.set_permissions(&path, Permissions::OLD_FILE).await),
            12 => ("setrep", client.set_replication(&path, 1).await.map(drop)),
            13 => ("xattr", client.set_xattr(&path, "user.x", "x", XattrMode::Any).await),
            _ => {
                let to = format!("/k{of}-{}", self.number());
                ("copy", client.copy(&path, to, CopyOptions::default()).await.map(drop))
            }
        };
        if tried.is_ok() {
            let by = self.number();
            return Err(broken(&path, &format!("or {}: {what} by client {by}", home(of))));
        }
        Ok(tried)
    }
}

fn broken(path: &str, what: &str) -> Violation {
    Violation::new(PROMISE, format!("{path} {what}"))
}
