//! The directory of a local cluster: its lock, its layout, and the addresses saved by the previous run.

use std::io;
use std::path::{Path, PathBuf};

use doldam_namenode::directory::identity;
use doldam_proto::group::MEMBERS_MAX;
use doldam_runtime::Seams;
use doldam_runtime::config::load_toml;
use doldam_runtime::disk::{DirLock, write_file_durably};
use serde::{Deserialize, Serialize};

use crate::error::CommandError;

/// The directory of a local cluster. It is locked against other processes until this value is dropped.
pub(crate) struct LocalDirectory {
    path: PathBuf,
    seams: Seams,
    _lock: DirLock,
}

/// The addresses on which the servers listened in the previous run. A restart reuses them, so that clients need no new
/// settings.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Addresses {
    /// `HOST:PORT` of the first namenode; `None` for a new cluster.
    pub(crate) namenode: Option<String>,
    /// `HOST:PORT` of the second and later namenodes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) other_namenodes: Vec<String>,
    /// `HOST:PORT` of the web UI.
    pub(crate) http: Option<String>,
    /// `HOST:PORT` of the S3 gateway.
    pub(crate) s3: Option<String>,
    /// `HOST:PORT` of each datanode, by index.
    #[serde(default)]
    pub(crate) datanodes: Vec<String>,
}

impl Addresses {
    /// The address of namenode `index`, counted from 0.
    pub(crate) fn namenode(&self, index: usize) -> Option<&str> {
        let address = match index.checked_sub(1) {
            None => self.namenode.as_ref(),
            Some(other) => self.other_namenodes.get(other),
        };
        address.map(String::as_str).filter(|address| !address.is_empty())
    }

    /// Records the address of namenode `index`, counted from 0.
    pub(crate) fn set_namenode(&mut self, index: usize, address: &str) {
        let Some(other) = index.checked_sub(1) else {
            self.namenode = Some(address.to_owned());
            return;
        };
        let count = self.other_namenodes.len().max(index);
        self.other_namenodes.resize(count, String::new());
        address.clone_into(&mut self.other_namenodes[other]);
    }
}

impl LocalDirectory {
    /// Locks the directory at `path`, creating it if necessary.
    ///
    /// # Errors
    /// Fails if another process holds the lock, or the directory cannot be created.
    pub(crate) fn open(path: &Path, seams: &Seams) -> Result<Self, CommandError> {
        let error = CommandError::local("use", path);
        if let Err(cause) = seams.disk.create_dir_all(path) {
            return Err(error(cause));
        }
        match seams.disk.lock_dir(path) {
            Ok(lock) => Ok(Self { path: path.to_owned(), seams: seams.clone(), _lock: lock }),
            Err(cause) if cause.kind() == io::ErrorKind::WouldBlock => Err(CommandError::Server {
                what: format!(
                    "cannot use {}: another process runs a cluster in it",
                    path.display()
                ),
                next_step: "use or stop that cluster, or choose another --dir".to_owned(),
                source: None,
            }),
            Err(cause) => Err(error(cause)),
        }
    }

    /// Refuses to create a new cluster beside the datanodes of one whose metadata is gone.
    ///
    /// # Errors
    /// Fails if the directory has a datanode, but no namenode.
    pub(crate) fn check_metadata(&self) -> Result<(), CommandError> {
        let has_store =
            |index| self.has_namenode(index) || self.namenode(index).join("store").exists();
        if !self.datanode(0).join(identity::FILE_NAME).exists() || (0..MEMBERS_MAX).any(has_store) {
            return Ok(());
        }
        let path = self.path.display();
        Err(CommandError::Server {
            what: format!("{path} has the datanodes of a cluster, but not its namenode"),
            next_step: format!(
                "run `doldam admin restore --from {path} --dir {}`",
                self.namenode(0).display()
            ),
            source: None,
        })
    }

    /// Reads the addresses saved by the previous run.
    ///
    /// # Errors
    /// Fails if `addresses.toml` is unreadable or damaged.
    pub(crate) fn addresses(&self) -> Result<Addresses, CommandError> {
        let path = self.addresses_path();
        if !path.exists() {
            return Ok(Addresses::default());
        }
        load_toml(&path, |_| Ok(())).map_err(|error| CommandError::Server {
            what: format!("cannot use the addresses in {}", path.display()),
            next_step: "delete that file; the cluster then picks new ports and keeps its data"
                .to_owned(),
            source: Some(Box::new(error)),
        })
    }

    /// Saves `addresses` for the next run.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub(crate) fn keep(&self, addresses: &Addresses) -> Result<(), CommandError> {
        let path = self.addresses_path();
        let text = toml::to_string(addresses).map_err(io::Error::other);
        let kept = text
            .and_then(|text| write_file_durably(self.seams.disk.as_ref(), &path, text.as_bytes()));
        kept.map_err(CommandError::local("write", &path))
    }

    /// Returns the metadata directory of namenode `index`, counted from 0.
    pub(crate) fn namenode(&self, index: usize) -> PathBuf {
        match index {
            0 => self.path.join("namenode"),
            _ => self.path.join(format!("namenode-{}", index + 1)),
        }
    }

    /// Whether namenode `index` has run here before. An unreadable directory counts as yes, so that starting the
    /// namenode reports the error.
    pub(crate) fn has_namenode(&self, index: usize) -> bool {
        let version = self.namenode(index).join(identity::FILE_NAME);
        !matches!(self.seams.disk.file_bytes(&version), Ok(None))
    }

    /// Whether namenode `index` is a member of a group, or has begun to join one.
    pub(crate) fn has_member(&self, index: usize) -> bool {
        let found = identity::read(self.seams.disk.as_ref(), &self.namenode(index));
        found.is_ok_and(|found| found.is_some_and(|found| found.format == identity::MEMBER_FORMAT))
    }

    /// Returns the data directory of datanode `index`, counted from 0.
    pub(crate) fn datanode(&self, index: usize) -> PathBuf {
        self.path.join(format!("datanode-{}", index + 1))
    }

    fn addresses_path(&self) -> PathBuf {
        self.path.join("addresses.toml")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_persist_and_the_data_directory_is_locked() {
        let parent = tempfile::tempdir().unwrap();
        let path = parent.path().join("new/data");
        let dir = LocalDirectory::open(&path, &Seams::system()).unwrap();
        assert_eq!(dir.addresses().unwrap(), Addresses::default());
        let addresses = Addresses {
            namenode: Some("a:1".into()),
            other_namenodes: vec!["a:5".into()],
            http: Some("a:4".into()),
            s3: Some("a:6".into()),
            datanodes: vec!["a:2".into(), "a:3".into()],
        };
        dir.keep(&addresses).unwrap();
        let error = LocalDirectory::open(&path, &Seams::system()).err().unwrap();
        assert!(error.to_string().contains("another process"), "{error}");
        drop(dir);
        let dir = LocalDirectory::open(&path, &Seams::system()).unwrap();
        assert_eq!(dir.addresses().unwrap(), addresses);
    }

    #[test]
    fn a_damaged_list_is_named() {
        let parent = tempfile::tempdir().unwrap();
        let dir = LocalDirectory::open(parent.path(), &Seams::system()).unwrap();
        std::fs::write(parent.path().join("addresses.toml"), "namenode = 7").unwrap();
        let error = dir.addresses().unwrap_err();
        assert!(error.one_line().contains("addresses.toml"), "{}", error.one_line());
    }
}
