"""The high-availability mode: the cost of replicating metadata, and a new member's catch-up."""

# The modules shared with the full comparison have no annotations.
# mypy: allow-untyped-calls

import shutil
import time
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from typing import Any

import availability_tables as rows
import baseline
import machine
from doldam import META_OPS
from group import Cluster, Server
from hdfs import Hdfs
from network import LOOPBACK
from rounds import timed

PARTS = ["meta", "catch-up"]
MEMBERS = 3
CATCH_UP_SECONDS = 600
NO_REPAIR = ["--suspect-after", "1h", "--dead-after", "2h"]
"""The datanodes of a filled namespace do not exist."""


def measure(bench: Any, start_hdfs: Callable[[], Hdfs | None]) -> None:
    """Runs the selected parts. Each has the machine to itself."""
    parts: dict[str, Callable[[Any, ExitStack], None]] = {
        "meta": partial(metadata, start_hdfs=start_hdfs),
        "catch-up": catch_up,
    }
    for name, part in parts.items():
        if name in bench.options.only:
            with timed(name), ExitStack() as cleanup:
                part(bench, cleanup)


def metadata(bench: Any, cleanup: ExitStack, start_hdfs: Callable[[], Hdfs | None]) -> None:
    """Measures each Doldam cluster twice per run, in opposite orders, and HDFS halfway through."""
    kinds = [(rows.GROUP, bench.programs.doldam, MEMBERS), (rows.LONE, bench.programs.doldam, 1)]
    if bench.options.baseline:
        kinds.append((rows.BASELINE, bench.options.baseline, 1))
        kinds.append((baseline.PREFIX + rows.GROUP, bench.options.baseline, MEMBERS))
    clusters: list[tuple[str, Cluster]] = []
    for name, program, members in kinds:
        cluster = Cluster(program, bench.path(f"meta{len(clusters)}"))
        cleanup.callback(cluster.stop)
        cluster.start([LOOPBACK] * members)
        clusters.append((name, cluster))
    hdfs = start_hdfs()
    if hdfs:
        cleanup.callback(hdfs.stop)
    bench.figures.recording = False
    for name, cluster in clusters:
        measure_metadata(bench, name, cluster)
    bench.figures.recording = True
    for run in range(bench.options.runs):
        for name, cluster in (*clusters, *reversed(clusters)):
            measure_metadata(bench, name, cluster)
        if hdfs and run == (bench.options.runs - 1) // 2:
            hdfs.meta(passes=2)


def measure_metadata(bench: Any, name: str, cluster: Cluster) -> None:
    """Runs `bench meta` with the options of the full comparison."""
    pids = [namenode.process.pid for namenode in cluster.namenodes]
    options = ["--clients", 32, "--entries", 10, "--threads", 1, "--ops", bench.count(META_OPS)]
    bench.quiet.settle()
    before = machine.cpu_seconds(pids)
    operations = cluster.records("bench", "meta", *options)[0]["operations"]
    cpu_seconds = machine.cpu_seconds(pids) - before
    for operation in operations:
        bench.figures.add(f"{name} {operation['operation']}", "/s", operation["per_second"])
    bench.figures.add(f"{name} {rows.CPU}", "µs", cpu_seconds * 1e6 / sum(it["calls"] for it in operations))


def catch_up(bench: Any, cleanup: ExitStack) -> None:
    """Grows a lone namenode with a copy of the filled namespace to three members, one at a time."""
    cluster = Cluster(bench.programs.doldam, bench.path("catch-up"))
    cleanup.callback(cluster.stop)
    shutil.copytree(bench.options.namespace, cluster.namenode_dir(0))
    first = cluster.add_namenode(LOOPBACK, *NO_REPAIR)
    cluster.wait_until_serving()
    totals = cluster.records("count", "/")
    bench.figures.add(rows.NAMESPACE, "files", totals[0]["files"])
    for row in rows.NEW_MEMBERS:
        bench.quiet.settle()
        began = time.monotonic()
        member = cluster.add_namenode(LOOPBACK, *NO_REPAIR)
        machine.wait_until("a new member has caught up", partial(has_caught_up, cluster, member), CATCH_UP_SECONDS, 0.2)
        bench.figures.add(row, rows.SECONDS, time.monotonic() - began)
        bench.figures.add(row, rows.MEMORY, machine.peak_mib([member.process.pid]))
        bench.figures.add(row, rows.LEADER_MEMORY, machine.peak_mib([first.process.pid]))
    cluster.wait_until_healthy()
    for member in cluster.namenodes[1:]:
        cluster.records("admin", "handover", member.address)
        if cluster.leader() is not member or cluster.records("count", "/") != totals:
            raise machine.Failed(f"the new member {member.address} does not serve the whole namespace")


def has_caught_up(cluster: Cluster, member: Server) -> bool:
    """Whether a member has applied everything that the leader has."""
    members = cluster.poll("admin", "members")
    applied = [it["applied_index"] for it in members if it["role"] == "leader" or it["address"] == member.address]
    return len(applied) == 2 and applied[0] == applied[1] > 0
