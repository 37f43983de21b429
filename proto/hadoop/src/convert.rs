//! Converts file statuses, datanodes and block tokens to and from Hadoop's messages.

use bytes::Bytes;
use doldam_proto::account::NOBODY;
use doldam_proto::acl::{AclEntry, BadAcl};
use doldam_proto::file::{FileKind, FileStatus};
use doldam_proto::id::NodeId;
use doldam_proto::wire::BlockToken;
use prost::Message;

use crate::ProtocolError;
use crate::wire::{self, file_status::Kind};

/// The id of the storage policy `HOT`, the only policy that Doldam supports.
pub const HOT_POLICY_ID: u32 = 7;

/// The bit in a status's permissions that tells that it has an ACL.
pub const ACL_BIT: u32 = 1 << 12;
/// The status flag with the same meaning.
pub const ACL_FLAG: u32 = 1;
/// The status flag of a snapshottable directory.
pub const SNAPSHOTTABLE_FLAG: u32 = 8;
/// The prefix under which a path shows its `raw.` attributes.
pub const RAW_PREFIX: &str = "/.reserved/raw";

const TOKEN_KIND: &str = "DOLDAM_BLOCK_TOKEN";
const UUID_PREFIX: &str = "datanode-";

/// Converts the status of a file or directory to Hadoop's message, with `name` as its name.
pub fn file_status(status: &FileStatus, name: &str) -> wire::FileStatus {
    with_names(status, name.to_owned(), status.owner.clone(), status.group.clone())
}

/// Like [`file_status`], for an entry of a listing, whose path is its name. Copies no strings.
pub fn listed_status(mut status: FileStatus) -> wire::FileStatus {
    let name = std::mem::take(&mut status.path);
    let owner = std::mem::take(&mut status.owner);
    let group = std::mem::take(&mut status.group);
    with_names(&status, name, owner, group)
}

fn with_names(status: &FileStatus, name: String, owner: String, group: String) -> wire::FileStatus {
    // Files that predate permissions have no owner, but tools expect a name.
    let account = |name: String| if name.is_empty() { NOBODY.to_owned() } else { name };
    let is_file = status.kind == FileKind::File;
    let is_empty = status.below.is_some_and(|below| below.files + below.directories == 0);
    let has_acl = u32::from(status.permissions.has_acl());
    wire::FileStatus {
        kind: if is_file { Kind::File } else { Kind::Directory }.into(),
        name: Bytes::from(name),
        length: status.length,
        permission: wire::Permission { bits: status.permissions.bits() | (has_acl * ACL_BIT) },
        owner: account(owner),
        group: account(group),
        modified_ms: status.modified_ms,
        accessed_ms: match status.accessed_ms {
            0 if is_file => status.created_ms,
            noted => noted,
        },
        replication: Some(status.replication),
        block_size: Some(status.block_bytes),
        locations: None,
        file_id: Some(status.inode.0),
        children: (is_file || is_empty).then_some(0),
        storage_policy: Some(0),
        flags: Some(has_acl * ACL_FLAG),
    }
}

/// Converts an ACL entry to Hadoop's message.
pub fn acl_entry(entry: &AclEntry) -> wire::AclEntry {
    let doldam_proto::wire::AclEntry { kind, is_default, rights, name } = entry.into();
    wire::AclEntry {
        kind,
        scope: is_default.into(),
        rights,
        name: Some(name).filter(|it| !it.is_empty()),
    }
}

/// Converts Hadoop's ACL entries.
///
/// # Errors
/// Fails if one has an unknown type or an invalid name.
pub fn acl_entries(entries: &[wire::AclEntry]) -> Result<Vec<AclEntry>, BadAcl> {
    let convert = |entry: &wire::AclEntry| {
        let kind = entry.kind;
        let rights = entry.rights;
        let name = entry.name().to_owned();
        AclEntry::try_from(&doldam_proto::wire::AclEntry {
            kind,
            is_default: entry.scope != 0,
            rights,
            name,
        })
    };
    entries.iter().map(convert).collect()
}

/// Returns `path` without [`RAW_PREFIX`], or `None` if it does not have that prefix.
pub fn strip_raw(path: &str) -> Option<&str> {
    match path.strip_prefix(RAW_PREFIX)? {
        "" => Some("/"),
        rest => rest.starts_with('/').then_some(rest),
    }
}

/// Returns the permissions of an implicitly created parent directory, derived from `bits`. The owner always gets write
/// and execute permission.
pub fn implicit_directory(bits: u32) -> u32 {
    bits & 0o777 | 0o300
}

/// Returns the permissions for missing parent directories that `create` adds. They are inherited from `ancestor`, the
/// permissions of the nearest existing directory. If that directory is sticky (shared), its write access for other
/// users is not inherited.
pub fn inherited_by_parents(ancestor: u32) -> u32 {
    let is_sticky = ancestor & 0o1000 != 0;
    implicit_directory(if is_sticky { ancestor & 0o755 } else { ancestor })
}

/// Builds Hadoop's description of the datanode `id` at `address` (`HOST:PORT`). The IP field may hold a host name,
/// which clients resolve.
pub fn datanode(id: NodeId, address: &str, rack: &str) -> wire::Datanode {
    let (host, port) = address.rsplit_once(':').unwrap_or((address, ""));
    let port = port.parse().unwrap_or_default();
    let id = wire::DatanodeId {
        ip: host.to_owned(),
        host: host.to_owned(),
        uuid: format!("{UUID_PREFIX}{}", id.0),
        transfer_port: port,
        http_port: 0,
        ipc_port: port,
        https_port: Some(0),
    };
    wire::Datanode { id, rack: Some(rack.to_owned()), ..wire::Datanode::default() }
}

/// Extracts the node id from a datanode description that a client sent.
///
/// # Errors
/// Fails if the description was not built by [`datanode`].
pub fn node_id(node: &wire::Datanode) -> Result<NodeId, ProtocolError> {
    let id = node.id.uuid.strip_prefix(UUID_PREFIX).and_then(|id| id.parse().ok());
    id.map(NodeId).ok_or(ProtocolError::Invalid("a datanode does not belong to this cluster"))
}

/// Wraps a block token in the Hadoop token that a client passes on to a datanode.
pub fn token(identifier: &BlockToken) -> wire::Token {
    let identifier = identifier.encode_to_vec().into();
    wire::Token { identifier, kind: TOKEN_KIND.to_owned(), ..wire::Token::default() }
}

/// Wraps a signed block token, an encoded `AccessToken`, in a Hadoop token. The identifier is that of HDFS with only an
/// expiry, because hdfs-native parses it.
pub fn signed_token(password: Bytes, expires_ms: u64) -> wire::Token {
    let identifier = expires_ms.encode_to_vec().into();
    wire::Token { identifier, password, kind: TOKEN_KIND.to_owned(), ..wire::Token::default() }
}

/// Decodes the unsigned block token in the header of a data transfer operation.
///
/// # Errors
/// Fails if the token is missing, malformed or for another block.
pub fn token_of(header: &wire::BlockHeader) -> Result<BlockToken, ProtocolError> {
    let token = header.token.as_ref().filter(|it| it.kind == TOKEN_KIND && it.password.is_empty());
    let token = token.ok_or(ProtocolError::Invalid("the block token is missing or foreign"))?;
    let token = BlockToken::decode(token.identifier.clone())?;
    if token.block_id != header.block.id {
        return Err(ProtocolError::Invalid("the block token is for another block"));
    }
    Ok(token)
}

#[cfg(test)]
mod tests;
