"""The Java client, with default settings, survives the failure of writers, datanodes, replicas and the leader."""

import re
import socket
import subprocess
from pathlib import Path

import hdfs_native
import pytest
from clients import CACHE, HADOOP_33, HADOOP_35
from cluster import TIMEOUT, Cluster, wait_until
from java import results
from java.agent import CONTENT, KIB, MIB, Agent, JavaError, fingerprint

THREE_NODES = ("/r1", "/r1", "/r2")
FOUR_NODES = ("/r1", "/r1", "/r2", "/r2")


@pytest.fixture(scope="module")
def classes(tmp_path_factory):
    return results.compile_programs(tmp_path_factory.mktemp("classes"))


@pytest.fixture
def start(binary, classes, tmp_path, request):
    """Returns a function that starts a cluster and a Java client of it. Both end with the test."""

    def start(hadoop, **options):
        cluster = Cluster(binary, tmp_path / "cluster", **options)
        request.addfinalizer(cluster.__exit__)
        java = Agent(hadoop, classes, tmp_path)
        request.addfinalizer(java.kill)
        java("connect", cluster.url)
        return cluster, java

    return start


def blocks(cluster, path):
    return cluster.records("stat", "--blocks", path)[0]["blocks"]


def wait_for_replicas(cluster, path):
    def repaired():
        return all(block["live"] >= 3 and not block["bad_replicas"] for block in blocks(cluster, path))

    wait_until(f"every block of {path} has three good replicas", repaired)


def pipeline(cluster, java, path):
    addresses = wait_until("the writer has a pipeline", lambda: java("pipeline", path))
    return [cluster.datanode(address) for address in addresses.split()]


def test_readers_see_every_flushed_byte(hadoop, classes, cluster, place, tmp_path):
    with Agent(hadoop, classes, tmp_path) as writer, Agent(hadoop, classes, tmp_path) as reader:
        writer("connect", cluster.url)
        reader("connect", cluster.url)
        writer("create", place.path, 3, 256 * KIB)
        writer("log", place.path, writer.content, 3001)
        rounds = flushed = 0
        while rounds < 10 or flushed < MIB:
            rounds, flushed = rounds + 1, int(writer("progress"))
            for seen in (reader("cat", place.path), fingerprint(cluster.run("cat", place.path))):
                length = int(seen.split()[0])
                assert length >= flushed
                assert seen == fingerprint(CONTENT[:length])
        writer("stop")
        writer("close", place.path)
        reader.check(cluster, place.path, int(writer("progress")))


def test_lease_recovery_keeps_the_flushed_bytes_of_a_killed_writer(hadoop, classes, cluster, place, tmp_path):
    # The length that is flushed, and the length that is written when the writer dies.
    files = {
        f"{place.path}/{name}": lengths
        for name, lengths in {
            "empty": (0, 0),
            "mid-chunk": (700, 700),
            "whole-packets": (2 * 64_512, 2 * 64_512),
            "whole-block": (MIB, MIB),
            "unflushed-tail": (MIB + 700, MIB + 500_000),
            "unflushed-blocks": (700, 3 * MIB + 500_000),
            "appended": (5000, 200_000),
        }.items()
    }
    cluster.run("put", "-p", "-", f"{place.path}/appended", stdin=CONTENT[:1000])
    with Agent(hadoop, classes, tmp_path) as writer, Agent(hadoop, classes, tmp_path) as java:
        writer("connect", cluster.url)
        java("connect", cluster.url)
        for path, (flushed, written) in files.items():
            writer(*(("append", path) if path.endswith("appended") else ("create", path, 3, MIB)))
            writer.write(path, flushed)
            writer("hflush", path)
            writer.write(path, written)
        writer.kill()
        for path in files:
            with pytest.raises(JavaError, match="^[^\n]*AlreadyBeingCreatedException"):
                java("append", path)
            java("recoverLease", path)
        for path, (flushed, written) in files.items():
            wait_until(f"{path} is closed", lambda path=path: java("isFileClosed", path) == "true")
            length = cluster.records("stat", path)[0]["bytes"]
            assert flushed <= length <= written, path
            java.check(cluster, path, length)
            java("append", path)
            java.write(path, length + 1000)
            java("close", path)
            java.check(cluster, path, length + 1000)


