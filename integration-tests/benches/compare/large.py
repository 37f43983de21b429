"""The large-file mode: transfers of one large file, their effect on other clients, and datanode memory."""

# The modules shared with the full comparison have no annotations.
# mypy: allow-untyped-calls

import json
import os
import shutil
import statistics
import sys
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any

import large_rows as rows
import machine
import memory
from doldam import Doldam
from hdfs import CLIENT_FILE, CLIENT_PATH, Hdfs
from large_rows import Row
from rounds import TOLERANCE, Rounds, timed
from seaweedfs import Seaweedfs
from system import GIB, MB

PARTS = ["put", "cold", "cached", "latency", "small-ops", "memory"]
SYSTEMS = ["doldam", "limit", "hdfs", "hdfs-client", "seaweedfs", "baseline"]
CACHED_ATTEMPTS = 3
RANDOM_READ_FILE_BYTES = 128 << 20
LOAD = ["--rate", 300, "--mix", "stat=2,write=1", "--size", "4KiB", "--files", 10, "--seconds", 4]
LOG_LOAD = ["--rate", 50, "--mix", "sync=1", "--size", "4KiB", "--files", 10, "--seconds", 4]

Cluster = Doldam | Hdfs | Seaweedfs


class LargeFiles(Rounds):
    """One run. The systems take turns within each round of each part."""

    def __init__(self, bench: Any, clusters: list[Cluster]) -> None:
        super().__init__(bench, clusters)
        self.size: int = bench.options.bytes
        self.builds = [cluster for cluster in clusters if isinstance(cluster, Doldam)]
        self.peers = [cluster for cluster in clusters if not isinstance(cluster, Doldam)]
        self.freed_at = time.monotonic()
        self.downloads: list[str] = []

    def measure(self) -> None:
        """Runs the selected parts, and saves the figures after each round."""
        parts = set(self.options.only)
        if "memory" in parts:
            self.record_memory(rows.IDLE_MEMORY, memory.resident_mib, [*self.builds, *self.peers])
        self.bench.write_source()
        if "memory" in parts:
            self.stream()  # First, because the kernel reports only a process's all-time peak.
        if parts & {"put", "cold"}:
            self.transfers()
        if "memory" in parts:
            self.record_final_memory(self.peers)
        for peer in self.peers:
            peer.stop()
        if self.builds:
            if "cached" in parts:
                self.cached()
            # Small files come last, because ext4 without a journal creates files slowly after many were deleted.
            for part, work in (("latency", self.latency), ("small-ops", self.small_operations)):
                if part in parts:
                    self.alternate(part, work)
        if "memory" in parts:
            self.record_final_memory(self.builds)

    def warn(self, warning: str) -> None:
        """Logs a doubt about the figures, and keeps it for the report."""
        print(f"warning: {warning}", file=sys.stderr, flush=True)
        if warning not in self.bench.warnings:
            self.bench.warnings.append(warning)

    def alternate(self, part: str, work: Callable[[Doldam], None]) -> None:
        """Runs `work` on Doldam and the baseline in each round, changing which goes first."""
        for builds in self.rounds(part, self.builds, warm_ups=0):
            for build in builds:
                work(build)

    def new_download(self) -> str:
        """A new local path. Downloads stay until `check_downloads`, so that none reuses the memory of another."""
        self.downloads.append(self.bench.path(f"download{len(self.downloads)}"))
        return self.downloads[-1]

    def check_downloads(self) -> None:
        """Compares the downloads with the source, and deletes them."""
        for download in self.downloads:
            machine.run(["cmp", self.bench.source, download])
            os.remove(download)
            self.freed_at = time.monotonic()
        self.downloads = []

    def transfers(self) -> None:
        """Uploads and cold downloads: by command in each round, and by HDFS's long-lived client halfway through."""
        candidates: list[Cluster] = [*self.builds, *self.peers]
        clusters = [it for it in candidates if it.name.lower() in self.options.systems]
        hdfs = next((peer for peer in self.peers if isinstance(peer, Hdfs)), None)
        with timed("warm-up"):
            self.warm_up(clusters)
        for number in self.numbered_rounds("put and cold", warm_ups=0):
            if "limit" in self.options.systems and "put" in self.options.only:
                self.put_limit()
            for cluster in clusters:
                self.put(cluster)
            if "cold" in self.options.only:
                self.cold(clusters)
            with self.deleting(clusters, 3 * self.size):
                for cluster in clusters:
                    cluster.delete_large()
                self.check_downloads()
            clusters[: len(self.builds)] = reversed(clusters[: len(self.builds)])
            if hdfs and "hdfs-client" in self.options.systems and number == (self.options.runs + 1) // 2:
                with timed(rows.HDFS_CLIENT):
                    self.hdfs_client(hdfs)

    def warm_up(self, clusters: Sequence[Cluster]) -> None:
        """Transfers a quarter of the file, so that servers have opened their connections and compiled hot code."""
        part = self.bench.path("warm-up")
        machine.run(["dd", f"if={self.bench.source}", f"of={part}", "bs=256K", f"count={self.size >> 20}"])
        for cluster in clusters:
            cluster.put_large(part)
            cluster.get_large(self.bench.path("warm-up-download"))
            os.remove(self.bench.path("warm-up-download"))
        with self.deleting(clusters, 3 * self.size // 4):
            for cluster in clusters:
                cluster.delete_large()
            os.remove(part)

    def prepare_upload(self) -> None:
        """Rests, and then caches the source, which the kernel may have evicted while it was unused."""
        self.rest()
        memory.cache([self.bench.source])

    def check_source_was_cached(self, system: str, read_bytes: int) -> None:
        """Warns if an uploading client read from the disk."""
        if read_bytes > TOLERANCE * self.size:
            self.warn(f"{system} read {read_bytes / self.size:.0%} of an upload's source from disk.")

    def put_limit(self) -> None:
        """The same work as an upload, without a file system."""
        report = self.bench.path("limit.json")
        self.prepare_upload()
        where = ["--dir", self.bench.work, "--json", report]
        ran = machine.run([self.bench.programs.limits, "--direct-put", self.bench.source, *where])
        self.check_source_was_cached(rows.LIMIT, ran.read_bytes)
        with open(report) as file:
            (result,) = json.load(file)
        self.add(rows.LIMIT, rows.PUT, result["rates"][0])
        self.add(rows.LIMIT, rows.PUT_CPU, result["cpu"][0])

    def put(self, cluster: Cluster) -> None:
        """Uploads the file. CPU time is that of the command and all servers."""
        if "put" not in self.options.only:
            cluster.put_large(self.bench.source)
            return
        self.prepare_upload()
        before = machine.cpu_seconds(cluster.pids())
        ran = cluster.put_large(self.bench.source)
        cpu_seconds = machine.cpu_seconds(cluster.pids()) - before + ran.cpu_seconds
        self.check_source_was_cached(cluster.name, ran.read_bytes)
        self.add(cluster.name, rows.PUT, self.size / MB / ran.seconds)
        self.add(cluster.name, rows.PUT_CPU, cpu_seconds * GIB / self.size)

    def download(self, cluster: Cluster, get: Callable[[], machine.Ran]) -> tuple[float, int]:
        """Returns the rate of a download, and the bytes that the data servers read from disk for it."""
        before = memory.read_from_disk(cluster.datanode_pids())
        seconds = get().seconds
        return self.size / MB / seconds, memory.read_from_disk(cluster.datanode_pids()) - before

    def add_if_cold(self, system: str, row: Row, rate: float, read_bytes: int) -> None:
        """Records a run only if its data came from the disk."""
        if read_bytes >= (1 - TOLERANCE) * self.size:
            self.add(system, row, rate)
        else:
            self.warn(f'A run of "{row.name}" by {system} was discarded, because its data was in the page cache.')

    def cold(self, clusters: Sequence[Cluster]) -> None:
        """Downloads from the disk."""
        self.evict(clusters)
        for cluster in clusters:
            self.rest()
            get = partial(cluster.get_large, self.new_download())
            self.add_if_cold(cluster.name, rows.COLD_TO_FILE, *self.download(cluster, get))
        builds = [cluster for cluster in clusters if isinstance(cluster, Doldam)]
        self.evict(builds)
        if "limit" in self.options.systems:
            self.bench.quiet.settle()
            ran = machine.run(["dd", f"if={self.bench.source}", "of=/dev/null", "bs=1M", "iflag=direct"])
            self.add_if_cold(rows.LIMIT, rows.COLD, self.size / MB / ran.seconds, ran.read_bytes)
        # A datanode bypasses the cache for the first read, which was the download above, and fills it for the second.
        # It treats the third as a first one again.
        for row in (rows.COLD_REPEATED, rows.COLD):
            for build in builds:
                self.rest()
                self.add_if_cold(build.name, row, *self.download(build, build.cat_large))
            self.evict(builds)

    def hdfs_client(self, hdfs: Hdfs) -> None:
        """All uploads in one JVM, and all cold downloads in another. The first run of each is a warm-up."""
        runs = self.options.runs
        if "put" in self.options.only:

            def uploaded(number: int, rate: float) -> None:
                if number > 0:
                    self.add(rows.HDFS_CLIENT, rows.PUT, rate)
                if number < runs:
                    time.sleep(3)  # The client deletes the file and waits 4 s before its next upload.
                    memory.cache([self.bench.source])

            self.prepare_upload()
            hdfs.follow_client(["put", self.bench.source, CLIENT_PATH, 3, 1, 0, runs + 1], uploaded, pause=False)
        else:
            machine.run(hdfs.cli("-put", self.bench.source, CLIENT_FILE), hdfs.env)
        if "cold" in self.options.only:
            read_before = 0

            def downloaded(number: int, rate: float) -> None:
                nonlocal read_before
                if number > 0:
                    read_bytes = memory.read_from_disk(hdfs.datanode_pids()) - read_before
                    self.add_if_cold(rows.HDFS_CLIENT, rows.COLD, rate, read_bytes)
                if number < runs:
                    self.evict([hdfs])
                    self.rest()
                    read_before = memory.read_from_disk(hdfs.datanode_pids())

            hdfs.follow_client(["get", CLIENT_PATH, "-", 1, 0, runs + 1], downloaded, pause=True)
        with self.deleting([hdfs], 3 * self.size):
            machine.run(hdfs.cli("-rm", "-skipTrash", CLIENT_FILE), hdfs.env)

    def cached(self) -> None:
        """Downloads from the page cache. The file has one replica, so that only one copy has to be cached."""
        for build in self.builds:
            build.put_large(self.bench.source, replicas=1)
        self.alternate("cached", self.cached_downloads)
        with self.deleting(self.builds, self.size):
            for build in self.builds:
                build.delete_large()
            self.check_downloads()

    def cached_downloads(self, build: Doldam) -> None:
        """Repeats a download whose data the kernel evicted before it was read."""
        self.rest()
        gets = {rows.CACHED: build.cat_large, rows.CACHED_TO_FILE: lambda: build.get_large(self.new_download())}
        for row, get in gets.items():
            for _ in range(CACHED_ATTEMPTS):
                memory.cache(build.data_folders())
                rate, read_bytes = self.download(build, get)
                if read_bytes <= TOLERANCE * self.size:
                    self.add(build.name, row, rate)
                    break
            else:
                self.warn(f'A run of "{row.name}" by {build.name} was discarded, because its data came from disk.')

    def latency(self, build: Doldam) -> None:
        """Measures the latency of small files, and that of a log."""
        files = build.command("--json", "bench", "load", *LOAD)
        self.add(build.name, rows.LOADED_PUT, self.upload_during(build, files))
        # The baseline's command may lack this operation.
        self.upload_during(build, [self.bench.programs.doldam, "--json", "bench", "load", *map(str, LOG_LOAD)])

    def upload_during(self, build: Doldam, command: list[str]) -> float:
        """Runs a load alone, and then while the file is uploaded repeatedly. Returns the rate of the uploads."""
        self.prepare_upload()
        for operation in json.loads(machine.run(command, build.env).output)["operations"]:
            if row := rows.IDLE_LATENCIES.get(operation["operation"]):
                self.add(build.name, row, operation["p99_ms"])
        memory.cache([self.bench.source])
        machine.run(build.command("mkdir", "/uploads"), build.env)
        rates: list[float] = []
        with ThreadPoolExecutor(1) as pool:
            load = pool.submit(machine.run, command, build.env)
            while not rates or not load.done():
                ran = machine.run(build.command("put", self.bench.source, f"/uploads/{len(rates)}"), build.env)
                rates.append(self.size / MB / ran.seconds)
        for operation in json.loads(load.result().output)["operations"]:
            self.add(build.name, rows.LATENCIES[operation["operation"]], operation["p99_ms"])
        with self.deleting([build], 3 * self.size * len(rates)):
            machine.run(build.command("rm", "-r", "--skip-trash", "/uploads"), build.env)
        return statistics.harmonic_mean(rates)

    def small_operations(self, build: Doldam) -> None:
        """Random reads, small files and metadata, in shorter runs than the full comparison's."""
        # The first pass reads each part of the file five times on average, which caches it for the second.
        size, reads = min(self.size, RANDOM_READ_FILE_BYTES), 5_000
        passes = ["--bytes", "128KiB", "--bytes", "64KiB"]
        before = memory.read_from_disk(build.datanode_pids())
        report = build.bench_json("pread", "--size", size, "--replication", 1, "--ops", reads, *passes)
        # The first pass reads at most the whole file from disk.
        if memory.read_from_disk(build.datanode_pids()) - before > size + TOLERANCE * reads * (64 << 10):
            self.warn(f"A run of random reads by {build.name} was discarded, because its data came from disk.")
        else:
            self.add(build.name, rows.RANDOM_READS, report["sizes"][-1]["per_second"])
        self.bench_meta(build, rows.METADATA)
        for result in build.bench_json("small", "--clients", 16, "--files", self.bench.count(1_000))["results"]:
            self.add(build.name, rows.SMALL_FILES[result["what"]], result["per_second"])

    def stream(self) -> None:
        """Pipes copies of the source into one file with one replica, and reads it back."""
        for build in self.builds:
            copies = max(1, min(self.options.stream_bytes, shutil.disk_usage(self.bench.work).free // 2) // self.size)
            self.bench.streamed = copies * self.size
            put = build.command("put", "--replication", 1, "-", "/large")
            pipe = 'set -o pipefail; for _ in $(seq "$1"); do cat "$0" || exit; done | "${@:2}"'
            with timed("memory"):
                machine.run(["bash", "-c", pipe, self.bench.source, str(copies), *put], build.env)
                build.cat_large()
                self.record_memory(rows.STREAM_MEMORY, machine.peak_mib, [build])
                with self.deleting([build], self.bench.streamed):
                    build.delete_large()

    def record_memory(self, row: Row, largest: Callable[[list[int]], float], clusters: Sequence[Cluster]) -> None:
        """Records the memory of each cluster's largest data server."""
        for cluster in clusters:
            self.add(cluster.name, row, largest(cluster.datanode_pids()))

    def record_final_memory(self, clusters: Sequence[Cluster]) -> None:
        """Records the memory of clusters that have finished their workloads."""
        self.record_memory(rows.WARM_MEMORY, memory.resident_mib, clusters)
        self.record_memory(rows.PEAK_MEMORY, machine.peak_mib, clusters)
