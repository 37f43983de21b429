"""Rounds in which clusters take turns, for the Hadoop and security modes."""

# The modules shared with the full comparison have no annotations.
# mypy: allow-untyped-calls

import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any, TypeVar

import machine
from large import IDLE_SECONDS, TOLERANCE, timed
from system import System

SomeCluster = TypeVar("SomeCluster", bound=System)


class Rounds:
    """Starts clusters, orders their turns, and gives each measurement the same conditions."""

    def __init__(self, bench: Any, started: list[Any]) -> None:
        """Everything that this starts is added to `started`, for the caller to stop."""
        self.bench, self.options, self.started = bench, bench.options, started
        self.freed_at = 0.0

    def start(self, cluster: SomeCluster) -> SomeCluster:
        """Starts a cluster."""
        self.started.append(cluster)
        with timed(f"starting {cluster.name}"):
            cluster.start()
        return cluster

    def rounds(self, part: str, clusters: Sequence[SomeCluster], warm_ups: int = 1) -> Iterator[list[SomeCluster]]:
        """Yields the clusters in the order of each round, which alternates. Saves the figures after each round."""
        for number in range(1 - warm_ups, self.options.runs + 1):
            self.bench.figures.recording = number > 0
            with timed(f"{part}, round {number} of {self.options.runs}" if number > 0 else f"{part}, warm-up"):
                yield list(clusters if number % 2 else reversed(clusters))
            if self.bench.place.json:
                self.bench.figures.save(self.bench.place.json)

    def rest(self) -> None:
        """Before a recorded run, waits until the machine is quiet and has no recently freed memory."""
        if self.bench.figures.recording:
            self.bench.quiet.settle()
            if self.bench.is_full():
                time.sleep(max(0, self.freed_at + IDLE_SECONDS - time.monotonic()))

    @contextmanager
    def deleting(self, clusters: Sequence[System], stored_bytes: int) -> Iterator[None]:
        """Afterwards, waits until the datanodes of each cluster have freed `stored_bytes`."""
        limits = [machine.disk_bytes(it.data_folders()) - (1 - TOLERANCE) * stored_bytes for it in clusters]
        yield

        def are_freed() -> bool:
            used = (machine.disk_bytes(it.data_folders()) for it in clusters)
            return all(now < limit for now, limit in zip(used, limits, strict=True))

        machine.wait_until("the datanodes free the space of deleted files", are_freed, seconds=120, pause=0.1)
        self.freed_at = time.monotonic()
