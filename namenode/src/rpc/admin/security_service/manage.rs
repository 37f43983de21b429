//! Applies an administrator's security changes: checks the conditions that the state machine cannot check, generates
//! secrets, and commits the change.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use doldam_proto::FsError;
use doldam_proto::id::NodeId;
use doldam_proto::security::{ServerRole, short_id};
use doldam_proto::wire::kerberos_command::Change as KerberosChange;
use doldam_proto::wire::manage_request::{Action, Change};
use doldam_proto::wire::security_command::Change as Command;
use doldam_proto::wire::{self, Caller, ServerRecord, ServerReport};
use doldam_runtime::Seams;
use doldam_runtime::security::pin_of;
use tokio::time::sleep;

use super::Logins;
use super::encryption::DiskAdmin;
use super::kerberos::check_principals;
use crate::config::NamenodeConfig;
use crate::control::shared_state::ClusterState;
use crate::driver::Driver;
use crate::engine::namespace::view::was_applied;
use crate::engine::records;
use crate::role::Role;
use crate::rpc::admin::node_mode::has_name;
use crate::rpc::{Leader, Parts, check_text, request_of};
use crate::security::authority::{self, Authority};
use crate::security::kerberos::{policy, proxy, security_change};
use crate::security::keyring::KEYS_MAX;

/// How long a change waits for reports from the servers that it depends on. Each server reports about once a second.
const SERVERS_TIMEOUT: Duration = Duration::from_secs(4);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Describes a change and its target for the audit log.
pub(super) fn describe(change: &Change) -> Vec<String> {
    match change {
        Change::SetUser(it) => {
            let flags = [("superuser", it.superuser), ("disabled", it.disabled)].into_iter();
            let flags = flags.filter_map(|(name, value)| Some(format!("{name}={}", value?)));
            let added = it.add_groups.iter().map(|group| format!("+{group}"));
            let removed = it.remove_groups.iter().map(|group| format!("-{group}"));
            let details: Vec<String> = flags.chain(added).chain(removed).collect();
            vec!["set user".to_owned(), it.name.clone(), details.join(" ")]
        }
        Change::DeleteUser(name) => vec!["delete user".to_owned(), name.clone()],
        Change::ReleaseUserName(name) => vec!["release user name".to_owned(), name.clone()],
        Change::AddKey(it) => vec!["create key".to_owned(), it.user.clone(), short_id(&it.hash)],
        // Truncate the id, so that a secret key passed by mistake is not logged.
        Change::RevokeKey(it) => {
            vec!["revoke key".to_owned(), it.user.clone(), it.id.chars().take(12).collect()]
        }
        Change::AddJoinToken(it) => {
            vec!["create join token".to_owned(), it.role().name().to_owned()]
        }
        Change::RevokeServer(name) => vec!["revoke server".to_owned(), name.clone()],
        Change::AllowKerberos(it) => {
            let levels: Vec<String> =
                policy::protections(it).iter().map(ToString::to_string).collect();
            vec![
                "allow kerberos".to_owned(),
                it.realms.join(","),
                it.rules.clone(),
                levels.join(","),
            ]
        }
        Change::SetProxy(it) => {
            let [hosts, groups, users] =
                [&it.hosts, &it.groups, &it.users].map(|names| names.join(","));
            vec![
                "set proxy".to_owned(),
                it.user.clone(),
                format!("hosts={hosts} groups={groups} users={users}"),
            ]
        }
        Change::DeleteProxy(name) => vec!["delete proxy".to_owned(), name.clone()],
        Change::SetPrincipals(it) => {
            let added = it.add.iter().map(|name| format!("+{name}"));
            let details: Vec<String> =
                added.chain(it.remove.iter().map(|name| format!("-{name}"))).collect();
            vec!["set principals".to_owned(), it.user.clone(), details.join(" ")]
        }
        Change::Action(action) => {
            let name = Action::try_from(*action).unwrap_or_default().as_str_name();
            vec![name.trim_start_matches("ACTION_").replace('_', " ").to_lowercase()]
        }
    }
}

fn refuse(object: &str, why: impl Into<String>) -> FsError {
    FsError::NotAllowed { path: object.to_owned(), why: why.into(), cause: None }
}

