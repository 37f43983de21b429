//! A member's `VERSION` file (format 3), which records its identity and whether its other files are complete.

use std::path::Path;
use std::sync::Arc;

use doldam_proto::id::{ClusterId, GroupId};
use doldam_runtime::disk::{Disk, read_file_bounded, write_file_durably};
use doldam_runtime::planted::{Safeguard, is_off};
use tracing::warn;

use crate::directory::identity::{
    self, FILE_BYTES_MAX, FILE_NAME, IdentityError, MAGIC, MEMBER_FORMAT,
};
use crate::directory::{StartError, lock_dir};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum State {
    /// The member has not yet run under this id, so any store or log in its directory must not be used.
    Joining,
    /// A downloaded snapshot is replacing the member's store.
    Installing,
    Member,
    /// The member is being converted to a lone namenode. Its store may have uncommitted entries.
    Recovering,
}

const STATES: [(State, &str); 4] = [
    (State::Joining, "joining"),
    (State::Installing, "installing"),
    (State::Member, "member"),
    (State::Recovering, "recovering"),
];

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct MemberIdentity {
    pub(crate) cluster: ClusterId,
    /// The group's id; all zeros until the first join is accepted.
    pub(crate) group: GroupId,
    pub(crate) id: u64,
    pub(crate) address: String,
    pub(crate) state: State,
}

impl MemberIdentity {
    pub(super) fn write(&self, disk: &dyn Disk, dir: &Path) -> Result<(), StartError> {
        let path = dir.join(FILE_NAME);
        write_file_durably(disk, &path, self.text().as_bytes())
            .map_err(StartError::io("writing", &path))
    }

    pub(super) fn with(&self, state: State) -> Self {
        Self { state, ..self.clone() }
    }

    fn text(&self) -> String {
        let Self { cluster, group, id, address, state } = self;
        let state = STATES.iter().find(|(known, _)| known == state).map_or("", |(_, name)| name);
        let text = format!(
            "{MAGIC}\nformat {MEMBER_FORMAT}\ncluster {cluster}\ngroup {group}\nmember {id:016x}\n\
             address {address}\nstate {state}\n"
        );
        format!("{text}checksum {:08x}\n", crc32c::crc32c(text.as_bytes()))
    }

    fn parse(cluster: ClusterId, text: &str) -> Option<Self> {
        let mut lines = text.lines().skip(3);
        let mut field = |name: &str| lines.next()?.strip_prefix(name)?.strip_prefix(' ');
        let group = GroupId::from_hex(field("group")?)?;
        let id = u64::from_str_radix(field("member")?, 16).ok().filter(|id| *id != 0)?;
        let address = field("address")?.to_owned();
        let name = field("state")?;
        let (state, _) = STATES.into_iter().find(|(_, known)| *known == name)?;
        // Formatting the parsed fields must reproduce the file exactly, which also verifies its checksum.
        Some(Self { cluster, group, id, address, state }).filter(|parsed| parsed.text() == text)
    }
}

/// Reads the identity of the member in `dir`. Returns `None` if `dir` is a lone namenode's or has no `VERSION`.
pub(crate) fn read(disk: &dyn Disk, dir: &Path) -> Result<Option<MemberIdentity>, StartError> {
    let unusable = |source| StartError::Identity { dir: dir.to_owned(), source };
    let found = identity::read(disk, dir).map_err(unusable)?;
    let Some(found) = found.filter(|found| found.format == MEMBER_FORMAT) else { return Ok(None) };
    let bytes = read_file_bounded(disk, &dir.join(FILE_NAME), FILE_BYTES_MAX);
    let bytes = bytes.map_err(|cause| unusable(cause.into()))?;
    let what = "it does not match its checksum".to_owned();
    let parsed = MemberIdentity::parse(found.cluster, &String::from_utf8_lossy(&bytes));
    parsed.map(Some).ok_or_else(|| unusable(IdentityError::Damaged { what }))
}

/// Rewrites a member's `VERSION` file if one bit of it is flipped. The checksum of so short a text shows which one.
/// Any other file is left for its readers to judge.
pub(crate) fn correct_flipped_bit(disk: &dyn Disk, dir: &Path) -> Result<(), StartError> {
    if read(disk, dir).is_ok()
        || is_off(Safeguard::RepairIdentity)
        || corrected(disk, dir).is_none()
    {
        return Ok(());
    }
    // Read the file again under the lock, because a running member may have replaced it.
    let _lock = lock_dir(disk, dir)?;
    let Some(identity) = corrected(disk, dir) else { return Ok(()) };
    warn!(dir = %dir.display(), "corrected a flipped bit in the file {FILE_NAME}; check the disk");
    identity.write(disk, dir)
}

fn corrected(disk: &dyn Disk, dir: &Path) -> Option<MemberIdentity> {
    let bytes = read_file_bounded(disk, &dir.join(FILE_NAME), FILE_BYTES_MAX).ok()?;
    (0..bytes.len() * 8).find_map(|bit| {
        let mut flipped = bytes.clone();
        flipped[bit / 8] ^= 1 << (bit % 8);
        let cluster = identity::parse(&flipped).ok()?.cluster;
        MemberIdentity::parse(cluster, std::str::from_utf8(&flipped).ok()?)
    })
}

/// Reads a member's identity, and fails unless its store and log are complete.
pub(crate) fn complete(disk: &Arc<dyn Disk>, dir: &Path) -> Result<MemberIdentity, StartError> {
    let found = read(disk.as_ref(), dir)?;
    let found = found.ok_or_else(|| StartError::NotAMember { dir: dir.to_owned() })?;
    let what = match found.state {
        State::Member => return Ok(found),
        State::Joining => "it has not finished joining; start the namenode with --join",
        State::Installing => "it was installing a snapshot; start the namenode to finish that",
        State::Recovering => "a recovery was interrupted; run `doldam namenode recover` again",
    };
    Err(StartError::Unfinished { dir: dir.to_owned(), what })
}

#[cfg(test)]
mod tests {
    use doldam_runtime::disk::RealDisk;

    use super::*;

    #[test]
    fn no_flipped_bit_changes_a_members_identity() {
        let dir = tempfile::tempdir().unwrap();
        let (cluster, group) = (ClusterId([1; 16]), GroupId([2; 16]));
        let address = "nn:8020".to_owned();
        let good = MemberIdentity { cluster, group, id: 77, address, state: State::Member };
        good.write(&RealDisk, dir.path()).unwrap();
        assert_eq!(read(&RealDisk, dir.path()).unwrap().unwrap(), good);
        let bytes = good.text().into_bytes();
        for bit in 0..bytes.len() * 8 {
            let mut bad = bytes.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            std::fs::write(dir.path().join(FILE_NAME), bad).unwrap();
            assert!(read(&RealDisk, dir.path()).is_err(), "bit {bit}");
            if bit % 7 == 0 {
                assert_eq!(corrected(&RealDisk, dir.path()).as_ref(), Some(&good), "bit {bit}");
            }
        }
    }
}
