//! Errors that are reported to the peer of a block stream. This is the only place where the crate's errors are
//! converted to `BlockFailure`.

use std::fmt;

use doldam_proto::convert::BadMessage;
use doldam_proto::fault::Fault;
use doldam_proto::limits::TEXT_BYTES_MAX;
use doldam_proto::node::NodeAddress;
use doldam_proto::wire;
use doldam_runtime::connection::StreamError;
use doldam_runtime::descriptors::is_exhausted;
use doldam_runtime::tasks::with_causes;

use crate::blocks::StoreError;
use crate::engine::receive::ReceiveError;
use crate::membership::Membership;

pub(crate) use wire::block_failure::Code;

/// The reason why a block request failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Failure {
    /// The error code.
    pub(crate) code: Code,
    /// The most specific code of the datanode that failed, or `Unspecified` if it gave none.
    origin: Code,
    /// A human-readable description.
    pub(crate) message: String,
    /// The node id and address of the datanode that failed, or `None` if it is this datanode.
    pub(crate) elsewhere: Option<(u32, String)>,
}

impl Failure {
    /// Creates a failure that occurred on this datanode.
    pub(crate) fn here(code: Code, message: impl Into<String>) -> Self {
        Self { code, origin: code, message: message.into(), elsewhere: None }
    }

    /// Creates a failure that is attributed to the next datanode of the pipeline.
    pub(crate) fn downstream(next: &NodeAddress, message: impl Into<String>) -> Self {
        let elsewhere = Some((next.id.0, next.address.clone()));
        Self {
            code: Code::Downstream,
            origin: Code::Unspecified,
            message: message.into(),
            elsewhere,
        }
    }

    /// The connection to the next datanode could not be opened.
    pub(crate) fn cannot_connect(next: &NodeAddress, cause: &StreamError) -> Self {
        if cause.is_out_of_descriptors() {
            Self::here(Code::Busy, with_causes(cause))
        } else {
            Self::downstream(next, with_causes(cause))
        }
    }

    /// Converts a failure reported by the next datanode, which occurred there or further downstream.
    pub(crate) fn reported_by(next: &NodeAddress, failure: wire::BlockFailure) -> Self {
        let elsewhere = match failure.node_id {
            0 => (next.id.0, next.address.clone()),
            id => (id, shortened(failure.address.clone())),
        };
        let origin = failure.origin();
        // A registered datanode that is busy has not failed: the client waits for it.
        if failure.code() == Code::Busy && failure.node_id != 0 {
            return Self {
                code: Code::Busy,
                origin,
                message: failure.message,
                elsewhere: Some(elsewhere),
            };
        }
        let message = match failure.code() {
            // The message already includes the original error code.
            Code::Downstream => failure.message,
            code => format!("{}: {}", code.as_str_name(), failure.message),
        };
        Self { code: Code::Downstream, origin, message, elsewhere: Some(elsewhere) }
    }

    /// Converts an error on the connection to the client.
    pub(crate) fn of_client(error: &StreamError) -> Self {
        let code = if error.is_protocol() { Code::BadRequest } else { Code::Unspecified };
        Self::here(code, with_causes(error))
    }

    /// Converts the failure to its wire message, naming this datanode unless another one failed.
    pub(crate) fn to_wire(&self, here: &Membership) -> wire::BlockFailure {
        let (node_id, address) = self
            .elsewhere
            .clone()
            .unwrap_or_else(|| (here.node_id().map_or(0, |id| id.0), here.address.clone()));
        let message = shortened(self.message.clone());
        wire::BlockFailure {
            code: self.code.into(),
            origin: self.origin.into(),
            message,
            node_id,
            address,
        }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}: {}", self.code.as_str_name(), self.message)?;
        match &self.elsewhere {
            Some((id, address)) => write!(formatter, " (datanode {id}, {address})"),
            None => Ok(()),
        }
    }
}

