//! Collects what the cluster's reports claim about its data.

use std::collections::{BTreeMap, BTreeSet};

use doldam_client::{Client, ClientError, ClusterStatus, FsckFile, RepairReport};
use futures::TryStreamExt;
use prometheus_client::encoding::text::encode;

use crate::invariant::survival::listing;
use crate::simulation::world::World;

/// The reports of one moment.
#[derive(Debug)]
pub struct Claims {
    /// `admin report`.
    pub(super) status: ClusterStatus,
    /// `admin repair`.
    pub(super) repair: RepairReport,
    /// What `fsck` says of each file, by path.
    pub(super) files: BTreeMap<String, FsckFile>,
    /// The paths that `fsck` lists if it is asked only for problems.
    pub(super) findings: BTreeSet<String>,
    /// The leader's `/metrics`.
    metrics: String,
    /// The numbers in the leader's `/health`.
    health: BTreeMap<String, u64>,
}

impl Claims {
    /// Requests all reports.
    ///
    /// # Errors
    /// Fails if a request fails.
    pub async fn collect(world: &World, client: &Client) -> Result<Self, ClientError> {
        let mut claims = Self {
            status: client.cluster_status().await?,
            repair: client.repair(0, 0).await?,
            files: BTreeMap::new(),
            findings: BTreeSet::new(),
            metrics: String::new(),
            health: BTreeMap::new(),
        };
        if let Some(leader) = world.namenode(world.group.last_leader()) {
            let pages = leader.pages();
            let _ = encode(&mut claims.metrics, &pages.registry); // Writing to a string cannot fail.
            let details = (pages.health)().details.into_iter();
            claims.health = details.filter_map(|(key, it)| Some((key, it.as_u64()?))).collect();
        }
        for root in listing::roots(client).await? {
            let all: Vec<_> = client.fsck_with_placement(&root, false).try_collect().await?;
            claims.files.extend(all.into_iter().map(|it| (it.path.clone(), it)));
            let found: Vec<_> = client.fsck_with_placement(&root, true).try_collect().await?;
            claims.findings.extend(found.into_iter().map(|it| it.path));
        }
        Ok(claims)
    }

    /// Returns the value of a gauge, or 0 if it is absent.
    pub(super) fn metric(&self, name: &str) -> u64 {
        let value = |line: &str| {
            line.strip_prefix("doldam_namenode_")?.strip_prefix(name)?.trim_start().parse().ok()
        };
        self.metrics.lines().find_map(value).unwrap_or(0)
    }

    /// Returns a number of `/health`, or 0 if it is absent.
    pub(super) fn health(&self, key: &str) -> u64 {
        self.health.get(key).copied().unwrap_or(0)
    }
}
