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

# A goal is the least ratio of secured to open. For START, it is the most additional time.
PUT, GET = Row("`put`, three replicas", "MB/s", 0.6), Row("`get` to a file, cold", "MB/s", 0.6)
CACHED = Row("`cat`, cached", "MB/s")
METADATA = {
    operation: Row(f"`{operation}`, 32 clients", "/s", 0.85)
    for operation in ("mkdir", "create+close", "stat", "list", "rename", "delete")
}
START = Row("Command start (`stat /`)", "ms", 20)
MEASUREMENTS = [
    *((row, unit) for row in (PUT, GET, CACHED) for unit in (row.unit, CPU)),
    *((row, row.unit) for row in (*METADATA.values(), START)),
]


def _compared(row: Row, ours: float, other: float) -> str:
    return f"{ours - other:+.1f} ms" if row == START else f"{ours / other:.2f}"


def _goal(row: Row, secured: float, opened: float) -> str:
    if row.goal is None:
        return ""
    if row == START:
        text, is_met = f"≤ +{row.goal:g} ms", secured - opened <= row.goal
    else:
        text, is_met = f"≥ {row.goal:g}", secured / opened >= row.goal
    return text if is_met else f"{text} (**missed**)"


def _lines(figures: Figures) -> Iterator[list[str]]:
    for row, unit in MEASUREMENTS:
        secured, opened, baseline = (figures.median(*row.key(system, unit)) for system in SYSTEMS)
        if secured and opened:
            goal = _goal(row, secured, opened) if unit == row.unit else ""
            before = [shown(baseline), _compared(row, opened, baseline)] if baseline else []
            yield [row.name, unit, shown(secured), shown(opened), _compared(row, secured, opened), goal, *before]


def has_figures(figures: Figures) -> bool:
    """Whether these figures are from this mode."""
    return any(_lines(figures))


def published(figures: Figures) -> list[Table]:
    """The table of the parts that were measured."""
    header = ["Workload", "Unit", SECURED, OPEN, "Secured to open", "Goal", BASELINE, "Open to baseline"]
    lines = list(_lines(figures))
    return [Table(header[: max(map(len, lines), default=None)], lines, 2)]


def details(figures: Figures) -> list[Table]:
    """Every run."""
    return [all_runs(figures, MEASUREMENTS, SYSTEMS)]
