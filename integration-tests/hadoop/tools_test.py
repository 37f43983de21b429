"""Hadoop 3.5's own tools for administrators, and DistCp."""

import json
import re
import subprocess
import urllib.request

import pytest
from clients import TOOLS, content, write_site
from cluster import Cluster, wait_until
from slow_link import slow_link

MAIN = {
    "dfs": "fs.FsShell",
    "dfsadmin": "hdfs.tools.DFSAdmin",
    "haadmin": "hdfs.tools.DFSHAAdmin",
    "fsck": "hdfs.tools.DFSck",
    "groups": "hdfs.tools.GetGroups",
    "cacheadmin": "hdfs.tools.CacheAdmin",
    "crypto": "hdfs.tools.CryptoAdmin",
    "lsSnapshottableDir": "hdfs.tools.snapshot.LsSnapshottableDir",
    "snapshotDiff": "hdfs.tools.snapshot.SnapshotDiff",
    "distcp": "tools.DistCp",
}


@pytest.fixture(scope="module")
def cluster(binary, tmp_path_factory):
    settings = 'groups = { "domain users" = ["ann"], "개발" = ["ann"] }\ndead_after = "15s"'
    with Cluster(binary, tmp_path_factory.mktemp("cluster"), namenodes=3, namenode_settings=settings) as running:
        yield running


@pytest.fixture(scope="module")
def conf(cluster, tmp_path_factory):
    directory = tmp_path_factory.mktemp("conf")
    cluster.run("admin", "hadoop-conf", "--output", directory)
    write_site(directory / "mapred-site.xml", TOOLS.local_jobs(directory))
    return directory


@pytest.fixture(scope="module")
def hdfs(conf):
    """Runs a tool with the site files of `admin hadoop-conf`, and returns all its output."""

    def run(tool, *arguments, code=0):
        command = TOOLS.java(f"org.apache.hadoop.{MAIN[tool]}", *arguments, before=[conf])
        done = subprocess.run(command, cwd=conf, capture_output=True, text=True, timeout=300)
        assert done.returncode == code, done.stdout + done.stderr
        return done.stdout + done.stderr

    return run


def bean(namenode, name):
    with urllib.request.urlopen(f"http://{namenode.http}/jmx?qry=Hadoop:service=NameNode,name={name}") as response:
        return json.load(response)["beans"][0]


def test_report_and_groups(hdfs, cluster):
    report = hdfs("dfsadmin", "-report")
    assert "Live datanodes (3):" in report
    assert all(f"Name: {node.address}" in report for node in cluster.datanodes)
    assert "ann : domain users 개발" in hdfs("groups", "ann")


def test_the_report_of_slow_datanodes(hdfs, binary, tmp_path):
    with Cluster(binary, tmp_path, racks=["/r1"] * 4) as own:

        def report():
            return hdfs("dfsadmin", "-fs", own.url, "-report", "-slownodes")

        def is_noticed():
            own.run("put", "-f", "-", "/file", stdin=bytes(200_000))
            return any(it["slow_datanodes"] for it in own.records("admin", "report"))

        assert "Slow datanodes (0):" in report()
        address = own.reserve_address()
        with slow_link(address, 0.2) as link:
            own.add_datanode("/r1", "--advertise", link, address=address)
            wait_until("the datanode is slow", is_noticed)
            assert re.findall(r"^Name: (\S+)", report(), re.MULTILINE) == [link]


def test_tools_find_the_active_namenode(hdfs, cluster):
    states = ["active" if namenode is cluster.leader() else "standby" for namenode in cluster.namenodes]
    assert [bean(namenode, "NameNodeStatus")["State"] for namenode in cluster.namenodes] == states
    listed = dict(re.findall(r":(\d+) +(active|standby)", hdfs("haadmin", "-getAllServiceState")))
    assert [listed[namenode.address.split(":")[1]] for namenode in cluster.namenodes] == states
    assert next(iter(listed.values())) in hdfs("haadmin", "-getServiceState", "nn1").split()


