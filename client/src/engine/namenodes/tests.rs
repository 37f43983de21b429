//! Tests how the choice of namenode changes with each event.

use super::*;

const CLUSTER: ClusterId = ClusterId([3; 16]);
const OTHER: ClusterId = ClusterId([4; 16]);

fn configured(addresses: &[&str]) -> Namenodes {
    Namenodes::new(addresses.iter().map(|text| (*text).to_owned()).collect()).unwrap()
}

/// Returns the membership view that `responder` reports for a group of members 1 to 3, at the addresses `n1:1` to
/// `n3:1`.
fn view(responder: u64, term: u64, leader: u64) -> GroupView {
    let member = |id| Member {
        id,
        address: format!("n{id}:1"),
        role: if id == leader { MemberRole::Leader } else { MemberRole::Follower } as i32,
        ..Member::default()
    };
    GroupView {
        cluster_id: CLUSTER.to_bytes(),
        group_id: vec![7; 16].into(),
        term,
        members: (1..=3).map(member).collect(),
        responder_id: responder,
        version: 1,
        ..GroupView::default()
    }
}

fn led_by_the_first() -> Namenodes {
    let mut namenodes = configured(&["n1:1"]);
    namenodes.handle_greeting("n1:1", CLUSTER, Some(view(1, 1, 1))).unwrap();
    namenodes
}

#[test]
fn a_failure_moves_on_once_however_many_calls_notice_it() {
    let mut namenodes = led_by_the_first();
    namenodes.handle_failure("n1:1");
    namenodes.handle_failure("n1:1");
    assert_eq!((namenodes.current(), namenodes.leader()), ("n2:1", None));
}

#[test]
fn a_redirect_is_followed_only_to_a_known_address() {
    let mut namenodes = led_by_the_first();
    assert!(namenodes.handle_redirect("n1:1", "n1:1"));
    assert_eq!(namenodes.current(), "n1:1");
    assert!(namenodes.handle_redirect("n1:1", "n3:1"));
    assert_eq!(namenodes.current(), "n3:1");
    assert!(!namenodes.handle_redirect("n3:1", "unknown:1"));
    assert_eq!(namenodes.current(), "n1:1");
}

#[test]
fn a_leader_of_an_older_term_is_not_confirmed() {
    let mut namenodes = led_by_the_first();
    namenodes.handle_view("n2:1", view(2, 2, 3));
    assert_eq!(namenodes.leader(), None);
    namenodes.handle_view("n3:1", view(3, 2, 3));
    namenodes.handle_view("n1:1", view(1, 1, 1));
    namenodes.handle_greeting("n1:1", CLUSTER, Some(view(1, 1, 1))).unwrap();
    assert_eq!(namenodes.leader(), Some("n3:1"));
}

#[test]
fn removed_members_are_forgotten_unless_they_are_configured() {
    let mut namenodes = led_by_the_first();
    let mut smaller = GroupView { version: 2, ..view(2, 2, 2) };
    smaller.members.retain(|member| member.id == 2);
    namenodes.handle_view("n2:1", smaller);
    namenodes.handle_view("n1:1", view(1, 2, 2));
    assert_eq!(namenodes.addresses().collect::<Vec<_>>(), ["n1:1", "n2:1"]);
}

#[test]
fn the_list_is_bounded() {
    let mut namenodes = configured(&["alias:1"]);
    let member = |id| Member { id, address: format!("m{id}:1"), ..Member::default() };
    let members = (1..100).map(member).collect();
    namenodes.handle_view("alias:1", GroupView { members, ..view(1, 1, 1) });
    assert_eq!(namenodes.addresses().len(), 1 + MEMBERS_MAX);
}

