"""The security mode: a secured cluster against an open one, and both against a baseline."""

# The modules shared with the full comparison have no annotations.
# mypy: allow-untyped-calls

import os
import statistics
from collections.abc import Callable, Sequence
from functools import partial

import baseline
import machine
import memory
import security_hadoop
import security_tables as rows
from doldam import Doldam
from rounds import Rounds
from system import GIB, MB

PARTS = ["large", "meta", "start", "hadoop"]
STARTS = 50
"""Commands per round."""


class Secured(Doldam):
    """The same cluster with `--secure`. Its client is an ordinary user, whose permissions are checked."""

    def start(self) -> None:
        super().start()
        credentials = f"{self.home}/user.credentials"
        machine.run(self.command("admin", "key", "create", "bench", "--output", credentials), self.env)
        machine.run(self.command("admin", "security", "allow", "hadoop-tokens"), self.env)
        self.env["DOLDAM_CREDENTIALS"] = credentials

    def _serve(self, *role: str) -> None:
        if role[0] != "namenode":
            super()._serve(*role, "--join-token-file", f"{self.home}/datanode.token")
            return
        self.http = f"127.0.0.1:{machine.free_port()}"
        super()._serve(*role, "--secure", "--http", self.http)
        self.env["DOLDAM_CREDENTIALS"] = f"{self.home}/namenode/admin.credentials"
        machine.wait_until("the secured namenode issues a join token", self._write_token, pause=0.2)

    def _write_token(self) -> bool:
        try:
            token = machine.run([self.program, "admin", "join-token", "--role", "datanode"], self.env).output
        except machine.Failed:
            return False
        with open(f"{self.home}/datanode.token", "w") as file:
            file.write(token)
        return True


class Open(Doldam):
    """An open cluster whose client is an ordinary user too."""

    def start(self) -> None:
        super().start()
        self.env["DOLDAM_USER"] = "bench"


class Security(Rounds):
    """One run. The clusters take turns within each round."""

    def measure(self) -> None:
        """Runs the selected parts."""
        pairs = [(Secured(self.bench, rows.SECURED), Open(self.bench, rows.OPEN))]
        if program := self.options.baseline:
            secured = Secured(self.bench, baseline.PREFIX + rows.SECURED, program)
            pairs.append((secured, Open(self.bench, rows.BASELINE, program)))
        clusters = [cluster for pair in pairs for cluster in pair]
        for cluster in clusters:
            self.start(cluster)
        for part, work in (("start", self.command_start), ("meta", self.metadata), ("large", self.large_files)):
            if part in self.options.only:
                work(clusters)
        if "hadoop" in self.options.only:
            routes = []
            for secured, opened in pairs:
                routes += security_hadoop.start_routes(self, secured, secured.http, opened)
            security_hadoop.measure(self, routes)

    def transfer(self, row: rows.Row, cluster: Doldam, work: Callable[[], machine.Ran]) -> None:
        """Records the rate of a command that moves the large file, and the CPU time of it and the servers."""
        before, size = machine.cpu_seconds(cluster.pids()), self.options.bytes
        ran = work()
        cpu = machine.cpu_seconds(cluster.pids()) - before + ran.cpu_seconds
        self.add(cluster.name, row, size / MB / ran.seconds)
        self.bench.figures.add(*row.key(cluster.name, rows.CPU), cpu * GIB / size)

    def large_files(self, clusters: Sequence[Doldam]) -> None:
        """Uploads the large file, downloads it from the disk, and reads it from the page cache."""
        self.bench.write_source()
        source, target = self.bench.source, self.bench.path("out")
        for ordered in self.rounds("large files", clusters, warm_ups=0):
            for cluster in ordered:
                self.rest()
                memory.cache([source])
                self.transfer(rows.PUT, cluster, partial(cluster.put_large, source))
                memory.evict(cluster.data_folders())
                self.transfer(rows.GET, cluster, partial(cluster.get_large, target))
                machine.run(["cmp", source, target])
                os.remove(target)
                memory.cache(cluster.data_folders())
                self.transfer(rows.CACHED, cluster, cluster.cat_large)
                with self.deleting([cluster], 3 * self.options.bytes):
                    cluster.delete_large()

    def metadata(self, clusters: Sequence[Doldam]) -> None:
        """Each client works in a directory of its own."""
        for ordered in self.rounds("metadata", clusters):
            for cluster in ordered:
                self.bench_meta(cluster, rows.METADATA)

    def command_start(self, clusters: Sequence[Doldam]) -> None:
        """Times whole commands that make one call. A round's figure is their median."""
        for ordered in self.rounds("command start", clusters):
            self.rest()
            seconds: dict[str, list[float]] = {cluster.name: [] for cluster in ordered}
            for _ in range(self.bench.count(STARTS)):
                for cluster in ordered:
                    seconds[cluster.name].append(machine.run(cluster.command("stat", "/"), cluster.env).seconds)
            for name, values in seconds.items():
                self.add(name, rows.START, 1000 * statistics.median(values))
