"""The erasure coding mode: `rs-6-3` against HDFS's `RS-6-3-1024k`, with blocks of 16 MiB in both."""

# The modules shared with the full comparison have no annotations.
# mypy: allow-untyped-calls

import json
import os
import shutil
import signal
import time
import urllib.request
from collections.abc import Callable
from functools import partial
from typing import Any

import machine
from doldam import Doldam
from figures import Figures
from hadoop_tables import Row, all_runs
from hdfs import Hdfs
from large_rows import BASELINE, DOLDAM, HDFS
from rounds import Rounds
from system import MB
from tables import Table, comparison

PARTS = ["failure", "load"]
SYSTEMS = [DOLDAM, HDFS, BASELINE]
DATANODES = 10
"""A stripe takes nine. HDFS rebuilds a lost node only if there is a tenth."""
BLOCK_BYTES = 16 << 20
WARM, COLD = "/warm/file", ["/cold/healthy", "/cold/degraded"]
"""Each read has its own file, because a datanode caches only what it reads again. HDFS's client appends `.0`."""
SHORT = "/short/file"
"""It has too few blocks for a stripe, so it is split."""
LOAD_SECONDS = 12
WAIT_SECONDS = 900

SPACE = Row("Disk used", "bytes per byte")
CONVERSION = Row("Conversion", "MB/s")
REPLICATED, HEALTHY, DEGRADED = (Row(f"Read, {it}", "MB/s") for it in ("replicated", "healthy", "one node down"))
UNSPLIT, SPLIT = (Row(f"Read of four blocks, {it}", "MB/s") for it in ("replicated", "split"))
REBUILD = Row("Rebuild of a lost node, from the verdict", "MB/s")
YIELDING = Row("Conversion beside clients", "MB/s")
STATES = ("idle", "during conversion")
LATENCY = {(call, state): Row(f"`{call}`, {state}", "p99 ms") for call in ("stat", "read", "write") for state in STATES}
MEMORY = Row("Datanode memory, peak", "MiB")
ROWS = [SPACE, REPLICATED, HEALTHY, DEGRADED, UNSPLIT, SPLIT, REBUILD, MEMORY, CONVERSION, YIELDING, *LATENCY.values()]


class CodedDoldam(Doldam):
    """A cluster with default settings."""

    def start(self) -> None:
        """Starts the servers."""
        super().start()
        machine.wait_until("all datanodes are live", lambda: self.states().count("live") == DATANODES)

    def data_folders(self) -> list[str]:
        """One for each datanode."""
        return [f"{self.home}/datanode{index}" for index in range(DATANODES)]

    def run(self, *arguments: object) -> machine.Ran:
        """Runs a command."""
        return machine.run(self.command(*arguments), self.env)  # type: ignore[no-any-return]

    def report(self) -> Any:
        """The cluster report."""
        return json.loads(self.run("--json", "admin", "report").output)

    def states(self) -> list[str]:
        """The state of each datanode."""
        return [node["state"] for node in self.report()["datanodes"]]

    def put(self, path: str, block_bytes: int = BLOCK_BYTES) -> None:
        """Uploads the large file with replicas."""
        self.run("put", "--parents", "--block-size", block_bytes, self.bench.source, path)

    def convert(self, directory: str, *options: str) -> float:
        """Sets the policy, and returns how long the command took."""
        return float(self.run("ec", "set", "rs-6-3", directory, "--after", 0, "--ignore-topology", *options).seconds)

    def wait_for_deletions(self, directory: str, empty_bytes: int) -> None:
        """Waits until the disks hold no more than the converted files of the only directory."""
        charged = json.loads(self.run("--json", "du", "-s", directory).output)["replicated_bytes"]
        limit = empty_bytes + charged + BLOCK_BYTES
        machine.wait_until("the replicas are deleted", lambda: machine.disk_bytes(self.data_folders()) < limit)

    def pid_of(self, index: int) -> int:
        """The process of a datanode."""
        return self.datanode_pids()[index]

    def has_verdict(self) -> bool:
        """Whether a datanode was declared dead."""
        return "dead" in self.states()

    def is_whole(self) -> bool:
        """Whether no block is lost."""
        return bool(self.report()["erasure"]["degraded_stripes"] == 0)


