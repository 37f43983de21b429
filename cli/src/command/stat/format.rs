//! Expands the placeholders of `stat --format`, which are those of `hdfs dfs -stat`.

use doldam_client::FileKind;

use crate::output::entry::EntryRecord;
use crate::output::time::utc;

/// Replaces the placeholders in `format` with the values of `entry`. Unknown placeholders are left unchanged.
pub(super) fn fill(format: &str, entry: &EntryRecord) -> String {
    let mut text = String::new();
    let mut rest = format.chars();
    while let Some(character) = rest.next() {
        if character != '%' {
            text.push(character);
            continue;
        }
        text += &match rest.next() {
            Some('n') => entry.path.rsplit('/').next().unwrap_or_default().to_owned(),
            Some('b') => entry.bytes.to_string(),
            Some('F') => match entry.kind {
                FileKind::File if entry.is_link => "symbolic link".to_owned(),
                FileKind::File => "regular file".to_owned(),
                FileKind::Directory => "directory".to_owned(),
            },
            Some('u') => entry.owner.clone(),
            Some('g') => entry.group.clone(),
            Some('a') => match entry.permissions.trim_start_matches('0') {
                "" => "0".to_owned(),
                octal => octal.to_owned(),
            },
            Some('A') => entry.letters(),
            Some('o') => entry.block_bytes.to_string(),
            Some('r') => entry.replication.to_string(),
            Some('y') => utc(entry.modified_ms),
            Some('Y') => entry.modified_ms.to_string(),
            // The cluster records access times only if it is configured to.
            Some('x') if entry.accessed_ms == 0 => "-".to_owned(),
            Some('x') => utc(entry.accessed_ms),
            Some('X') => entry.accessed_ms.to_string(),
            Some('%') | None => "%".to_owned(),
            Some(other) => format!("%{other}"),
        };
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::entry::testing::file_status;

    #[test]
    fn placeholders_are_those_of_hdfs() {
        let entry = EntryRecord::new("/a/b", &file_status(7));
        let filled = fill("%b %F %n %o %r %u:%g %a %y %Y 100%% %q %", &entry);
        assert_eq!(
            filled,
            "7 regular file b 1048576 3 ann:analysts 644 1970-01-01 00:00:00Z 0 100% %q %"
        );
        let mut status = file_status(7);
        status.accessed_ms = 86_400_000;
        let mut entry = EntryRecord::new("/a/b", &status);
        assert_eq!(fill("%A %x %X", &entry), "rw-r--r-- 1970-01-02 00:00:00Z 86400000");
        entry.permissions = "0000".to_owned();
        assert_eq!(fill("%a %A", &entry), "0 ---------");
    }
}
