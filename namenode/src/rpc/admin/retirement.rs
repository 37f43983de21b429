//! Removes datanodes that will not return from the cluster.

use doldam_proto::FsError;
use doldam_proto::id::NodeId;
use doldam_proto::wire::security_command::Change as SecurityChange;
use doldam_proto::wire::{self, SetNodeModeCommand, command::Change};
use tracing::info;

use super::node_mode::NodeAdmin;
use super::node_mode::{find, has_name};
use crate::engine::cluster::{Cluster, Node};
use crate::engine::namespace::view;
use crate::engine::records::security;
use crate::rpc::check_text;

/// How a forgotten datanode loses its key. Either way, it needs a valid join token to return to a secured cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::rpc) enum KeyRemoval {
    /// Only an operator's token readmits it.
    Revoke,
    /// A watched token also readmits it, so that its set can grow again.
    Delete,
}

impl NodeAdmin {
    /// Removes an offline datanode from the cluster until it registers again.
    pub(in crate::rpc) async fn forget_node(
        &self,
        request: wire::ForgetNodeRequest,
        removal: KeyRemoval,
    ) -> Result<wire::ForgetNodeResponse, FsError> {
        check_text("node", &request.node)?;
        let _deciding = self.deciding.lock().await;
        let (node, is_forgotten) = find_to_forget(&self.cluster_state.cluster(), &request.node)?;
        let id = node.identity.id;
        let address = node.to_address();
        // This lock keeps the datanode from registering, so it stays offline after the check below.
        let _claim = self.admission.claims.lock(node.identity.uuid, &node.identity.address)?;
        let refuse = |why| FsError::NotAllowed { path: address.to_string(), why, cause: None };
        check_offline(&self.cluster_state.cluster(), id).map_err(refuse)?;
        if !request.force && !is_forgotten {
            self.check_restore_is_confirmed(&address.to_string())?;
        }
        let open = self.reports.open_blocks_on(id, false).await?.count;
        let read = self.driver.read(|tables| Ok(view::replica_sum(tables, id)?.count));
        let replicas = open + read.await?;
        if replicas > 0 && !request.force && !is_forgotten {
            return Err(refuse(format!(
                "replicas on it are not yet re-replicated ({replicas} left); wait for repair (see `doldam admin \
                 repair`), start the datanode again, or use --force if it will not return"
            )));
        }
        let mut command = SetNodeModeCommand { node_id: id.0, forget: true, ..Default::default() };
        // The key goes first, so that an interrupted call leaves the datanode listed.
        for key_id in self.driver.read(|tables| Ok(security::keys_of_datanode(tables, id)?)).await?
        {
            match removal {
                KeyRemoval::Revoke => {
                    let revoke = SecurityChange::RevokeServer(key_id);
                    self.role.security.commit(&self.driver, None, revoke).await?;
                }
                KeyRemoval::Delete => command.deletes_key = true,
            }
        }
        self.driver.propose(None, Change::SetNodeMode(command)).await?;
        self.cluster_state.forget(id);
        info!(node = %id, replicas, "an administrator removed a datanode from the cluster");
        let node = self.cluster_state.cluster().address(id).map(Into::into);
        Ok(wire::ForgetNodeResponse { node, replicas })
    }
}

/// Like [`find`], but also finds a datanode that was already removed (forgotten), so that removing it is idempotent.
/// The returned flag is true for such a datanode.
fn find_to_forget(cluster: &Cluster, text: &str) -> Result<(Node, bool), FsError> {
    match find(cluster, text) {
        Ok(node) => Ok((node.clone(), false)),
        Err(unknown) => {
            let is_named = |node: &&Node| text.parse() == Ok(node.identity.id.0);
            // If current datanodes have this name or address, `find` failed because it is ambiguous. It must then not
            // match a removed datanode either.
            let is_meant = |node: &Node| node.identity.address == text || has_name(node, text);
            let is_listed = cluster.nodes().any(is_meant);
            let is_there = |node: &&Node| !is_listed && is_meant(node);
            let found = cluster.forgotten().filter(|node| is_named(node) || is_there(node)).last();
            found.map(|node| (node.clone(), true)).ok_or(unknown)
        }
    }
}

/// Fails with an explanation if the datanode is still connected.
fn check_offline(cluster: &Cluster, id: NodeId) -> Result<(), String> {
    if !cluster.node(id).is_some_and(|node| node.is_connected() || node.has_stream()) {
        return Ok(());
    }
    Err(match cluster.nodes().find(|node| node.replaced_by() == Some(id)) {
        Some(former) => format!(
            "it is running; to forget the datanode that it replaced, run `doldam admin forget {}`",
            former.identity.id
        ),
        None => "it is still connected; decommission it and stop it first".to_owned(),
    })
}
