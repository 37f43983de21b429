"""Selects the results that docs/benchmarks.md shows. The terminal and the JSON files have all of them."""

import copy
import re
from collections.abc import Iterable

from figures import Figures
from tables import Table, write

ROWS = {
    "production": r"one (stream|thread|connection)|entries|4 KiB files",
    "large-files": r"^Upload|^Cold download(,| to)|^Cached download,|(during|without) an upload|whole run",
    "small-files": r".",
    "compare": r"^Cached random.*\(/s\)|32 clients",
    "failover": r"No fault|handover|SIG|from the (network|clients)|datanode killed",
    "high-availability": r".",
    "hadoop": r"one (stream|thread|writer)|^Cached read|(close|Status|rename)`, one|4 KiB files|Spark",
    "s3": r"MB/s|s5cmd|4 KiB|^List",
    "mount": r".",
    "python": r".",
    "erasure": r"^Disk|^Read,|^Rebuild|^Conversion|^`(read|write)",
    "security": r"/s\)",
    "encryption": r"/s\)",
}
"""By mode: a pattern for the rows to show, whose labels end with their unit."""

RATIOS_ONLY = ("high-availability", "security", "encryption")
"""These modes repeat the workloads of others, so they show no absolute figures and no units."""

HIDDEN_COLUMNS = {
    "hadoop": r"CPU s, .*",
    "high-availability": r"Three members|Lone namenode|HDFS",
    "security": r"(Secured|Open)( `hdfs://`)?|`swebhdfs://`",
    "encryption": r"Encrypted|Plain",
}

COMMON_CONDITIONS = [
    r", 24 GiB, ext4 without a journal, Linux (6\.18|7\.3)\S*\d",
    "Figures are medians of 3 runs[.]",
    "The benchmark made 3 runs[.]",
    "The large file has 1,024 MiB[.]",
]
"""Patterns for what the page states once. Other conditions appear above their table."""


def _about(sentences: Iterable[str]) -> list[str]:
    kept: list[str] = []
    uncached: dict[str, int] = {}
    for sentence in sentences:
        if found := re.fullmatch(r"(.+) read (\d+)% of an upload's source from disk\.", sentence):
            uncached[found[1]] = max(uncached.get(found[1], 0), int(found[2]))
            continue
        for condition in COMMON_CONDITIONS:
            sentence = re.sub(condition, "", sentence)
        if sentence:
            kept.append(re.sub(r" \(commit [^)]*\)", "", sentence))
    return kept + [f"{name} read up to {share}% of an upload's source from disk." for name, share in uncached.items()]


def _select(mode: str, table: Table) -> Table:
    header, lines = table.header, table.lines
    if header[1] == "Unit":
        header = [header[0], *header[2:]]
        lines = [[f"{name} ({unit})", *values] for name, unit, *values in lines]
    columns = [at for at, name in enumerate(header) if not re.fullmatch(HIDDEN_COLUMNS.get(mode, ""), name)]
    selected = [[line[at] for at in columns if at < len(line)] for line in lines if re.search(ROWS[mode], line[0])]
    if mode in RATIOS_ONLY:
        selected = [[label.rsplit(" (", 1)[0], *values] for label, *values in selected]
    return Table([header[at] for at in columns], selected, 1, table.title)


def for_docs(mode: str, figures: Figures, tables: Iterable[Table]) -> str:
    """The text for docs/benchmarks.md."""
    brief = copy.copy(figures)
    brief.about = _about(figures.about)
    selected = (_select(mode, table) for table in tables)
    return write(brief, (table for table in selected if table.lines))
