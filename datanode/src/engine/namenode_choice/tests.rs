//! Tests which namenode is chosen for given sequences of membership views.

use super::*;

const OURS: ClusterId = ClusterId([1; 16]);
const OTHER: ClusterId = ClusterId([2; 16]);
pub(crate) const GROUP: GroupId = [7; 16];

/// Builds the membership view that member `responder` of [`GROUP`] sends. Ids count from 1, and `leader` is 0 if there
/// is none.
pub(crate) fn view_of(addresses: &[&str], responder: u64, term: u64, leader: u64) -> GroupView {
    let member = |(id, address): (u64, &&str)| Member {
        id,
        address: (*address).to_owned(),
        role: if id == leader { MemberRole::Leader } else { MemberRole::Follower }.into(),
        ..Member::default()
    };
    GroupView {
        cluster_id: OURS.to_bytes(),
        group_id: GROUP.to_vec().into(),
        term,
        members: (1..).zip(addresses).map(member).collect(),
        responder_id: responder,
        version: 1,
        epoch: if responder == leader { 100 + term } else { 0 },
        ..GroupView::default()
    }
}

/// Builds the membership view of a standalone namenode that has replaced the namenode groups in `retired`.
pub(crate) fn lone(cluster: ClusterId, retired: &[GroupId]) -> GroupView {
    GroupView {
        cluster_id: cluster.to_bytes(),
        members: vec![Member { role: MemberRole::Leader.into(), ..Member::default() }],
        retired_groups: retired.iter().map(|id| id.to_vec().into()).collect(),
        ..GroupView::default()
    }
}

fn view(responder: u64, term: u64, leader: u64) -> GroupView {
    view_of(&["a", "b", "c"], responder, term, leader)
}

fn choice(configured: &[&str], cluster: Option<ClusterId>) -> NamenodeChoice {
    NamenodeChoice::new(configured.iter().map(|it| (*it).to_owned()).collect(), cluster)
}

/// Returns the state of a datanode that is registered with `a`, the leader of term 5.
fn in_session() -> NamenodeChoice {
    let mut choice = choice(&["a"], Some(OURS));
    choice.observe("a", &view(1, 5, 1));
    assert_eq!(choice.begin(), "a");
    choice.registered(OURS, 105);
    choice
}

fn next(choice: &mut NamenodeChoice) -> String {
    choice.ended(None);
    choice.begin()
}

#[test]
fn lone_namenodes_are_tried_in_turn_and_teach_no_address() {
    let mut choice = choice(&["a", "b"], Some(OURS));
    assert_eq!(choice.observe("b", &lone(OURS, &[])), None);
    assert_eq!([next(&mut choice), next(&mut choice), next(&mut choice)], ["a", "b", "a"]);
    assert_eq!(choice.watched(), ["a", "b"]);
}

#[test]
fn only_a_leader_in_a_newer_term_ends_a_session() {
    let mut choice = in_session();
    let foreign = GroupView { cluster_id: OTHER.to_bytes(), ..view(2, 9, 2) };
    let starting = GroupView { cluster_id: Vec::new().into(), ..view(2, 9, 2) };
    let other_group = GroupView { group_id: vec![8; 16].into(), ..view(2, 9, 2) };
    for view in [foreign, starting, other_group, view(2, 4, 2), view(2, 5, 1), view(2, 6, 0)] {
        assert_eq!((choice.observe("b", &view), choice.must_leave()), (None, None), "{view:?}");
    }
    assert_eq!(choice.observe("b", &view(2, 6, 3)).unwrap().address, "c");
    assert_eq!(choice.must_leave(), Some(Leave::NewLeader));
    assert_eq!((next(&mut choice), choice.must_leave()), ("c".to_owned(), None));
    assert_eq!((choice.observe("c", &view(3, 6, 3)), choice.must_leave()), (None, None));
}

#[test]
fn a_session_that_is_ahead_of_the_views_is_kept_until_the_epoch_changes() {
    let mut choice = in_session();
    assert!(choice.ended(Some("b")));
    assert_eq!(choice.begin(), "b");
    choice.registered(OURS, 106);
    choice.observe("b", &view(2, 6, 2));
    assert_eq!(choice.must_leave(), None);
    choice.observe("b", &view(2, 7, 2));
    assert_eq!(choice.must_leave(), Some(Leave::NewLeader));
}

#[test]
fn a_session_outlives_the_watch_stream_that_identified_its_namenode() {
    let mut choice = choice(&["alias"], Some(OURS));
    choice.begin();
    choice.registered(OURS, 105);
    choice.observe("alias", &view(1, 5, 1));
    choice.watch_failed("alias");
    assert_eq!(choice.must_leave(), None);
}

#[test]
fn redirects_in_a_circle_lead_to_a_pause() {
    let mut choice = in_session();
    let followed = ["b", "a", "b", "a", ""].map(|leader| {
        let followed = choice.ended(Some(leader));
        assert_eq!(choice.must_leave(), None);
        choice.begin();
        followed
    });
    assert_eq!(followed, [true, true, false, false, false]);
}

#[test]
fn unresponsive_members_are_skipped_while_others_respond() {
    let mut choice = in_session();
    choice.watch_failed("a");
    choice.observe("c", &view(3, 5, 1));
    assert_eq!([next(&mut choice), next(&mut choice)], ["c", "c"]);
    choice.watch_failed("c");
    assert_eq!([next(&mut choice), next(&mut choice), next(&mut choice)], ["c", "a", "b"]);
}