/// Reports and changes the security settings, users and servers.
pub(in crate::rpc) struct SecurityAdmin {
    pub(super) driver: Driver,
    pub(super) cluster_state: Arc<ClusterState>,
    pub(super) config: Arc<NamenodeConfig>,
    pub(super) seams: Seams,
    pub(super) role: Arc<Role>,
    pub(super) logins: Arc<Logins>,
    pub(super) disks: DiskAdmin,
}

impl SecurityAdmin {
    pub(in crate::rpc) fn new(leader: &Leader, parts: &Parts) -> Self {
        Self {
            driver: leader.driver.clone(),
            cluster_state: Arc::clone(&leader.cluster_state),
            config: Arc::clone(&leader.config),
            seams: leader.seams.clone(),
            role: Arc::clone(&leader.role),
            logins: Arc::clone(&parts.logins),
            disks: DiskAdmin::new(leader),
        }
    }

    pub(super) async fn manage(
        &self,
        caller: Caller,
        request: wire::ManageRequest,
    ) -> Result<wire::ManageResponse, FsError> {
        let (asked, _) = request_of(caller, request.request)?;
        let security = &self.role.security;
        // Skip the change if this request was already applied. A retry must not wait for server reports again, or fail
        // because the first attempt already revoked a server.
        let record = if self.driver.read(|tables| Ok(was_applied(tables, &asked.request)?)).await? {
            security.record(&self.driver).await?
        } else {
            let command = match request.change {
                Some(Change::SetUser(it)) => Command::SetUser(it),
                Some(Change::DeleteUser(it)) => Command::DeleteUser(it),
                Some(Change::ReleaseUserName(it)) => Command::ReleaseUserName(it),
                Some(Change::AddKey(it)) => Command::AddKey(it),
                Some(Change::RevokeKey(it)) => Command::RevokeKey(it),
                Some(Change::AddJoinToken(it)) => Command::AddJoinToken(it),
                Some(Change::RevokeServer(name)) => {
                    Command::RevokeServer(self.find_server(&name).await?)
                }
                Some(Change::AllowKerberos(it)) => {
                    let settings = policy::resume(it, self.denied_kerberos().await?);
                    security_change(KerberosChange::Allow(policy::complete(settings)?))
                }
                Some(Change::SetProxy(it)) => {
                    proxy::check(&it)?;
                    security_change(KerberosChange::SetProxy(it))
                }
                Some(Change::DeleteProxy(it)) => {
                    check_text("user", &it)?;
                    security_change(KerberosChange::DeleteProxy(it))
                }
                Some(Change::SetPrincipals(it)) => {
                    check_principals(&it)?;
                    security_change(KerberosChange::SetPrincipals(it))
                }
                Some(Change::Action(it)) => {
                    self.prepare(Action::try_from(it).unwrap_or_default()).await?
                }
                None => self.prepare(Action::Unspecified).await?,
            };
            let record = security.commit(&self.driver, Some(asked), command).await?;
            security.note_user_change();
            record
        };
        let roots = authority::roots(&record.secrets.unwrap_or_default());
        let pin = roots.last().and_then(|root| pin_of(root)).map_or_default(Vec::from).into();
        Ok(wire::ManageResponse { roots, pin, namenodes: self.role.namenodes() })
    }

    /// Returns the settings that applied before Kerberos was denied. They are empty while it is allowed.
    async fn denied_kerberos(&self) -> Result<wire::KerberosSettings, FsError> {
        let read = self.driver.read(|tables| {
            let is_allowed = records::security::allows_kerberos(tables)?;
            Ok(records::security::last_kerberos(tables)?.filter(|_| !is_allowed))
        });
        Ok(read.await?.unwrap_or_default())
    }