#[test]
fn a_member_is_contacted_at_the_address_that_works() {
    let mut namenodes = configured(&["alias:1"]);
    let mut published = view(1, 1, 2);
    published.members[1].external_address = "host:2".to_owned();
    namenodes.handle_view("alias:1", published);
    assert_eq!(namenodes.candidates().collect::<Vec<_>>(), ["alias:1", "n2:1", "host:2", "n3:1"]);
    namenodes.handle_redirect("alias:1", "n2:1");
    assert_eq!(namenodes.current(), "host:2");
    namenodes.handle_redirect("host:2", "n1:1");
    assert_eq!(namenodes.current(), "alias:1");
}

#[test]
fn a_second_address_of_the_leader_is_used_only_if_the_first_fails() {
    let mut namenodes = configured(&["n1:1", "alias:1"]);
    namenodes.handle_greeting("n1:1", CLUSTER, Some(view(1, 1, 1))).unwrap();
    namenodes.handle_view("alias:1", view(1, 1, 1));
    assert_eq!(namenodes.leader(), Some("n1:1"));
    namenodes.handle_failed_poll("n1:1");
    namenodes.handle_view("alias:1", view(1, 1, 1));
    assert_eq!(namenodes.leader(), Some("alias:1"));
}

#[test]
fn another_cluster_is_never_trusted() {
    let mut namenodes = led_by_the_first();
    let foreign = GroupView { cluster_id: OTHER.to_bytes(), ..view(2, 9, 2) };
    assert!(!namenodes.handle_view("n2:1", foreign));
    assert_eq!(namenodes.leader(), Some("n1:1"));

    let mut fresh = configured(&["n1:1"]);
    fresh.handle_view("n1:1", view(1, 1, 2));
    assert_eq!(fresh.handle_greeting("n2:1", OTHER, None), Err(Foreign::Cluster { ours: CLUSTER }));
}

#[test]
fn a_recovered_namenode_retires_its_group() {
    let mut namenodes = led_by_the_first();
    let lone = GroupView {
        cluster_id: CLUSTER.to_bytes(),
        members: vec![Member { role: MemberRole::Leader as i32, ..Member::default() }],
        ..GroupView::default()
    };
    assert!(!namenodes.handle_view("n2:1", lone.clone()));
    let recovered = GroupView { retired_groups: vec![view(1, 1, 1).group_id], ..lone };
    assert!(namenodes.handle_view("n2:1", recovered));
    assert!(!namenodes.handle_view("n1:1", view(1, 5, 1)));
    let greeting = namenodes.handle_greeting("n1:1", CLUSTER, Some(view(1, 5, 1)));
    assert_eq!((greeting, namenodes.leader()), (Err(Foreign::RetiredGroup), Some("n2:1")));
}

#[test]
fn a_member_without_a_leader_counts_only_while_no_leader_responds() {
    let mut namenodes = led_by_the_first();
    namenodes.handle_view("n2:1", view(2, 1, 0));
    namenodes.handle_view("n1:1", view(1, 1, 1));
    namenodes.handle_view("n2:1", view(2, 1, 0));
    assert_eq!(namenodes.leaderless(), None);
    namenodes.handle_view("n2:1", view(2, 1, 0));
    assert_eq!(namenodes.leaderless(), Some("n2:1"));
}

#[test]
fn a_group_supersedes_a_lone_namenode_of_its_cluster_or_at_its_address_unless_it_is_retired() {
    let id = |byte: u8| Bytes::from(vec![byte; 16]);
    let members = vec![Member { address: "a:1".to_owned(), ..Member::default() }];
    let group = GroupView { cluster_id: id(1), group_id: id(7), members, ..GroupView::default() };
    let lone = |cluster, retired: &[u8]| GroupView {
        cluster_id: id(cluster),
        retired_groups: retired.iter().copied().map(id).collect(),
        ..GroupView::default()
    };
    assert!(
        supersedes(&group, &lone(1, &[6]), "other:1") && supersedes(&group, &lone(2, &[]), "a:1")
    );
    assert!(
        !supersedes(&group, &lone(1, &[7]), "a:1") && !supersedes(&group, &lone(2, &[]), "b:1")
    );
    assert!(!supersedes(&lone(1, &[]), &lone(1, &[]), "a:1") && !supersedes(&group, &group, "a:1"));
}
