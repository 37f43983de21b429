//! Tests the namenode link against a high availability group of fake namenodes.

use doldam_proto::wire::member_service_server::{MemberService, MemberServiceServer};
use doldam_proto::wire::{GroupView, MembersRequest};

use super::*;
use crate::engine::namenode_choice::tests::{GROUP, lone, view_of};

struct Views(watch::Receiver<GroupView>);

#[tonic::async_trait]
impl MemberService for Views {
    type WatchStream = Pin<Box<dyn Stream<Item = Result<GroupView, Status>> + Send>>;

    async fn watch(
        &self,
        _: Request<MembersRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let mut views = self.0.clone();
        views.mark_changed();
        Ok(Response::new(Box::pin(futures::stream::unfold(views, |mut views| async {
            views.changed().await.ok()?;
            let view = views.borrow_and_update().clone();
            Some((Ok(view), views))
        }))))
    }

    async fn members(&self, _: Request<MembersRequest>) -> Result<Response<GroupView>, Status> {
        Ok(Response::new(self.0.borrow().clone()))
    }

    async fn handover(
        &self,
        _: Request<wire::HandoverRequest>,
    ) -> Result<Response<wire::HandoverResponse>, Status> {
        Err(Status::unimplemented("not for datanodes"))
    }

    async fn remove_member(
        &self,
        _: Request<wire::RemoveMemberRequest>,
    ) -> Result<Response<wire::RemoveMemberResponse>, Status> {
        Err(Status::unimplemented("not for datanodes"))
    }
}

/// Starts a fake namenode that accepts registrations in `epoch`. The test sets the membership view that it sends.
async fn member(epoch: u64) -> (FakeNamenode, watch::Sender<GroupView>) {
    let (show, views) = watch::channel(GroupView::default());
    let routes = Routes::new(MemberServiceServer::new(Views(views)));
    (FakeNamenode::start_beside(routes, show.subscribe(), vec![Ok(welcome(epoch)); 10]).await, show)
}

fn view(addresses: &[&str], responder: u64, term: u64, leader: u64) -> GroupView {
    GroupView { cluster_id: CLUSTER.to_bytes(), ..view_of(addresses, responder, term, leader) }
}

#[tokio::test]
async fn a_live_session_is_left_for_a_learned_leader_which_gets_the_last_reports() {
    let ((mut old, old_view), (mut new, new_view)) = (member(101).await, member(102).await);
    let addresses = [old.address.clone(), new.address.clone()];
    let addresses = [&addresses[0][..], &addresses[1][..]];
    old_view.send_replace(view(&addresses, 1, 1, 1));
    let _datanode = start_in(dir_with(2), &[&old]).await;
    let mut stale = old.next_conversation().await;
    let drop_order = Kind::Drop(wire::DropOrder { block_id: 2, generation: 1, only_bad: false });
    stale.order(101, vec![(1, drop_order)]).await;
    stale.until(|message| message.events.first().cloned()).await;

    new_view.send_replace(view(&addresses, 2, 2, 2));
    let mut stream = new.next_conversation().await;
    let repeated = stream.until(|it| it.events.first().map(|event| (it.epoch, event.block_id)));
    assert_eq!(repeated.await, (102, 2));
    soon(async { while let Ok(Some(_)) = stale.heard.message().await {} }).await;
}

#[tokio::test]
async fn a_redirect_is_followed_to_an_address_that_is_not_configured_unless_it_is_invalid() {
    let mut leader = FakeNamenode::start(vec![]).await;
    let redirect = |leader: &str| Err(FsError::NotLeader { leader: leader.to_owned() }.into());
    let answers = vec![redirect("not an address"), redirect(&leader.address)];
    let follower = FakeNamenode::start(answers).await;
    let datanode = start(&follower).await;
    leader.next_conversation().await.next().await;
    assert_eq!(datanode.handle.failure(), None);
}

#[tokio::test]
async fn a_new_datanode_joins_the_group_and_not_the_empty_namenode_listed_first() {
    let ((empty, empty_view), (mut leader, leader_view)) = (member(1).await, member(101).await);
    empty_view.send_replace(lone(ClusterId([99; 16]), &[]));
    leader_view.send_replace(view(&[&leader.address, &empty.address], 1, 1, 1));
    let _datanode = start_in(tempfile::tempdir().unwrap(), &[&empty, &leader]).await;
    leader.next_conversation().await.next().await;
    assert!(empty.registered.is_empty());
}

#[tokio::test]
async fn a_retired_leader_is_left_and_its_group_is_named_in_registrations() {
    let ((mut old, old_view), (mut recovered, new_view)) = (member(101).await, member(9).await);
    old_view.send_replace(view(&[&old.address, &recovered.address], 1, 1, 1));
    let _datanode = start(&old).await;
    let mut stale = old.next_conversation().await;
    stale.next().await;
    new_view.send_replace(lone(CLUSTER, &[GROUP]));
    assert_eq!(recovered.next_registration().await.retired_groups, [GROUP.to_vec()]);
    soon(async { while let Ok(Some(_)) = stale.heard.message().await {} }).await;
}

#[tokio::test]
async fn a_namenode_with_an_older_history_gets_no_session_even_if_it_accepts_the_datanode() {
    let (mut namenode, shown) = member(101).await;
    let address = namenode.address.clone();
    shown.send_replace(view(&[&address], 1, 1, 1));
    let datanode = start(&namenode).await;
    let session = namenode.next_conversation().await;
    let file = datanode.dir.path().join("GROUP");
    soon(async {
        while !file.exists() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    })
    .await;
    shown.send_replace(lone(CLUSTER, &[]));
    drop(session);
    // A third registration shows that the datanode has abandoned the second.
    namenode.next_registration().await;
    namenode.next_registration().await;
    assert_eq!(namenode.next_registration().await.history.unwrap().group_id, GROUP.to_vec());
    assert!(namenode.conversations.is_empty());
}

#[test]
fn a_namenode_that_sends_no_history_must_be_upgraded() {
    let checked = check_history(None, &GroupHistory::default());
    assert!(matches!(checked, Err(End::Refused(why)) if why.ends_with("upgrade it")));
}

#[tokio::test]
async fn a_namenode_that_is_not_the_leader_is_skipped() {
    let not_leader = FsError::NotLeader { leader: String::new() };
    let mut follower = FakeNamenode::start(vec![Err(not_leader.into())]).await;
    let mut leader = FakeNamenode::start(vec![]).await;
    let datanode = start_in(tempfile::tempdir().unwrap(), &[&follower, &leader]).await;
    follower.next_registration().await;
    leader.next_conversation().await.next().await;
    drop(datanode);
}
