//! `sync --delete` from a source without files.

use std::fs;

use crate::support::{Cluster, tree};

#[test]
fn a_source_without_files_deletes_nothing_unless_that_is_allowed() {
    let cluster = Cluster::with_datanodes(1);
    let home = cluster.home();
    home.write("full/a/photo", "x");
    fs::create_dir(home.path("empty")).unwrap();
    fs::create_dir_all(home.path("skeleton/a/b")).unwrap();
    home.write("new-disk/lost+found/#12", "x");
    home.write("excluded/.DS_Store", "x");
    cluster.line("put full empty skeleton new-disk excluded /").ok();
    let before = tree(&home.path("full"));
    for source in ["empty", "skeleton", "new-disk", "excluded"] {
        let hdfs = format!("hdfs://{}/{source} :/full", cluster.address);
        for ends in [format!("{source} :/full"), format!(":/{source} full"), hdfs] {
            let refused =
                cluster.line(&format!("sync --delete --exclude .DS_Store {ends}")).expect(2);
            refused.says(&[source, "has no files", "a/photo", "--allow-empty-source"]);
        }
    }
    cluster.line("sync --delete --dry-run empty :/full").expect(2);
    assert_eq!(cluster.line("ls -R /full").ok().text(), "/full/a/\n/full/a/photo\n");
    assert_eq!(tree(&home.path("full")), before);

    cluster.line("sync --delete --allow-empty-source empty :/full").ok();
    cluster.line("sync --delete --allow-empty-source :/empty full").ok();
    assert_eq!(cluster.line("ls /full").ok().text(), "");
    assert_eq!(tree(&home.path("full")), []);
}

#[test]
fn a_source_without_files_is_accepted_if_no_file_would_be_deleted() {
    let cluster = Cluster::with_datanodes(1);
    fs::create_dir_all(cluster.home().path("skeleton/a")).unwrap();
    for _ in 0..2 {
        cluster.line("sync --delete skeleton :/target").ok();
    }
    cluster.store("/target/kept", "x");
    cluster.line("sync --delete --exclude kept skeleton :/target").ok();
    cluster.line("sync skeleton :/target").ok();
    assert_eq!(cluster.line("ls /target").ok().text(), "a/\nkept\n");
}
