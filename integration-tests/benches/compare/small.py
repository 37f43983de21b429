"""The small-file mode: Doldam's own client against SeaweedFS's."""

# The modules shared with the full comparison have no annotations.
# mypy: allow-untyped-calls

import itertools
import os
import shutil
import sysconfig
from pathlib import Path

import machine
from doldam import Doldam
from figures import Figures
from hadoop_tables import Row, all_runs
from large_rows import BASELINE, DOLDAM, SEAWEEDFS
from rounds import Rounds
from seaweedfs import CODES, Seaweedfs
from tables import Table, comparison

PARTS = ["files", "tree"]
SYSTEMS = [DOLDAM, SEAWEEDFS, BASELINE]
FILES = {1: 2_000, 16: 16_000}
LABELS = {1: "one client", 16: "16 clients"}
RATES = {
    (what, clients): Row(f"{verb} 4 KiB files, {label}", "/s")
    for clients, label in LABELS.items()
    for what, verb in (("put", "Write"), ("get", "Read"))
}
TREE = Row("Upload a source tree", "files/s")
ROWS = [TREE, *RATES.values()]
SOURCE_SUFFIXES = (".py", ".h", ".txt")
TREE_FILES_MAX = 6_000


class SmallFiles(Rounds):
    """One run."""

    def measure(self) -> None:
        """Runs the selected parts."""
        clusters: list[Doldam | Seaweedfs] = [Doldam(self.bench)]
        if "seaweedfs" in self.options.systems:
            clusters.append(Seaweedfs(self.bench))
        if "baseline" in self.options.systems:
            clusters.append(Doldam(self.bench, BASELINE, self.options.baseline))
        for cluster in clusters:
            self.start(cluster)
        names = itertools.count()
        # First, because the other part deletes its files, which keeps the servers busy.
        if "tree" in self.options.only:
            tree, count = self.copy_tree()
            for ordered in self.rounds("tree", clusters):
                for cluster in ordered:
                    self.rest()
                    self.add(cluster.name, TREE, count / self.put_tree(cluster, tree, f"/tree{next(names)}"))
        if "files" in self.options.only:
            for ordered in self.rounds("files", clusters):
                for cluster, clients in itertools.product(ordered, FILES):
                    for what, rate in self.rates(cluster, clients, f"/files{next(names)}/f").items():
                        self.add(cluster.name, RATES[what, clients], rate)

    def copy_tree(self) -> tuple[str, int]:
        """Copies the source files of this Python installation. Returns their directory and their number."""
        source, tree = Path(sysconfig.get_path("stdlib")), Path(self.bench.path("tree"))
        files = sorted(it for it in source.rglob("*") if it.suffix in SOURCE_SUFFIXES and it.is_file())
        files = files[: self.bench.count(TREE_FILES_MAX)]
        for file in files:
            copy = tree / file.relative_to(source)
            copy.parent.mkdir(parents=True, exist_ok=True)
            shutil.copyfile(file, copy)
        directories, size = len({it.parent for it in files}), sum(it.stat().st_size for it in files)
        about = f"The tree has {len(files):,} files in {directories:,} directories, and {size / 1e6:.0f} MB."
        self.bench.warnings.append(about)
        return str(tree), len(files)

    @staticmethod
    def put_tree(cluster: Doldam | Seaweedfs, tree: str, target: str) -> float:
        """Returns the seconds from the start of the command to its exit."""
        if isinstance(cluster, Doldam):
            command = cluster.command("put", tree, target)
        else:
            command = [os.path.join(cluster.folder, "put"), tree, f"{target}/tree"]
        return float(machine.run(command, cluster.env).seconds)

    def rates(self, cluster: Doldam | Seaweedfs, clients: int, prefix: str) -> dict[str, float]:
        """Writes and reads files with long-lived clients."""
        files = self.bench.count(FILES[clients])
        if isinstance(cluster, Doldam):
            report = cluster.bench_json("small", "--clients", clients, "--files", files)
            return {result["what"]: result["per_second"] for result in report["results"]}
        put = cluster.load("put", files, clients, prefix, "--query", f"?replication={CODES[3]}")
        return {"put": put, "get": cluster.load("get", files, clients, prefix)}


def has_figures(figures: Figures) -> bool:
    """Whether these figures are from this mode."""
    return any(row.key(DOLDAM) in figures.rows for row in ROWS)


def published(figures: Figures) -> list[Table]:
    """The medians."""
    return [comparison(SYSTEMS, [(row, [figures.median(*row.key(it)) for it in SYSTEMS]) for row in ROWS])]


def details(figures: Figures) -> list[Table]:
    """Every run."""
    return [all_runs(figures, ((row, row.unit) for row in ROWS), SYSTEMS)]
