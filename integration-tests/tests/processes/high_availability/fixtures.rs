//! Tests that a single namenode's data from a release can grow into a group, and that a released group's data
//! directories still open. See `docs/development/compatibility-testing.md`.

use std::fs;

use doldam_integration_tests::cluster::fixture::Fixture;
use doldam_integration_tests::cluster::network::Network;
use doldam_integration_tests::cluster::{Cluster, sandbox};

use super::{ALL, Files, hand_over, recover};
use crate::compatibility::data::{Expectations, verify};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow; `.ci/full long` runs it"]
async fn the_first_release_grows_to_three_members_and_loses_its_original_namenode() {
    let (fixture, directory) = (Fixture::new("c489dad", "killed"), tempfile::tempdir().unwrap());
    let mut cluster = Cluster::start_as(fixture.unpack(directory.path())).await;
    cluster.add_namenode();
    cluster.add_namenode();
    cluster.wait_for_group(&ALL).await;
    cluster.namenode.kill();
    fs::remove_dir_all(&cluster.namenodes[0].dir).unwrap();

    cluster.wait_for_leader(&[1, 2]).await;
    cluster.wait_until_live(3).await;
    let expectations = Expectations::of(&fixture);
    verify(&cluster, &expectations.before_writes).await;
    verify(&cluster, &expectations.always).await;
    let (client, mut files) = (cluster.client().await, Files::default());
    files.add(&client, "new", 1).await;
    files.verify(&client).await;
}

/// A member cannot change its address, so the group fixtures were written inside the virtual [`Network`], and must be
/// opened there.
#[test]
fn groups_of_all_releases_open_and_each_member_has_every_file() {
    sandbox::run(sandbox::NETWORK, || async {
        let mut network = Network::with_namenodes(ALL.len(), 3);
        for fixture in Fixture::sample("group") {
            let directory = tempfile::tempdir().unwrap();
            println!("opening {}", fixture.archive.display());
            let layout = fixture.unpack(directory.path()).network(network).namenodes(ALL.len());
            let mut cluster = Cluster::start_as(layout).await;
            let mut files = Files::default();
            files.add(&cluster.client().await, "new", 1).await;
            for member in ALL {
                hand_over(&cluster, member).await;
                verify(&cluster, &Expectations::of(&fixture).always).await;
                files.verify(&cluster.client().await).await;
                // A member that misread its directory could hide that by copying the group's state, so check that it
                // did not.
                for counter in ["rebuilds_total", "snapshots_installed_total"] {
                    super::wait_for_metric(&cluster, member, counter, |count| count == 0).await;
                }
            }
            network = cluster.network.take().unwrap();
        }
    });
}

/// A recovered namenode contacts the addresses of its former members, so this test also needs its own network.
#[test]
fn members_of_all_releases_can_be_recovered() {
    sandbox::run(sandbox::NETWORK, || async {
        let mut network = Network::with_namenodes(ALL.len(), 3);
        for fixture in Fixture::sample("group") {
            // Recover both a member that was converted from a single namenode and one that joined by installing a
            // snapshot.
            for name in ["namenode", "namenode-1"] {
                println!("recovering {name} of {}", fixture.archive.display());
                let directory = tempfile::tempdir().unwrap();
                let (layout, dir) = (fixture.unpack(directory.path()), directory.path().join(name));
                let (code, printed) = recover(&dir);
                assert_eq!(code, Some(0), "{printed}");
                let mut cluster =
                    Cluster::start_as(layout.namenode_dir(dir).network(network)).await;
                verify(&cluster, &Expectations::of(&fixture).always).await;
                network = cluster.network.take().unwrap();
            }
        }
    });
}
