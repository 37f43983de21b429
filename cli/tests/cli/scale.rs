//! Tests of named datanodes and `admin scale`.

use crate::support::{Home, Server, noise, until};

#[test]
fn named_datanodes_are_scaled_down_forgotten_and_return_to_service() {
    let home = Home::of_servers("heartbeat = '100ms'");
    let namenode = Server::start(&home, &["namenode", "--dir", "nn", "--listen", "127.0.0.1:0"]);
    let address = namenode.address.as_str();
    let start = |name: &str| {
        let line = format!(
            "datanode --dir {name} --name {name} --host m1 --listen 127.0.0.1:0 --namenode {address}"
        );
        Server::start(&home, &line.split(' ').collect::<Vec<_>>())
    };
    let run =
        |line: &str| home.run(&line.split(' ').chain(["--namenode", address]).collect::<Vec<_>>());
    let _staying = ["dn-a-0", "dn-a-1", "dn-a-2"].map(start);
    let surplus = start("dn-b-0");
    home.wait_until_live(address, 4);

    home.write("f", noise(1, 512 << 10));
    run("put -p --block-size 128KiB f /cold/f").ok();
    run("ec set rs-2-2 /cold --after 0 --ignore-topology --wait --wait-max 90s").ok();

    run("admin scale --prefix nd- nd-a=3").expect(2).says(&["no set of datanodes starts with"]);
    run("admin scale --prefix dn- dn-a=2").expect(2).says(&["nothing was changed"]);
    run("admin scale --prefix dn- dn-a=3").expect(2).says(&["stripes that require 4 datanodes"]);
    run("put --replication 4 f /hot").ok();
    let _added = start("dn-a-3");
    home.wait_until_live(address, 5);
    let drained = run("admin scale --prefix dn- --wait --wait-max 90s dn-a=4").ok();
    assert!(drained.text().contains("(dn-b-0): decommissioned"), "{}", drained.text());
    run("admin scale --prefix dn- --forget dn-a=4").expect(3).says(&["may still be running"]);
    surplus.stop();
    for _ in 0..2 {
        run("admin scale --prefix dn- --forget --wait --wait-max 1m dn-a=4").ok();
    }
    assert!(!run("admin report").ok().text().contains("dn-b-0"));
    until(|| (run("fsck /").code == Some(0)).then_some(()));

    let _retained = start("dn-b-0");
    home.wait_until_live(address, 5);
    for line in ["df", "admin disk ls", "top --once --every 100ms"] {
        assert!(run(line).ok().text().contains("dn-b-0"), "{line}");
    }
    let report = run("admin report").ok();
    assert!(report.text().contains("dn-b-0") && report.text().contains(" m1 "));
    assert!(!report.text().contains("draining"), "{}", report.text());
}

#[test]
fn a_name_that_looks_like_an_id_is_refused() {
    let start = ["datanode", "--dir", "dn", "--name", "7"];
    Home::new().run(&start).expect(2).says(&["name: must not be a number"]);
}

#[test]
fn scaling_keeps_a_second_host_and_an_administrators_decommissioning() {
    let home = Home::of_servers("heartbeat = '100ms'\ndefault_replication = 1");
    let namenode = Server::start(&home, &["namenode", "--dir", "nn", "--listen", "127.0.0.1:0"]);
    let address = namenode.address.as_str();
    let _datanodes = [0, 1, 2, 3].map(|index| {
        let line = format!(
            "datanode --dir {index} --name dn-{index} --host m{} --listen 127.0.0.1:0 --namenode {address}",
            index / 3
        );
        Server::start(&home, &line.split(' ').collect::<Vec<_>>())
    });
    let run =
        |line: &str| home.run(&line.split(' ').chain(["--namenode", address]).collect::<Vec<_>>());
    home.wait_until_live(address, 4);
    run("admin scale dn=2").expect(2).says(&["all on one host"]);
    run("admin decommission dn-3").ok();
    for line in ["admin scale dn=2", "admin scale --force dn=2", "admin scale dn=4"] {
        run(line).ok();
    }
    assert!(run("--json admin report").ok().text().contains(r#""mode":"draining""#));
}
