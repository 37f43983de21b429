"""The failover mode: how long each single fault of a group of namenodes pauses the native client and Hadoop's."""

# The modules shared with the full comparison have no annotations.
# mypy: allow-untyped-calls

import json
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack
from typing import Any, NamedTuple

import baseline
import failover_tables as rows
import hadoop_clients
import machine
from failover_events import EVENTS, Stage
from group import Cluster

PARTS = ["native", "java"]
LOAD_SECONDS = 5
LOAD_FILES = 10
"""Files that the client creates before its load starts."""
LOAD = ["--rate", 200, "--mix", "stat=75,write=25", "--size", "4KiB"]


class Outcome(NamedTuple):
    """What a client saw during one event."""

    pause_ms: float
    calls: int
    failures: int


def measure(bench: Any) -> None:
    """Measures Doldam, and then the baseline."""
    measure_build(bench, bench.programs.doldam, "")
    if bench.options.baseline:
        measure_build(bench, bench.options.baseline, baseline.PREFIX)


def measure_build(bench: Any, program: str, prefix: str) -> None:
    """Runs each event under the load of each client, and lets the group recover in between."""
    with ExitStack() as cleanup:
        stage = Stage(program, bench.path(f"{prefix}failover"), cleanup)
        java = None
        if "java" in bench.options.only:
            java = hadoop_clients.Client.java(hadoop_clients.install(), stage.home, "FailoverClient", stage.clients)
            cleanup.callback(java.stop)
        clients = [name for name in (rows.NATIVE, rows.JAVA) if name.lower() in bench.options.only]
        for _ in range(bench.options.runs):
            for name, event in EVENTS.items():
                for client in clients:
                    bench.quiet.settle()
                    with event(stage) as (cluster, inject):
                        if java and client == rows.JAVA:
                            outcome = java_load(java, cluster, inject)
                        else:
                            outcome = native_load(bench, cluster, inject, 2 if name == rows.HOST_KILLED else 3)
                    stage.cluster.wait_until_healthy()
                    print(f"{prefix}{name}, {client}: {outcome}", file=sys.stderr, flush=True)
                    for unit, value in zip((rows.PAUSE, rows.CALLS, rows.FAILURES), outcome, strict=True):
                        bench.figures.add(f"{prefix}{name}, {client}", unit, value)


def java_load(java: hadoop_clients.Client, cluster: Cluster, inject: Callable[[], object]) -> Outcome:
    """Runs the load of a Java client that has the settings of `admin hadoop-conf`, and calls `inject` meanwhile."""
    java.request("start", cluster.hadoop_conf, LOAD_SECONDS)
    inject()
    return Outcome(java.request("finish") * 1000, int(java.request("calls")), int(java.request("failures")))


def native_load(bench: Any, cluster: Cluster, inject: Callable[[], object], replicas: int) -> Outcome:
    """Runs `bench load`, and calls `inject` while it is starting operations. A write needs `replicas` replicas."""
    path = f"/load-{time.monotonic_ns()}"
    options = ["--path", path, "--seconds", LOAD_SECONDS, "--files", LOAD_FILES, "--min-replication", replicas]
    command = cluster.command("bench", "load", *options, *LOAD)
    not_started_at = time.monotonic()
    with subprocess.Popen(command, env=cluster.env, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as it:
        try:

            def is_under_load() -> bool:
                nonlocal not_started_at
                asked_at = time.monotonic()
                counts = [totals["files"] for totals in cluster.poll("count", path)]
                if counts and counts[0] < LOAD_FILES:
                    not_started_at = asked_at
                return it.poll() is not None or sum(counts) > LOAD_FILES + 20

            machine.wait_until("the client writes files", is_under_load, pause=0.1)
            # The load must continue for at least a second after the fault.
            is_in_time = time.monotonic() - not_started_at < LOAD_SECONDS - 1
            inject()
            output, errors = it.communicate(timeout=machine.COMMAND_SECONDS)
        finally:
            it.kill()
    if not output:
        raise machine.Failed(f"bench load reported nothing: {errors[-2000:]}")
    if not is_in_time and bench.is_full():
        raise machine.Failed("the load was almost over when the fault was injected: use an idle machine")
    operations = json.loads(output.splitlines()[0])["operations"]
    if it.returncode:
        print(errors, file=sys.stderr, flush=True)
        if not any(operation["failures"] for operation in operations):
            raise machine.Failed(f"bench load failed after its load, with exit code {it.returncode}")
    calls, failures = (sum(operation[key] for operation in operations) for key in ("calls", "failures"))
    return Outcome(max(operation["max_ms"] for operation in operations), calls, failures)
