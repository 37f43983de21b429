//! `admin roll-pods`: replaces outdated pods one at a time across several stateful sets, which Kubernetes would update
//! concurrently. Each step follows from the current state of the pods, so an interrupted run can be repeated.

use std::time::Duration;
use std::{fmt, io};

use http::Method;
use serde::Serialize;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::args::parse_duration;
use crate::error::{CommandError, CommandResult};
use crate::exit_code::ExitCode;
use crate::kubernetes::{Api, ApiArgs, parse_name};
use crate::session::Session;

const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// How long a pod must stay unready before it is replaced out of turn. A busy server may miss a few probes.
const UNREADY_TIMEOUT: Duration = Duration::from_secs(30);

/// Replace outdated Kubernetes pods one at a time, and wait until all are ready.
///
/// The Helm chart runs this as a hook. A ready pod is evicted only after all pods have been ready for their
/// `minReadySeconds`. An outdated pod that stays unready for 30 seconds is evicted first. A set does not wait for later
/// sets with another label `app.kubernetes.io/component`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  doldam admin roll-pods doldam-namenode doldam-datanode-a doldam-datanode-b")]
pub(crate) struct RollPodsArgs {
    /// Stateful sets with the update strategy `OnDelete`, in the order of their update.
    #[arg(required = true, value_name = "SET", value_parser = parse_name)]
    sets: Vec<String>,

    /// Fail if the pods are not all replaced and ready after this long.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, default_value = "1d")]
    wait_max: Duration,

    #[command(flatten)]
    api: ApiArgs,
}

/// A pod that was evicted.
#[derive(Debug, Serialize)]
struct EvictedRecord {
    /// The name of the pod.
    pod: String,
}

impl fmt::Display for EvictedRecord {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "evicted {}", self.pod)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Pod {
    name: String,
    /// `None` if the pod is absent or terminating.
    uid: Option<String>,
    is_ready: bool,
    is_updated: bool,
}

#[derive(Debug)]
struct StatefulSet {
    name: String,
    /// The kind of server, from a label.
    component: Value,
    /// Whether the controller has seen the latest template. Until then, outdated pods look updated.
    is_observed: bool,
    /// Whether all pods have been ready for `minReadySeconds`.
    is_available: bool,
    pods: Vec<Pod>,
}

