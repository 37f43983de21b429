//! Shows the files of a simulated datanode with their contents, also in an encrypted data directory.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::Path;

use doldam_runtime::encryption::KeyFile;
use doldam_test_support::decryption::Key;

use crate::simulation::disk::Seen;
use crate::simulation::encryption::MACHINE_KEY;
use crate::simulation::world::Server;

/// A file, without any encryption header.
pub(super) struct Contents<'a> {
    pub(super) stored: &'a Seen<'a>,
    key: Option<Key>,
    header: u64,
}

impl Contents<'_> {
    pub(super) fn length(&self) -> u64 {
        self.stored.length().saturating_sub(self.header)
    }

    /// Returns the first `length` bytes, or all of a shorter file.
    pub(super) fn bytes(&self, length: u64) -> Vec<u8> {
        self.bytes_with(length, &[])
    }

    /// Like [`bytes`](Self::bytes), with the start, the end and the nonce of each changed group of a layered replica.
    pub(super) fn bytes_with(&self, length: u64, extents: &[(usize, usize, u64)]) -> Vec<u8> {
        self.decrypt(self.stored.bytes(length.saturating_add(self.header)), extents)
    }

    /// Returns whether the first `length` bytes would survive a power failure. A header may have gained a slot since.
    pub(super) fn is_durable(&self, length: u64) -> bool {
        let end = length.saturating_add(self.header);
        self.stored.is_durable(end)
            || (self.header > 0
                && self.decrypt(self.stored.durable_bytes(end), &[]) == self.bytes(length))
    }

    fn decrypt(&self, stored: Vec<u8>, extents: &[(usize, usize, u64)]) -> Vec<u8> {
        let Some(key) = self.key else { return stored };
        if self.header > 0 {
            return key.file(&stored, self.header as usize, extents);
        }
        let name = self.stored.name.strip_suffix(".pack").and_then(|name| name.split_once('_'));
        let mut records = stored;
        if let Some((number, salt)) = name {
            key.record(
                number.parse().unwrap(),
                u64::from_str_radix(salt, 16).unwrap(),
                &mut records,
            );
        }
        records
    }
}

/// Calls `see` for each file in the `directories` of a datanode. In a pack, only the data of records is meaningful.
pub(super) fn each_file(
    server: &Server,
    directories: impl Fn(&Path) -> bool,
    mut see: impl FnMut(&Contents<'_>),
) {
    let root = |file: &Seen<'_>| file.path().iter().nth(1).unwrap_or_default().to_owned();
    let mut keys = BTreeMap::<OsString, Key>::new();
    server.machine.each_file(
        |directory| directory.parent() == Some(Path::new("/")),
        |file| {
            if file.name.starts_with("KEY")
                && let Some(found) = KeyFile::decode(&file.bytes(u64::MAX))
                && let Some(key) =
                    Key::unwrap(&MACHINE_KEY, &found.node().0, &found.message().by_machine)
            {
                keys.insert(root(file), key);
            }
        },
    );
    server.machine.each_file(directories, |stored| {
        let key = if keys.is_empty() { None } else { keys.get(&root(stored)).copied() };
        let header = match stored.name.rsplit_once('.').filter(|_| key.is_some()) {
            Some((_, "data")) => 4096,
            Some((_, "side" | "unsynced")) => 32,
            _ => 0,
        };
        see(&Contents { stored, key, header });
    });
}