class CodedHdfs(Hdfs):
    """A cluster that declares a datanode dead after a minute instead of ten."""

    def __init__(self, bench: Any) -> None:
        super().__init__(bench)
        self.env["HDFS_PROPS"] = f"dfs.blocksize={BLOCK_BYTES} dfs.namenode.heartbeat.recheck-interval=15000"
        self.env["NN_HTTP"] = str(machine.free_port())

    def start(self) -> None:
        """Starts the servers, and sets the policy."""
        self.started = True
        machine.run([os.path.join(self.folder, "up"), str(DATANODES)], self.env)
        machine.run(self.cli("-mkdir", "/cold"), self.env)
        policy = ["-setPolicy", "-path", "/cold", "-policy", "RS-6-3-1024k"]
        machine.run(self.cli("org.apache.hadoop.hdfs.tools.ECAdmin", *policy), self.env)

    def data_folders(self) -> list[str]:
        """One for each datanode."""
        return [os.path.join(self.home, f"hdfs/dn{index + 1}") for index in range(DATANODES)]

    def pid_of(self, index: int) -> int:
        """The process of a datanode."""
        return int(self._pid(os.path.join(self.home, "hdfs/pids"), f"dn{index + 1}"))

    def _state(self) -> Any:
        url = f"http://127.0.0.1:{self.env['NN_HTTP']}/jmx?qry=Hadoop:service=NameNode,name=FSNamesystemState"
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=60) as response:
            return json.load(response)["beans"][0]

    def has_verdict(self) -> bool:
        """Whether the namenode has removed a datanode's replicas. It lists the node as dead somewhat earlier."""
        return not self.is_whole()

    def is_whole(self) -> bool:
        """Whether no block is lost."""
        state = self._state()
        return bool(state["LowRedundancyBlocks"] + state["PendingReconstructionBlocks"] == 0)


Coded = CodedDoldam | CodedHdfs


