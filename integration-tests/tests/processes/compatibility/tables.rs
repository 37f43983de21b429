//! Checks that the metadata store keeps the table names of the releases. A renamed table would open as an empty one.

use std::collections::BTreeSet;

use doldam_integration_tests::cluster::Cluster;
use redb::{ReadableDatabase, TableHandle};

const RELEASED_TABLES: &str = "block_owners blocks bookkeeping children debts fingerprints garbage history history_of \
    inodes kept leases meta node_uuids nodes pending replicas requests snapshots stripes totals xattrs";

#[tokio::test(flavor = "multi_thread")]
async fn released_tables_are_written_under_their_names() {
    let mut cluster = Cluster::start(1).await;
    let client = cluster.client().await;
    // A metadata table is created only by its first change, so these steps change every table.
    client.mkdir("/d", false).await.unwrap();
    for path in ["/d/file", "/garbage"] {
        client.write(path, "under-replicated").await.unwrap();
    }
    cluster.doldam_ok(&["setfattr", "-n", "user.name", "/d/file"]);
    cluster.doldam_ok(&["ec", "set", "--ignore-topology", "rs-2-2", "/d"]);
    cluster.doldam_ok(&["snapshot", "create", "/d", "snapshot"]);
    cluster.doldam_ok(&["rm", "--skip-trash", "/d/file", "/garbage"]);
    let _open = client.create("/pending").open().await.unwrap();
    assert!(cluster.namenode.stop());

    let store = redb::Database::open(cluster.folder().join("namenode/store/tables.redb")).unwrap();
    let transaction = store.begin_read().unwrap();
    let tables: BTreeSet<String> =
        transaction.list_tables().unwrap().map(|table| table.name().to_owned()).collect();
    for name in RELEASED_TABLES.split(' ') {
        assert!(tables.contains(name), "the store has no table `{name}`: {tables:?}");
    }
}
