//! The gRPC service that lists, watches and manages the members of a namenode group.

use std::sync::Arc;
use std::time::Duration;

use doldam_proto::FsError;
use doldam_proto::wire::member_service_server::MemberService;
use doldam_proto::wire::{
    GroupView, HandoverRequest, HandoverResponse, Member, MembersRequest, RemoveMemberRequest,
    RemoveMemberResponse,
};
use doldam_runtime::address::namenode_address;
use doldam_runtime::grpc::Peer;
use futures::StreamExt;
use futures::stream::{self, BoxStream};
use tokio::time::timeout;
use tonic::{Request, Response, Status};

use crate::engine::membership::{is_removal_of, refusal, voters};
use crate::engine::succession::Witness;
use crate::member::MembershipChange;
use crate::metrics::Method;
use crate::rpc::check_text;
use crate::rpc::entry::gate::Gate;
use crate::rpc::entry::guard::Server;
use crate::rpc::service::service;

/// The maximum time between two membership views sent on a `Watch` stream.
const WATCH_INTERVAL: Duration = Duration::from_millis(900);
/// The same on a group's leader. Datanodes report a leader that has sent nothing for a second.
const LEADER_WATCH_INTERVAL: Duration = Duration::from_millis(450);

pub(in crate::rpc) struct MemberApi(pub(in crate::rpc) Arc<Gate>);

impl MemberApi {
    /// Records what the caller says about the group. On a secured cluster, only servers may speak as datanodes.
    fn listen_to(&self, request: &Request<MembersRequest>) {
        let gate = &self.0;
        let MembersRequest { history, unreached, datanode } = request.get_ref();
        if *datanode == 0 {
            if let Some(Peer(peer)) = request.extensions().get()
                && let Some((_, leader)) =
                    gate.role.other_leader().filter(|(_, leader)| unreached.contains(leader))
            {
                gate.role.reach.note_client(peer, leader);
            }
        } else if !gate.role.security.is_secured() || request.extensions().get::<Server>().is_some()
        {
            match history {
                _ if gate.member().is_some() => gate.role.reach.note_datanode(*datanode, unreached),
                Some(history) => gate.role.sightings.note(history, Witness::Watching),
                None => {}
            }
        }
    }

    /// Returns the member with this address or external address.
    fn find(&self, field: &str, address: &str) -> Result<Member, FsError> {
        check_text(field, address)?;
        let address = namenode_address(address);
        let members = self.0.role.view().members;
        let internal = members.iter().find(|member| member.address == address);
        let external = || {
            members.iter().find(|member| !address.is_empty() && member.external_address == address)
        };
        internal.or_else(external).cloned().ok_or_else(|| {
            let known: Vec<&str> = members.iter().map(|member| member.address.as_str()).collect();
            let why = format!("{address:?} is not a member; the members are {}", known.join(", "));
            FsError::InvalidArgument { field: field.to_owned(), why }
        })
    }

    fn member(&self, why: &str) -> Result<Arc<crate::member::Member>, FsError> {
        self.0.member().ok_or_else(|| {
            refusal(&self.0.role.own_address(), format!("it is the only namenode, {why}"))
        })
    }

    async fn hand_over(&self, to: &str) -> Result<HandoverResponse, FsError> {
        let to = (!to.is_empty()).then(|| self.find("address", to)).transpose()?;
        self.member("so no follower can take over")?.hand_over(to.map(|member| member.id)).await
    }

    async fn remove(&self, request: &RemoveMemberRequest) -> Result<RemoveMemberResponse, FsError> {
        let Member { id, address, .. } = self.find("address", &request.address)?;
        if !is_removal_of(request.member_id, id) {
            let why = format!(
                "the member at {address} was already removed, and a new one has joined there"
            );
            return Err(FsError::InvalidArgument { field: "address".to_owned(), why });
        }
        let remaining =
            self.member("so no quorum would remain")?.change(MembershipChange::Remove(id)).await?;
        Ok(RemoveMemberResponse { address, voters: voters(&remaining).count() as u32 })
    }
}

type WatchStream = BoxStream<'static, Result<GroupView, Status>>;

service!(
    impl MemberService for MemberApi {
        type WatchStream = WatchStream;

        async fn members(
            &self,
            request: Request<MembersRequest>,
        ) -> Result<Response<GroupView>, Status> {
            self.listen_to(&request);
            Ok(Response::new(self.0.role.view()))
        }

        async fn watch(
            &self,
            request: Request<MembersRequest>,
        ) -> Result<Response<WatchStream>, Status> {
            self.listen_to(&request);
            let views = stream::unfold((Arc::clone(&self.0), None), |(gate, seen)| async move {
                let waited = match seen {
                    Some(seen) => {
                        let leads =
                            gate.role.membership_version() != 0 && gate.role.other_leader().is_none();
                        let interval = if leads { LEADER_WATCH_INTERVAL } else { WATCH_INTERVAL };
                        let changed = timeout(interval, gate.role.changed_since(seen));
                        gate.role.stopping.run_until_cancelled(changed).await.is_some()
                    }
                    None => true,
                };
                // Send a changed membership view even during shutdown, because a stopping leader's last view names the
                // next leader.
                let changes = Some(gate.role.changes());
                (waited || changes != seen).then(|| (Ok(gate.role.view()), (gate, changes)))
            });
            Ok(Response::new(views.boxed()))
        }

        async fn handover(
            &self,
            request: Request<HandoverRequest>,
        ) -> Result<Response<HandoverResponse>, Status> {
            let serving = self.0.leader().await?;
            serving.callers.check_superuser(&request, "hand the leadership over").await?;
            // Confirm the leadership before the handover, because this namenode is no longer the leader afterwards.
            serving.responder.answer(Method::Handover, async { Ok(()) }).await?;
            match self.hand_over(&request.get_ref().to).await {
                Err(FsError::NotLeader { .. }) => Err(self.0.role.redirect().await.into()),
                result => Ok(Response::new(result?)),
            }
        }

        async fn remove_member(
            &self,
            request: Request<RemoveMemberRequest>,
        ) -> Result<Response<RemoveMemberResponse>, Status> {
            let serving = self.0.leader().await?;
            let remove = async {
                serving.callers.check_superuser(&request, "remove members").await?;
                self.remove(request.get_ref()).await
            };
            serving.responder.answer(Method::RemoveMember, remove).await
        }
    }
);
