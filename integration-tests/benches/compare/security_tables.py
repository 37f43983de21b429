"""The rows and tables of the security mode."""

# The modules shared with the full comparison have no annotations.
# mypy: allow-untyped-calls

from collections.abc import Iterator

from figures import Figures, shown
from hadoop_tables import Row as Row
from hadoop_tables import all_runs
from tables import Table

SECURED, OPEN, BASELINE = "Secured", "Open", "Baseline"
SYSTEMS = [SECURED, OPEN, BASELINE]
CPU = "CPU s/GiB"

PUT, GET = Row("`put`, three replicas", "MB/s"), Row("`get` to a file, cold", "MB/s")
CACHED = Row("`cat`, cached", "MB/s")
METADATA = {
    operation: Row(f"`{operation}`, 32 clients", "/s")
    for operation in ("mkdir", "create+close", "stat", "list", "rename", "delete")
}
START = Row("Command start (`stat /`)", "ms")
MEASUREMENTS = [
    *((row, unit) for row in (PUT, GET, CACHED) for unit in (row.unit, CPU)),
    *((row, row.unit) for row in (*METADATA.values(), START)),
]

WEB = "`swebhdfs://`"
CLIENT_CPU, SERVER_CPU = "client CPU s/GiB", "server CPU s/GiB"
STREAMS = {1: "one stream", 4: "four streams"}
HADOOP_WRITE = {count: Row(f"Write, {text}", "MB/s") for count, text in STREAMS.items()}
HADOOP_READ = {count: Row(f"Cached read, {text}", "MB/s") for count, text in STREAMS.items()}
HADOOP_METADATA = {
    operation: Row(f"`{operation}`, 16 threads", "/s")
    for operation in ("mkdirs", "create+close", "getFileStatus", "listStatus", "rename", "delete")
}
HADOOP_LISTING = Row("`listStatus` of 1,000 entries, 16 threads", "/s")
HADOOP_MEASUREMENTS = [
    *(
        (row, unit)
        for row in (*HADOOP_WRITE.values(), *HADOOP_READ.values())
        for unit in (row.unit, CLIENT_CPU, SERVER_CPU)
    ),
    *((row, row.unit) for row in (*HADOOP_METADATA.values(), HADOOP_LISTING)),
]


def _compared(row: Row, ours: float, other: float) -> str:
    return f"{ours - other:+.1f} ms" if row == START else f"{ours / other:.2f}"


def _lines(figures: Figures) -> Iterator[list[str]]:
    for row, unit in MEASUREMENTS:
        secured, opened, baseline = (figures.median(*row.key(system, unit)) for system in SYSTEMS)
        if secured and opened:
            before = [shown(baseline), _compared(row, opened, baseline)] if baseline else []
            yield [row.name, unit, shown(secured), shown(opened), _compared(row, secured, opened), *before]


def _hadoop_lines(figures: Figures) -> Iterator[list[str]]:
    for row, unit in HADOOP_MEASUREMENTS:
        secured, opened, web = (figures.median(*row.key(system, unit)) for system in (SECURED, OPEN, WEB))
        if secured and opened and web:
            ratios = [_compared(row, secured, other) for other in (opened, web)]
            yield [row.name, unit, shown(secured), shown(opened), shown(web), *ratios]


def has_figures(figures: Figures) -> bool:
    """Whether these figures are from this mode."""
    return any(_lines(figures)) or any(_hadoop_lines(figures))


def published(figures: Figures) -> list[Table]:
    """The tables of the parts that were measured."""
    header = ["Workload", "Unit", SECURED, OPEN, "Secured to open", BASELINE, "Open to baseline"]
    lines = list(_lines(figures))
    tables = [Table(header[: max(map(len, lines))], lines, 2)] if lines else []
    if hadoop := list(_hadoop_lines(figures)):
        header = ["Hadoop's Java client", "Unit", "Secured `hdfs://`", "Open `hdfs://`", WEB, "To open", f"To {WEB}"]
        tables.append(Table(header, hadoop, 2))
    return tables


def details(figures: Figures) -> list[Table]:
    """Every run."""
    return [all_runs(figures, MEASUREMENTS + HADOOP_MEASUREMENTS, [*SYSTEMS, WEB])]
