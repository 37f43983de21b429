//! Scales sets of datanodes that are named `SET-0`, `SET-1` and so on.

use doldam_proto::node::NodeAddress;
use doldam_proto::wire;
use serde::Serialize;

use super::DatanodeReport;
use crate::client::Client;
use crate::error::ClientError;

/// The wanted number of datanodes in each set.
#[derive(Debug, Clone, Default)]
#[must_use]
pub struct DatanodeCounts(wire::ScaleNodesRequest);

impl DatanodeCounts {
    /// Keeps the first `count` of the datanodes named `NAME-0`, `NAME-1` and so on. The others leave.
    pub fn set(mut self, name: &str, count: u32) -> Self {
        self.0.sets.push(wire::NodeSet { name: name.to_owned(), count });
        self
    }

    /// Also removes the sets that start with `prefix` and have no count. An empty prefix removes none.
    pub fn prefix(mut self, prefix: &str) -> Self {
        prefix.clone_into(&mut self.0.prefix);
        self
    }
}

/// The result of scaling sets of datanodes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct ScaleReport {
    /// Number of known datanodes within the counts.
    pub staying: u32,
    /// The datanodes beyond the counts that are not forgotten yet.
    pub leaving: Vec<DatanodeReport>,
    /// The datanodes that were returned to service.
    pub recommissioned: Vec<NodeAddress>,
    /// The datanodes that were forgotten.
    pub forgotten: Vec<NodeAddress>,
}

impl Client {
    /// Starts decommissioning the datanodes beyond `counts`, and recommissions those within them that an earlier call
    /// decommissioned. The call is idempotent: repeat it if the future was dropped.
    ///
    /// # Errors
    /// Fails if the caller is not a superuser, or if the prefix, or else one of the sets, matches no datanode. Without
    /// `force`, it also fails and changes nothing if the remaining live datanodes cannot hold the data.
    pub async fn scale_datanodes(
        &self,
        counts: &DatanodeCounts,
        force: bool,
    ) -> Result<ScaleReport, ClientError> {
        let request = wire::ScaleNodesRequest { force, ..counts.0.clone() };
        report(self.metadata().scale_nodes(request).await?)
    }

    /// Forgets the datanodes that are beyond `counts` or were replaced, if they are offline and have no replicas. The
    /// call is idempotent: repeat it until [`ScaleReport::leaving`] is empty.
    ///
    /// # Errors
    /// Fails if no namenode responds or the caller is not a superuser.
    pub async fn forget_surplus_datanodes(
        &self,
        counts: &DatanodeCounts,
    ) -> Result<ScaleReport, ClientError> {
        let request = wire::ScaleNodesRequest { forget: true, ..counts.0.clone() };
        report(self.metadata().scale_nodes(request).await?)
    }
}

fn report(response: wire::ScaleNodesResponse) -> Result<ScaleReport, ClientError> {
    let nodes = |nodes: Vec<wire::NodeAddress>| {
        nodes.into_iter().map(NodeAddress::try_from).collect::<Result<Vec<_>, _>>()
    };
    Ok(ScaleReport {
        staying: response.staying,
        leaving: response.leaving.into_iter().map(TryInto::try_into).collect::<Result<_, _>>()?,
        recommissioned: nodes(response.recommissioned)?,
        forgotten: nodes(response.forgotten)?,
    })
}
