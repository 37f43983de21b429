//! The POSIX access ACLs of local files. They are read only on Linux, which stores them in an extended attribute.

use std::fs::File;
use std::io;
use std::path::Path;

use doldam_proto::acl::{Acl, AclEntry, AclKind, AclScope};
use doldam_proto::permissions::Permissions;

#[cfg(target_os = "linux")]
const ATTRIBUTE: &str = "system.posix_acl_access";
/// The attribute starts with a version.
const HEADER_BYTES: usize = 4;
/// An entry has a 16-bit tag, 16 bits of rights and a 32-bit id, all little-endian.
const ENTRY_BYTES: usize = 8;
const TAG_NAMED_USER: u8 = 2;
const TAG_GROUP: u8 = 4;
const TAG_NAMED_GROUP: u8 = 8;
const TAG_MASK: u8 = 16;
const TAG_OTHER: u8 = 32;

/// The access ACL of a local file or directory. It is empty if the permission bits alone decide.
#[derive(Debug, Default)]
pub struct LocalAcl(Vec<u8>);

impl LocalAcl {
    /// Reads the ACL of `path`, following symbolic links.
    ///
    /// # Errors
    /// Fails if the path is not accessible. A file system without ACLs is not an error.
    pub fn read(path: &Path) -> io::Result<Self> {
        read_attribute(path).map(Self)
    }

    /// Limits the file's `mode` for a copy that does not get this ACL. See [`Acl::limit_mode`].
    pub fn limit_mode(&self, mode: u32) -> u32 {
        let entries = self.0.get(HEADER_BYTES..).unwrap_or_default();
        let extension = entries.as_chunks::<ENTRY_BYTES>().0.iter().filter_map(|entry| {
            // The result depends on whether an entry has a name, but not on the name.
            let (kind, name) = match entry[0] {
                TAG_NAMED_USER => (AclKind::User, "named"),
                TAG_GROUP => (AclKind::Group, ""),
                TAG_NAMED_GROUP => (AclKind::Group, "named"),
                _ => return None,
            };
            Some(AclEntry::new(AclScope::Access, kind, name, u32::from(entry[2])))
        });
        let permissions = Permissions::new(mode & 0o777).unwrap_or(Permissions::PRIVATE);
        Acl::from_parts(permissions, extension).limit_mode(mode)
    }

    /// Gives the mask and others their rights in `mode`, as `chmod` does.
    pub(crate) fn set_mode(&mut self, mode: u32) {
        let entries = self.0.get_mut(HEADER_BYTES..).unwrap_or_default();
        for entry in entries.as_chunks_mut::<ENTRY_BYTES>().0 {
            match entry[0] {
                TAG_MASK => entry[2] = (mode >> 3 & 7) as u8,
                TAG_OTHER => entry[2] = (mode & 7) as u8,
                _ => {}
            }
        }
    }

    /// Replaces the ACL of `file` with this one.
    pub(crate) fn write(&self, file: &File) -> io::Result<()> {
        write_attribute(file, &self.0)
    }
}

#[cfg(target_os = "linux")]
fn read_attribute(path: &Path) -> io::Result<Vec<u8>> {
    use rustix::fs::getxattr;
    use rustix::io::Errno;

    // Most files have no ACL, and asking for its length finds that out without a buffer.
    let read = getxattr(path, ATTRIBUTE, [0_u8; 0].as_mut_slice()).and_then(|_| {
        let mut value = vec![0_u8; 64 << 10]; // The longest value that Linux allows.
        let length = getxattr(path, ATTRIBUTE, value.as_mut_slice())?;
        Ok(value[..length].to_vec())
    });
    match read {
        Ok(value) => Ok(value),
        Err(Errno::NODATA | Errno::NOTSUP | Errno::NOSYS) => Ok(Vec::new()),
        Err(error) => Err(error.into()),
    }
}

#[cfg(target_os = "linux")]
fn write_attribute(file: &File, value: &[u8]) -> io::Result<()> {
    use rustix::fs::{XattrFlags, fremovexattr, fsetxattr};

    let written = if value.is_empty() {
        fremovexattr(file, ATTRIBUTE)
    } else {
        fsetxattr(file, ATTRIBUTE, value, XattrFlags::empty())
    };
    written.map_err(io::Error::from)
}

#[cfg(not(target_os = "linux"))]
fn read_attribute(path: &Path) -> io::Result<Vec<u8>> {
    path.metadata().map(|_| Vec::new())
}

#[cfg(not(target_os = "linux"))]
fn write_attribute(_file: &File, _value: &[u8]) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}
