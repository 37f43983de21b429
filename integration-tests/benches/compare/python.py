"""The Python mode: the Python package against s3fs, hdfs-native and the commands, all on one cluster."""

# The modules shared with the full comparison have no annotations.
# mypy: allow-untyped-calls

import os
from pathlib import Path

import machine
import memory
from figures import Figures
from hadoop_clients import Client, install
from hadoop_tables import Row, all_runs
from large_rows import DOLDAM
from mount import CLI, goals
from rounds import Rounds
from s3_servers import BUCKET, DoldamS3, client_environment
from system import MB
from tables import Table, comparison

PARTS = ["samples", "read", "checkpoint"]
PROGRAMS = Path(__file__).resolve().parents[2] / "python"
S3FS = "s3fs"
HDFS_NATIVE = "hdfs-native"
COLUMNS = [DOLDAM, S3FS, HDFS_NATIVE, CLI]

SAMPLES = 2048
BATCHES = Row("Batches of 4 KiB samples", "files/s")
STAT = Row("`info`", "/s")
READ = Row("Cached sequential read", "MB/s")
SAVE = Row("`torch.save`", "MB/s")
LOAD = Row("Cold `torch.load`", "MB/s")
PUT = Row("`put_file`", "MB/s")
GET = Row("Cold `get_file`", "MB/s")
GOALS = {
    BATCHES: {S3FS: 3.0},
    **dict.fromkeys((STAT, READ), {HDFS_NATIVE: 1.0}),
    **dict.fromkeys((SAVE, LOAD), {S3FS: 2.0, CLI: 0.7}),
    **dict.fromkeys((PUT, GET), {CLI: 0.7}),
}
"""The lowest ratio of the package's median to that of another client."""


class Python(Rounds):
    """One run."""

    def measure(self) -> None:
        """Runs the selected parts."""
        python = f"{install('fsspec-libraries')}/bin/python"
        staged = os.path.abspath(self.bench.path("package"))
        library = [self.options.library] if self.options.library else []
        machine.run([python, PROGRAMS / "stage.py", staged, self.bench.programs.doldam, *library])
        self.cluster = self.start(DoldamS3(self.bench, 3))
        self.bench.write_source()
        self.megabytes = self.options.bytes / MB
        namenode = self.cluster.env["DOLDAM_NAMENODE"]
        self.prefixes = {DOLDAM: f"doldam://{namenode}/", S3FS: "s3://", HDFS_NATIVE: f"hdfs://{namenode}/"}
        variables = client_environment(self.cluster.address, self.bench.work)
        kept = [f"{name}={value}" for name, value in variables.items() if name.startswith("AWS_") or name == "HOME"]
        command = ["env", "-i", *kept, f"PYTHONPATH={staged}", python, str(PROGRAMS / "workloads.py"), "source"]
        self.client = Client("Python", command, self.bench.work)
        self.started.append(self.client)
        for part in PARTS:
            if part in self.options.only:
                getattr(self, part)()

    def request(self, system: str, workload: str, name: str, *arguments: object) -> float:
        """Returns the seconds of one workload."""
        return self.client.request(workload, f"{self.prefixes[system]}{BUCKET}/{name}", *arguments)

    def samples(self) -> None:
        """Reads small files in batches, and requests their status one at a time."""
        count = self.bench.count(SAMPLES)
        self.request(DOLDAM, "fill", "samples", count)
        for number in self.numbered_rounds("samples", warm_ups=1):
            for row, workload in ((BATCHES, "batches"), (STAT, "stat")):
                for system in sorted([DOLDAM, *GOALS[row]], reverse=number % 2 == 0):
                    self.rest()
                    self.add(system, row, count / self.request(system, workload, "samples", count))

    def read(self) -> None:
        """Reads a file whose only replica is cached, so that the disk limits neither client."""
        put = self.cluster.command("put", "--replication", 1, self.bench.source, f"/{BUCKET}/cached")
        machine.run(put, self.cluster.env)
        for number in self.numbered_rounds("read", warm_ups=1):
            for system in sorted([DOLDAM, HDFS_NATIVE], reverse=number % 2 == 0):
                memory.cache(self.cluster.data_folders())
                self.rest()
                self.add(system, READ, self.megabytes / self.request(system, "read", "cached"))
        self.delete(f"/{BUCKET}/cached", 1)

    def checkpoint(self) -> None:
        """Each client stores a large file and reads it once. A second read would fill the datanodes' cache."""
        for system in (DOLDAM, S3FS):
            self.request(system, "fill", f"warm-up-{system}", 1)
        turns = [(DOLDAM, True), (S3FS, True), (CLI, False), (DOLDAM, False)]
        for number in self.numbered_rounds("checkpoint", warm_ups=0):
            for system, uses_torch in turns if number % 2 else reversed(turns):
                memory.cache([self.bench.source])
                self.rest()
                if uses_torch:
                    self.save_and_load(system)
                else:
                    self.put_and_get(system)
                self.delete("/large" if system == CLI else f"/{BUCKET}/large", 3)

    def save_and_load(self, system: str) -> None:
        """Transfers tensors."""
        self.add(system, SAVE, self.megabytes / self.request(system, "save", "large"))
        self.make_cold()
        self.add(system, LOAD, self.megabytes / self.request(system, "load", "large"))

    def put_and_get(self, system: str) -> None:
        """Transfers a local file. The commands' rates are also the reference for tensors."""
        is_cli = system == CLI
        out = self.bench.path("out")
        put = self.cluster.put_large(self.bench.source).seconds if is_cli else self.request(system, "put", "large")
        self.make_cold()
        get = self.cluster.get_large(out).seconds if is_cli else self.request(system, "get", "large", "out")
        machine.run(["cmp", self.bench.source, out])
        os.remove(out)
        for row, seconds in ({PUT: put, GET: get} | ({SAVE: put, LOAD: get} if is_cli else {})).items():
            self.add(system, row, self.megabytes / seconds)

    def make_cold(self) -> None:
        """Leaves no stored data in the page cache."""
        self.evict([self.cluster])
        self.rest()

    def delete(self, path: str, replicas: int) -> None:
        """Deletes a large file, and waits until its space is free."""
        with self.deleting([self.cluster], replicas * self.options.bytes):
            machine.run(self.cluster.command("rm", "--skip-trash", path), self.cluster.env)


def has_figures(figures: Figures) -> bool:
    """Whether these figures are from this mode."""
    return any(row.key(DOLDAM) in figures.rows for row in GOALS)


def published(figures: Figures) -> list[Table]:
    """The medians."""
    return [comparison(COLUMNS, [(row, [figures.median(*row.key(it)) for it in COLUMNS]) for row in GOALS])]


def details(figures: Figures) -> list[Table]:
    """Every run, and the goals."""
    return [all_runs(figures, ((row, row.unit) for row in GOALS), COLUMNS), goals(figures, GOALS)]
