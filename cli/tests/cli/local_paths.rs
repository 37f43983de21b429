//! Tests local paths that no shell has expanded, and Hadoop's site files.

use crate::support::{Cluster, Home, Server, finish};

#[test]
fn a_setting_means_the_home_directory_unless_its_literal_directory_exists() {
    let home = Home::of_servers("dir = '~/nn'");
    home.run(&["namenode", "--format"]).ok();
    assert!(home.path("nn").exists() && !home.path("~").exists());
    std::fs::create_dir(home.path("~")).unwrap();
    std::fs::rename(home.path("nn"), home.path("~/nn")).unwrap();
    home.run(&["namenode", "--format"])
        .expect(2)
        .says(&["already formatted", "only in this working directory"]);

    home.run(&["namenode", "--format", "--dir", "$DATA/nn"]).expect(2).says(&["DATA is not set"]);
    let namenode = Server::start(&home, &["namenode", "--listen", "127.0.0.1:0"]);
    home.write("dn.toml", "[datanode]\ndirs = '[DISK]file://${user.home}/one, $HOME/two'");
    Server::start(
        &home,
        &[
            "datanode",
            "--config=~/dn.toml",
            "--listen=127.0.0.1:0",
            "--namenode",
            &namenode.address,
        ],
    )
    .stop();
    assert!(home.path("one/VERSION").exists() && home.path("two/VERSION").exists());
    home.run(&["sync", "--namenode", &namenode.address, "--delete", ":/", "$HOME/one"])
        .expect(2)
        .says(&["not expanded"]);
}

#[test]
fn dfs_applies_the_site_files_or_says_why_not() {
    let cluster = Cluster::with_datanodes(1);
    let property = |name: &str, value: &str| format!("<property name='{name}' value='{value}'/>");
    let touch = |umask: &str, options: &[&str], path: &str| {
        let site = property("fs.default.name", &format!("hdfs://{}", cluster.address))
            + &property("fs.permissions.umask-mode", umask);
        cluster
            .home()
            .write("conf/core-site.xml", format!("<configuration>{site}</configuration>"));
        finish(
            cluster
                .home()
                .command()
                .env("HADOOP_CONF_DIR", "conf")
                .arg("dfs")
                .args(options)
                .args(["-touchz", path]),
            b"",
        )
    };
    touch("u=rwx,g=rx,o=", &[], "/a").ok();
    touch("077", &["-Dfs.permissions.umask-mode=002"], "/b").ok();
    touch("077", &["--umask=022"], "/c").ok().says(&["overrides fs.permissions.umask-mode"]);
    touch("${unknown}", &[], "/d").expect(255).says(&["HADOOP_CONF_DIR"]);
    assert_eq!(cluster.line("stat -c %a /*").ok().text(), "640\n664\n644\n");
}
