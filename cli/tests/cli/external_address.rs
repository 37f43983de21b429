//! Tests with clients outside the datanodes' network, which connect to the datanodes' external addresses.

use std::io;
use std::net::TcpListener;
use std::sync::{Arc, Mutex};

use doldam_client::{Client, ClientConfig};
use doldam_runtime::Seams;
use doldam_runtime::net::{BoxFuture, BoxStream, Listener, Net, RealNet};
use tokio::io::AsyncWriteExt;
use tokio::runtime::Runtime;

use crate::support::{Finished, Home, Server, noise, until};

/// Forwards a port, as NAT does. It closes connections until it has a target.
struct Forwarder {
    address: String,
    target: Arc<Mutex<Option<String>>>,
}

impl Forwarder {
    fn start(runtime: &Runtime) -> Self {
        let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let target = Arc::new(Mutex::new(None::<String>));
        let (shared, handle) = (Arc::clone(&target), runtime.handle().clone());
        runtime.spawn(async move {
            while let Ok((mut client, _)) = listener.accept().await {
                let Some(target) = shared.lock().unwrap().clone() else { continue };
                handle.spawn(async move {
                    let mut server = tokio::net::TcpStream::connect(target).await?;
                    tokio::io::copy_bidirectional(&mut client, &mut server).await
                });
            }
        });
        Self { address, target }
    }

    fn forward_to(&self, server: &Server) {
        *self.target.lock().unwrap() = Some(server.address.clone());
    }
}

/// A datanode whose advertised and external addresses are unreachable until the test forwards them.
struct Datanode {
    server: Server,
    advertised: Forwarder,
    external: Forwarder,
}

struct Network {
    datanodes: Vec<Datanode>,
    namenode: Server,
    home: Home,
    runtime: Runtime,
}

impl Network {
    fn start(datanodes: usize) -> Self {
        let (home, runtime) = (Home::of_servers(""), Runtime::new().unwrap());
        let namenode =
            Server::start(&home, &["namenode", "--dir", "nn", "--listen", "127.0.0.1:0"]);
        let mut network = Self { datanodes: Vec::new(), namenode, home, runtime };
        for _ in 0..datanodes {
            let (advertised, external) = (network.forwarder(), network.forwarder());
            let server = network.datanode(&advertised.address, Some(&external.address));
            network.datanodes.push(Datanode { server, advertised, external });
        }
        network
    }

    fn forwarder(&self) -> Forwarder {
        Forwarder::start(&self.runtime)
    }

    /// Starts a datanode and waits until it is live, so that ids count up from 1.
    fn datanode(&self, advertised: &str, external: Option<&str>) -> Server {
        let mut arguments = vec!["datanode", "--dir", advertised, "--listen", "127.0.0.1:0"];
        arguments.extend(["--namenode", &self.namenode.address, "--advertise", advertised]);
        arguments.extend(external.into_iter().flat_map(|it| ["--advertise-external", it]));
        let server = Server::start(&self.home, &arguments);
        until(|| {
            let report = self.run("--json admin report").ok().json().remove(0);
            let mut datanodes = report["datanodes"].as_array().unwrap().iter();
            datanodes.any(|it| it["address"] == advertised && it["state"] == "live").then_some(())
        });
        server
    }

    fn run(&self, line: &str) -> Finished {
        let mut arguments = vec!["--namenode", self.namenode.address.as_str()];
        arguments.extend(line.split(' '));
        self.home.run(&arguments)
    }

    /// Runs every kind of command that connects to datanodes.
    fn check_transfers(&self, replication: u32) {
        let content = noise(1, 200_000);
        self.home.write("local", &content);
        let replicas = format!("--replication {replication} --min-replication {replication}");
        self.run(&format!("put {replicas} --block-size 64KiB local /file")).ok();
        self.run("append local /file").ok();
        self.run("cp /file /copy").ok();
        self.run("truncate 100000 /file").ok();
        self.run("concat /file /copy").ok();
        self.run("get /file fetched").ok();
        let expected = [&content[..100_000], &content[..], &content[..]].concat();
        assert!(std::fs::read(self.home.path("fetched")).unwrap() == expected);
        until(|| (self.run("fsck /").code == Some(0)).then_some(()));
    }

    /// Returns the results of `doctor`'s datanode probes, ordered by datanode id.
    fn probes(&self) -> Vec<serde_json::Value> {
        self.run("--json doctor").json()[0]["datanodes"].as_array().unwrap().clone()
    }
}

#[test]
fn a_client_uses_the_external_address_if_the_advertised_one_fails() {
    let network = Network::start(1);
    let Datanode { server, external, .. } = &network.datanodes[0];
    external.forward_to(server);
    network.check_transfers(1);
    let probe = &network.probes()[0];
    assert!(probe["address"] == *external.address && probe["failure"].is_null(), "{probe}");
    let top = || network.run("--json top --once --every 100ms").ok().json().remove(0);
    until(|| top()["datanodes"][0]["answer_us"].as_u64());
}