def during_a_bulk_write(java, path, kill):
    java("create", path, 3, 16 * MIB)
    java.write(path, 8 * MIB)
    # The client queues 5 MiB, so packets are in flight when the datanode dies.
    kill(lambda: java.send("write", path, java.content, 20 * MIB))
    java.receive()
    return 20 * MIB


def after_hflush(java, path, kill):
    java("create", path, 3, MIB)
    java.write(path, 100_001)
    java("hflush", path)
    kill()
    assert java("cat", path) == fingerprint(CONTENT[:100_001])
    java.write(path, 200_003)
    java("hsync", path)
    assert java("cat", path) == fingerprint(CONTENT[:200_003])
    java.write(path, MIB + 77)
    return MIB + 77


def during_an_append(java, path, kill):
    java("create", path, 3, MIB)
    java.write(path, 70_001)
    java("close", path)
    java("append", path)
    java.write(path, 300_000)
    kill()
    java.write(path, MIB + 77)
    return MIB + 77


def before_close(java, path, kill):
    java("create", path, 3, MIB)
    java.write(path, 300_000)
    # Only the empty last packet remains to be sent.
    java("hflush", path)
    kill()
    return 300_000


@pytest.mark.parametrize("scenario", [during_a_bulk_write, after_hflush, during_an_append, before_close])
@pytest.mark.parametrize("racks", [THREE_NODES, FOUR_NODES], ids=["3 nodes", "4 nodes"])
def test_a_writer_survives_the_death_of_each_pipeline_position(start, hadoop, racks, scenario):
    cluster, java = start(hadoop, racks=racks)
    for position in range(3):
        path, killed = f"/position-{position}", []

        def kill(first=lambda: None, path=path, position=position, killed=killed):
            nodes = pipeline(cluster, java, path)
            assert len(nodes) == 3
            first()
            nodes[position].kill()
            killed.append(nodes[position])

        # A client avoids a failed datanode for minutes, so each position needs a new one.
        java("connect", cluster.url)
        length = scenario(java, path, kill)
        java("close", path)
        killed[0].start()
        cluster.wait_until_healthy()
        java.check(cluster, path, length)
        assert cluster.records("stat", path)[0]["replication"] == 3
        wait_for_replicas(cluster, path)


@pytest.mark.parametrize("position", [0, 1])
def test_a_writer_keeps_two_replicas_or_fails(start, hadoop, position):
    cluster, java = start(hadoop, racks=THREE_NODES)
    # At this factor, the client replaces no datanode.
    java("create", "/log", 2, MIB)
    java.write("/log", 100_001)
    java("hsync", "/log")
    nodes = pipeline(cluster, java, "/log")
    nodes.pop(position).kill()
    java.write("/log", 200_003)
    java("hflush", "/log")
    java.write("/log", 300_000)
    java("close", "/log")

    java("create", "/refused", 2, MIB)
    java.write("/refused", 1000)
    java("hsync", "/refused")
    nodes[0].kill()
    java.check(cluster, "/log", 300_000)
    with pytest.raises(JavaError):
        java.write("/refused", 2000)
        java("hflush", "/refused")


def test_an_idle_writer_outlasts_the_timeouts_of_the_datanodes(start, tmp_path):
    timeouts = "\n".join(f'{name}_timeout = "3s"' for name in ("client", "downstream", "idle"))
    cluster, java = start(HADOOP_35, datanode_settings=timeouts)
    # Heartbeats are sent at half of the socket timeout: every 30 s by default, against the datanode's 60 s.
    site = tmp_path / "site.xml"
    setting = "<name>dfs.client.socket-timeout</name><value>2000</value>"
    site.write_text(f"<configuration><property>{setting}</property></configuration>")
    java("connect", cluster.url, site)
    for path in ("/flushed", "/unflushed"):
        java("create", path, 3, MIB)
        java.write(path, 200_000)
    java("hflush", "/flushed")
    before = {path: pipeline(cluster, java, path) for path in ("/flushed", "/unflushed")}

    # A datanode closes a silent connection after its timeout. Three of those in a row measure the idle time.
    host, port = cluster.datanodes[0].address.split(":")
    for _ in range(3):
        with socket.create_connection((host, int(port)), timeout=TIMEOUT) as silent:
            while silent.recv(4096):
                pass

    for path, nodes in before.items():
        java.write(path, 400_000)
        java("hflush", path)
        assert pipeline(cluster, java, path) == nodes
        java("close", path)
        java.check(cluster, path, 400_000)


