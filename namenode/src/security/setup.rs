//! Secures a cluster for the first time, or again after its cluster key was lost.
//!
//! The cluster key and the administrator's credentials are stored before the change is proposed. A crash in between
//! leaves an open state, and the next start replaces both.

use std::collections::BTreeMap;
use std::sync::Arc;

use doldam_proto::security::{AccessKey, Secret};
use doldam_proto::wire::security_command::Change;
use doldam_proto::wire::{AddKey, EnableSecurity, Secrets, SecurityRecord, SetUser, UserRecord};
use doldam_runtime::disk::write_private_file;
use doldam_runtime::security::Credentials;
use doldam_runtime::security::secret_file::FileError;
use doldam_runtime::tasks::run_blocking;
use tracing::{info, warn};

use super::{Security, SecurityError, authority};
use crate::config::NamenodeConfig;
use crate::driver::Driver;
use crate::engine::records::security;
use crate::engine::tables::{StoreError, Tables};

/// The file in a namenode's directory that gets the first administrator's credentials.
pub const ADMIN_CREDENTIALS: &str = "admin.credentials";
pub(super) const ADMIN: &str = "admin";

impl Security {
    /// Secures the cluster. The addresses `namenodes` are written to the administrator's credentials. `lost` holds
    /// earlier secrets that can no longer be decrypted.
    pub(crate) async fn enable(
        &self,
        driver: &Driver,
        namenodes: Vec<String>,
        lost: Option<&Secrets>,
    ) -> Result<SecurityRecord, SecurityError> {
        let (cluster, cluster_key) = (driver.cluster_id(), self.keyring.generate().await?);
        let secrets = self.authority(cluster).found(cluster_key, lost)?;
        let key = AccessKey { user: ADMIN.to_owned(), secret: Secret(self.keyring.random()) };
        let hash = key.secret.hash().as_bytes().to_vec().into();
        let text =
            Credentials { cluster, namenodes, key, roots: authority::roots(&secrets) }.expose();
        let (disk, path) = (Arc::clone(&self.seams.disk), self.config.dir.join(ADMIN_CREDENTIALS));
        let target = path.clone();
        let written =
            run_blocking(move || write_private_file(disk.as_ref(), &target, text.as_bytes())).await;
        written
            .unwrap_or_else(|panicked| Err(std::io::Error::other(panicked)))
            .map_err(FileError::of("write", &path))?;

        let mut users = if lost.is_some() { Vec::new() } else { configured_users(&self.config) };
        users.push(SetUser { superuser: Some(true), disabled: Some(false), ..new_user(ADMIN) });
        let first_key = Some(AddKey { user: ADMIN.to_owned(), hash, lifetime_ms: 0 });
        let command = EnableSecurity {
            secrets: Some(secrets),
            required: self.is_required(),
            users,
            first_key,
        };
        let record = self.commit(driver, None, Change::Enable(command)).await?;
        info!(credentials = %path.display(), "secured the cluster; save security/cluster.key apart from the backups");
        if lost.is_some() {
            warn!(
                "replaced the CA and revoked all credentials; every other server needs a new join token"
            );
        }
        Ok(record)
    }

    /// Returns whether `tables` have no user, access key, server or join token beyond those that a new cluster gets.
    pub(crate) fn is_as_set_up(&self, tables: &dyn Tables) -> Result<bool, StoreError> {
        let configured = configured_users(&self.config);
        let is_initial = |user: &UserRecord| match user.name.as_str() {
            ADMIN => user.keys.len() <= 1,
            name => user.keys.is_empty() && configured.iter().any(|it| it.name == name),
        };
        Ok(security::users(tables, "", configured.len() + 2)?.iter().all(is_initial)
            && security::servers(tables)?.len() <= 1
            && security::get(tables)?.is_none_or(|record| record.join_tokens.is_empty()))
    }
}

fn new_user(name: &str) -> SetUser {
    SetUser { name: name.to_owned(), create: true, ..SetUser::default() }
}

/// Returns the users that the namenode's configuration names, for import when the cluster is secured. They have no
/// access keys yet.
fn configured_users(config: &NamenodeConfig) -> Vec<SetUser> {
    let mut users = BTreeMap::new();
    let memberships = config
        .groups
        .iter()
        .flat_map(|(group, names)| names.iter().map(move |name| (name, Some(group))));
    for (name, group) in memberships.chain(config.superusers.iter().map(|name| (name, None))) {
        let user = users.entry(name).or_insert_with(|| new_user(name));
        user.add_groups.extend(group.cloned());
        if group.is_none_or(|group| *group == config.superuser_group) {
            user.superuser = Some(true);
        }
    }
    users.into_values().collect()
}