class Erasure(Rounds):
    """One run. Each round has new clusters, because it ends with a lost datanode."""

    def measure(self) -> None:
        """Runs the rounds."""
        self.bench.write_source()
        builds = [partial(CodedDoldam)]
        if "baseline" in self.options.systems:
            builds.append(partial(CodedDoldam, name=BASELINE, program=self.options.baseline))
        kinds: list[Callable[[Any], Coded]] = [*builds, *([CodedHdfs] if "hdfs" in self.options.systems else [])]
        for number in self.numbered_rounds("erasure coding", warm_ups=0):
            for build in builds if number % 2 else reversed(builds):
                self.healthy(self.start(build(self.bench)), number)
            self.split()
            for kind in kinds if number % 2 else reversed(kinds):
                cluster: Coded = self.start(kind(self.bench))
                empty = [machine.disk_bytes([it]) for it in cluster.data_folders()]
                if isinstance(cluster, CodedDoldam):
                    self.write_and_convert(cluster, sum(empty))
                else:
                    for path in COLD:
                        machine.run(cluster.cli("-put", self.bench.source, f"{path}.0"), cluster.env)
                    self.add(cluster.name, HEALTHY, self.read(cluster, COLD[0]))
                used = [machine.disk_bytes([it]) - was for it, was in zip(cluster.data_folders(), empty, strict=True)]
                self.add(cluster.name, SPACE, sum(used) / len(COLD) / self.options.bytes)
                if "failure" in self.options.only:
                    self.lose(cluster, used.index(max(used)), max(used))
                cluster.stop()
                shutil.rmtree(cluster.home)

    def healthy(self, cluster: CodedDoldam, number: int) -> None:
        """Reads a converted and a replicated file in alternating order, and converts the latter beside clients."""
        empty_bytes = machine.disk_bytes(cluster.data_folders())
        cluster.put(COLD[0])
        cluster.convert("/cold", "--wait")
        cluster.wait_for_deletions("/cold", empty_bytes)
        cluster.put(WARM)
        reads = [(HEALTHY, COLD[0]), (REPLICATED, WARM)]
        for row, path in reads if number % 2 else reversed(reads):
            self.add(cluster.name, row, self.read(cluster, path))
        if "load" in self.options.only:
            self.load(cluster)
        cluster.stop()
        shutil.rmtree(cluster.home)

    def split(self) -> None:
        """Reads a file of four blocks before and after its conversion."""
        cluster: CodedDoldam = self.start(CodedDoldam(self.bench))
        empty_bytes = machine.disk_bytes(cluster.data_folders())
        cluster.put(SHORT, 1 << ((self.options.bytes // 4).bit_length() - 1))
        self.add(cluster.name, UNSPLIT, self.read(cluster, SHORT))
        cluster.convert("/short", "--wait")
        cluster.wait_for_deletions("/short", empty_bytes)
        self.add(cluster.name, SPLIT, self.read(cluster, SHORT))
        cluster.stop()
        shutil.rmtree(cluster.home)

    def write_and_convert(self, cluster: CodedDoldam, empty_bytes: int) -> None:
        """Writes the files with replicas, and converts them on an idle cluster."""
        for path in COLD:
            cluster.put(path)
        self.rest()
        self.add(cluster.name, CONVERSION, len(COLD) * self.options.bytes / MB / cluster.convert("/cold", "--wait"))
        cluster.wait_for_deletions("/cold", empty_bytes)

    def read(self, cluster: Coded, path: str) -> float:
        """Returns the rate of a read from the disks. HDFS's client has read the file once before."""
        self.evict([cluster])
        if isinstance(cluster, CodedDoldam):
            self.rest()
            seconds = machine.run(cluster.command("cat", path), cluster.env, discard=True).seconds
            return float(self.options.bytes / MB / seconds)
        rates: list[float] = []

        def on_result(_: int, rate: float) -> None:
            rates.append(rate)
            self.evict([cluster])

        cluster.follow_client(["get", path, "-", 1, 0, 2], on_result, pause=True)
        return rates[-1]

    def lose(self, cluster: Coded, victim: int, lost_bytes: int) -> None:
        """Kills a datanode, reads the file before the verdict, and times the rebuild after it."""
        os.kill(cluster.pid_of(victim), signal.SIGKILL)
        rate = self.read(cluster, COLD[1])
        if cluster.has_verdict():
            self.bench.warnings.append(f"A run of {cluster.name} was discarded: it began to rebuild during the read.")
            return
        self.add(cluster.name, DEGRADED, rate)
        self.evict([cluster])
        machine.wait_until("the datanode is dead", cluster.has_verdict, seconds=WAIT_SECONDS, pause=0.1)
        began = time.monotonic()
        machine.wait_until("its blocks are rebuilt", cluster.is_whole, seconds=WAIT_SECONDS, pause=0.1)
        self.add(cluster.name, REBUILD, lost_bytes / MB / (time.monotonic() - began))
        survivors = [cluster.pid_of(index) for index in range(DATANODES) if index != victim]
        self.add(cluster.name, MEMORY, machine.peak_mib(survivors))

    def load(self, cluster: CodedDoldam) -> None:
        """Runs the mixed workload alone, and then beside a conversion."""
        load = ["--json", "bench", "load", "--seconds", LOAD_SECONDS, "--files", 20]
        os.sync()
        self.rest()
        idle = cluster.run(*load)
        cluster.convert("/warm")
        busy = cluster.run(*load)
        usage = json.loads(cluster.run("--json", "ec", "status", "/warm").output)
        if not usage["pending_bytes"]:
            self.bench.warnings.append("A run of the mixed workload was discarded: it outlasted the conversion.")
            return
        self.add(cluster.name, YIELDING, usage["coded_bytes"] / MB / busy.seconds)
        for state, ran in zip(STATES, (idle, busy), strict=True):
            for it in json.loads(ran.output)["operations"]:
                if row := LATENCY.get((it["operation"], state)):
                    self.add(cluster.name, row, it["p99_ms"])


def has_figures(figures: Figures) -> bool:
    """Whether these figures are from this mode."""
    return any(row.key(DOLDAM) in figures.rows for row in ROWS)


def published(figures: Figures) -> list[Table]:
    """The medians."""
    return [comparison(SYSTEMS, [(row, [figures.median(*row.key(it)) for it in SYSTEMS]) for row in ROWS])]


def details(figures: Figures) -> list[Table]:
    """Every run."""
    return [all_runs(figures, ((row, row.unit) for row in ROWS), SYSTEMS)]
