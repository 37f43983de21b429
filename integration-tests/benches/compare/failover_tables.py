"""The rows and the table of the failover mode."""

# The modules shared with the full comparison have no annotations.
# mypy: allow-untyped-calls

from collections.abc import Iterator

from figures import Figures, shown
from tables import Table

NO_FAULT = "No fault"
HANDOVER = "`admin handover`"
TERMINATED = "Leader stopped (SIGTERM)"
KILLED = "Leader killed (SIGKILL)"
FROZEN = "Leader frozen (SIGSTOP)"
CUT_OFF = "Leader cut off from the network"
NO_DATANODES = "Leader cut off from the datanodes"
NO_CLIENTS = "Leader cut off from the clients"
HOST_KILLED = "Leader and a datanode killed"
WRONG_NAMES = "Handover after DNS was wrong"
FLIPPED_BIT = "Leader restarted with a flipped bit in `VERSION`"
EMPTY_DISK = "Leader restarted on an empty disk"
SMALL_DISKS = "Follower down for more log than the disks hold"
FAULTS = [KILLED, FROZEN, CUT_OFF, NO_DATANODES, NO_CLIENTS, HOST_KILLED, WRONG_NAMES, FLIPPED_BIT, EMPTY_DISK]
ROWS = [NO_FAULT, HANDOVER, TERMINATED, *FAULTS, SMALL_DISKS]

NATIVE, JAVA = "native", "Java"
PAUSE, CALLS, FAILURES = "pause ms", "calls", "failures"


def _rows(figures: Figures) -> Iterator[list[str]]:
    for event in ROWS:
        cells, failures, calls = [], 0, 0
        for row in (f"{event}, {client}" for client in (NATIVE, JAVA)):
            pauses = figures.rows.get((row, PAUSE))
            cells += [shown(figures.median(row, PAUSE)), shown(max(pauses))] if pauses else ["", ""]
            failures += sum(figures.rows.get((row, FAILURES), []))
            calls += sum(figures.rows.get((row, CALLS), []))
        if calls:
            yield [event, *cells, f"{failures:,} of {calls:,}"]


def published(figures: Figures) -> list[Table]:
    """The table of pauses, if any event was measured."""
    pauses = [f"{client}, {kind}" for client in ("Native client", "Java client") for kind in ("median", "longest")]
    table = Table(["Pause (ms)", *pauses, "Failed operations"], list(_rows(figures)), 1)
    return [table] if table.lines else []


def has_figures(figures: Figures) -> bool:
    """Whether these figures are from this mode."""
    return bool(published(figures))
