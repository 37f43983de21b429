"""Rounds in which clusters take turns, for the large-file, Hadoop and security modes."""

# The modules shared with the full comparison have no annotations.
# mypy: allow-untyped-calls

import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Any

import hadoop_tables
import large_rows
import machine
import memory
from doldam import META_OPS, Doldam
from system import System

IDLE_SECONDS = 4
"""Time between freeing memory and the next transfer, after which a virtual machine has returned it to its host."""
TOLERANCE = 0.05
"""The share of a cached read that may come from disk, or of a cold read from the page cache."""

Row = large_rows.Row | hadoop_tables.Row


@contextmanager
def timed(what: str) -> Iterator[None]:
    """Logs how long a step took."""
    began = time.monotonic()
    yield
    print(f"{what}: {time.monotonic() - began:.0f} s", file=sys.stderr, flush=True)


def _uses_less(cluster: System, limit: float) -> bool:
    return bool(machine.disk_bytes(cluster.data_folders()) < limit)


class Rounds:
    """Starts clusters, orders their turns, and gives each measurement the same conditions."""

    def __init__(self, bench: Any, started: list[Any]) -> None:
        """Everything that this starts is added to `started`, for the caller to stop."""
        self.bench, self.options, self.started = bench, bench.options, started
        self.freed_at = 0.0

    def start[C: System](self, cluster: C) -> C:
        """Starts a cluster."""
        self.started.append(cluster)
        with timed(f"starting {cluster.name}"):
            cluster.start()
        return cluster

    def numbered_rounds(self, part: str, warm_ups: int) -> Iterator[int]:
        """Yields each round's number, and saves the figures after it. Recorded rounds start at 1."""
        for number in range(1 - warm_ups, self.options.runs + 1):
            self.bench.figures.recording = number > 0
            with timed(f"{part}, round {number} of {self.options.runs}" if number > 0 else f"{part}, warm-up"):
                yield number
            if self.bench.place.json:
                self.bench.figures.save(self.bench.place.json)

    def rounds[C: System](self, part: str, clusters: Sequence[C], warm_ups: int = 1) -> Iterator[list[C]]:
        """Yields the clusters in the order of each round, which alternates."""
        for number in self.numbered_rounds(part, warm_ups):
            yield list(clusters if number % 2 else reversed(clusters))

    def add(self, system: str, row: Row, value: float) -> None:
        """Records one run."""
        self.bench.figures.add(*row.key(system), value)

    def rest(self) -> None:
        """Before a recorded run, waits for a quiet machine without recently freed memory, which is cheaper to use."""
        if self.bench.figures.recording:
            self.bench.quiet.settle()
            if self.bench.is_full():
                time.sleep(max(0, self.freed_at + IDLE_SECONDS - time.monotonic()))

    def evict(self, clusters: Sequence[System]) -> None:
        """Makes the stored data cold."""
        memory.evict(directory for cluster in clusters for directory in cluster.data_folders())
        self.freed_at = time.monotonic()

    @contextmanager
    def deleting(self, clusters: Sequence[System], stored_bytes: int) -> Iterator[None]:
        """Afterwards, waits until the data servers of each cluster have freed `stored_bytes`."""
        limits = []
        for cluster in clusters:
            used = machine.disk_bytes(cluster.data_folders())
            # HDFS skips a busy datanode, and adds the missing replicas only later.
            if used < (1 - TOLERANCE) * stored_bytes:
                shortfall = f"{cluster.name} has stored only {used / stored_bytes:.0%} of the replicas"
                if isinstance(cluster, Doldam):
                    raise machine.Failed(shortfall)
                print(shortfall, file=sys.stderr)
            limits.append(max(used - (1 - TOLERANCE) * stored_bytes, TOLERANCE * stored_bytes))
        yield
        for cluster, limit in zip(clusters, limits, strict=True):
            is_freed = partial(_uses_less, cluster, limit)
            machine.wait_until(f"{cluster.name} frees the space of deleted files", is_freed, seconds=120, pause=0.1)
        self.freed_at = time.monotonic()

    def bench_meta(self, build: Doldam, rows: Mapping[str, Row]) -> None:
        """Records the rate of each operation of `bench meta`, with half as many calls as in the full comparison."""
        options = ["--clients", 32, "--entries", 10, "--threads", 1, "--ops", self.bench.count(META_OPS // 2)]
        for result in build.bench_json("meta", *options)["operations"]:
            self.add(build.name, rows[result["operation"]], result["per_second"])
