"""The Hadoop mode: one Java client against Doldam, HDFS and a baseline, and each build's native client."""

# The modules shared with the full comparison have no annotations.
# mypy: allow-untyped-calls

import itertools
import os
import sys
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Any

import hadoop_tables as rows
import machine
import memory
from doldam import Doldam
from hadoop_clients import CheckedHdfs, Client, Cluster, Timed, install, url
from hadoop_tables import Row
from rounds import TOLERANCE, Rounds, timed
from system import MB

PARTS = ["native", "write", "read", "pread", "meta-shared", "meta-own", "hflush", "hbase", "spark", "small"]
SYSTEMS = ["doldam", "hdfs", "hdfs-sync", "baseline"]
MIB = 1 << 20
META_THREADS, META_CALLS = 32, 400
"""Calls of each operation per thread."""
STEADY_GAIN, STEADY_ROUNDS, WARM_UPS_MAX = 0.05, 2, 12
"""The warm-up ends when no system has beaten its best round by this share for so many rounds."""
PREADS, PREAD_MIB = {1: 8_000, 8: 1_500}, 256
HBASE_PUTS = 8_000
SMALL_THREADS, SMALL_FILES, SMALL_READS = 16, 40, 10
FLUSHES = {1: 8_000, 16: 1_000}
SPARK_ROWS = 2_000_000


