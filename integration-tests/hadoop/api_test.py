"""The Java API returns what HDFS returns, and its files are ordinary Doldam files."""

import getpass
import json
import os
import re

import pytest
from cluster import Cluster, wait_until
from java import results
from java.agent import CONTENT, MIB, Agent, fingerprint


@pytest.fixture(scope="module")
def classes(tmp_path_factory):
    return results.compile_programs(tmp_path_factory.mktemp("classes"))


@pytest.fixture(scope="module")
def cluster(binary, tmp_path_factory):
    """Replaces the shared cluster with one that has the group that the permission cases need."""
    settings = 'groups = { daemon = ["daemon"] }'
    with Cluster(binary, tmp_path_factory.mktemp("cluster"), namenode_settings=settings) as running:
        yield running


@pytest.fixture(scope="module")
def java(hadoop, classes, cluster, tmp_path_factory):
    with Agent(hadoop, classes, tmp_path_factory.mktemp("agent")) as agent:
        agent("connect", cluster.url)
        yield agent


@pytest.mark.parametrize("scheme", results.SCHEMES)
def test_results_match_hdfs(hadoop, classes, place, scheme):
    """DOLDAM_JAVA_CASES, a regular expression, selects cases by name."""
    only = os.environ.get("DOLDAM_JAVA_CASES", "")
    expected = results.expected(scheme, hadoop.version, differences=place.cluster is not None)
    expected = {name: result for name, result in expected.items() if re.search(only, name)}
    found, log = results.run(hadoop, classes, getattr(place, scheme), place.cluster is None, only)
    report = []
    for name in expected | found:
        if expected.get(name) != found.get(name):
            report += [name, f"    expected {expected.get(name)}", f"    found    {found.get(name)}"]
            report += [f"    {line.removeprefix(name + ' ')}" for line in log if line.startswith(f"{name} threw ")][-2:]
    if report or not found:
        pytest.fail("\n".join(report) or "no case ran", pytrace=False)


@pytest.mark.parametrize("length", [0, 1, 65_536, MIB, 5 * MIB + 1])
def test_a_file_from_java_has_its_digest_and_replicas(java, cluster, place, length):
    java("create", place.path, 3, MIB)
    java.write(place.path, length)
    java("close", place.path)
    java.check(cluster, place.path, length)
    (status,) = cluster.records("stat", "--blocks", place.path)
    assert (status["replication"], status["block_bytes"], status["durability"]) == (3, MIB, "all")
    assert [block["live"] for block in status.get("blocks", [])] == [3] * -(-length // MIB)


@pytest.mark.parametrize("block_size", [64 * 1024, 128 * MIB])
def test_both_clients_append_to_one_file(java, cluster, place, block_size):
    cluster.run("put", "--block-size", str(block_size), "-", place.path, stdin=CONTENT[:1_000_001])
    java.check(cluster, place.path, 1_000_001)
    java("append", place.path)
    java.write(place.path, 1_200_003)
    java("close", place.path)
    java.check(cluster, place.path, 1_200_003)
    cluster.run("append", "-", place.path, stdin=CONTENT[1_200_003:1_300_000])
    java.check(cluster, place.path, 1_300_000)


def test_block_locations_name_hosts_and_racks(java, cluster, place):
    cluster.run("put", "-", place.path, stdin=b"data")
    expected = [f"{node.address},127.0.0.1,{node.rack}/{node.address}" for node in cluster.datanodes]
    assert sorted(java("topology", place.path).split()) == sorted(expected)


def test_the_root_cannot_be_deleted_or_renamed(java, cluster, place):
    cluster.run("put", "-", place.path, stdin=b"data")
    assert (java("delete", "/"), java("rename", "/", "/moved")) == ("false", "false")
    assert java("cat", place.path) == fingerprint(b"data")


def test_calls_are_audited(java, cluster, place):
    first, second = f"{place.path}/first", f"{place.path}/second"
    java("create", first, 3, MIB)
    java("close", first)
    java("rename", first, second)
    java("cat", second)
    java("delete", second)

    def lines():
        complete = cluster.namenodes[0].audit_log.read_text().split("\n")[:-1]
        found = [json.loads(line) for line in complete if place.path in line]
        return found if found and found[-1]["call"].lower() == "delete" else None

    found = wait_until("the delete is in the audit log", lines)
    assert {(line["user"], line["client"].split(":")[0], line["result"]) for line in found} == {
        (getpass.getuser(), "127.0.0.1", "ok")
    }
    calls = [(line["call"], line["paths"]) for line in found]
    for call in [("Create", [first]), ("Rename", [first, second]), ("Delete", [second])]:
        assert call in calls
    assert calls[-2][1] == [second], "the read is audited"
