//! `/jmx`: the beans that tools read from an HDFS namenode to find the active one, and to check its health.
//!
//! Like `/metrics`, it needs no credentials. So a secured cluster omits the lists of datanodes.

use std::sync::Arc;

use axum::Json;
use axum::extract::{RawQuery, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use doldam_proto::wire::{DatanodeReport, NodeMode, NodeState, ReportResponse};
use doldam_runtime::http::Router;
use percent_encoding::percent_decode_str;
use serde_json::{Map, Value, json};

use crate::rpc::Gate;

pub(crate) fn add_to(routes: Router, gate: &Arc<Gate>) -> Router {
    Router {
        paths: routes.paths.route("/jmx", get(respond).with_state(Arc::clone(gate))),
        ..routes
    }
}

async fn respond(State(gate): State<Arc<Gate>>, RawQuery(query): RawQuery) -> Response {
    let parameter = |name: &str| {
        let mut pairs = query.as_deref()?.split('&').filter_map(|pair| pair.split_once('='));
        Some(
            percent_decode_str(pairs.find(|(key, _)| *key == name)?.1)
                .decode_utf8_lossy()
                .into_owned(),
        )
    };
    let single = parameter("get");
    let (pattern, attribute) = match single.as_deref().map(|text| text.split_once("::")) {
        Some(Some((bean, attribute))) => (bean.to_owned(), Some(attribute)),
        Some(None) => {
            return (StatusCode::BAD_REQUEST, "expected get=BEAN::ATTRIBUTE\n").into_response();
        }
        None => (parameter("qry").unwrap_or_else(|| "*:*".to_owned()), None),
    };
    // A leader that has lost its quorum must not call itself active.
    let report = match gate.serving() {
        Some(serving) => serving.reports.confirmed_report().await.ok(),
        None => None,
    };
    let mut found = Vec::new();
    for (bean, mut values) in beans(&gate, report.as_ref()) {
        if matches(&pattern, bean) {
            values.retain(|name, _| attribute.is_none_or(|wanted| wanted == name));
            if values.is_empty() {
                return (StatusCode::NOT_FOUND, "no such attribute\n").into_response();
            }
            values.insert("name".to_owned(), format!("Hadoop:service=NameNode,name={bean}").into());
            found.push(values);
        }
    }
    Json(json!({"beans": found})).into_response()
}

/// Whether a JMX object name `pattern`, such as `Hadoop:service=NameNode,name=FS*`, matches the namenode's `bean`.
fn matches(pattern: &str, bean: &str) -> bool {
    let Some((domain, properties)) = pattern.split_once(':') else { return false };
    let (mut given, mut is_partial) = (0, false);
    for property in properties.split(',') {
        match property.split_once('=') {
            Some(("service", value)) if glob(value, "NameNode") => given += 1,
            Some(("name", value)) if glob(value, bean) => given += 1,
            None if property == "*" => is_partial = true,
            _ => return false,
        }
    }
    glob(domain, "Hadoop") && (is_partial || given == 2)
}

fn glob(pattern: &str, text: &str) -> bool {
    let mut parts = pattern.split('*');
    let Some(mut rest) = text.strip_prefix(parts.next().unwrap_or_default()) else { return false };
    let Some(last) = parts.next_back() else { return rest.is_empty() };
    for part in parts {
        let Some((_, after)) = rest.split_once(part) else { return false };
        rest = after;
    }
    rest.ends_with(last)
}

/// Returns the attributes of each bean. Without the leader's `report`, they have no figures.
fn beans(gate: &Gate, report: Option<&ReportResponse>) -> Vec<(&'static str, Map<String, Value>)> {
    let state = if report.is_some() { "active" } else { "standby" };
    let is_secured = gate.role.security.is_secured();
    let version = env!("CARGO_PKG_VERSION");
    let status = json!({
        "HostAndPort": gate.role.own_address(),
        "NNRole": "NameNode",
        "SecurityEnabled": is_secured,
        "State": state,
    });
    let mut parts = vec![
        ("NameNodeStatus", vec![status]),
        ("FSNamesystem", vec![json!({"tag.Context": "dfs", "tag.HAState": state})]),
        ("NameNodeInfo", vec![json!({"SoftwareVersion": version, "Version": version})]),
    ];
    if let Some(report) = report {
        let state = json!({"FSState": if report.safe_mode { "safeMode" } else { "Operational" }});
        parts[1].1.push(counts(report));
        parts[2].1.push(info(report, !is_secured));
        parts.push(("FSNamesystemState", vec![state, counts(report)]));
    }
    let merged = |objects: Vec<Value>| {
        objects.iter().filter_map(Value::as_object).flat_map(Clone::clone).collect()
    };
    parts.into_iter().map(|(bean, objects)| (bean, merged(objects))).collect()
}

fn state_of(node: &DatanodeReport) -> NodeState {
    node.node.as_ref().map_or(NodeState::Dead, doldam_proto::wire::NodeAddress::state)
}

fn is_live(node: &DatanodeReport) -> bool {
    state_of(node) != NodeState::Dead
}

fn is_decommissioning(node: &DatanodeReport) -> bool {
    node.mode() == NodeMode::Draining && !node.safe_to_stop
}

fn non_dfs_used(capacity: u64, used: u64, available: u64) -> u64 {
    capacity.saturating_sub(used.saturating_add(available))
}

fn counts(report: &ReportResponse) -> Value {
    let count = |is: &dyn Fn(&DatanodeReport) -> bool| {
        report.datanodes.iter().filter(|node| is(node)).count()
    };
    let is_decommissioned =
        |node: &DatanodeReport| node.mode() == NodeMode::Draining && node.safe_to_stop;
    let stale = count(&|node| state_of(node) == NodeState::Suspect);
    json!({
        "BlocksTotal": report.blocks,
        "CapacityRemaining": report.available,
        "CapacityTotal": report.capacity,
        "CapacityUsed": report.used,
        "CapacityUsedNonDFS": non_dfs_used(report.capacity, report.used, report.available),
        "CorruptBlocks": report.corrupt,
        "FilesTotal": report.files + report.directories,
        "LowRedundancyBlocks": report.under_replicated,
        "MissingBlocks": report.missing,
        "NumDeadDataNodes": count(&|node| !is_live(node)),
        "NumDecomDeadDataNodes": count(&|node| is_decommissioned(node) && !is_live(node)),
        "NumDecomLiveDataNodes": count(&|node| is_decommissioned(node) && is_live(node)),
        "NumDecommissioningDataNodes": count(&is_decommissioning),
        "NumLiveDataNodes": count(&is_live),
        "NumStaleDataNodes": stale,
        "PendingReconstructionBlocks": report.repairs_running,
        "PendingReplicationBlocks": report.repairs_running,
        "StaleDataNodes": stale,
        "TotalLoad": report.datanodes.iter().map(|node| u64::from(node.active_streams)).sum::<u64>(),
        "UnderReplicatedBlocks": report.under_replicated,
        "VolumeFailuresTotal": report.datanodes.iter().map(|node| node.failed_volumes.len()).sum::<usize>(),
    })
}

fn info(report: &ReportResponse, with_nodes: bool) -> Value {
    let percent = |bytes: u64| bytes as f64 * 100.0 / report.capacity.max(1) as f64;
    let cluster =
        doldam_proto::id::ClusterId::from_slice(&report.cluster_id).map(|id| id.to_string());
    let mut info = json!({
        "BlockPoolId": cluster.as_ref().map(|id| format!("BP-{id}")),
        "BlockPoolUsedSpace": report.used,
        "ClusterId": cluster,
        "Free": report.available,
        "NonDfsUsedSpace": non_dfs_used(report.capacity, report.used, report.available),
        "NumberOfMissingBlocks": report.missing,
        "PercentRemaining": percent(report.available),
        "PercentUsed": percent(report.used),
        "Safemode": if report.safe_mode { "Safe mode is ON. It was turned on manually." } else { "" },
        "Total": report.capacity,
        "TotalBlocks": report.blocks,
        "Used": report.used,
    });
    let lists = [
        ("LiveNodes", is_live as fn(&DatanodeReport) -> bool),
        ("DeadNodes", |node| !is_live(node)),
        ("DecomNodes", is_decommissioning),
    ];
    for (name, is_listed) in lists.into_iter().filter(|_| with_nodes) {
        let nodes: Map<String, Value> =
            report.datanodes.iter().filter(|it| is_listed(it)).map(datanode).collect();
        // As in HDFS, the value is a string that contains JSON.
        info[name] = Value::Object(nodes).to_string().into();
    }
    info
}

fn datanode(node: &DatanodeReport) -> (String, Value) {
    let address = node.node.clone().unwrap_or_default();
    let state = match (node.mode(), node.safe_to_stop) {
        (NodeMode::Unspecified, _) => "In Service",
        (NodeMode::Draining, false) => "Decommission In Progress",
        (NodeMode::Draining, true) => "Decommissioned",
        (NodeMode::Maintenance, false) => "Entering Maintenance",
        (NodeMode::Maintenance, true) => "In Maintenance",
    };
    let values = json!({
        "adminState": state,
        "capacity": node.capacity,
        "lastContact": node.silent_ms / 1000,
        "location": address.rack,
        "nonDfsUsedSpace": non_dfs_used(node.capacity, node.used, node.available),
        "numBlocks": node.replicas,
        "remaining": node.available,
        "used": node.used,
        "usedSpace": node.used,
        "version": node.version,
        "volfails": node.failed_volumes.len(),
        "xferaddr": address.address,
    });
    // Named datanodes can share their last address, and a replaced one its name.
    let key = if node.name.is_empty() {
        address.address
    } else {
        format!("{}:{}", node.name, address.node_id)
    };
    (key, values)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn object_names_match_as_in_jmx() {
        for pattern in [
            "*:*",
            "Hadoop:*",
            "Hadoop:name=FSNamesystem,service=NameNode",
            "Hadoop:service=*,name=FS*sys*",
        ] {
            assert!(matches(pattern, "FSNamesystem"), "{pattern}");
        }
        for pattern in
            ["java.lang:*", "Hadoop:name=FSNamesystem", "Hadoop:service=NameNode,name=FS", "Hadoop"]
        {
            assert!(!matches(pattern, "FSNamesystem"), "{pattern}");
        }
    }
}
