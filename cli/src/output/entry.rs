//! A file or directory as `ls`, `find`, `stat` and `touch` print it.

use std::fmt;

use doldam_client::{Durability, FileKind, FileStatus, Permissions};
use doldam_runtime::printable::escape;
use serde::Serialize;

use crate::output::size::human_bytes;
use crate::output::time::utc;
use crate::output::{DIRECTORY_COLOR, NO_COLOR};
use crate::tree::remote_tree::RemoteEntry;

/// A file or directory, in the stable format of `--json`.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct EntryRecord {
    /// Full path.
    pub(crate) path: String,
    /// `file` or `directory`.
    pub(crate) kind: FileKind,
    /// `true` for a symbolic link, whose kind is `file`; otherwise absent.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_link: bool,
    /// Target of a symbolic link; otherwise absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) link_target: Option<String>,
    /// Length in bytes; 0 for a directory.
    pub(crate) bytes: u64,
    /// Replication factor; 0 for a directory.
    pub(crate) replication: u32,
    /// Block size in bytes; 0 for a directory.
    pub(crate) block_bytes: u64,
    /// Modification time in milliseconds since the Unix epoch.
    pub(crate) modified_ms: u64,
    /// Creation time in milliseconds since the Unix epoch.
    pub(crate) created_ms: u64,
    /// Inode number, which identifies the file even after a rename.
    pub(crate) inode: u64,
    /// Owner; empty if there is none.
    pub(crate) owner: String,
    /// Group; empty if there is none.
    pub(crate) group: String,
    /// Permissions in octal, such as `0644`.
    pub(crate) permissions: String,
    /// `true` if an ACL extends the permissions; otherwise absent.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_acl: bool,
    /// Access time in milliseconds since the Unix epoch; absent if the cluster does not record it.
    #[serde(skip_serializing_if = "is_zero")]
    pub(crate) accessed_ms: u64,
    /// BLAKE3 digest, as `b3sum` prints it; absent for a directory or a link.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) digest: Option<String>,
    /// How many replicas are synced to disk before a write is acknowledged: `all`, `one` or `memory`; absent for a
    /// directory.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) durability: Option<Durability>,
    /// `true` while the file is open for writing, so its length and digest may change; otherwise absent.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) being_written: bool,
    /// With `ls --live`: the lowest number of healthy replicas on live datanodes among the file's blocks.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) live_replicas: Option<u32>,
    /// Options for the human-readable output.
    #[serde(skip)]
    pub(crate) style: EntryStyle,
}

/// The options for printing an entry as text.
#[derive(Debug, Clone, Default)]
pub(crate) struct EntryStyle {
    /// The name to print instead of the full path.
    pub(crate) name: Option<String>,
    /// Whether to use the long format of `ls -l`.
    pub(crate) long: bool,
    /// Whether to print sizes in human-readable units.
    pub(crate) human: bool,
    /// Whether to print directory names in colour.
    pub(crate) color: bool,
}

impl EntryRecord {
    /// Builds the record for the file or directory at `path`.
    pub(crate) fn new(path: impl ToString, status: &FileStatus) -> Self {
        Self {
            path: path.to_string(),
            kind: status.kind,
            is_link: status.is_link(),
            link_target: status.link_target.clone(),
            bytes: status.length,
            replication: status.replication,
            block_bytes: status.block_bytes,
            modified_ms: status.modified_ms,
            created_ms: status.created_ms,
            inode: status.inode.0,
            owner: status.owner.clone(),
            group: status.group.clone(),
            permissions: octal(status.permissions),
            has_acl: status.permissions.has_acl(),
            accessed_ms: status.accessed_ms,
            digest: status.digest.filter(|_| !status.is_link()).map(|digest| digest.to_string()),
            durability: status.durability,
            being_written: status.being_written,
            live_replicas: None,
            style: EntryStyle::default(),
        }
    }

    /// Sets the style in which the record is printed.
    pub(crate) fn styled(mut self, style: EntryStyle) -> Self {
        self.style = style;
        self
    }

    /// Formats the replication factor, preceded by the number of live replicas if that is known: `3` or `2/3`.
    fn replicas(&self) -> String {
        match self.live_replicas {
            Some(live) => format!("{live}/{}", self.replication),
            None => self.replication.to_string(),
        }
    }

    pub(crate) fn is_dir(&self) -> bool {
        self.kind == FileKind::Directory
    }

