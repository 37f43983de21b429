//! Invariant: no namenode completes a `Register` call in an older term once a newer leader has committed an entry.
//!
//! A datanode obeys the namenode with which it registered last, so such a registration would let a deposed leader
//! delete replicas. To check this, a probe poses as an empty datanode and tries to register with every namenode that
//! claims to be the leader. Network partitions never affect the probe.

use std::sync::Arc;
use std::time::Duration;

use doldam_proto::limits::PROTOCOL_VERSION;
use doldam_proto::wire::RegisterRequest;
use doldam_proto::wire::datanode_service_client::DatanodeServiceClient;
use doldam_runtime::grpc;
use futures::future::try_join_all;
use tokio::time::{sleep, timeout};

use crate::simulation::Violation;
use crate::simulation::process::Incarnation;
use crate::simulation::settings::{NAMENODES_MAX, namenode_address};
use crate::simulation::trace::Fault;
use crate::simulation::world::World;

/// The name under which a violation of this invariant is reported.
pub const PROMISE: &str = "a deposed leader registers no datanode";
const MACHINE: &str = "reg";
/// The address under which the probe registers as a datanode.
pub const ADDRESS: &str = "reg:8030";
/// How often the probe looks for a deposed leader.
const INTERVAL: Duration = Duration::from_millis(100);
/// How often the probe registers with the current leader, so that it stays known and connected.
const REFRESH: Duration = Duration::from_secs(2);
const TIMEOUT: Duration = Duration::from_secs(1);

/// Probes every member of a group until the faults end.
///
/// # Errors
/// Fails if a deposed leader accepts the probe's registration.
pub async fn probe(world: &World) -> Result<(), Violation> {
    if world.settings.group.is_some() {
        try_join_all((0..NAMENODES_MAX).map(|number| probe_one(world, number))).await?;
    }
    Ok(())
}

async fn probe_one(world: &World, number: usize) -> Result<(), Violation> {
    let net = Arc::new(world.network.net_of(&Incarnation::new(MACHINE, 1)));
    let address = namenode_address(number);
    let mut client = DatanodeServiceClient::new(grpc::channel(net, &address, TIMEOUT).unwrap());
    let mut refresh_at = Duration::ZERO;
    while world.is_injecting_faults.get() {
        sleep(INTERVAL).await;
        let committed = world.group.observed.borrow().committed().term;
        let is_deposed = world.group.last_term_served(number) < committed;
        if !(is_deposed || world.now() >= refresh_at) || !world.claims_to_lead(number) {
            continue;
        }
        refresh_at = world.now() + REFRESH;
        if is_deposed {
            world.trace.met(Fault::StaleRegister);
        }
        let registered = matches!(timeout(TIMEOUT, client.register(request())).await, Ok(Ok(_)));
        // Read the term again, because the namenode may have been re-elected during the call.
        let served = world.group.last_term_served(number);
        if registered && served < committed {
            let what = format!("{address} did in term {served}, after a commit in {committed}");
            return Err(Violation::new(PROMISE, what));
        }
    }
    Ok(())
}

fn request() -> RegisterRequest {
    RegisterRequest {
        protocol_version: PROTOCOL_VERSION,
        node_uuid: vec![0xfe; 16].into(),
        address: ADDRESS.to_owned(),
        rack: "/r0".to_owned(),
        incarnation: 1,
        ..RegisterRequest::default()
    }
}
