"""HBase runs with its default settings, and loses no acknowledged put."""

import subprocess
from contextlib import ExitStack

import pytest
from clients import HBASE, HERE, Worker, write_site
from cluster import Cluster, wait_until

SERVERS = "org.apache.hadoop.hbase"


class HBase:
    """ZooKeeper, a master, two region servers and a client."""

    def __init__(self, cluster, directory, stack):
        self.directory, self.stack = directory, stack
        zookeeper, *ports = (int(cluster.reserve_address().split(":")[1]) for _ in range(3))
        if not cluster.secure:
            cluster.run("admin", "hadoop-conf", "--output", directory)
        site = {"hbase.rootdir": "hdfs://doldam/hbase", "hbase.cluster.distributed": "true"}
        site |= {"hbase.zookeeper.quorum": f"127.0.0.1:{zookeeper}", "hbase.tmp.dir": directory / "tmp"}
        site |= {"hbase.master.hostname": "127.0.0.1", "hbase.unsafe.regionserver.hostname": "127.0.0.1"}
        for role in ("master", "regionserver"):
            site |= {f"hbase.{role}.ipc.address": "127.0.0.1", f"hbase.{role}.info.port": -1}
        write_site(directory / "hbase-site.xml", site | {"hbase.master.port": 0})
        # The session timeout is the time until HBase notices a dead region server.
        settings = f"clientPortAddress=127.0.0.1 clientPort={zookeeper} dataDir=zookeeper maxSessionTimeout=20000"
        (directory / "zoo.cfg").write_text("\n".join([*settings.split(), "admin.enableServer=false"]))
        self.start("zookeeper", "org.apache.zookeeper.server.ZooKeeperServerMain", "zoo.cfg")
        self.start("master", f"{SERVERS}.master.HMaster", "start")
        main = f"{SERVERS}.regionserver.HRegionServer"
        self.servers = {it: self.start(it, main, f"-Dhbase.regionserver.port={it}", "start") for it in ports}
        HBASE.compile([HERE / "programs/Puts.java"], directory)
        worker = Worker(HBASE.java("Puts", before=[directory]), directory)
        stack.callback(worker.kill)
        self.call = worker.call

    def start(self, name, *arguments):
        with open(self.directory / f"{name}.log", "wb") as log:
            command = HBASE.java("-Xmx1g", *arguments, before=[self.directory])
            process = self.stack.enter_context(subprocess.Popen(command, cwd=self.directory, stdout=log, stderr=log))
        self.stack.callback(process.kill)
        return process

    def advance(self):
        goal = self.call("progress") + 200
        wait_until("HBase acknowledges more puts", lambda: self.call("progress") >= goal, timeout=300)


@pytest.fixture(params=["open", "secured"])
def cluster(binary, log_in, tmp_path, request):
    secure = request.param == "secured"
    with Cluster(binary, tmp_path / "cluster", namenodes=3, racks=["/r1"] * 4, secure=secure) as running:
        if secure:
            log_in(running, "hbase", tmp_path / "hbase")
        yield running


@pytest.fixture
def hbase(cluster, tmp_path):
    with ExitStack() as stack:
        yield HBase(cluster, tmp_path / "hbase", stack)


def files(cluster, directory):
    paths = [it["path"] for it in cluster.records("find", directory, "-type", "f")]
    return cluster.records("stat", "--blocks", *paths) if paths else []


def test_no_put_is_lost_when_servers_are_killed(cluster, hbase):
    hbase.call("start")
    wait_until("both region servers run", lambda: hbase.call("servers") == 2)
    hbase.advance()
    port = hbase.call("port")

    log = max(files(cluster, "/hbase/WALs"), key=lambda it: it["bytes"])
    assert len(replicas := log["blocks"][0]["replicas"]) == 3
    cluster.datanode(replicas[0]["address"]).kill()
    hbase.advance()
    cluster.leader().kill()
    hbase.advance()
    assert [server.poll() for server in hbase.servers.values()] == [None, None]
    hbase.servers[port].kill()
    hbase.advance()

    acknowledged = hbase.call("stop")
    assert hbase.call("intact") == acknowledged
    hbase.call("flush")
    assert hbase.call("intact") == acknowledged

    hbase.call("roll")
    archived = wait_until("logs are archived", lambda: files(cluster, "/hbase/oldWALs"))
    assert all(log["digest"] for log in archived)
    cluster.run("cat", *(log["path"] for log in archived))
