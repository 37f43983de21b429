"""The rows and tables of the Hadoop mode."""

# The modules shared with the full comparison have no annotations.
# mypy: allow-untyped-calls

from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from figures import Figures, shown
from tables import Table

DOLDAM, HDFS, HDFS_SYNCED, BASELINE = "Doldam", "HDFS", "HDFS with sync on close", "Baseline"
SYSTEMS = [DOLDAM, HDFS, HDFS_SYNCED, BASELINE]
CLIENT_CPU, SERVER_CPU = "client CPU s", "server CPU s"


class Row(NamedTuple):
    """One measurement."""

    name: str
    unit: str

    def key(self, system: str, unit: str | None = None) -> tuple[str, str]:
        """The row and unit under which `Figures` keeps this measurement of `system`, or its CPU time."""
        return f"{self.name} [{system}]", unit or self.unit


STREAMS = {1: "one stream", 4: "four streams"}
WRITE = {count: Row(f"Write, {label}", "MB/s") for count, label in STREAMS.items()}
COLD_READ = {count: Row(f"Cold read, {label}", "MB/s") for count, label in STREAMS.items()}
CACHED_READ = {count: Row(f"Cached read, {label}", "MB/s") for count, label in STREAMS.items()}
OPERATIONS = ["mkdirs", "create+close", "getFileStatus", "listStatus", "rename", "delete"]
METADATA = {
    connections: {operation: Row(f"`{operation}`, {label}", "/s") for operation in OPERATIONS}
    for connections, label in (("shared", "one connection"), ("own", "32 connections"))
}
SMALL_WRITE, SMALL_READ = (Row(f"{verb} 4 KiB files, 16 threads", "/s") for verb in ("Write", "Read"))
HFLUSH = {1: Row("`hflush`, one writer", "/s"), 16: Row("`hflush`, 16 writers", "/s")}
PREAD = {1: Row("Positioned reads of 64 KiB, one thread", "/s"), 8: Row("Positioned reads of 64 KiB, 8 threads", "/s")}
HBASE = Row("HBase puts, one thread", "/s")
SPARK = Row("Spark job", "s")
JAVA = [
    *WRITE.values(),
    *COLD_READ.values(),
    *CACHED_READ.values(),
    *PREAD.values(),
    *METADATA["shared"].values(),
    *METADATA["own"].values(),
    SMALL_WRITE,
    SMALL_READ,
    *HFLUSH.values(),
    HBASE,
    SPARK,
]

NATIVE_PUT, NATIVE_GET = Row("`doldam put`", "MB/s"), Row("`doldam cat`, cold", "MB/s")
NATIVE_METADATA = {
    operation: Row(f"Native `{operation}`", "/s")
    for operation in ("mkdir", "create+close", "stat", "list", "rename", "delete")
}
NATIVE = [NATIVE_PUT, NATIVE_GET, *NATIVE_METADATA.values()]


def _cpu(figures: Figures, row: Row, system: str) -> str:
    seconds = [figures.median(*row.key(system, unit)) for unit in (CLIENT_CPU, SERVER_CPU)]
    return "" if None in seconds else " + ".join(map(shown, seconds))


def _medians(figures: Figures, row: Row, other: str) -> tuple[list[str], float | None]:
    """The cells of Doldam and `other`, and how many times as fast Doldam is."""
    ours, theirs = (figures.median(*row.key(system)) for system in (DOLDAM, other))
    speedup = None if not (ours and theirs) else theirs / ours if row.unit == "s" else ours / theirs
    return ["" if value is None else shown(value) for value in (ours, theirs, speedup)], speedup


def _java_lines(figures: Figures) -> Iterator[list[str]]:
    for row in JAVA:
        for other in (HDFS, HDFS_SYNCED):
            cells, speedup = _medians(figures, row, other)
            cpu = [_cpu(figures, row, system) for system in (DOLDAM, other)]
            if other == HDFS and any(cells):
                yield [row.name, row.unit, *cells, *cpu]
            elif cells[1]:
                yield [f"{row.name}, {other}", row.unit, *cells, *cpu]


def _native_lines(figures: Figures) -> Iterator[list[str]]:
    for row in NATIVE:
        cells, _ = _medians(figures, row, BASELINE)
        if any(cells):
            yield [row.name, row.unit, *cells]


def has_figures(figures: Figures) -> bool:
    """Whether these figures are from this mode."""
    return bool(published(figures))


def published(figures: Figures) -> list[Table]:
    """The tables of the parts that were measured."""
    cpu = ["CPU s, client + Doldam", "CPU s, client + HDFS"]
    tables = [
        Table(["Java client", "Unit", DOLDAM, HDFS, "Speedup", *cpu], list(_java_lines(figures)), 2),
        Table(["Native client", "Unit", DOLDAM, BASELINE, "Speedup"], list(_native_lines(figures)), 2),
    ]
    return [table for table in tables if table.lines]


def all_runs(figures: Figures, measurements: Iterable[tuple[Row, str]], systems: Sequence[str]) -> Table:
    """Every run of these rows and units."""
    runs = [
        [row.name, unit, system, " / ".join(map(shown, figures.rows[row.key(system, unit)]))]
        for row, unit in measurements
        for system in systems
        if row.key(system, unit) in figures.rows
    ]
    return Table(["Workload", "Unit", "System", "Runs"], runs, 4, "All runs")


def details(figures: Figures) -> list[Table]:
    """Every run, without its CPU time."""
    return [all_runs(figures, ((row, row.unit) for row in (*JAVA, *NATIVE)), SYSTEMS)]