def test_a_reader_fails_over_from_killed_datanodes(start, hadoop):
    cluster, java = start(hadoop)
    cluster.run("put", "-", "/file", stdin=CONTENT)
    java("open", "reader", "/file")
    # Each part is longer than the socket buffers, so the reader must reach the next datanode.
    for offset, length in [(0, 1000), (1000, 24 * MIB)]:
        assert java("read", "reader", length) == fingerprint(CONTENT[offset : offset + length])
        source = cluster.datanode(java("source", "reader"))
        assert source.process is not None
        source.kill()
    assert java("rest", "reader") == fingerprint(CONTENT[1000 + 24 * MIB :])


def replica_files(datanode):
    return list(datanode.directory.glob("blocks/*/*.data"))


def test_a_reader_fails_over_from_a_corrupt_replica_which_is_then_repaired(start, hadoop):
    cluster, java = start(hadoop, datanode_settings='scrub_bytes_per_sec = "1B"')
    data = CONTENT[: 8 * MIB]
    cluster.run("put", "-", "/file", stdin=data)
    java("open", "reader", "/file")
    java("read", "reader", 1)
    victim = cluster.datanode(java("source", "reader"))
    java("rest", "reader")
    (replica,) = replica_files(victim)
    with replica.open("r+b") as file:
        file.seek(5 * MIB)
        file.write(bytes([data[5 * MIB] ^ 1]))

    def read_from_the_victim():
        java("open", "reader", "/file")
        assert java("read", "reader", 1) == fingerprint(data[:1])
        source = java("source", "reader")
        if source != victim.address:
            java("drop", "reader")
            return False
        assert java("rest", "reader") == fingerprint(data[1:])
        return True

    def is_repaired():
        try:
            return [it.read_bytes() == data for it in replica_files(victim)] == [True]
        except FileNotFoundError:
            return False

    wait_until("a read starts at the corrupt replica", read_from_the_victim)
    wait_until("the replica is repaired", is_repaired)
    wait_for_replicas(cluster, "/file")
    java.check(cluster, "/file", len(data))


def test_no_client_gets_a_bit_that_flipped_after_a_read_of_the_java_client(start) -> None:
    cluster, java = start(HADOOP_35, datanode_settings='scrub_bytes_per_sec = "1B"')
    # All readers of a block of this size start at the same replica.
    data = CONTENT[: 16 * MIB]
    cluster.run("put", "-", "/file", stdin=data)
    java("open", "reader", "/file")
    java("read", "reader", 1)
    victim = cluster.datanode(java("source", "reader"))
    java("rest", "reader")

    def go() -> str:
        command = [CACHE / "go" / "hdfs", "cat", f"{cluster.url}/file"]
        return fingerprint(subprocess.check_output(command, timeout=TIMEOUT))

    def rust() -> str:
        return fingerprint(hdfs_native.Client(cluster.url).read("/file").read())

    def java_without_checksums() -> str:
        java("trust")
        return java("cat", "/file")

    def is_repaired() -> bool:
        try:
            return [it.read_bytes() == data for it in replica_files(victim)] == [True]
        except FileNotFoundError:
            return False

    for read in (lambda: java("cat", "/file"), go, rust, java_without_checksums):
        with replica_files(victim)[0].open("r+b") as file:
            file.read()  # Fills the page cache.
            file.seek(5 * MIB)
            file.write(bytes([data[5 * MIB] ^ 1]))
        assert read() == fingerprint(data), read.__name__
        wait_until("the replica is repaired", is_repaired)
        wait_for_replicas(cluster, "/file")


