//! Reports the cluster's security settings, servers and Kerberos state.

use doldam_proto::FsError;
use doldam_proto::security::{ServerRole, short_id};
use doldam_proto::wire::{self, AuthorityStatus, ServerRecord};

use super::manage::SecurityAdmin;
use crate::engine::namespace::security::kerberos::NOT_ALLOWED;
use crate::engine::records::{security, tokens};
use crate::security::kerberos::policy::Denial;

impl SecurityAdmin {
    /// Lists the access keys that were sent in URLs, and can still be used.
    pub(super) async fn exposed_keys(&self, now_ms: u64) -> Result<Vec<wire::ExposedKey>, FsError> {
        let mut usable = Vec::new();
        for exposed in self.role.security.exposed_keys() {
            let user =
                self.driver.read(|tables| Ok(security::user(tables, &exposed.user)?)).await?;
            let mut keys = user.into_iter().flat_map(|user| user.keys);
            if keys.any(|stored| {
                short_id(&stored.hash) == exposed.id && !(1..=now_ms).contains(&stored.expires_ms)
            }) {
                usable.push(exposed);
            }
        }
        Ok(usable)
    }

    pub(super) async fn enrolled_servers(&self) -> Result<Vec<ServerRecord>, FsError> {
        self.driver.read(|tables| Ok(security::servers(tables)?)).await
    }

    pub(super) async fn security_status(&self) -> Result<wire::SecurityStatusResponse, FsError> {
        let record = self.role.security.record(&self.driver).await?;
        let mut servers = self.enrolled_servers().await?;
        let secrets = record.secrets.unwrap_or_default();
        let disks = record.disks.unwrap_or_default();
        let wall_ms = self.seams.clock.wall_ms();
        servers
            .sort_by(|a, b| (a.role, a.node_id, &a.address).cmp(&(b.role, b.node_id, &b.address)));
        for server in &mut servers {
            server.public_key.clear();
            server.join_token_hash.clear();
            if let Some(report) = &mut server.report {
                report.cluster_keys.retain(|id| *id == secrets.cluster_key);
            }
        }
        let trusted = secrets.authorities.iter().filter(|authority| !authority.retired);
        let valid =
            record.join_tokens.iter().filter(|token| token.expires_ms > wall_ms && token.uses > 0);
        let valid_join_tokens: Vec<_> = valid
            .map(|token| wire::JoinTokenStatus {
                id: short_id(&token.hash),
                expires_ms: token.expires_ms,
                uses: token.uses,
            })
            .collect();
        Ok(wire::SecurityStatusResponse {
            required: record.required,
            wall_ms,
            authorities: trusted
                .map(|authority| AuthorityStatus {
                    id: authority.id,
                    expires_ms: authority.expires_ms,
                })
                .collect(),
            unenrolled: self.servers_without(&servers, true, |_| true),
            plain_callers: if record.required {
                Vec::new()
            } else {
                self.role.security.plain_callers()
            },
            servers,
            join_tokens: valid_join_tokens.len() as u32,
            valid_join_tokens,
            block_key_created_ms: secrets.block_keys.last().map_or(0, |newest| newest.created_ms),
            cluster_key: secrets.cluster_key,
            certificate_lifetime_ms: self.config.certificate_lifetime.0.as_millis() as u64,
            allows_hadoop_tokens: secrets.allows_hadoop_tokens,
            exposed_keys: self.exposed_keys(wall_ms).await?,
            encryption: self.disks.actual(disks.stage()).into(),
            unrotated: self.disks.unrotated(disks.rotation),
            https_expiries: self.role.security.expiries.https(),
        })
    }

    /// Lists the group members, and optionally the live datanodes, that have not sent a security report that matches
    /// `is_wanted`.
    pub(super) fn servers_without(
        &self,
        servers: &[ServerRecord],
        with_datanodes: bool,
        is_wanted: impl Fn(&wire::ServerReport) -> bool,
    ) -> Vec<String> {
        let ready = servers
            .iter()
            .filter(|server| !server.revoked && server.report.as_ref().is_some_and(&is_wanted));
        let (namenodes, others): (Vec<_>, Vec<_>) =
            ready.partition(|server| server.role() == ServerRole::Namenode);
        let members = self.role.view().members.into_iter().map(|member| member.address);
        let members =
            members.filter(|address| namenodes.iter().all(|server| server.address != *address));
        let mut missing: Vec<String> =
            members.map(|address| format!("namenode {address}")).collect();
        if with_datanodes {
            let ready: std::collections::BTreeSet<u32> =
                others.iter().map(|server| server.node_id).collect();
            let cluster = self.cluster_state.cluster();
            let live = cluster.nodes().filter(|node| node.standing().is_live());
            missing.extend(
                live.filter(|node| !ready.contains(&node.identity.id.0))
                    .map(|node| node.to_address().to_string()),
            );
        }
        missing
    }

    /// Reports the state of Kerberos, and maps `principal` unless it is empty.
    pub(super) async fn kerberos_status(
        &self,
        principal: &str,
    ) -> Result<wire::KerberosStatusResponse, FsError> {
        let policy = self.logins.kerberos_policy().await?;
        let role = &self.role;
        let kerberos = &role.security.kerberos;
        kerberos.note_report(&role.own_address(), kerberos.report());
        let mut status = wire::KerberosStatusResponse {
            settings: policy.as_ref().map(|policy| policy.settings.clone()),
            members: role
                .view()
                .members
                .into_iter()
                .map(|member| kerberos.member(member.address))
                .collect(),
            wall_ms: self.seams.clock.wall_ms(),
            ..Default::default()
        };
        let read = self.driver.read(|tables| {
            status.proxies = security::proxies(tables)?;
            status.tokens = tokens::count(tables, tokens::ALL)?;
            if !principal.is_empty() {
                match policy.map(|policy| policy.admit(tables, principal, None, None)) {
                    Some(Ok(admitted)) => status.mapped_user = admitted.user.name,
                    Some(Err(Denial::Store(error))) => return Err(error.into()),
                    Some(Err(denial)) => status.mapping_refusal = denial.to_string(),
                    None => NOT_ALLOWED.clone_into(&mut status.mapping_refusal),
                }
            }
            Ok(status)
        });
        read.await
    }
}
