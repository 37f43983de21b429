//! Finds Doldam's mounts in the kernel's mount table, which never waits for a file system.

use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// Returns `MAJOR:MINOR` of the topmost mount at the canonical `path`, if it is a Doldam mount.
pub(super) fn device_at(path: &Path) -> Option<String> {
    find(&std::fs::read("/proc/self/mountinfo").ok()?, path)
}

fn find(table: &[u8], path: &Path) -> Option<String> {
    let path = escape(path);
    let fields = table
        .rsplit(|byte| *byte == b'\n')
        .map(|line| line.split(|byte| *byte == b' ').collect::<Vec<_>>())
        .find(|fields| fields.get(4) == Some(&path.as_slice()))?;
    let kind = fields.iter().copied().skip_while(|field| *field != b"-").nth(1)?;
    (kind == b"fuse.doldam").then(|| String::from_utf8_lossy(fields[2]).into_owned())
}

/// Spells `path` as the table does.
fn escape(path: &Path) -> Vec<u8> {
    let mut escaped = Vec::new();
    for byte in path.as_os_str().as_bytes() {
        if b" \t\n\\".contains(byte) {
            escaped.extend_from_slice(format!("\\{byte:03o}").as_bytes());
        } else {
            escaped.push(*byte);
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_topmost_doldam_mount_is_found() {
        let table = b"30 1 0:40 / /mnt/my\\040data rw shared:7 - fuse.doldam /data rw\n\
                      31 1 0:41 / /covered rw - fuse.doldam /data rw\n\
                      32 31 0:42 / /covered rw - tmpfs fuse.doldam rw\n\
                      33 1 0:43 / /ssh rw - fuse.sshfs host: rw\n";
        assert_eq!(find(table, Path::new("/mnt/my data")).as_deref(), Some("0:40"));
        for other in ["/covered", "/ssh", "/mnt", "/data", "/"] {
            assert_eq!(find(table, Path::new(other)), None, "{other}");
        }
    }
}
