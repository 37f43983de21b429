//! The leader's side of enrolling a server, and of renewing its certificate and keys.

use bytes::Bytes;
use doldam_proto::FsError;
use doldam_proto::id::{ClusterId, NodeId};
use doldam_proto::security::{ServerRole, check_host_names};
use doldam_proto::wire::command::Change;
use doldam_proto::wire::disk_encryption::Stage;
use doldam_proto::wire::security_command::Change as SecurityChange;
use doldam_proto::wire::{
    EnrollRequest, EnrollServer, Grant, SecurityCommand, SecurityRecord, ServerRecord, SyncRequest,
};

use super::authority::{self, Authority};
use super::{Security, SecurityError, keyring};
use crate::driver::{Driver, RequestContext};
use crate::engine::records::security;

/// The limit on a server's address, which keeps the list of all servers within one message.
const ADDRESS_BYTES_MAX: usize = 270;

fn invalid(field: &str, why: impl Into<String>) -> SecurityError {
    FsError::InvalidArgument { field: field.to_owned(), why: why.into() }.into()
}

fn check_description(address: &str, host_names: &[String]) -> Result<(), SecurityError> {
    if !(1..=ADDRESS_BYTES_MAX).contains(&address.len())
        || !address.bytes().all(|it| it.is_ascii_graphic())
    {
        return Err(invalid("address", "expected HOST:PORT"));
    }
    check_host_names(host_names).map_err(|why| invalid("host_names", why))
}