    async fn prepare(&self, action: Action) -> Result<Command, FsError> {
        let security = &self.role.security;
        let secrets = security.record(&self.driver).await?.secrets.unwrap_or_default();
        let authority = security.authority(self.driver.cluster_id());
        Ok(match action {
            Action::Unspecified => return Err(refuse("change", "this namenode does not know it")),
            Action::RevokeJoinTokens => Command::RevokeJoinTokens(true),
            Action::Require => {
                self.await_servers(
                    true,
                    "have no certificate; restart each with a join token",
                    |_| true,
                )
                .await?;
                Command::Require(true)
            }
            Action::RotateBlockKey => {
                Command::ReplaceSecrets(authority.rotate_block_key(&secrets)?)
            }
            Action::RotateCredentialKey => Command::ReplaceSecrets(
                authority.rotate_credential_key(&self.logins.secrets_for_tokens().await?)?,
            ),
            Action::AllowHadoopTokens => {
                let why = "have no certificate; restart each with a join token";
                self.await_servers(true, why, |_| true).await?;
                Command::ReplaceSecrets(Authority::allow_hadoop_tokens(
                    &self.logins.secrets_for_tokens().await?,
                    true,
                ))
            }
            Action::DenyHadoopTokens => {
                Command::ReplaceSecrets(Authority::allow_hadoop_tokens(&secrets, false))
            }
            Action::DenyKerberos => security_change(KerberosChange::Deny(true)),
            Action::RotateDiskKey => self.disks.rotate().await?,
            Action::RequireEncryption => self.disks.require().await?,
            Action::RotateCa => Command::ReplaceSecrets(authority.rotate_ca(&secrets)?),
            Action::RetireCa => {
                if authority::roots(&secrets).len() < 2 {
                    return Err(refuse("CA", "only one is trusted; rotate it first"));
                }
                let newest = secrets.authorities.last().map(|authority| authority.id);
                let why = "have no certificate of the new CA yet; check that they are running";
                self.await_servers(true, why, |report| Some(report.authority) == newest).await?;
                Command::ReplaceSecrets(Authority::retire_ca(&secrets))
            }
            Action::RotateClusterKey => {
                if security.keyring.ids().len() >= KEYS_MAX {
                    return Err(refuse(
                        "cluster key",
                        format!("it was already rotated {KEYS_MAX} times"),
                    ));
                }
                // Every member must have the new cluster key before it is used, or a new leader could not decrypt the
                // stored secrets.
                let id = security.keyring.generate().await?;
                let why =
                    "did not receive the new cluster key; start or remove them, and rotate again";
                self.await_servers(false, why, |report| report.cluster_keys.contains(&id)).await?;
                Command::ReplaceSecrets(authority.reseal(&secrets, id)?)
            }
        })
    }

    async fn await_servers(
        &self,
        with_datanodes: bool,
        otherwise: &str,
        is_wanted: impl Fn(&ServerReport) -> bool,
    ) -> Result<(), FsError> {
        let deadline = self.seams.clock.now() + SERVERS_TIMEOUT;
        loop {
            let missing =
                self.servers_without(&self.enrolled_servers().await?, with_datanodes, &is_wanted);
            if missing.is_empty() {
                return Ok(());
            }
            if self.seams.clock.now() >= deadline {
                let more = if missing.len() > 4 { ", ..." } else { "" };
                let named = format!("{}{more}", missing[..missing.len().min(4)].join(", "));
                return Err(refuse(&named, format!("these servers {otherwise}")));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the key id of the server whose address, datanode id, datanode name or short key id is `name`.
    async fn find_server(&self, name: &str) -> Result<Bytes, FsError> {
        let is_named = |server: &ServerRecord| {
            let cluster = self.cluster_state.cluster();
            let is_node = server.role() == ServerRole::Datanode
                && (server.node_id.to_string() == name
                    || cluster
                        .node(NodeId(server.node_id))
                        .is_some_and(|node| has_name(node, name)));
            !server.revoked
                && (is_node || server.address == name || short_id(&server.key_id) == name)
        };
        let found: Vec<ServerRecord> =
            self.enrolled_servers().await?.into_iter().filter(is_named).collect();
        let own_key = self.role.security.identity.public_key().await.ok();
        match &found[..] {
            [] => Err(refuse(
                "server",
                "no enrolled server has this address, name or id; see `doldam admin security status`",
            )),
            [server] if own_key.as_ref() == Some(&server.public_key) => Err(refuse(
                name,
                "the leader cannot revoke itself; run `doldam admin handover` first",
            )),
            [server] => Ok(server.key_id.clone()),
            _ => Err(refuse(
                name,
                "several servers have this address or name; pass the key id from `doldam admin security status`",
            )),
        }
    }
}
