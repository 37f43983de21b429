"""The mount mode: `doldam mount` against Doldam's own commands and other systems' mounts."""

# The modules shared with the full comparison have no annotations.
# mypy: allow-untyped-calls

import os
import shutil
from collections.abc import Iterator
from pathlib import Path

import machine
import memory
from doldam import Doldam
from figures import Figures, shown
from hadoop_tables import Row, all_runs
from large_rows import BASELINE, DOLDAM, SEAWEEDFS
from mounts import DoldamMount, Mount, PeerMount, SeaweedfsMount
from rounds import Rounds
from s3_servers import DoldamS3
from seaweedfs import Seaweedfs
from system import MB
from tables import Table, comparison

PARTS = ["large", "small"]
PEERS = {"juicefs": "juicefs", "seaweedfs": "seaweedfs-mount", "rclone": "rclone-mount"}
"""The directory of each peer's scripts."""
SYSTEMS = ["doldam", "cli", *PEERS, "baseline"]
CLI, JUICEFS, RCLONE = "Doldam CLI", "JuiceFS", "rclone"
COLUMNS = [DOLDAM, CLI, JUICEFS, SEAWEEDFS, RCLONE, BASELINE]
SYNCING = {
    DOLDAM: "Doldam syncs data and metadata.",
    JUICEFS: "JuiceFS syncs data, through Doldam's S3 gateway, but not each metadata commit.",
    SEAWEEDFS: "SeaweedFS does not sync.",
    RCLONE: "rclone syncs at `close`, through Doldam's S3 gateway.",
}

FILES = 10_000
WRITE = Row("`dd` write", "MB/s")
READ = Row("`dd` cold read, discarded", "MB/s")
READ_TO_FILE = Row("`dd` cold read to a file", "MB/s")
COPY = Row("`cp -r` of 4 KiB files, one run", "files/s")
CAT = {1: Row("Cold `cat` of 4 KiB files", "files/s"), 16: Row("Cold `cat` of 4 KiB files, 16 readers", "files/s")}
LIST = Row("Cold `ls -lR`", "files/s")
ROWS = [WRITE, READ, READ_TO_FILE, COPY, *CAT.values(), LIST]
GOALS = {
    **dict.fromkeys((WRITE, READ, READ_TO_FILE), {CLI: 0.7, JUICEFS: 1.5, SEAWEEDFS: 1.5}),
    **dict.fromkeys((*CAT.values(), LIST), {JUICEFS: 1.0, SEAWEEDFS: 1.0}),
}
"""The lowest ratio of the mount's median to that of another system."""


class Mounts(Rounds):
    """One run."""

    def measure(self) -> None:
        """Runs the selected parts."""
        if not shutil.which("fusermount3"):
            raise machine.Failed("--mount needs fusermount3: install fuse3")
        cluster = self.start(DoldamS3(self.bench, 3))
        mounts = [self.start(mount) for mount in self.selected(cluster)]
        self.bench.warnings += [SYNCING[mount.name] for mount in mounts if mount.name in SYNCING]
        if "large" in self.options.only:
            self.bench.write_source()
            clients: list[Mount | Doldam] = [*mounts, cluster] if "cli" in self.options.systems else [*mounts]
            for ordered in self.rounds("large", clients):
                for client in ordered:
                    self.large(client)
        if "small" in self.options.only:
            self.small(mounts)

    def selected(self, cluster: DoldamS3) -> Iterator[Mount]:
        """Yields the mounts to measure, and starts the other clusters that they need."""
        yield DoldamMount(DOLDAM, cluster)
        for name in (JUICEFS, RCLONE):
            if name.lower() in self.options.systems:
                yield PeerMount(name, cluster, PEERS[name.lower()], S3=f"http://{cluster.address}")
        if "seaweedfs" in self.options.systems:
            yield SeaweedfsMount(self.start(Seaweedfs(self.bench)))
        if "baseline" in self.options.systems:
            yield DoldamMount(BASELINE, self.start(Doldam(self.bench, BASELINE, self.options.baseline)))

    def make_cold(self, client: Mount | Doldam) -> None:
        """Leaves no data cached in the client or in the data servers' page cache."""
        if isinstance(client, Mount):
            client.remount()
        self.evict([client])
        self.rest()

    def large(self, client: Mount | Doldam) -> None:
        """Writes, reads, checks and deletes the large file."""
        name = client.name if isinstance(client, Mount) else CLI
        megabytes, out = self.options.bytes / MB, self.bench.path("out")
        if isinstance(client, Mount):
            client.prepare_writes()
        self.make_cold(client)
        memory.cache([self.bench.source])
        self.add(name, WRITE, megabytes / client.put_large(self.bench.source).seconds)
        self.make_cold(client)
        self.add(name, READ, megabytes / client.cat_large().seconds)
        self.make_cold(client)
        self.add(name, READ_TO_FILE, megabytes / client.get_large(out).seconds)
        machine.run(["cmp", self.bench.source, out])
        os.remove(out)
        with self.deleting([client], 3 * self.options.bytes):
            client.delete_large()

    def small(self, mounts: list[Mount]) -> None:
        """Copies a tree into each mount once, and reads and lists it in each round."""
        names = [f"tree/{number // 100:02}/{number % 100:02}" for number in range(self.bench.count(FILES))]
        for name in names:
            file = Path(self.bench.path(name))
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_bytes(os.urandom(4096))
        tree, listed = (Path(self.bench.path(name)).resolve() for name in ("tree", "names"))
        listed.write_text("\n".join(names))
        self.bench.warnings.append(f"The tree has {len(names):,} files.")

        def measure(mount: Mount, row: Row, *command: str | Path) -> None:
            self.make_cold(mount)
            ran = machine.run(["env", "-C", mount.point, *command], discard=True)
            self.add(mount.name, row, len(names) / ran.seconds)

        for mount in mounts:
            mount.prepare_writes()
            measure(mount, COPY, "cp", "-r", tree, "tree")
        for ordered in self.rounds("small", mounts, warm_ups=0):
            for mount in ordered:
                for readers, row in CAT.items():
                    measure(mount, row, "xargs", "-a", listed, "-n100", f"-P{readers}", "cat")
                measure(mount, LIST, "ls", "-lR", "tree")
        for mount in mounts:
            machine.run(["diff", "-r", tree, f"{mount.point}/tree"])


def has_figures(figures: Figures) -> bool:
    """Whether these figures are from this mode."""
    return any(row.key(DOLDAM) in figures.rows for row in ROWS)


def published(figures: Figures) -> list[Table]:
    """The medians."""
    return [comparison(COLUMNS, [(row, [figures.median(*row.key(it)) for it in COLUMNS]) for row in ROWS])]


def details(figures: Figures) -> list[Table]:
    """Every run, and the goals."""
    return [all_runs(figures, ((row, row.unit) for row in ROWS), COLUMNS), goals(figures, GOALS)]


def goals(figures: Figures, lowest_ratios: dict[Row, dict[str, float]]) -> Table:
    """Whether Doldam's median, divided by that of each other system, reaches its goal."""
    lines = []
    for row, bounds in lowest_ratios.items():
        for other, bound in bounds.items():
            ours, theirs = (figures.median(*row.key(it)) for it in (DOLDAM, other))
            ratio = ours / theirs if ours and theirs else None
            status = "" if ratio is None else "met" if ratio >= bound else "**missed**"
            lines.append([row.name, other, shown(ratio), f"≥ {bound:g}", status])
    return Table(["Workload", "Compared with", "Result", "Goal", "Status"], lines, 2, "Goals")
