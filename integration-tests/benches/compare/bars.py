"""What Doldam is to reach: ratios of one run, and what it is beside the bare limits."""

from dataclasses import dataclass

import elsewhere
from figures import shown
from limits import PROTOTYPE

CLIENT = "Doldam long-lived client"
AGAIN = "Doldam long-lived client again"
PUT3 = "put from file, 3 replicas, --durability memory"
PUT1 = "put from file, 1 replica, --durability memory"
STORED = PROTOTYPE + "three hops, hashed and written to files that stay"
OPERATIONS = {"stat": 2, "list": 2, "rename": 2, "delete": 2, "mkdir": 2, "create+close": 5}
CALLS = "gRPC, 32 calls in flight, 2 connections"
APPENDS = "appends, synced together, 32 producers"


@dataclass(frozen=True)
class Bar:
    """One goal: `ours` divided by `theirs` is to reach `goal`, or `ours` alone if there is no `theirs`."""

    group: str
    ours: str
    theirs: str | None
    goal: float | None
    """None for what is shown without a goal."""
    unit: str = "MB/s"
    at_most: bool = False
    """The goal is a ceiling, not a floor."""
    each: int = 1
    """How many of `theirs` one of `ours` takes at the least."""

    def reached(self, figures):
        """The ratio, or None if a part of it was not measured."""
        ours = figures.median(self.ours, self.unit)
        theirs = figures.median(self.theirs, self.unit) if self.theirs else 1
        return None if ours is None or not theirs else ours * self.each / theirs

    def verdict(self, reached):
        """`met` or `missed`; nothing if there is no goal or no figure."""
        if reached is None or self.goal is None:
            return ""
        # "Above" is a goal of 1, and being as good is not above.
        met = reached <= self.goal if self.at_most else reached >= self.goal and reached != 1
        return "met" if met else "**missed**"

    def wanted(self):
        """The goal for people."""
        if self.goal is None:
            return ""
        if self.at_most:
            return f"≤ {self.goal:g}"
        return "> 1" if self.goal == 1 else f"≥ {self.goal:g}"

    def line(self, figures):
        """Its row of the table."""
        reached = self.reached(figures)
        what = self.ours if self.unit == "MB/s" else f"{self.ours} ({self.unit})"
        beside = self.theirs or "(absolute)"
        if self.each > 1:
            beside += f", {self.each} per operation"
        return f"| {what} | {beside} | {shown(reached)} | {self.wanted()} | {self.verdict(reached)} |"


def _large():
    put, get = "Put of one large file", "Get of one large file"
    whole3, synced3 = (f"Doldam put, 3 replicas, --durability {level}" for level in ("memory", "all"))
    yield Bar(put, whole3, "HDFS put, 3 replicas", 4)
    yield Bar(put, synced3, "HDFS put, 3 replicas", None)
    yield Bar(put, f"{CLIENT}, {PUT3}", "HDFS long-lived client, put from file, 3 replicas", 2.5)
    synced = f"{CLIENT}, put from file, 3 replicas, --durability all"
    yield Bar(put, synced, "HDFS long-lived client, put from file, 3 replicas", None)
    yield Bar(put, whole3, "SeaweedFS filer.copy, 3 replicas", 5)
    yield Bar(put, synced3, "SeaweedFS filer.copy, 3 replicas", None)
    yield Bar(put, f"{CLIENT}, {PUT1}", "HDFS long-lived client, put from file, 1 replica", 2.5)
    yield Bar(put, whole3, None, 2, unit="CPU s/GiB", at_most=True)
    yield Bar(put, whole3, STORED, None, unit="CPU s/GiB")
    yield Bar(get, "Doldam get to a file", "HDFS get to a file", 4)
    yield Bar(get, "Doldam get to a file", "SeaweedFS filer.cat to a file", 1)
    yield Bar(get, f"{CLIENT}, get to file", "HDFS long-lived client, get to file", 1)
    yield Bar(get, f"{CLIENT}, get to nowhere", "HDFS long-lived client, get to nowhere", 2)
    yield Bar(get, "Doldam cat, discarded", "SeaweedFS filer.cat, discarded", 2)


