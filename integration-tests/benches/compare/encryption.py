"""The encryption mode: a secured cluster with encrypted data directories against one without."""

# The modules shared with the full comparison have no annotations.
# mypy: allow-untyped-calls

import security_hadoop
import security_tables
from figures import Figures, shown
from hadoop_clients import Client, install
from hadoop_tables import Row, all_runs
from security import Secured, Security
from tables import Table

PARTS = ["large", "pread", "small", "hsync"]
SYSTEMS = ENCRYPTED, PLAIN = "Encrypted", "Plain"
RANDOM_READS = {size: Row(f"Cached random reads of {size} KiB", "/s") for size in (4, 64)}
SMALL = {
    (what, clients): Row(f"{verb} 4 KiB files, {label}", "/s")
    for clients, label in ((1, "one client"), (16, "16 clients"))
    for what, verb in (("put", "Write"), ("get", "Read"))
}
HSYNC = Row("`hsync` of Hadoop's Java client", "/s")
LARGE = security_tables.PUT, security_tables.GET, security_tables.CACHED
MEASUREMENTS = [
    *((row, unit) for row in LARGE for unit in (row.unit, security_tables.CPU)),
    *((row, row.unit) for row in (*RANDOM_READS.values(), *SMALL.values(), HSYNC)),
]
READS, FILES_PER_CLIENT, SYNCS = 10_000, 1_000, 2_000


class Encrypted(Secured):
    """The datanodes share a machine key."""

    def _settings(self) -> str:
        return f"{super()._settings()}[datanode]\ndisk_key_file = '{self.home}/system/disk.key'\n"


class Encryption(Security):
    """One run. The clusters take turns within each round."""

    def measure(self) -> None:
        """Runs the selected parts."""
        clusters = [self.start(Encrypted(self.bench, ENCRYPTED)), self.start(Secured(self.bench, PLAIN))]
        if "large" in self.options.only:
            self.large_files(clusters)
        if "hsync" in self.options.only:
            self.hsync(clusters)
        for part, work in (("pread", self.random_reads), ("small", self.small_files)):
            for ordered in self.rounds(part, clusters) if part in self.options.only else ():
                for cluster in ordered:
                    work(cluster)

    def random_reads(self, cluster: Secured) -> None:
        """The first pass caches the file."""
        passes = ["--bytes", "128KiB", "--bytes", "4KiB", "--bytes", "64KiB"]
        options = ["--size", min(self.options.bytes, 128 << 20), "--replication", 1, "--ops", self.bench.count(READS)]
        for result in cluster.bench_json("pread", *options, *passes)["sizes"][1:]:
            self.add(cluster.name, RANDOM_READS[result["read_bytes"] >> 10], result["per_second"])

    def small_files(self, cluster: Secured) -> None:
        """Every replica is synced."""
        for clients in (1, 16):
            files = self.bench.count(FILES_PER_CLIENT * clients)
            for result in cluster.bench_json("small", "--clients", clients, "--files", files)["results"]:
                self.add(cluster.name, SMALL[result["what"], clients], result["per_second"])

    def hsync(self, clusters: list[Secured]) -> None:
        """One writer syncs each record."""
        routes = []
        for cluster in clusters:
            java = Client.java(install(), self.bench.work, sites=security_hadoop.log_in(cluster, cluster.http))
            self.started.append(java)
            url = f"hdfs://{cluster.env['DOLDAM_NAMENODE']}/bench/hdfs"
            routes.append(security_hadoop.Route(cluster.name, cluster, java, url))
        for number in self.numbered_rounds("hsync", warm_ups=2):
            for route in routes if number % 2 else routes[::-1]:
                self.rest()
                self.add(route.name, HSYNC, route.run("hsync", f"log{number}", 1, self.bench.count(SYNCS)))


def _lines(figures: Figures) -> list[list[str]]:
    lines = []
    for row, unit in MEASUREMENTS:
        encrypted, plain = (figures.median(*row.key(system, unit)) for system in SYSTEMS)
        if encrypted and plain:
            rounds = zip(*(figures.rows[row.key(system, unit)] for system in SYSTEMS), strict=False)
            ratios = [ours / theirs for ours, theirs in rounds if theirs]
            spread = f"{min(ratios):.2f} to {max(ratios):.2f}"
            lines.append([row.name, unit, shown(encrypted), shown(plain), f"{encrypted / plain:.2f}", spread])
    return lines


def has_figures(figures: Figures) -> bool:
    """Whether these figures are from this mode."""
    return bool(_lines(figures))


def published(figures: Figures) -> list[Table]:
    """The medians."""
    return [Table(["Workload", "Unit", *SYSTEMS, "Encrypted to plain", "Single rounds"], _lines(figures), 2)]


def details(figures: Figures) -> list[Table]:
    """Every run."""
    return [all_runs(figures, MEASUREMENTS, list(SYSTEMS))]
