//! `admin decommission`: moves all replicas off datanodes so that they can be removed.

use crate::command::admin::leaving::{NodesArgs, WaitArgs, change_all};
use crate::error::{CommandError, CommandResult};
use crate::session::Session;

/// Move all replicas off datanodes before removing them.
///
/// A draining datanode still serves reads, but gets no new blocks. Each of its replicas is re-replicated and then
/// deleted. Do not stop the datanode until it is reported as decommissioned: it then has no replicas and no active
/// writes.
///
/// Repeating the command is harmless, and `admin recommission` reverses it. Requires a superuser.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  doldam admin decommission 10.0.0.11:8030
  doldam admin decommission --wait 3 && ssh host3 systemctl stop doldam-datanode
  doldam admin decommission --force 2        accept under-replicated blocks")]
pub(crate) struct DecommissionArgs {
    #[command(flatten)]
    nodes: NodesArgs,

    #[command(flatten)]
    wait: WaitArgs,

    /// Proceed even if too few datanodes remain for the replication factors in use.
    #[arg(long, short)]
    force: bool,
}

/// Runs `admin decommission`.
///
/// # Errors
/// Fails if the cluster is unreachable or standard output cannot be written.
pub(crate) async fn run(session: &mut Session, args: DecommissionArgs) -> CommandResult {
    let client = session.connect().await?;
    let (nodes, force) = (args.nodes.nodes, args.force);
    change_all(session, &client, &nodes, Some(&args.wait), |client, node| async move {
        let done = client.decommission(&node, force).await;
        done.map_err(CommandError::cluster("decommission", node))
    })
    .await
}
