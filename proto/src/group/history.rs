//! Decides whether one namenode or group is a successor of another, and encodes the files that remember this.
//!
//! A cluster begins with a lone namenode, which may found a group. A recovery or a restore *retires* the group and
//! leaves a lone namenode, which may found the next group. Every successor lists the retired groups.

use bytes::Bytes;
use prost::Message;

use super::{MEMBERS_MAX, RETIRED_GROUPS_MAX};
use crate::wire::{GroupHistory, GroupView};

const CHECKSUM_BYTES: usize = 8;

impl From<&GroupView> for GroupHistory {
    fn from(view: &GroupView) -> Self {
        Self {
            cluster_id: view.cluster_id.clone(),
            group_id: view.group_id.clone(),
            version: view.version,
            retired_groups: merge_retired(&view.retired_groups),
            addresses: view.members.iter().take(MEMBERS_MAX).map(|it| it.address.clone()).collect(),
        }
    }
}

impl GroupHistory {
    /// Returns the ids of all groups in this history, newest first.
    pub fn groups(&self) -> impl Iterator<Item = &Bytes> {
        std::iter::once(&self.group_id).chain(&self.retired_groups).filter(|id| !id.is_empty())
    }

    /// Returns whether this is the group of `earlier`, or a successor. Both must belong to one cluster.
    pub fn descends_from(&self, earlier: &Self) -> bool {
        !earlier.retired_groups.contains(&self.group_id)
            && earlier.groups().next().is_none_or(|newest| self.groups().any(|id| id == newest))
    }

    /// Like [`descends_from`](Self::descends_from), but the same group must also know all membership changes of
    /// `earlier`. A leader always does, unless it runs on an old copy of its directory.
    pub fn continues(&self, earlier: &Self) -> bool {
        self.descends_from(earlier)
            && (self.group_id != earlier.group_id || self.version >= earlier.version)
    }
}

/// Returns the first [`RETIRED_GROUPS_MAX`] distinct, well-formed group ids of `newest_first`.
pub fn merge_retired<'a>(newest_first: impl IntoIterator<Item = &'a Bytes>) -> Vec<Bytes> {
    let mut merged = Vec::new();
    for id in newest_first {
        if id.len() == 16 && merged.len() < RETIRED_GROUPS_MAX && !merged.contains(id) {
            merged.push(id.clone());
        }
    }
    merged
}

/// Encodes a small file: `header`, then `message`, then the first 8 bytes of the BLAKE3 hash of both.
pub fn encode_file(header: &[u8], message: &impl Message) -> Vec<u8> {
    let mut bytes = [header, &message.encode_to_vec()].concat();
    let hash = blake3::hash(&bytes);
    bytes.extend_from_slice(&hash.as_bytes()[..CHECKSUM_BYTES]);
    bytes
}

/// Decodes the result of [`encode_file`]. Returns `None` if it is corrupt or has another header.
pub fn decode_file<M: Message + Default>(header: &[u8], bytes: &[u8]) -> Option<M> {
    let (checked, checksum) = bytes.split_last_chunk::<CHECKSUM_BYTES>()?;
    if blake3::hash(checked).as_bytes()[..CHECKSUM_BYTES] != *checksum {
        return None;
    }
    M::decode(checked.strip_prefix(header)?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the history of group `group`, or of a lone namenode if that is 0.
    fn history(group: u8, version: u64, retired: &[u8]) -> GroupHistory {
        let id = |byte: &u8| Bytes::from(vec![*byte; if *byte == 0 { 0 } else { 16 }]);
        let (group_id, retired_groups) = (id(&group), retired.iter().map(id).collect());
        GroupHistory { group_id, version, retired_groups, ..GroupHistory::default() }
    }

    #[test]
    fn each_stage_of_a_cluster_continues_exactly_the_earlier_ones() {
        let stages = [
            history(0, 0, &[]),
            history(1, 1, &[]),
            history(1, 5, &[]),
            history(0, 0, &[1]),
            history(2, 1, &[1]),
            history(0, 0, &[2, 1]),
        ];
        for (one, later) in stages.iter().enumerate() {
            for (other, earlier) in stages.iter().enumerate() {
                assert_eq!(later.continues(earlier), one >= other, "{one} after {other}");
            }
        }
        assert!(stages[1].descends_from(&stages[2]), "a follower may lag");
        assert!(!history(3, 9, &[]).continues(&stages[1]), "an old copy has founded its own group");
    }

    #[test]
    fn a_file_is_read_back_and_every_flip_or_truncation_is_refused() {
        let (message, decode) = (history(1, 5, &[2]), decode_file::<GroupHistory>);
        let bytes = encode_file(b"TEST", &message);
        assert_eq!((decode(b"TEST", &bytes), decode(b"ELSE", &bytes)), (Some(message), None));
        for at in 0..bytes.len() {
            let mut flipped = bytes.clone();
            flipped[at] ^= 1;
            assert_eq!((decode(b"TEST", &flipped), decode(b"TEST", &bytes[..at])), (None, None));
        }
    }
}