impl StatefulSet {
    /// Interprets the API's objects. `pods` is indexed by ordinal, and has `null` for an absent pod.
    fn parse(name: &str, set: &Value, pods: &[Value]) -> Self {
        let status = &set["status"];
        let count = |field: &str| status[field].as_u64().unwrap_or(0) as usize;
        let mut parsed = Vec::new();
        for (ordinal, pod) in pods.iter().enumerate() {
            let metadata = &pod["metadata"];
            let uid = metadata["uid"].as_str().filter(|_| metadata["deletionTimestamp"].is_null());
            let mut conditions = pod["status"]["conditions"].as_array().into_iter().flatten();
            let passes = conditions.any(|it| it["type"] == "Ready" && it["status"] == "True");
            let revision = &metadata["labels"]["controller-revision-hash"];
            parsed.push(Pod {
                name: format!("{name}-{ordinal}"),
                uid: uid.map(str::to_owned),
                is_ready: passes && uid.is_some(),
                is_updated: *revision == status["updateRevision"],
            });
        }
        // A status from before the last eviction has a smaller count.
        let updated = parsed.iter().filter(|pod| pod.is_updated).count();
        Self {
            name: name.to_owned(),
            component: set["metadata"]["labels"]["app.kubernetes.io/component"].clone(),
            is_observed: status["observedGeneration"] == set["metadata"]["generation"],
            is_available: count("updatedReplicas") == updated
                && count("replicas") == pods.len()
                && count("availableReplicas") == pods.len(),
            pods: parsed,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum RollStep {
    Evict(Pod),
    /// Holds the reason.
    Wait(String),
    Done,
}

fn next_step(sets: &[StatefulSet]) -> RollStep {
    if let Some(set) = sets.iter().find(|set| !set.is_observed) {
        return RollStep::Wait(format!("Kubernetes has not processed {} yet", set.name));
    }
    let pods = || sets.iter().flat_map(|set| set.pods.iter().rev());
    // The new template may be what this pod needs to start.
    if let Some(pod) = pods().find(|pod| pod.uid.is_some() && !pod.is_ready && !pod.is_updated) {
        return RollStep::Evict(pod.clone());
    }
    // New datanodes may need updated namenodes to start, so those must not wait for them.
    let next = sets.iter().find(|set| set.pods.iter().any(|pod| !pod.is_updated));
    let last = next.and_then(|next| sets.iter().rposition(|set| set.component == next.component));
    let sets = last.map_or(sets, |last| &sets[..=last]);
    let pods = || sets.iter().flat_map(|set| set.pods.iter().rev());
    if let Some(pod) = pods().find(|pod| !pod.is_ready) {
        return RollStep::Wait(format!("{} is not ready", pod.name));
    }
    let Some(pod) = pods().find(|pod| !pod.is_updated) else { return RollStep::Done };
    match sets.iter().find(|set| !set.is_available) {
        Some(set) => RollStep::Wait(format!("a pod of {} is new or stopping", set.name)),
        None => RollStep::Evict(pod.clone()),
    }
}

/// Runs `admin roll-pods`.
///
/// # Errors
/// Fails if a set does not exist, Kubernetes denies access, or `--wait-max` expires.
pub(crate) async fn run(session: &mut Session, args: RollPodsArgs) -> CommandResult {
    let api = Api::new(session, args.api)?;
    let started = Instant::now();
    let mut previous = RollStep::Done;
    let mut since = started;
    let mut reported = String::new();
    loop {
        let step = match observe(&api, &args.sets).await {
            Ok(sets) => next_step(&sets),
            Err(error) => RollStep::Wait(reason_to_retry(&error)?),
        };
        if step != previous {
            previous.clone_from(&step);
            since = Instant::now();
        }
        let reason = match step {
            RollStep::Done => return Ok(ExitCode::Done),
            RollStep::Wait(reason) => reason,
            RollStep::Evict(pod) if !pod.is_ready && since.elapsed() < UNREADY_TIMEOUT => {
                format!("{} is outdated and not ready", pod.name)
            }
            RollStep::Evict(pod) => match evict(&api, &pod).await {
                Ok(()) => {
                    session.output.record(&EvictedRecord { pod: pod.name.clone() })?;
                    session.output.flush()?;
                    format!("{} is not ready", pod.name)
                }
                Err(error) if error.kind() == io::ErrorKind::NotFound => error.to_string(),
                Err(error) => reason_to_retry(&error)?,
            },
        };
        if started.elapsed() >= args.wait_max {
            return Err(CommandError::Unmet {
                what: format!("the rollout did not finish within --wait-max: {reason}"),
                next_step: "check the pods' events and logs, and repeat the upgrade".to_owned(),
            });
        }
        if reason != reported {
            session.messages.note(&format!("waiting: {reason}"));
            reported = reason;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Describes a temporary `error`, such as an exhausted disruption budget, and fails on a permanent one.
fn reason_to_retry(error: &io::Error) -> Result<String, CommandError> {
    if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::PermissionDenied) {
        return Err(CommandError::Unmet {
            what: format!("cannot replace the pods: {error}"),
            next_step: "check the names of the sets, and the service account's Role".to_owned(),
        });
    }
    Ok(error.to_string())
}

async fn observe(api: &Api, names: &[String]) -> io::Result<Vec<StatefulSet>> {
    let namespace = api.namespace();
    let mut sets = Vec::new();
    for name in names {
        let path = format!("/apis/apps/v1/namespaces/{namespace}/statefulsets/{name}");
        let set = api.call(Method::GET, &path, None).await?;
        let Some(replicas) = set["spec"]["replicas"].as_u64() else {
            return Err(io::Error::other(format!("{path}: the response has no replica count")));
        };
        let mut pods = Vec::new();
        // A listing would need access to all pods of the namespace.
        for ordinal in 0..replicas {
            let path = format!("/api/v1/namespaces/{namespace}/pods/{name}-{ordinal}");
            pods.push(api.find(&path).await?.unwrap_or_default());
        }
        sets.push(StatefulSet::parse(name, &set, &pods));
    }
    Ok(sets)
}

/// Unlike a deletion, an eviction respects the disruption budget that it shares with `kubectl drain`.
async fn evict(api: &Api, pod: &Pod) -> io::Result<()> {
    let path = format!("/api/v1/namespaces/{}/pods/{}/eviction", api.namespace(), pod.name);
    let eviction = json!({
        "apiVersion": "policy/v1",
        "kind": "Eviction",
        "metadata": { "name": pod.name },
        "deleteOptions": { "preconditions": { "uid": pod.uid } },
    });
    api.call(Method::POST, &path, Some(&eviction)).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds a set with one letter for each pod: `O` is old and `N` is new, in lowercase if unready. `T` is old and
    /// terminating, and `-` is absent. The status says that all are available, apart from the `changes`.
    fn set(name: &str, letters: &str, changes: &[(&str, u64)]) -> StatefulSet {
        let pod = |letter: char| {
            let revision = if "Nn".contains(letter) { "new" } else { "old" };
            let ready = if letter.is_uppercase() { "True" } else { "False" };
            let deleted = (letter == 'T').then_some("2027-01-01T00:00:00Z");
            let pod = json!({
                "metadata": {
                    "uid": "1",
                    "deletionTimestamp": deleted,
                    "labels": { "controller-revision-hash": revision },
                },
                "status": { "conditions": [
                    { "type": "PodScheduled", "status": "True" },
                    { "type": "Ready", "status": ready },
                ] },
            });
            if letter == '-' { Value::Null } else { pod }
        };
        let pods: Vec<Value> = letters.chars().map(pod).collect();
        let updated = letters.matches(['N', 'n']).count();
        let mut object = json!({
            "metadata": { "generation": 2 },
            "status": {
                "observedGeneration": 2,
                "updateRevision": "new",
                "replicas": pods.len(),
                "availableReplicas": pods.len(),
                "updatedReplicas": updated,
            },
        });
        for &(field, value) in changes {
            object["status"][field] = Value::from(value);
        }
        StatefulSet::parse(name, &object, &pods)
    }

    fn step(first: &str, changes: &[(&str, u64)], second: &str) -> String {
        match next_step(&[set("a", first, changes), set("b", second, &[])]) {
            RollStep::Evict(pod) => pod.name,
            RollStep::Wait(_) => "wait".to_owned(),
            RollStep::Done => "done".to_owned(),
        }
    }

    #[test]
    fn sets_are_replaced_in_order() {
        assert_eq!(step("OO", &[], "O"), "a-1");
        assert_eq!(step("ON", &[], "O"), "a-0");
        assert_eq!(step("NN", &[], "O"), "b-0");
        assert_eq!(step("", &[], "O"), "b-0");
        assert_eq!(step("NN", &[], "N"), "done");
    }

    #[test]
    fn an_unavailable_pod_in_any_set_pauses_the_rollout() {
        for unavailable in ["T", "-", "n"] {
            assert_eq!(step(unavailable, &[], "OO"), "wait");
            assert_eq!(step("OO", &[], unavailable), "wait");
            assert_eq!(step("NN", &[], unavailable), "wait");
        }
        assert_eq!(step("NN", &[("availableReplicas", 1)], "O"), "wait");
    }

    #[test]
    fn a_set_waits_for_earlier_components_but_not_for_later_ones() {
        let step = |first, second| {
            let first = StatefulSet { component: json!("namenode"), ..set("a", first, &[]) };
            next_step(&[first, set("b", second, &[])])
        };
        assert!(matches!(step("ON", "On"), RollStep::Evict(pod) if pod.name == "a-0"));
        assert_eq!(step("NN", "On"), RollStep::Wait("b-1 is not ready".to_owned()));
        assert_eq!(step("Nn", "OO"), RollStep::Wait("a-1 is not ready".to_owned()));
    }

    #[test]
    fn a_stale_status_neither_allows_an_eviction_nor_ends_the_rollout() {
        assert_eq!(step("ON", &[("updatedReplicas", 0)], "O"), "wait");
        assert_eq!(step("ON", &[("replicas", 3)], "O"), "wait");
        assert_eq!(step("NN", &[("observedGeneration", 1)], "N"), "wait");
    }

    #[test]
    fn outdated_pods_that_cannot_start_are_replaced_first() {
        assert_eq!(step("OO", &[], "oO"), "b-0");
        assert_eq!(step("oon", &[], "O"), "a-1");
    }
}