class Hadoop(Rounds):
    """One run. Each part starts with a warm-up, and the systems take turns within each of its rounds."""

    java: Timed

    def __init__(self, bench: Any, started: list[Any]) -> None:
        super().__init__(bench, started)
        self.parts = set(self.options.only)
        self.clusters: list[Cluster] = []
        self.seconds: dict[str, float] = defaultdict(float)
        """The time that each system has taken in this round."""
        self.names = map(str, itertools.count())

    def measure(self) -> None:
        """Runs the selected parts."""
        builds = self.start_builds()
        if "native" in self.parts and builds:
            self.native(builds)
        self.clusters.extend(builds)
        if self.parts == {"native"}:
            return
        environment = install()
        self.java = Client.java(environment, self.bench.work)
        self.started.append(self.java)
        if "hdfs" in self.options.systems:
            self.clusters.append(self.start(CheckedHdfs(self.bench, rows.HDFS)))
        for cluster in self.clusters:
            self.java.request("prepare", url(cluster, "first"), 1, 1, "shared")
        if self.parts & {"write", "read"}:
            self.large_files()
        if "pread" in self.parts:
            self.positioned_reads()
        for connections in rows.METADATA:
            if f"meta-{connections}" in self.parts:
                self.metadata(connections)
        if "hflush" in self.parts:
            self.hflush()
        if "hbase" in self.parts:
            self.hbase()
        if "spark" in self.parts:
            self.spark(environment)
        # Last, because the servers are busy with thousands of new replicas afterwards.
        if "small" in self.parts:
            self.small_files()

    def start_builds(self) -> list[Doldam]:
        """Starts the selected Doldam clusters."""
        builds = [Doldam(self.bench)] if "doldam" in self.options.systems else []
        if "baseline" in self.options.systems:
            builds.append(Doldam(self.bench, rows.BASELINE, self.options.baseline))
        return [self.start(build) for build in builds]

    def steady_rounds(self, part: str) -> Iterator[list[Cluster]]:
        """Like `rounds`, but warms up until the JVMs have stopped getting faster."""
        self.bench.figures.recording = False
        best: dict[str, float] = defaultdict(lambda: float("inf"))
        steady = 0
        for _ in range(self.bench.count(WARM_UPS_MAX)):
            self.seconds.clear()
            with timed(f"{part}, warm-up"):
                yield self.clusters
            is_faster = any(took < (1 - STEADY_GAIN) * best[name] for name, took in self.seconds.items())
            best.update({name: min(took, best[name]) for name, took in self.seconds.items()})
            steady = 0 if is_faster else steady + 1
            if steady == STEADY_ROUNDS:
                break
        else:
            self.bench.warnings.append(f"The part `{part}` was still getting faster after its warm-up.")
        yield from self.rounds(part, self.clusters, warm_ups=0)

    def record(
        self, row: Row, cluster: Cluster, client: Timed, amount: float | None, work: Callable[[], float]
    ) -> None:
        """Records `amount` per second of `work`, or else its time, and the CPU time of the client and the servers."""
        groups = {rows.CLIENT_CPU: client.pids(), rows.SERVER_CPU: cluster.pids()}
        before = {unit: machine.cpu_seconds(pids) for unit, pids in groups.items()}
        seconds = work()
        self.seconds[cluster.name] += seconds
        self.add(cluster.name, row, amount / seconds if amount else seconds)
        for unit, pids in groups.items():
            self.bench.figures.add(*row.key(cluster.name, unit), machine.cpu_seconds(pids) - before[unit])

    def run(
        self, row: Row, cluster: Cluster, operation: str, path: str, threads: int, count: int, *, own: bool = False
    ) -> None:
        """Records a request to the Java client. For large files, `count` is in MiB."""
        amount = threads * count * (MIB / MB if row.unit == "MB/s" else 1)
        request = (operation, url(cluster, path), threads, count, "own" if own else "shared")
        self.record(row, cluster, self.java, amount, partial(self.java.request, *request))

    def large_files(self) -> None:
        """Half of `--bytes` is in one file, and the other half in four files that are used concurrently."""
        writers = list(self.clusters)
        if "hdfs-sync" in self.options.systems and "write" in self.parts:
            writers.append(self.start(CheckedHdfs(self.bench, rows.HDFS_SYNCED, "dfs.datanode.synconclose=true")))
        for clusters in self.rounds("large files", writers, warm_ups=2):
            total = self.options.bytes // MIB // (2 if self.bench.figures.recording else 4)
            sizes = {streams: max(1, total // streams) for streams in rows.STREAMS}
            for streams, size in sizes.items():
                for cluster in clusters:
                    self.rest()
                    self.run(rows.WRITE[streams], cluster, "write", f"large{streams}", streams, size)
            if "read" in self.parts:
                self.read([cluster for cluster in clusters if cluster in self.clusters], sizes)
            with self.deleting(clusters, 3 * MIB * sum(streams * size for streams, size in sizes.items())):
                for cluster, streams in itertools.product(clusters, sizes):
                    self.java.request("remove", url(cluster, f"large{streams}"), streams, 1, "shared")
        for cluster in writers[len(self.clusters) :]:
            cluster.stop()

    def read(self, clusters: Sequence[Cluster], sizes: dict[int, int]) -> None:
        """Reads the large files from the disk, and then from the page cache."""
        self.evict(clusters)
        for is_cached, cluster in itertools.product((False, True), clusters):
            self.rest()
            for streams, size in sizes.items():
                if is_cached:
                    # The kernel may evict pages that are unused for a few seconds, also during the first pass.
                    memory.cache(cluster.data_folders() * 2)
                row = (rows.CACHED_READ if is_cached else rows.COLD_READ)[streams]
                before = memory.read_from_disk(cluster.datanode_pids())
                self.run(row, cluster, "read", f"large{streams}", streams, size)
                share = (memory.read_from_disk(cluster.datanode_pids()) - before) / (streams * size * MIB)
                if self.bench.figures.recording and (share > TOLERANCE if is_cached else share < 1 - TOLERANCE):
                    warning = f'{cluster.name} read {share:.0%} from disk in a run of "{row.name}".'
                    print(f"warning: {warning}", file=sys.stderr, flush=True)
                    self.bench.warnings.append(warning)

    def positioned_reads(self) -> None:
        """Reads random ranges of one cached file."""
        for cluster in self.clusters:
            self.java.request("write", url(cluster, "random"), 1, self.bench.count(PREAD_MIB), "shared")
        for clusters in self.steady_rounds("pread"):
            for cluster in clusters:
                memory.cache(cluster.data_folders())
                self.rest()
                for threads, count in PREADS.items():
                    self.run(rows.PREAD[threads], cluster, "pread", "random", threads, self.bench.count(count))

    def hbase(self) -> None:
        """Each put waits for a flush of HBase's log."""
        hbase, puts = Client.hbase(self.bench.work), self.bench.count(HBASE_PUTS)
        self.started.append(hbase)
        for clusters in self.steady_rounds("hbase"):
            for cluster in clusters:
                self.rest()
                self.record(rows.HBASE, cluster, hbase, puts, partial(hbase.request, url(cluster, "hbase"), puts))
        hbase.stop()

    def metadata(self, connections: str) -> None:
        """Each thread works in a directory of its own."""
        is_own, calls = connections == "own", self.bench.count(META_CALLS)
        for clusters in self.steady_rounds(f"meta-{connections}"):
            for cluster in clusters:
                path = next(self.names)
                # This also opens the connections.
                self.java.request("prepare", url(cluster, path), META_THREADS, 10, connections)
                self.rest()
                for operation, row in rows.METADATA[connections].items():
                    self.run(row, cluster, operation, path, META_THREADS, calls, own=is_own)

    def hflush(self) -> None:
        """Each writer appends records of 1 KiB to its own file, and flushes each."""
        for clusters in self.steady_rounds("hflush"):
            for cluster in clusters:
                self.rest()
                for writers, count in FLUSHES.items():
                    self.run(
                        rows.HFLUSH[writers], cluster, "hflush", next(self.names), writers, self.bench.count(count)
                    )

    def small_files(self) -> None:
        """Writes small files, and reads each several times."""
        files = self.bench.count(SMALL_FILES)

        def read(location: str) -> float:
            request = ("read-small", location, SMALL_THREADS, files, "shared")
            return sum(self.java.request(*request) for _ in range(SMALL_READS))

        for clusters in self.steady_rounds("small"):
            for cluster in clusters:
                path = next(self.names)
                self.rest()
                self.run(rows.SMALL_WRITE, cluster, "write-small", path, SMALL_THREADS, files)
                reads = SMALL_THREADS * files * SMALL_READS
                self.record(rows.SMALL_READ, cluster, self.java, reads, partial(read, url(cluster, path)))

    def spark(self, environment: str) -> None:
        """Runs the job in one Spark session for all clusters."""
        spark = Client.spark(environment, self.bench.work)
        self.started.append(spark)
        for clusters in self.steady_rounds("spark"):
            for cluster in clusters:
                self.rest()
                job = partial(spark.request, url(cluster, next(self.names)), self.bench.count(SPARK_ROWS))
                self.record(rows.SPARK, cluster, spark, None, job)
        spark.stop()

    def native(self, builds: Sequence[Doldam]) -> None:
        """Uploads, downloads and metadata operations with each build's own command."""
        self.bench.write_source()
        size = self.options.bytes
        for ordered in self.rounds("native transfers", builds, warm_ups=0):
            for build in ordered:
                self.rest()
                memory.cache([self.bench.source])
                self.add(build.name, rows.NATIVE_PUT, size / MB / build.put_large(self.bench.source).seconds)
                memory.evict(build.data_folders())
                self.add(build.name, rows.NATIVE_GET, size / MB / build.cat_large().seconds)
                with self.deleting([build], 3 * size):
                    build.delete_large()
        os.remove(self.bench.source)
        for ordered in self.rounds("native metadata", builds):
            for build in ordered:
                self.bench_meta(build, rows.NATIVE_METADATA)