def test_a_reader_gets_an_error_if_every_replica_is_corrupt(start):
    cluster, java = start(HADOOP_35, racks=("/r1",))
    cluster.run("put", "--replication", "1", "-", "/file", stdin=CONTENT[: 8 * MIB])
    (replica,) = replica_files(cluster.datanodes[0])
    with replica.open("r+b") as file:
        file.write(bytes([CONTENT[0] ^ 1]))
    with pytest.raises(JavaError, match="^[^\n]*(BlockMissing|Checksum)Exception"):
        java("cat", "/file")


@pytest.mark.parametrize("fault", ["corrupt", "frozen", "killed"])
def test_a_reader_of_an_erasure_coded_file_survives_the_only_holder_of_a_block(start, hadoop, fault):
    settings = {"namenode_settings": 'dead_after = "1h"', "datanode_settings": 'scrub_bytes_per_sec = "1B"'}
    cluster, java = start(hadoop, racks=FOUR_NODES, **settings)
    data = CONTENT[: 4 * MIB]
    cluster.run("put", "-p", "--block-size", "2MiB", "-", "/cold/file", stdin=data)
    java("open", "before the conversion", "/cold/file")
    cluster.run("ec", "set", "rs-2-2", "/cold", "--after", "0", "--ignore-topology", "--wait")
    wait_until("each datanode has one block", lambda: all(len(replica_files(it)) == 1 for it in cluster.datanodes))
    assert java("rest", "before the conversion") == fingerprint(data)

    java("open", "before the fault", "/cold/file")
    victim = cluster.datanode(blocks(cluster, "/cold/file")[1]["replicas"][0]["address"])
    if fault == "corrupt":
        with replica_files(victim)[0].open("r+b") as file:
            file.seek(MIB)
            file.write(bytes([data[3 * MIB] ^ 1]))
    elif fault == "frozen":
        victim.freeze()
        # A read that has begun would wait for the client's timeout of a minute, as it does with replicas.
        wait_until("the holder is suspect", lambda: blocks(cluster, "/cold/file")[1]["live"] == 0)
        java("open", "before the fault", "/cold/file")
    else:
        victim.kill()
    assert java("rest", "before the fault") == fingerprint(data)
    java.check(cluster, "/cold/file", len(data))


def test_a_split_file_is_read_without_one_of_its_pieces(start, hadoop):
    cluster, java = start(hadoop, racks=FOUR_NODES, namenode_settings='dead_after = "1h"')
    data = CONTENT[: 3 * MIB + 5]
    cluster.run("put", "-p", "--block-size", "4MiB", "-", "/cold/file", stdin=data)
    java("open", "before the conversion", "/cold/file")
    cluster.run("ec", "set", "rs-2-2", "/cold", "--after", "0", "--ignore-topology", "--wait")
    wait_until("each datanode has one block", lambda: all(len(replica_files(it)) == 1 for it in cluster.datanodes))
    assert java("rest", "before the conversion") == fingerprint(data)
    min(cluster.datanodes, key=lambda it: replica_files(it)[0].stat().st_size).kill()
    java.check(cluster, "/cold/file", len(data))


def connect_to_the_group(cluster, java, directory):
    cluster.run("admin", "hadoop-conf", "--output", directory)
    sites = [directory / "core-site.xml", directory / "hdfs-site.xml"]
    assert "ConfiguredFailoverProxyProvider" in sites[1].read_text()
    java("connect", re.findall(r"hdfs://[^<]+", sites[0].read_text())[0], *sites)


def kill_leaders(cluster, java, step):
    """Kills the leader three times, each after the background job has advanced by `step`."""

    def advance():
        goal = int(java("progress")) + step
        wait_until("the client makes progress", lambda: int(java("progress")) >= goal)

    for _ in range(3):
        leader = cluster.leader()
        advance()
        leader.kill()
        advance()
        leader.start()
        cluster.wait_until_healthy()
    java("stop")
    return int(java("progress"))


