//! Writes and reads the fixture of a mirror: two clusters, with one finished pass and one that failed halfway.

use doldam_integration_tests::cluster::content::bytes;
use doldam_integration_tests::cluster::fixture::Fixture;
use doldam_integration_tests::cluster::layout::Layout;

use super::{Site, expect, mirror, sites};

const TABLE_BYTES: usize = 3000;
const LATE_BYTES: usize = 2 << 20;

#[tokio::test(flavor = "multi_thread")]
async fn the_mirrors_of_all_fixtures_resume_and_roll_back() {
    for fixtures in
        Fixture::sample("mirror-source").into_iter().zip(Fixture::sample("mirror-target"))
    {
        for rolls_back in [false, true] {
            let directories = [(); 2].map(|()| tempfile::tempdir().unwrap());
            let source = Box::pin(Site::start(fixtures.0.unpack(directories[0].path()))).await;
            let target = Box::pin(Site::start(fixtures.1.unpack(directories[1].path()))).await;
            assert_eq!(target.snapshots("unfinished-mirror-").await.len(), 1);
            if rolls_back {
                let mut roll_back = mirror(&["--roll-back"]);
                expect(
                    roll_back.args(target.arguments("target", "/d")),
                    0,
                    "undoing an unfinished pass",
                );
                let finished = &source.snapshots("mirror-").await[0];
                assert_eq!(target.tree("/d").await, source.tree(finished).await);
            }
            target.run(&["quota set /d --space 1GiB"]);
            let pass = source.catch_up(&target, &[]).await;
            assert_eq!(pass["bytes"], LATE_BYTES, "only the new file needs a copy");
            let table = target.client.read("/d/renamed/t").await.unwrap();
            assert!(table == bytes(TABLE_BYTES as u64, TABLE_BYTES));
        }
    }
}

/// Writes `fixtures/$FIXTURE/mirror-source.tar.gz` and `mirror-target.tar.gz`.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "writes to the source tree"]
async fn write_the_mirror_fixtures() {
    let Ok(release) = std::env::var("FIXTURE") else { return };
    let fixtures = ["mirror-source", "mirror-target"].map(|name| Fixture::new(&release, name));
    assert!(
        !fixtures.iter().any(|fixture| fixture.archive.exists()),
        "a fixture must never change"
    );
    let (source, target) = sites(|| Layout::new(1)).await;
    source.write("/d/tables/t", TABLE_BYTES).await;
    source.write("/d/deleted", 10).await;
    source.run(&[
        "ln -s tables/t /d/link",
        "chown -R ann:staff /d",
        "setfacl -m user:eve:r-x /d/tables",
    ]);
    source.catch_up(&target, &[]).await;

    source.run(&["mv /d/tables /d/renamed", "rm /d/deleted"]);
    source
        .client
        .create("/d/late")
        .block_bytes(256 << 10)
        .write(vec![7; LATE_BYTES])
        .await
        .unwrap();
    target.run(&["quota set /d --space 1MiB"]);
    expect(&mut source.mirror_to(&target, &["--parallel=1"]), 2, "raise the quota on the target");
    for (mut site, fixture) in [source, target].into_iter().zip(fixtures) {
        site.cluster.namenode.kill();
        site.cluster.datanodes[0].server.kill();
        fixture.pack(site.cluster.folder());
    }
}
