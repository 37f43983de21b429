//! Decides the membership changes of a Raft group of namenodes.
//!
//! Each change adds or removes at most one voter, so that a quorum of the old membership and a quorum of the new one
//! always share a member.

use doldam_proto::FsError;
use doldam_proto::group::{MEMBERS_MAX, RETIRED_GROUPS_MAX};
use doldam_proto::id::GroupId;
use doldam_proto::wire::{JoinRequest, MemberRecord, Membership};

use super::features::FEATURE_LEVEL;

/// Returns the initial membership of a new namenode group. `former` is the group that last wrote the founding
/// namenode's state, if any.
pub(crate) fn found(
    group: GroupId,
    id: u64,
    address: String,
    former: Option<&Membership>,
) -> Membership {
    Membership {
        group_id: group.to_bytes(),
        version: 1,
        members: vec![MemberRecord { id, address, voter: true }],
        feature_level: FEATURE_LEVEL,
        retired_groups: retired_after(former),
    }
}

/// Returns the ids of the namenode groups that count as retired once the group `former` is replaced. These are `former`
/// and its predecessors, newest first, up to `RETIRED_GROUPS_MAX`.
pub(crate) fn retired_after(former: Option<&Membership>) -> Vec<bytes::Bytes> {
    let Some(former) = former else { return Vec::new() };
    let newest_first = std::iter::once(&former.group_id).chain(&former.retired_groups);
    newest_first.take(RETIRED_GROUPS_MAX).cloned().collect()
}

pub(crate) fn member(membership: &Membership, id: u64) -> Option<&MemberRecord> {
    membership.members.iter().find(|member| member.id == id)
}

pub(crate) fn voters(membership: &Membership) -> impl Iterator<Item = &MemberRecord> {
    membership.members.iter().filter(|member| member.voter)
}

pub(crate) fn is_sole_voter(membership: &Membership, id: u64) -> bool {
    voters(membership).all(|voter| voter.id == id)
}

/// Whether a majority of the voters is live.
pub(crate) fn has_quorum(membership: &Membership, is_live: impl Fn(u64) -> bool) -> bool {
    let live = voters(membership).filter(|voter| is_live(voter.id)).count();
    live * 2 > voters(membership).count()
}

/// Derives the id under which member `id` rejoins after it has lost data. It is deterministic, so retries use the same
/// id.
pub(crate) fn successor(id: u64) -> u64 {
    let mut bytes = [0; 8];
    blake3::Hasher::new().update(&id.to_le_bytes()).finalize_xof().fill(&mut bytes);
    u64::from_le_bytes(bytes).max(1)
}

/// Whether a request to remove the member `wanted` applies to the member `found` at its address. A retry must spare a
/// namenode that has joined there since. A client that does not know the member sends 0.
pub(crate) fn is_removal_of(wanted: u64, found: u64) -> bool {
    wanted == 0 || found == wanted || found == successor(wanted)
}

pub(crate) fn refusal(address: &str, why: impl Into<String>) -> FsError {
    FsError::NotAllowed { path: format!("namenode {address}"), why: why.into(), cause: None }
}

/// Returns the membership with the joining namenode added as a learner, or `None` if it was already added.
pub(crate) fn join(
    current: &Membership,
    request: &JoinRequest,
) -> Result<Option<Membership>, FsError> {
    let JoinRequest { member_id: id, address, replaces, feature_level, .. } = request;
    let refuse = |why: String| Err(refusal(address, why));
    let remove_first = |taken: &str| {
        format!("run `doldam admin remove-member {taken}` first, then join with an empty directory")
    };
    if *feature_level < current.feature_level {
        let level = current.feature_level;
        return refuse(format!("the group needs feature level {level}; upgrade this namenode"));
    }
    match member(current, *id) {
        Some(known) if !known.voter && known.address == *address => return Ok(None),
        Some(known) => {
            let next = remove_first(&known.address);
            return refuse(format!("its member id is in use and cannot be used twice; {next}"));
        }
        None => {}
    }
    let mut next = match (*replaces, member(current, *replaces)) {
        (0, _) => changed(current),
        (_, Some(previous)) => remove(current, previous)?,
        (_, None) => {
            return refuse(
                "it is no longer a member; empty its directory to join again".to_owned(),
            );
        }
    };
    if next.members.iter().any(|member| member.address == *address) {
        return refuse(format!(
            "a member already has this address, and an empty directory cannot take its place; check that the \
             member's disk is mounted. If its directory is lost, {}",
            remove_first(address)
        ));
    }
    if next.members.len() >= MEMBERS_MAX {
        return refuse(format!("a group has at most {MEMBERS_MAX} members; remove one first"));
    }
    next.members.push(MemberRecord { id: *id, address: address.clone(), voter: false });
    Ok(Some(next))
}

/// Returns the membership without `leaving`.
pub(crate) fn remove(current: &Membership, leaving: &MemberRecord) -> Result<Membership, FsError> {
    let mut next = changed(current);
    next.members.retain(|member| member.id != leaving.id);
    if voters(&next).next().is_none() {
        let why = "it is the only voter, so no quorum would remain; add two members first";
        return Err(refusal(&leaving.address, why));
    }
    Ok(next)
}

/// Returns the error for a membership change after which too few voters would be live.
pub(crate) fn no_quorum(
    address: &str,
    next: &Membership,
    is_live: impl Fn(u64) -> bool,
) -> FsError {
    let down = voters(next).filter(|voter| !is_live(voter.id));
    let down: Vec<&str> = down.map(|voter| voter.address.as_str()).collect();
    let down = down.join(", ");
    refusal(address, format!("no quorum would remain without it; first start or remove {down}"))
}

