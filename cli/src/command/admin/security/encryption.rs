//! `admin security require-encryption`, and the same step in a new cluster.

use doldam_client::security::{Encryption, SecurityAction};
use doldam_client::{Client, ClientError, DiskEncryption, DiskState};

use super::{FOLLOW_TIMEOUT, POLL_INTERVAL, changed, explain, fetch};
use crate::error::{CommandError, CommandResult};
use crate::session::Session;

pub(super) async fn require(session: &mut Session, client: &Client) -> CommandResult {
    let required = client.change_security(SecurityAction::RequireEncryption).await;
    required.map_err(explain("require", "encryption"))?;
    changed(
        session,
        "encryption",
        format!("encryption is {}", describe(fetch(client).await?.encryption)),
    )
}

/// Runs [`require_if_complete`] once the first datanode has reported its data directories.
pub(crate) async fn require_in_new_cluster(session: &Session) -> Result<(), CommandError> {
    let (client, deadline) = (session.connect().await?, session.now() + FOLLOW_TIMEOUT);
    let failed = || explain("require", "encryption");
    while client.cluster_status().await.map_err(failed())?.disks.is_empty() {
        if session.now() >= deadline {
            let what = "the datanode has not reported its data directories".to_owned();
            return Err(CommandError::Unmet {
                what,
                next_step: "read its log, and repeat this command".to_owned(),
            });
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    require_if_complete(&client).await.map_err(failed())
}

/// Requires encryption if every datanode has reported its data directories, and none is plain.
pub(crate) async fn require_if_complete(client: &Client) -> Result<(), ClientError> {
    let status = client.cluster_status().await?;
    let has_reported = |id| status.disks.iter().any(|disk| disk.node == id);
    let mut used = status
        .disks
        .iter()
        .filter(|it| !matches!(it.state, DiskState::Drained | DiskState::Removed));
    if status.report.datanodes.iter().all(|it| has_reported(it.node.id))
        && used.all(|disk| disk.encryption == DiskEncryption::Encrypted)
    {
        client.change_security(SecurityAction::RequireEncryption).await?;
    }
    Ok(())
}

pub(super) fn describe(encryption: Encryption) -> &'static str {
    match encryption {
        Encryption::Complete => "required, and all data directories are encrypted",
        Encryption::Required => {
            "required for new replicas; drain or replace the directories that are not encrypted"
        }
        _ => "optional",
    }
}