    /// Formats the permissions as `ls -l` does, such as `rwxr-xr-x`.
    pub(crate) fn letters(&self) -> String {
        let bits = u32::from_str_radix(&self.permissions, 8).ok().and_then(Permissions::new);
        bits.map_or_default(|permissions| permissions.to_string())
    }
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde hands over a reference")]
fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// Formats permissions in octal, such as `0644`.
pub(crate) fn octal(permissions: Permissions) -> String {
    format!("{:04o}", permissions.bits())
}

/// Returns the user or group name, or `-` if it is empty.
pub(crate) fn or_dash(name: &str) -> &str {
    if name.is_empty() { "-" } else { name }
}

impl From<&RemoteEntry> for EntryRecord {
    fn from(entry: &RemoteEntry) -> Self {
        Self::new(&entry.path, &entry.status)
    }
}

impl fmt::Display for EntryRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.style.long {
            let (letter, replication, size) = if self.is_dir() {
                ('d', "-".to_owned(), "-".to_owned())
            } else if self.is_link {
                ('l', "-".to_owned(), self.bytes.to_string())
            } else if self.style.human {
                ('-', self.replicas(), human_bytes(self.bytes))
            } else {
                ('-', self.replicas(), self.bytes.to_string())
            };
            let width = if self.style.human { 10 } else { 14 };
            let modified = utc(self.modified_ms);
            let letters = self.letters();
            let owner = or_dash(&self.owner);
            let group = or_dash(&self.group);
            let acl = if self.has_acl { '+' } else { ' ' };
            write!(formatter, "{letter}{letters}{acl}{replication:>2} {owner:<8} {group:<10} ")?;
            write!(formatter, "{size:>width$}  {modified}  ")?;
        }
        let name = self.style.name.as_deref().unwrap_or(&self.path);
        let slash = if self.is_dir() && !name.ends_with('/') { "/" } else { "" };
        if self.style.color && self.is_dir() {
            write!(formatter, "{DIRECTORY_COLOR}{name}{NO_COLOR}{slash}")?;
        } else {
            write!(formatter, "{name}{slash}")?;
        }
        if let Some(target) = self.link_target.as_ref().filter(|_| self.style.long) {
            // Unlike a name, a target may contain line breaks, so it is escaped in a pipe too.
            write!(formatter, " -> {}", escape(target))?;
        }
        if self.style.long && self.being_written {
            formatter.write_str("  (being written)")?;
        }
        Ok(())
    }
}

#[cfg(test)]
pub(crate) mod testing {
    use doldam_client::{DirectoryPolicy, InodeId};

    use super::*;

    /// Returns the status of a test file of `length` bytes.
    pub(crate) fn file_status(length: u64) -> FileStatus {
        FileStatus {
            path: String::new(),
            inode: InodeId(2),
            kind: FileKind::File,
            length,
            replication: 3,
            block_bytes: 1 << 20,
            modified_ms: 0,
            accessed_ms: 0,
            created_ms: 0,
            digest: None,
            durability: None,
            being_written: false,
            owner: "ann".to_owned(),
            group: "analysts".to_owned(),
            permissions: Permissions::FILE,
            below: None,
            policy: DirectoryPolicy::default(),
            changed_below: None,
            link_target: None,
            first_inode: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(kind: FileKind) -> EntryRecord {
        EntryRecord {
            path: "/a/b".into(),
            kind,
            is_link: false,
            link_target: None,
            bytes: 1536,
            replication: 3,
            block_bytes: 1 << 20,
            modified_ms: 0,
            created_ms: 0,
            inode: 7,
            owner: "ann".into(),
            group: String::new(),
            permissions: "0640".into(),
            has_acl: false,
            accessed_ms: 0,
            digest: None,
            durability: None,
            being_written: false,
            live_replicas: None,
            style: EntryStyle::default(),
        }
    }

    #[test]
    fn long_lines_align_whatever_they_describe() {
        let long = EntryStyle { long: true, ..EntryStyle::default() };
        let file = record(FileKind::File).styled(long.clone()).to_string();
        let directory = record(FileKind::Directory).styled(long).to_string();
        assert_eq!(
            file,
            "-rw-r-----  3 ann      -                    1536  1970-01-01 00:00:00Z  /a/b"
        );
        assert_eq!(
            directory,
            "drw-r-----  - ann      -                       -  1970-01-01 00:00:00Z  /a/b/"
        );
    }

    #[test]
    fn live_replicas_are_printed_before_the_replication_factor() {
        let long = EntryStyle { long: true, ..EntryStyle::default() };
        let record = EntryRecord { live_replicas: Some(2), ..record(FileKind::File) }.styled(long);
        assert!(record.to_string().starts_with("-rw-r----- 2/3 ann "), "{record}");
        assert!(serde_json::to_string(&record).unwrap().ends_with("\"live_replicas\":2}"));
    }

    #[test]
    fn an_open_file_is_marked_in_long_and_json_output() {
        let written = EntryRecord { being_written: true, ..record(FileKind::File) };
        let json = serde_json::to_string(&written).unwrap();
        assert!(json.ends_with("\"permissions\":\"0640\",\"being_written\":true}"), "{json}");
        assert_eq!(written.to_string(), "/a/b", "a name is only a name");
        let long = EntryStyle { long: true, ..EntryStyle::default() };
        let line = written.styled(long).to_string();
        assert!(line.ends_with("  1970-01-01 00:00:00Z  /a/b  (being written)"), "{line}");
    }

    #[test]
    fn json_keeps_its_fields() {
        let json = serde_json::to_string(&record(FileKind::File)).unwrap();
        assert_eq!(
            json,
            "{\"path\":\"/a/b\",\"kind\":\"file\",\"bytes\":1536,\"replication\":3,\
             \"block_bytes\":1048576,\"modified_ms\":0,\"created_ms\":0,\"inode\":7,\
             \"owner\":\"ann\",\"group\":\"\",\"permissions\":\"0640\"}"
        );
    }
}