def test_a_writer_survives_the_death_of_the_leader(start, hadoop, tmp_path):
    cluster, java = start(hadoop, namenodes=3)
    connect_to_the_group(cluster, java, tmp_path / "conf")
    java("create", "/bulk", 3, MIB)
    java.write("/bulk", MIB + 500_000)
    java("create", "/log", 3, 64 * KIB)
    java("log", "/log", java.content, 5003)
    length = kill_leaders(cluster, java, 100_000)
    java.write("/bulk", 3 * MIB)
    for path, end in [("/log", length), ("/bulk", 3 * MIB)]:
        java("close", path)
        java.check(cluster, path, end)


def test_operations_apply_once_when_the_leader_dies(start, hadoop, tmp_path):
    cluster, java = start(hadoop, namenodes=3)
    connect_to_the_group(cluster, java, tmp_path / "conf")
    java("churn", "/churn", 16)
    rounds = kill_leaders(cluster, java, 32)
    entries = cluster.records("ls", "/churn")
    assert sorted(it["path"] for it in entries) == sorted(f"/churn/kept-{n}" for n in range(rounds))
    assert not [it for it in entries if it.get("being_written")]


def test_a_writer_leaves_a_frozen_leader(start, hadoop, tmp_path):
    cluster, java = start(hadoop, namenodes=3)
    connect_to_the_group(cluster, java, tmp_path / "conf")
    java("churn", "/churn", 4)
    wait_until("the client makes progress", lambda: int(java("progress")) >= 8)
    cluster.leader().freeze()
    goal = int(java("progress")) + 16
    wait_until("the client finds the new leader", lambda: int(java("progress")) >= goal, timeout=30)
    java("stop")
    assert len(cluster.records("ls", "/churn")) == int(java("progress"))


def test_a_call_may_take_much_longer_than_the_call_timeout(start, hadoop, tmp_path):
    cluster, java = start(hadoop, namenodes=3)
    connect_to_the_group(cluster, java, tmp_path / "conf")
    cluster.run("put", "-", "/target", stdin=CONTENT[:1000])
    cluster.run("put", "-", "/source", stdin=CONTENT[1000:3000])
    # The concatenation moves data, so it waits for the datanodes. They return once the leader has missed them.
    for datanode in cluster.datanodes:
        datanode.freeze()
    java.send("concat", "/target", "/source")

    def are_missed():
        nodes = cluster.records("admin", "report")[0]["datanodes"]
        return all(node["silent_ms"] > 4500 for node in nodes)

    wait_until("the datanodes have been silent for three call timeouts", are_missed)
    for datanode in cluster.datanodes:
        datanode.thaw()
    java.receive()
    java.check(cluster, "/target", 3000)


def resident_bytes(server):
    return int(re.findall(r"RssAnon:\s*(\d+) kB", Path(f"/proc/{server.process.pid}/status").read_text())[0]) * KIB


def test_idle_readers_do_not_exhaust_a_datanode(start):
    cluster, java = start(HADOOP_33, racks=("/r1",))
    readers, data = range(500), CONTENT[: 12 * MIB]
    cluster.run("put", "--replication", "1", "-", "/file", stdin=data)
    java.check(cluster, "/file", len(data))
    before = resident_bytes(cluster.datanodes[0])
    for reader in readers:
        java("open", reader, "/file")
        assert java("read", reader, 1000) == fingerprint(data[:1000])

    java("create", "/from-java", 1, MIB)
    java.write("/from-java", 3 * MIB)
    java("close", "/from-java")
    cluster.run("put", "--replication", "1", "-", "/native", stdin=CONTENT[: 3 * MIB])
    for path, length in [("/from-java", 3 * MIB), ("/native", 3 * MIB), ("/file", len(data))]:
        java.check(cluster, path, length)
    # One buffer of a stream for each reader would take 600 MiB.
    assert resident_bytes(cluster.datanodes[0]) - before < 160 * MIB

    # Every reader continues, and every tenth reads far more than the sockets have buffered.
    part, rest = fingerprint(data[1000 : 256 * KIB]), fingerprint(data[1000:])
    for reader in readers:
        if reader % 10:
            assert java("read", reader, 256 * KIB - 1000) == part
        else:
            assert java("rest", reader) == rest