def test_a_backup_script_and_a_failover_in_safe_mode(hdfs, cluster):
    assert "Safe mode is ON" in hdfs("dfsadmin", "-safemode", "enter")
    assert "Save namespace successful" in hdfs("dfsadmin", "-saveNamespace")
    leader = cluster.leader()
    assert list((leader.directory / "saved").iterdir())
    leader.restart()
    cluster.wait_until_healthy()
    assert "safe mode" in hdfs("dfs", "-mkdir", "/refused", code=1)
    assert bean(cluster.leader(), "FSNamesystemState")["FSState"] == "safeMode"
    assert "Safe mode is OFF" in hdfs("dfsadmin", "-safemode", "leave")
    hdfs("dfs", "-mkdir", "/refused")


def test_lists(hdfs, cluster):
    cluster.run("mkdir", "/marked")
    hdfs("dfsadmin", "-allowSnapshot", "/marked")
    assert " /marked\n" in hdfs("lsSnapshottableDir")
    assert "Found 0 results" in hdfs("cacheadmin", "-listPools")
    assert "Found 0 entries" in hdfs("cacheadmin", "-listDirectives")
    hdfs("crypto", "-listZones")
    append = [cluster.binary, "--namenode", cluster.addresses, "put", "-", "/open"]
    with subprocess.Popen(append, stdin=subprocess.PIPE):
        wait_until("the file is listed as open", lambda: "/open" in hdfs("dfsadmin", "-listOpenFiles"))


def test_a_snapshot_diff_of_several_pages(hdfs, cluster):
    names = [f"sub/{number}" for number in range(1300)]
    cluster.run("mkdir", "-p", "/paged/sub/z")
    cluster.run("snapshot", "create", "/paged", "old")
    cluster.run("mkdir", *(f"/paged/{name}" for name in names))
    cluster.run("mv", "/paged/sub/z", "/paged/sub/0/z")
    cluster.run("snapshot", "create", "/paged", "new")
    found = re.findall(r"^[-+MR]\t.*", hdfs("snapshotDiff", "/paged", "old", "new"), re.MULTILINE)
    assert sorted(found) == sorted(["M\t./sub", "R\t./sub/z -> ./sub/0/z", *(f"+\t./{name}" for name in names)])


def test_distcp_compares_checksums_and_keeps_acls(hdfs, cluster):
    """The requested block size is rounded up, so the blocks of the source and the target differ."""
    data = content(3_500_000)
    cluster.run("mkdir", "/from")
    cluster.run("put", "--block-size", "1MiB", "-", "/from/file", stdin=data)
    cluster.run("setfacl", "-R", "-m", "g:domain users:rx,d:u:ann:rwx", "/from")
    hdfs("distcp", "-D", "dfs.blocksize=1536000", "-update", "-pugpta", "/from", "/to")
    assert cluster.run("cat", "/to/file") == data
    assert [it["block_bytes"] for it in cluster.records("stat", "/from/file", "/to/file")] == [1 << 20, 2 << 20]
    source, target = cluster.records("getfacl", "/from/file", "/to/file")
    assert target["entries"] == source["entries"] and "group:domain users:r-x" in source["entries"]


def test_fsck_and_jmx_report_missing_blocks(hdfs, cluster, conf):
    # The site files give all namenodes one HTTP port.
    port = cluster.leader().http.split(":")[1]
    cluster.run("admin", "hadoop-conf", "--http-port", port, "--force", "--output", conf)
    cluster.run("mkdir", "/checked")
    cluster.run("put", "--replication", "1", "-", "/checked/file", stdin=b"data")
    assert "is HEALTHY" in (report := hdfs("fsck", "/checked", "-files", "-blocks", "-locations"))
    (holder,) = (node for node in cluster.datanodes if node.address in report)
    holder.kill()
    wait_until("the datanode is dead", lambda: bean(cluster.leader(), "FSNamesystemState")["NumLiveDataNodes"] == 2)
    wait_until("the block is missing", lambda: bean(cluster.leader(), "FSNamesystem")["MissingBlocks"] == 1)
    assert "is CORRUPT" in hdfs("fsck", "/checked", code=1)
    assert "/checked/file" in hdfs("fsck", "/", "-list-corruptfileblocks", code=255)
    holder.start()