/// Returns the membership change that the leader makes automatically, if any: it promotes a learner, or raises the
/// feature level.
///
/// `is_ready` returns whether a member is live and caught up. `level_of` returns a member's feature level, or 0 if that
/// is unknown.
pub(crate) fn improve(
    current: &Membership,
    is_ready: impl Fn(u64) -> bool,
    level_of: impl Fn(u64) -> u32,
) -> Option<Membership> {
    let mut ready = current.members.iter().filter(|member| !member.voter && is_ready(member.id));
    // Never stop at two voters: the failure of either would halt the group, which is worse than a single voter.
    let needed = if voters(current).count() == 1 { 2 } else { 1 };
    if let Some(learner) = ready.nth(needed - 1) {
        let mut next = changed(current);
        next.members.iter_mut().for_each(|member| member.voter |= member.id == learner.id);
        if has_quorum(&next, &is_ready) {
            return Some(next);
        }
    }
    let level = current.members.iter().map(|member| level_of(member.id)).min()?;
    at_level(current, level)
}

/// Returns the membership with the feature `level`, or `None` if the group has reached it.
pub(crate) fn at_level(current: &Membership, level: u32) -> Option<Membership> {
    (level > current.feature_level).then(|| Membership { feature_level: level, ..changed(current) })
}

fn changed(current: &Membership) -> Membership {
    Membership { version: current.version + 1, ..current.clone() }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a group with members 1, 2, ... at `nn1:1`, `nn2:1`, ..., of which the first `voters` vote.
    fn group(voters: u64, learners: u64) -> Membership {
        let record = |id| MemberRecord { id, address: format!("nn{id}:1"), voter: id <= voters };
        let members = (1..=voters + learners).map(record).collect();
        Membership { members, ..found(GroupId([1; 16]), 1, String::new(), None) }
    }

    fn request(member_id: u64, address: &str, replaces: u64) -> JoinRequest {
        let address = address.to_owned();
        JoinRequest {
            member_id,
            address,
            replaces,
            feature_level: FEATURE_LEVEL,
            ..JoinRequest::default()
        }
    }

    fn voter_ids(membership: &Membership) -> Vec<u64> {
        voters(membership).map(|voter| voter.id).collect()
    }

    #[test]
    fn a_join_adds_one_learner_once() {
        let next = join(&group(3, 0), &request(4, "nn4:1", 0)).unwrap().unwrap();
        assert_eq!(next, Membership { version: 2, ..group(3, 1) });
        assert_eq!(join(&next, &request(4, "nn4:1", 0)), Ok(None));
    }

    #[test]
    fn a_join_never_reuses_an_identity() {
        let old = JoinRequest { feature_level: 0, ..request(4, "nn4:1", 0) };
        for (current, request, text) in [
            (group(3, 0), request(9, "nn2:1", 0), "remove-member nn2:1"),
            (group(3, 0), request(2, "nn2:1", 0), "member id is in use"),
            (group(3, 0), request(9, "nn7:1", 7), "no longer a member"),
            (group(1, 0), request(9, "nn1:1", 1), "only voter"),
            (group(9, 0), request(10, "nn10:1", 0), "at most 9"),
            (group(3, 0), old, "upgrade this namenode"),
        ] {
            let error = join(&current, &request).unwrap_err().to_string();
            assert!(error.contains(text), "{error}");
        }
    }

    #[test]
    fn a_removal_follows_a_rebuilt_member_and_spares_a_new_one() {
        assert!(is_removal_of(0, 7) && is_removal_of(7, 7) && is_removal_of(7, successor(7)));
        assert!(!is_removal_of(7, 8));
    }

    #[test]
    fn a_damaged_voter_returns_as_a_learner() {
        let next = join(&group(3, 0), &request(successor(2), "nn2:1", 2)).unwrap().unwrap();
        assert_eq!(voter_ids(&next), [1, 3]);
        assert_eq!(member(&next, successor(2)).unwrap().address, "nn2:1");
    }

    #[test]
    fn one_voter_becomes_two_only_on_the_way_to_three() {
        let promoted = |current: &Membership, ready: &[u64]| {
            improve(current, |id| ready.contains(&id), |_| FEATURE_LEVEL)
                .map(|next| voter_ids(&next))
        };
        assert_eq!(promoted(&group(1, 1), &[1, 2]), None);
        assert_eq!(promoted(&group(1, 2), &[1, 2]), None);
        assert_eq!(promoted(&group(1, 2), &[1, 2, 3]), Some(vec![1, 3]));
        assert_eq!(promoted(&group(2, 1), &[1, 2, 3]), Some(vec![1, 2, 3]));
        assert_eq!(promoted(&group(3, 1), &[1, 4]), None, "two of four are no quorum");
    }

    #[test]
    fn the_feature_level_rises_when_every_member_supports_it() {
        let old = Membership { feature_level: 1, ..group(3, 0) };
        let level = |last: u32| improve(&old, |_| true, |id| if id == 3 { last } else { 2 });
        assert_eq!((level(0), level(1)), (None, None));
        assert_eq!(level(3).unwrap().feature_level, 2);
    }

    #[test]
    fn a_new_group_retires_its_predecessors() {
        let second = found(GroupId([2; 16]), 1, String::new(), Some(&group(3, 0)));
        assert_eq!(
            retired_after(Some(&second)),
            [[2; 16], [1; 16]].map(|id| GroupId(id).to_bytes())
        );
    }
}
