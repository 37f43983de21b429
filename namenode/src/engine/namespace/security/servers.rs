//! Join tokens, and the public keys of the servers that enrolled with them.

use doldam_proto::id::NodeUuid;
use doldam_proto::wire::{
    AddJoinToken, EnrollServer, JoinTokenRecord, SecurityRecord, ServerRecord, ServerRole,
};

use super::{check_hash, invalid, refuse};
use crate::engine::namespace::NamespaceError;
use crate::engine::namespace::block_map::node::reserve_id;
use crate::engine::namespace::transaction::Transaction;
use crate::engine::records::{format, security};

const JOIN_TOKENS_MAX: usize = 256;
/// Maximum number of servers, including revoked ones. All of them fit into one response.
const SERVERS_MAX: usize = 16 << 10;

pub(super) fn add_join_token(
    txn: &Transaction<'_>,
    record: &mut SecurityRecord,
    command: &AddJoinToken,
) -> Result<(), NamespaceError> {
    check_hash(&command.hash)?;
    if command.role() == ServerRole::Unspecified || command.uses == 0 || command.lifetime_ms == 0 {
        return Err(invalid("join token", "it needs a role, a lifetime and at least one use"));
    }
    record.join_tokens.retain(|token| token.expires_ms > txn.time_ms);
    if record.join_tokens.len() >= JOIN_TOKENS_MAX {
        let why =
            format!("{JOIN_TOKENS_MAX} have not expired yet; use one token for several servers");
        return Err(refuse("join token", why));
    }
    let hash = command.hash.clone();
    let role = command.role;
    let uses = command.uses;
    let expires_ms = txn.time_ms.saturating_add(command.lifetime_ms);
    record.join_tokens.push(JoinTokenRecord { hash, role, expires_ms, uses });
    Ok(())
}

pub(super) fn enroll(
    txn: &mut Transaction<'_>,
    record: &mut SecurityRecord,
    command: &EnrollServer,
) -> Result<(), NamespaceError> {
    let mut server = command.server.clone().ok_or_else(|| invalid("server", "is missing"))?;
    let object = format!("{} {}", server.role().name(), server.address);
    server.join_token_hash = command.join_token_hash.clone();
    match security::server(&txn.set, &server.key_id)? {
        Some(known) if known.revoked => return Err(refuse(object, "its key is revoked")),
        Some(known) if known.role != server.role => {
            return Err(refuse(object, "its key belongs to a server with another role"));
        }
        // The server is retrying its enrollment.
        Some(known) if known.join_token_hash == server.join_token_hash => return Ok(()),
        Some(_) | None => {}
    }
    if !command.join_token_hash.is_empty() {
        use_token(txn.time_ms, record, &server)?;
    }
    let mut others = security::servers(&txn.set)?;
    others.retain(|other| other.key_id != server.key_id);
    if others.len() >= SERVERS_MAX {
        return Err(refuse(object, format!("{SERVERS_MAX} servers have already enrolled")));
    }
    if server.role() == ServerRole::Datanode {
        let uuid = NodeUuid::from_slice(&command.node_uuid);
        let uuid = uuid.ok_or_else(|| invalid("node_uuid", "must have 16 bytes"))?;
        server.node_id = reserve_id(txn, uuid, &server.address)?.0;
        others.retain(|other| other.node_id == server.node_id && !other.revoked);
        // In two commands, a crash between them would look like an operator's revocation.
        if command.replaces {
            format::raise(&mut txn.set, format::SAFE_DEFAULTS)?;
            others.iter().try_for_each(|other| revoke(txn, record, &other.key_id))?;
        } else if !others.is_empty() {
            let why = format!(
                "datanode {0} has already enrolled with another key; if that key is lost, run `doldam admin security \
                 revoke {0}` first",
                server.node_id
            );
            return Err(refuse(object, why));
        }
    }
    security::put_server(&mut txn.set, &server);
    Ok(())
}

fn use_token(
    now_ms: u64,
    record: &mut SecurityRecord,
    server: &ServerRecord,
) -> Result<(), NamespaceError> {
    let token = record.join_tokens.iter_mut().find(|token| {
        token.hash == server.join_token_hash
            && token.role == server.role
            && token.expires_ms > now_ms
            && token.uses > 0
    });
    let why =
        "it has expired, is used up or was revoked; create another with `doldam admin join-token`";
    token.ok_or_else(|| refuse("join token", why))?.uses -= 1;
    Ok(())
}

/// Records the details that a server reports about itself. A namenode that reports another namenode's address has
/// replaced it, so the other namenode is revoked.
pub(super) fn update(
    txn: &mut Transaction<'_>,
    record: &mut SecurityRecord,
    reported: &ServerRecord,
) -> Result<(), NamespaceError> {
    let known = security::server(&txn.set, &reported.key_id)?.filter(|known| !known.revoked);
    let known = known.ok_or_else(|| refuse("server", "it is revoked"))?;
    let server = ServerRecord {
        address: reported.address.clone(),
        report: reported.report.clone(),
        ..known
    };
    security::put_server(&mut txn.set, &server);
    if server.role() == ServerRole::Namenode {
        for other in security::servers(&txn.set)? {
            let is_same_place = (other.role, &other.address) == (server.role, &server.address);
            if is_same_place && other.key_id != server.key_id && other.report.is_some() {
                revoke(txn, record, &other.key_id)?;
            }
        }
    }
    Ok(())
}

pub(super) fn revoke(
    txn: &mut Transaction<'_>,
    record: &mut SecurityRecord,
    key_id: &[u8],
) -> Result<(), NamespaceError> {
    let server = security::server(&txn.set, key_id)?;
    let server = server.ok_or_else(|| refuse("server", "it has not enrolled"))?;
    if !server.revoked {
        security::put_server(&mut txn.set, &ServerRecord { revoked: true, ..server });
        record.revocations += 1;
    }
    Ok(())
}

/// Deletes a gateway's record, unless it was revoked or changed after the leader chose it.
pub(super) fn forget(txn: &mut Transaction<'_>, key_id: &[u8]) -> Result<(), NamespaceError> {
    if security::server(&txn.set, key_id)?.as_ref().is_some_and(security::is_forgettable) {
        security::delete_server(&mut txn.set, key_id);
    }
    Ok(())
}