#[test]
fn members_are_reached_under_a_configured_or_an_external_address() {
    let view = |responder, term, leader| {
        let mut view = view(responder, term, leader);
        view.members[1].external_address = "outside".to_owned();
        view
    };
    let mut choice = choice(&["alias"], Some(OURS));
    choice.observe("alias", &view(1, 5, 2));
    assert_eq!(choice.watched(), ["alias", "b", "outside", "c"]);
    assert_eq!(choice.begin(), "b");
    choice.observe("outside", &view(2, 5, 2));
    assert_eq!(choice.must_leave(), Some(Leave::NewLeader));
    assert_eq!(next(&mut choice), "outside");
    assert!(choice.ended(Some("a")));
    assert_eq!(choice.begin(), "alias");
    choice.observe("b", &view(2, 5, 2));
    assert_eq!(choice.watched(), ["alias", "b", "c"]);
}

#[test]
fn removed_members_are_dropped_and_a_lagging_follower_does_not_bring_them_back() {
    let mut choice = in_session();
    choice.observe("a", &GroupView { version: 2, ..view_of(&["a", "b"], 1, 5, 1) });
    choice.observe("b", &view(2, 6, 0));
    assert_eq!(choice.watched(), ["a", "b"]);
    let many: Vec<String> = (0..50).map(|number| format!("m{number}")).collect();
    choice.observe("a", &view_of(&many.iter().map(String::as_str).collect::<Vec<_>>(), 1, 7, 1));
    assert_eq!(choice.watched().len(), MEMBERS_MAX);
}

#[test]
fn a_new_datanode_prefers_a_group_even_without_a_leader() {
    let mut choice = choice(&["a", "b"], None);
    choice.observe("a", &lone(OTHER, &[]));
    assert!(!choice.is_ready());
    choice.observe("b", &view(2, 5, 0));
    assert!(choice.is_ready());
    assert_eq!([next(&mut choice), next(&mut choice)], ["b", "b"]);
    assert_eq!(choice.expected_cluster(), Some(OURS));
}

#[test]
fn a_retired_group_is_left_for_the_recovered_namenode_at_a_learned_address() {
    let mut choice = in_session();
    choice.observe("c", &lone(OTHER, &[GROUP]));
    assert_eq!(choice.must_leave(), None);
    choice.observe("c", &lone(OURS, &[GROUP]));
    assert_eq!(choice.must_leave(), Some(Leave::Retired));
    assert_eq!(next(&mut choice), "c");
    choice.registered(OURS, 1);
    assert_eq!((choice.observe("a", &view(1, 9, 1)), choice.must_leave()), (None, None));
    assert_eq!(choice.watched(), ["a", "c"]);
    // The namenode group that is formed after the recovery starts with a lower term than the old group had.
    let regrown = view_of(&["c", "d"], 1, 2, 2);
    let retired_groups = vec![GROUP.to_vec().into()];
    choice.observe("c", &GroupView { group_id: vec![8; 16].into(), retired_groups, ..regrown });
    assert_eq!(next(&mut choice), "d");
}

#[test]
fn only_the_latest_retired_groups_are_remembered() {
    let mut choice = choice(&["a"], Some(OURS));
    let groups: Vec<GroupId> = (0..40).map(|number| [number; 16]).collect();
    choice.observe("a", &lone(OURS, &groups));
    assert_eq!(choice.retired_groups().collect::<Vec<_>>(), groups[40 - RETIRED_GROUPS_MAX..]);
}

#[test]
fn an_older_history_is_not_followed_even_after_a_restart() {
    let stored = in_session().unsaved_history().unwrap();
    let mut choice = choice(&["a", "b"], Some(OURS));
    choice.restore_history(&[stored.clone(), GroupHistory::default()]);
    assert_eq!(choice.unsaved_history().as_ref(), Some(&stored), "one directory lacks it");
    let own_group = GroupView { group_id: vec![8; 16].into(), ..view(1, 9, 1) };
    for old_copy in [lone(OURS, &[]), own_group] {
        assert_eq!((choice.observe("a", &old_copy), choice.history()), (None, &stored));
    }
    choice.observe("b", &view(2, 6, 0));
    assert_eq!([next(&mut choice), next(&mut choice)], ["b", "b"]);
    choice.observe("a", &lone(OURS, &[GROUP]));
    assert_eq!(choice.history().retired_groups, [GROUP.to_vec()]);
    assert!(!choice.is_group_saved());
}

#[test]
fn an_unresponsive_leader_is_reported_sooner_than_an_unresponsive_follower() {
    let (mut choice, millis) = (in_session(), std::time::Duration::from_millis);
    choice.note_heard("a", millis(0));
    choice.observe("b", &view(2, 5, 1));
    choice.note_heard("b", millis(900));
    let unreached = [1000, 1001, 2001].map(|now| choice.unreached(millis(now)));
    assert_eq!(unreached, [vec![], vec![1], vec![1, 3]]);
}

#[test]
fn streams_that_dns_has_misdirected_are_reopened() {
    let mut choice = in_session();
    choice.observe("b", &view(2, 5, 1));
    assert!(!choice.is_redundant("b"));
    choice.observe("c", &view(2, 5, 1));
    assert!(choice.is_redundant("c") && !choice.is_redundant("a"));
    choice.found_no_leader("b");
    assert_eq!(choice.resolutions(), 0);
    choice.found_no_leader("a");
    assert_eq!(choice.resolutions(), 1);
}
