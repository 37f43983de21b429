//! Tests ACLs and names outside ASCII on a secured cluster, across a failover.

use doldam_client::{AclChange, AclEntry, ErrorKind};
use doldam_integration_tests::cluster::Cluster;
use doldam_integration_tests::cluster::layout::Layout;

use super::add_user;

#[tokio::test(flavor = "multi_thread")]
async fn acls_and_safe_mode_hold_after_a_failover() {
    let mut cluster = Cluster::start_as(Layout::new(3).namenodes(3).secure()).await;
    let (ann, minji) = (add_user(&cluster, "ann").await.1, add_user(&cluster, "민지").await.1);
    cluster.doldam_ok(&["admin", "group", "add", "domain users", "민지"]);
    let modify = |text| AclChange::Modify(AclEntry::parse_list(text, true).unwrap());
    ann.change_acl("/ann", &modify("g:domain users:rx,d:g:domain users:rx")).await.unwrap();
    ann.write("/ann/shared", b"shared").await.unwrap();
    ann.write("/ann/private", b"private").await.unwrap();
    ann.change_acl("/ann/private", &modify("u:민지:---")).await.unwrap();
    assert_eq!(ann.set_safe_mode(true).await.unwrap_err().kind(), ErrorKind::Denied);
    cluster.client().await.set_safe_mode(true).await.unwrap();

    let leader = cluster.wait_for_leader(&[0, 1, 2]).await;
    cluster.server(leader).kill();
    assert_eq!(minji.read("/ann/shared").await.unwrap(), b"shared"[..]);
    assert_eq!(minji.read("/ann/private").await.unwrap_err().kind(), ErrorKind::Denied);
    assert!(minji.stat("/ann/shared").await.unwrap().digest.is_some());
    assert!(minji.stat("/ann/private").await.unwrap().digest.is_none());
    assert!(ann.mkdir("/ann/new", false).await.unwrap_err().to_string().contains("safe mode"));
}