impl Security {
    pub(crate) fn authority(&self, cluster: ClusterId) -> Authority<'_> {
        Authority { keyring: &self.keyring, cluster, now_ms: self.seams.clock.wall_ms() }
    }

    /// Reads the committed security record, and updates this namenode's in-memory state from it.
    pub(crate) async fn load(&self, driver: &Driver) -> Result<Option<SecurityRecord>, FsError> {
        let record = driver.read(|tables| Ok(security::get(tables)?)).await?;
        Ok(record.inspect(|record| self.observe(record)))
    }

    /// Like [`load`](Self::load), but fails if the cluster is not secured.
    pub(crate) async fn record(&self, driver: &Driver) -> Result<SecurityRecord, FsError> {
        let starting = || FsError::Unavailable { why: "the cluster is not secured yet".to_owned() };
        self.load(driver).await?.ok_or_else(starting)
    }

    /// Commits a change, and returns the record after it.
    pub(crate) async fn commit(
        &self,
        driver: &Driver,
        asked: Option<RequestContext>,
        change: SecurityChange,
    ) -> Result<SecurityRecord, FsError> {
        driver.propose(asked, Change::Security(SecurityCommand { change: Some(change) })).await?;
        self.record(driver).await
    }

    /// Records a server's key, and grants it a certificate. `join_token_hash` is empty only for this namenode itself.
    pub(crate) async fn enroll(
        &self,
        driver: &Driver,
        role: ServerRole,
        join_token_hash: Bytes,
        request: EnrollRequest,
    ) -> Result<Grant, SecurityError> {
        let EnrollRequest { public_key, address, node_uuid, host_names, locked, .. } = request;
        check_description(&address, &host_names)?;
        if public_key.len() != 65 || public_key[0] != 4 {
            return Err(invalid("public_key", "expected an uncompressed P-256 point"));
        }
        let key_id = authority::key_id(&public_key);
        let server = ServerRecord {
            key_id: key_id.clone(),
            public_key,
            role: role.into(),
            address,
            ..ServerRecord::default()
        };
        let command = EnrollServer {
            server: Some(server),
            join_token_hash,
            node_uuid,
            replaces: locked.is_some(),
        };
        let record = self.commit(driver, None, SecurityChange::Enroll(command)).await?;
        let server = self.server(driver, &key_id).await?;
        let request = SyncRequest { host_names, renew: true, ..SyncRequest::default() };
        let mut grant = self.grant(driver.cluster_id(), &record, &server, &request)?;
        // Withhold the block token keys: the caller has not yet proved that it holds the private key.
        grant.block_keys.clear();
        Ok(grant)
    }

    /// Records the details that the server with `key_id` reports about itself, and returns the certificate and keys
    /// that it lacks.
    pub(crate) async fn sync(
        &self,
        driver: &Driver,
        key_id: &[u8],
        mut request: SyncRequest,
    ) -> Result<Grant, SecurityError> {
        check_description(&request.address, &request.host_names)?;
        if request.report.as_ref().is_none_or(|it| it.cluster_keys.len() > 2 * keyring::KEYS_MAX) {
            return Err(invalid("report", "it is missing or too large"));
        }
        if request.disk_keys.as_ref().is_some_and(|it| it.known.len() > 4 * keyring::KEYS_MAX) {
            return Err(invalid("disk_keys", "it is too large"));
        }
        let server = self.server(driver, key_id).await?;
        self.absences.note_call(key_id);
        if let Some(report) =
            request.kerberos.take().filter(|_| server.role() == ServerRole::Namenode)
        {
            self.kerberos.note_report(&request.address, report);
        }
        self.expiries.note_https(&server.key_id, request.https_expires_ms);
        if (&server.address, &server.report) != (&request.address, &request.report) {
            let key_id = server.key_id.clone();
            let address = request.address.clone();
            let report = request.report.clone();
            let reported = ServerRecord { key_id, address, report, ..ServerRecord::default() };
            self.commit(driver, None, SecurityChange::UpdateServer(reported)).await?;
        }
        let record = self.record(driver).await?;
        let mut grant = self.grant(driver.cluster_id(), &record, &server, &request)?;
        match (server.role(), &request.disk_keys) {
            (ServerRole::Datanode, Some(report)) if report.encrypts => {
                let node = NodeId(server.node_id);
                grant.disk_keys =
                    Some(self.disk_keys.grant(self, driver, &record, node, report).await?);
            }
            (ServerRole::Datanode, None) if grant.encryption() != Stage::Optional => {
                return Err(invalid(
                    "datanode",
                    "the cluster requires encryption, which its release lacks",
                ));
            }
            _ => {}
        }
        Ok(grant)
    }

    async fn server(&self, driver: &Driver, key_id: &[u8]) -> Result<ServerRecord, FsError> {
        let server = driver.read(|tables| Ok(security::server(tables, key_id)?)).await?;
        let why = "its key is unknown or revoked".to_owned();
        server.filter(|server| !server.revoked).ok_or(FsError::NotAllowed {
            path: "server".to_owned(),
            why,
            cause: None,
        })
    }

    pub(crate) fn grant(
        &self,
        cluster: ClusterId,
        record: &SecurityRecord,
        server: &ServerRecord,
        request: &SyncRequest,
    ) -> Result<Grant, SecurityError> {
        let secrets = record.secrets.as_ref().ok_or_else(|| self.keyring.missing())?;
        let authority = self.authority(cluster);
        let report = request.report.clone().unwrap_or_default();
        let (now_ms, lifetime) = (authority.now_ms, self.config.certificate_lifetime.0);
        let is_due = request.renew
            || secrets.authorities.last().is_none_or(|newest| newest.id != report.authority)
            || report.expires_ms < now_ms + (lifetime * 2 / 3).as_millis() as u64;
        let certificate =
            is_due.then(|| authority.issue(secrets, server, &request.host_names, lifetime));
        let mut grant = Grant {
            cluster_id: cluster.to_bytes(),
            certificate: certificate.transpose()?,
            roots: authority::roots(secrets),
            required: record.required,
            wall_ms: now_ms,
            node_id: server.node_id,
            encryption: record.disks.as_ref().map_or(0, |disks| disks.stage),
            ..Grant::default()
        };
        match server.role() {
            ServerRole::Namenode => grant.cluster_keys = self.keyring.except(&report.cluster_keys),
            ServerRole::Datanode => {
                // The previous block token key is withdrawn once its last token has expired.
                let rotated_ms = secrets.block_keys.last().map_or(0, |newest| newest.created_ms);
                let overlap_ms = self.config.block_token_lifetime.0.as_millis() as u64;
                let count = if now_ms <= rotated_ms + 2 * overlap_ms { 2 } else { 1 };
                let keys = authority::block_keys(&self.keyring, secrets)?;
                grant.block_keys = keys
                    .iter()
                    .rev()
                    .take(count)
                    .map(|key| key.for_node(NodeId(server.node_id)))
                    .collect();
                // A login lasts at most as long as that overlap.
                let recent = record
                    .login_revocations
                    .iter()
                    .filter(|it| now_ms <= it.time_ms + 3 * overlap_ms);
                grant.login_revocations = recent.cloned().collect();
            }
            ServerRole::Gateway | ServerRole::Unspecified => {}
        }
        Ok(grant)
    }
}
