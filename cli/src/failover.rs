//! Restarts the streaming calls that the client library cannot resume after a failover: backups, and `fsck` with older
//! namenodes.

use std::time::Duration;

use doldam_client::{Client, DatanodeReport, ErrorKind, NodeState};

use crate::error::CommandError;
use crate::session::Session;

/// The maximum number of restarts per command.
const RESTARTS_MAX: u32 = 3;
/// How long the datanodes may take to register with a new leader.
const REGISTERED_WITHIN: Duration = Duration::from_secs(3);
/// How often the datanodes are polled while waiting for them to register.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The failover handling of one command. With a lone namenode it neither restarts nor waits.
pub(crate) struct Failovers {
    is_group: bool,
    restarts: u32,
}

impl Failovers {
    /// Checks whether `client` is connected to a group of namenodes, which can fail over.
    pub(crate) async fn detect(client: &Client) -> Self {
        let is_group = client.members().await.is_ok_and(|group| group.group_id.is_some());
        Self { is_group, restarts: 0 }
    }

    /// Whether to restart a stream that failed with `error`. Counts the restart.
    pub(crate) fn should_restart(&mut self, error: &CommandError) -> bool {
        // A stopping leader may also end its stream early without an error. The received data then fails verification,
        // which is reported as a `Server` error.
        let is_interrupted = match error {
            CommandError::Cluster { source, .. } => source.kind() == ErrorKind::Unavailable,
            other => matches!(other, CommandError::Server { .. }),
        };
        let is_allowed = is_interrupted && self.is_group && self.restarts < RESTARTS_MAX;
        self.restarts += u32::from(is_allowed);
        is_allowed
    }

    /// Waits briefly for the datanodes to register with a new leader. The leader does not count a datanode's replicas
    /// until that datanode has registered.
    pub(crate) async fn wait_for_datanodes(&self, session: &Session, client: &Client) {
        let deadline = session.now() + REGISTERED_WITHIN;
        let is_expected = |datanode: &DatanodeReport| {
            datanode.node.state == NodeState::Suspect
                && Duration::from_millis(datanode.silent_ms) < REGISTERED_WITHIN
        };
        while self.is_group && session.now() < deadline {
            // After an error, the caller's next call fails and reports the cause.
            let report = client.report().await;
            if !report.is_ok_and(|report| report.datanodes.iter().any(is_expected)) {
                return;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use doldam_client::FsError;

    use super::*;

    #[test]
    fn only_an_interrupted_stream_of_a_group_is_restarted_and_not_indefinitely() {
        let error = |refusal: FsError| CommandError::cluster("check", "/")(refusal.into());
        let deposed = error(FsError::NotLeader { leader: String::new() });
        assert!(!Failovers { is_group: false, restarts: 0 }.should_restart(&deposed));
        let mut failovers = Failovers { is_group: true, restarts: 0 };
        assert!(!failovers.should_restart(&error(FsError::NotFound { path: "/a".into() })));
        let restarts = (0..10).filter(|_| failovers.should_restart(&deposed)).count();
        assert_eq!(restarts, RESTARTS_MAX as usize);
    }
}
