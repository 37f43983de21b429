"""Compares the figures of any mode with those of the binary that `--baseline` names."""

# The modules shared with the full comparison have no annotations.
# mypy: allow-untyped-calls

import copy
import statistics
from collections.abc import Iterator

from availability_tables import LONE
from failover_tables import CALLS, FAILURES, PAUSE
from figures import Figures, shown
from large_rows import BASELINE, DOLDAM
from production import DOLDAM as PRODUCTION
from security_tables import OPEN
from tables import Table, write

COUNTERPARTS = {"production": PRODUCTION, "high-availability": LONE, "security": OPEN}
"""By mode: the system that the one named `BASELINE` repeats, unless that is `DOLDAM`."""
PREFIX = f"{BASELINE}-"
"""Precedes the name of any further system that the baseline repeats."""
TOLERANCE = 0.1


def removed(figures: Figures) -> Figures:
    """A copy without the baseline's figures, and without the sentences about it."""
    rest = copy.copy(figures)
    rest.rows = {key: runs for key, runs in figures.rows.items() if BASELINE not in key[0]}
    rest.about = [sentence for sentence in figures.about if BASELINE.lower() not in sentence.lower()]
    return rest


def _line(row: str, unit: str, new: float, old: float) -> list[str]:
    loss = old - new if unit.endswith("/s") else new - old
    status = "**worse**" if loss > TOLERANCE * old else ""
    return [row, unit, shown(new), shown(old), shown(new / old) if old else "", status]


def _lines(mode: str, figures: Figures) -> Iterator[list[str]]:
    for (name, unit), old in figures.rows.items():
        if BASELINE not in name or unit == CALLS or unit.startswith(("client CPU", "server CPU")):
            continue
        row = name.replace(PREFIX, "").replace(BASELINE, COUNTERPARTS.get(mode, DOLDAM))
        new = figures.rows.get((row, unit))
        if not new:
            yield [row, unit, "", shown(statistics.median(old)), "", "**not measured**"]
        elif unit != FAILURES:
            yield _line(row, unit, statistics.median(new), statistics.median(old))
            if unit == PAUSE:
                yield _line(row, f"longest {unit}", max(new), max(old))
        elif any(new + old):
            yield _line(row, unit, sum(new), sum(old))


def comparison(mode: str, figures: Figures) -> str:
    """The table to append to the terminal's text. Empty if no baseline was measured."""
    header = ["Workload", "Unit", "New", BASELINE, "New ÷ baseline", f"Over {TOLERANCE:.0%} worse"]
    table = Table(header, list(_lines(mode, figures)), 2, "Compared with the baseline")
    return write(Figures(figures.program, {}), [table]) if table.lines else ""