impl From<StoreError> for Failure {
    fn from(error: StoreError) -> Self {
        let code = match &error {
            StoreError::NotFound { .. } | StoreError::TooShort { .. } => Code::NotFound,
            StoreError::OtherGeneration { .. } | StoreError::Left { .. } => Code::StaleGeneration,
            StoreError::OtherBytes { .. } => Code::Checksum,
            StoreError::Exists { .. } => Code::Exists,
            StoreError::BeingWritten { .. } => Code::Busy,
            StoreError::Disk { source, .. } if is_exhausted(source) => Code::Busy,
            StoreError::Quarantined { .. } | StoreError::Damaged { .. } => Code::Corrupt,
            StoreError::NoInodes { .. } => Code::NoSpace,
            StoreError::NoSpace { .. } | StoreError::Disk { .. } if error.is_full() => {
                Code::NoSpace
            }
            StoreError::Inaccessible { .. }
            | StoreError::NoDirectory
            | StoreError::DirectoryFailed { .. }
            | StoreError::NoSpace { .. }
            | StoreError::Disk { .. } => Code::Disk,
        };
        let origin = match error {
            StoreError::Inaccessible { .. } => Code::Inaccessible,
            StoreError::NoDirectory | StoreError::DirectoryFailed { .. } => Code::DirectoryFailed,
            _ => code,
        };
        Self { origin, ..Self::here(code, with_causes(&error)) }
    }
}

impl From<StoreError> for Fault {
    fn from(error: StoreError) -> Self {
        let Failure { origin, message, .. } = error.into();
        Self { code: origin, text: message }
    }
}

impl From<ReceiveError> for Failure {
    fn from(error: ReceiveError) -> Self {
        let code = if error.is_checksum() { Code::Checksum } else { Code::BadRequest };
        Self::here(code, error.to_string())
    }
}

impl From<BadMessage> for Failure {
    fn from(error: BadMessage) -> Self {
        Self::here(Code::BadRequest, error.to_string())
    }
}

fn shortened(mut text: String) -> String {
    if text.len() > TEXT_BYTES_MAX {
        let end = (0..=TEXT_BYTES_MAX).rev().find(|end| text.is_char_boundary(*end)).unwrap_or(0);
        text.truncate(end);
    }
    text
}

#[cfg(test)]
mod tests {
    use doldam_proto::id::{NodeId, NodeUuid};
    use doldam_proto::node::NodeState;

    use super::*;
    use crate::engine::replica::ReplicaKey;

    fn next() -> NodeAddress {
        let (address, rack) = ("b:2".to_owned(), "/r".to_owned());
        NodeAddress { id: NodeId(2), address, rack, state: NodeState::Live }
    }

    #[test]
    fn a_failure_further_down_keeps_the_name_of_the_node_that_failed() {
        let at_three = wire::BlockFailure {
            code: Code::NoSpace as i32,
            origin: Code::NoSpace as i32,
            message: "full".to_owned(),
            node_id: 3,
            address: "c:3".to_owned(),
        };
        let at_two = Failure::reported_by(&next(), at_three);
        assert_eq!((at_two.code, at_two.origin), (Code::Downstream, Code::NoSpace));
        assert_eq!(at_two.message, "CODE_NO_SPACE: full");
        let here = Membership::new(NodeUuid([0; 16]), "a:1".to_owned());
        let at_one = Failure::reported_by(&next(), at_two.to_wire(&here));
        assert_eq!(at_one, at_two);
    }

    #[test]
    fn a_failure_here_names_this_node() {
        let here = Membership::new(NodeUuid([0; 16]), "a:1".to_owned());
        here.register(NodeId(1));
        let failure = Failure::from(StoreError::NotFound { key: ReplicaKey::new(5, 1) });
        let wire = failure.to_wire(&here);
        assert_eq!((wire.code(), wire.node_id, wire.address.as_str()), (Code::NotFound, 1, "a:1"));
    }

    #[test]
    fn a_full_disk_and_an_io_error_have_different_codes() {
        let failed = |errno| {
            let cause = std::io::Error::from_raw_os_error(errno);
            Failure::from(StoreError::disk("/d", "writing")(cause)).code
        };
        assert_eq!(failed(28), Code::NoSpace);
        assert_eq!(failed(5), Code::Disk);
    }

    #[test]
    fn a_long_message_is_truncated_at_a_character_boundary() {
        let long = "é".repeat(TEXT_BYTES_MAX);
        let cut = shortened(long);
        assert!(cut.len() <= TEXT_BYTES_MAX && cut.chars().all(|c| c == 'é'));
    }
}