#[test]
fn a_client_uses_the_external_address_if_the_advertised_one_is_unresponsive() {
    let network = Network::start(0);
    let unresponsive = TcpListener::bind("127.0.0.1:0").unwrap();
    let (advertised, external) = (unresponsive.local_addr().unwrap(), network.forwarder());
    let server = network.datanode(&advertised.to_string(), Some(&external.address));
    external.forward_to(&server);
    network.check_transfers(1);
}

#[test]
fn clients_and_pipelines_inside_the_network_need_no_external_address() {
    let network = Network::start(3);
    for datanode in &network.datanodes {
        datanode.advertised.forward_to(&datanode.server);
    }
    network.check_transfers(3);
}

#[test]
fn external_addresses_that_lead_to_the_wrong_datanodes_are_not_used() {
    let network = Network::start(2);
    let [first, second] = &network.datanodes[..] else { panic!("two datanodes") };
    first.external.forward_to(&second.server);
    second.external.forward_to(&first.server);
    network.home.write("local", "content");
    let failed = network.run("put --replication 1 local /file");
    assert_ne!(failed.code, Some(0));
    failed.says(&["at its external address", "it leads to datanode 2 instead of datanode 1"]);
    let cause = network.probes()[1]["failure"]["cause"].to_string();
    assert!(cause.contains("it leads to datanode 1 instead of datanode 2"), "{cause}");
    assert!(cause.contains(&second.advertised.address), "{cause}");
}

#[test]
fn an_advertised_address_that_leads_to_the_wrong_datanode_is_skipped() {
    let network = Network::start(2);
    let [first, second] = &network.datanodes[..] else { panic!("two datanodes") };
    for (datanode, other) in [(first, second), (second, first)] {
        datanode.advertised.forward_to(&other.server);
        datanode.external.forward_to(&datanode.server);
    }
    // One replica, because the datanodes cannot reach each other.
    let content = noise(1, 200_000);
    network.home.write("local", &content);
    network.run("put --replication 1 --block-size 64KiB local /file").ok();
    assert!(network.run("cat /file").ok().stdout == content);
}

/// The network of a client that cannot reach the datanodes' advertised addresses.
struct Outside {
    unreachable: Vec<String>,
}

impl Net for Outside {
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<BoxStream>> {
        if self.unreachable.iter().any(|it| it == address) {
            return Box::pin(std::future::pending());
        }
        RealNet.connect(address)
    }

    fn bind<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        RealNet.bind(address)
    }
}

#[test]
fn a_library_client_outside_writes_through_a_pipeline_that_loses_a_datanode() {
    let mut network = Network::start(3);
    for datanode in &network.datanodes {
        datanode.advertised.forward_to(&datanode.server);
        datanode.external.forward_to(&datanode.server);
    }
    let unreachable = network.datanodes.iter().map(|it| it.advertised.address.clone()).collect();
    let seams = Seams { net: Arc::new(Outside { unreachable }), ..Seams::system() };
    let config = ClientConfig { min_replication: 2, ..ClientConfig::default() };
    let builder = Client::builder().namenodes([&network.namenode.address]);
    let content = noise(1, 200_000);
    let write_and_read = Box::pin(async {
        let client = builder.config(config).seams(seams).connect().await.unwrap();
        let mut file = client.create("/file").open().await.unwrap();
        file.write_all(&content[..100_000]).await.unwrap();
        file.flush().await.unwrap();
        drop(network.datanodes.pop());
        file.write_all(&content[100_000..]).await.unwrap();
        file.close().await.unwrap();
        client.open("/file").await.unwrap().read_at(0, 200_000).await.unwrap()
    });
    assert!(network.runtime.block_on(write_and_read) == content);
}

#[test]
fn a_copy_is_not_credited_to_a_datanode_whose_address_leads_to_another() {
    let network = Network::start(0);
    let (right, changed) = (network.forwarder(), network.forwarder());
    let first = network.datanode(&right.address, None);
    let second = network.datanode(&changed.address, None);
    right.forward_to(&first);
    changed.forward_to(&second);
    network.home.write("local", noise(1, 200_000));
    network.run("put --replication 2 --min-replication 2 local /file").ok();
    changed.forward_to(&first);
    // Put the first datanode into maintenance, so that the namenode prefers the second for the new block.
    network.run("admin maintenance --for 1h 1").ok();
    network.run("cp --replication 1 /file /copy").ok();
    let blocks = network.run("stat --blocks /copy").ok();
    let blocks = blocks.text();
    assert!(blocks.contains(&right.address) && !blocks.contains(&changed.address), "{blocks}");
}

#[test]
fn an_external_address_that_no_client_can_connect_to_is_refused() {
    for address in ["0.0.0.0:8030", "[::]:8030", "127.0.0.1:0"] {
        let start = ["datanode", "--dir", "dn", "--advertise-external", address];
        Home::new().run(&start).expect(2).says(&["advertise_external: must be a HOST:PORT"]);
    }
}