def _limits():
    group = "Bare prototypes of the same work"
    pairs = [
        ("put from memory, 3 replicas, --durability memory", "three hops, forwarded, hashed and written"),
        ("put from memory, 3 replicas, --durability memory", "three hops, hashed and written to files that stay"),
        ("put from memory, 3 replicas, --durability all", "three hops, the same, synced at the end of each block"),
        ("put from memory, 1 replica, --durability memory", "one hop, hashed and written"),
        ("get to nowhere", "a cached file, sent and hashed"),
        ("get to file", "a cached file, sent, hashed and written"),
    ]
    for ours, prototype in pairs:
        yield Bar(group, f"{AGAIN}, {ours}", PROTOTYPE + prototype, 0.8)


def _reads():
    group, size = "Random verified reads of 64 KiB", "random reads of 64 KiB"
    one = f"Doldam {size}, 1 concurrent"
    yield Bar(group, one, f"HDFS {size}, 1 concurrent", 0.5, unit="p50 µs", at_most=True)
    yield Bar(group, one, elsewhere.MOOSEFS_READS, 0.5, unit="p50 µs", at_most=True)
    yield Bar(group, f"Doldam {size}, 8 concurrent", f"HDFS {size}, 8 concurrent", 4, unit="/s")
    for readers in (1, 8):
        prototype = f"{PROTOTYPE}{size}, hashed, {readers} concurrent"
        yield Bar(group, f"Doldam {size}, {readers} concurrent", prototype, None, unit="/s")


def _names():
    group = "Metadata, 32 clients, journal synced"
    for operation, goal in OPERATIONS.items():
        yield Bar(group, f"Doldam {operation}", f"HDFS {operation}", goal, unit="/s")
    yield Bar(group, "Doldam stat", "SeaweedFS stat", 1, unit="/s")
    for operation in ("stat", "list"):
        yield Bar(group, f"Doldam {operation}", PROTOTYPE + CALLS, None, unit="/s")
    # A change of the journal each; closing a file is another one.
    for operation, changes in {"rename": 1, "delete": 1, "mkdir": 1, "create+close": 2}.items():
        yield Bar(group, f"Doldam {operation}", PROTOTYPE + APPENDS, None, unit="/s", each=changes)


def _small():
    group = "Files of 4 KiB, 3 replicas"
    # What a file takes at the least. Put: two changes of the journal, and a record in the log of each datanode, which
    # one writer waits for at the same time. Get: a call to the namenode and one to a datanode.
    limits = {
        1: (("appends, synced, 1 producer", 3), ("gRPC, 1 call in flight", 2)),
        16: ((APPENDS, 5), ("gRPC, 32 calls in flight, 1 connection", 2)),
    }
    for clients, (appends, calls) in limits.items():
        files = f"of 4 KiB files, {clients} concurrent"
        put, get = f"Doldam put of 4 KiB files, synced, {clients} concurrent", f"Doldam get {files}"
        yield Bar(group, put, f"HDFS put {files}", 5, unit="/s")
        yield Bar(group, put, f"SeaweedFS put {files}", 1, unit="/s")
        yield Bar(group, get, f"HDFS get {files}", 1, unit="/s")
        yield Bar(group, get, f"SeaweedFS get {files}", 1, unit="/s")
        for ours, (limit, each) in ((put, appends), (get, calls)):
            yield Bar(group, ours, PROTOTYPE + limit, None, unit="/s", each=each)


def _memory():
    group = "Resident memory"
    yield Bar(group, "Doldam datanode, peak", None, 64, unit="MiB", at_most=True)
    for way in ("put", "get"):
        yield Bar(group, f"Doldam client, peak during {way}", None, 256, unit="MiB", at_most=True)


def _growth():
    group = "A namenode of many files, by the bench `scale`"
    for files, mib in ((1_000_000, 512), (10_000_000, 2048)):
        yield Bar(group, elsewhere.most_memory(files), None, mib, unit="MiB", at_most=True)
        for restart in (elsewhere.start, elsewhere.replay):
            yield Bar(group, restart(files), None, 1, unit="s for each million files", at_most=True)


BARS = [*_large(), *_limits(), *_reads(), *_names(), *_small(), *_memory(), *_growth()]


def table(figures):
    """All bars as Markdown, but for groups of which nothing was measured."""
    measured = {bar.group for bar in BARS if figures.median(bar.ours, bar.unit) is not None}
    yield "| Workload | Compared with | Result | Goal | Status |"
    yield "|---|---|---:|---:|---|"
    group = None
    for bar in BARS:
        if bar.group not in measured:
            continue
        if bar.group != group:
            group = bar.group
            yield f"| **{group}** | | | | |"
        yield bar.line(figures)
