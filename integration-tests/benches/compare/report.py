"""What is printed: Markdown tables."""

import textwrap

import bars
import machine
from figures import shown

SECTIONS = [
    ("Large files", ["MB/s", "CPU s/GiB"]),
    ("Small operations", ["/s", "p50 µs", "p99 µs", "CPU s/1000"]),
    ("Memory", ["MiB"]),
]


def about(bench) -> list[str]:
    """Sentences that describe the machine and the run."""
    options = bench.options
    sentences = [f"Measured with {bench.programs.version} on {machine.description(bench.work)}."]
    runs = f"{options.runs} run{'s' * (options.runs > 1)}"
    if options.high_availability or options.failover:
        sentences.append(f"The benchmark made {runs}.")
    elif options.small_files:
        sentences.append(f"Figures are medians of {runs}.")
    elif options.hadoop or options.production:
        sentences += [f"Figures are medians of {runs}.", f"Each large transfer moves {options.bytes >> 21:,} MiB."]
    else:
        sentences += [f"Figures are medians of {runs}.", f"The large file has {options.bytes >> 20:,} MiB."]
    if bench.streamed:
        less = " (limited by free space)" if bench.streamed + options.bytes <= options.stream_bytes else ""
        sentences.append(f"The file streamed for the memory figures has {bench.streamed >> 20:,} MiB{less}.")
    if "baseline" in options.systems:
        sentences.append(f"The baseline is {options.baseline_name}.")
    if bench.left_out:
        sentences.append(f"Skipped after failing to start: {', '.join(bench.left_out)}.")
    quiet = bench.quiet
    if quiet.in_vain:
        sentences.append(f"The machine was busy before {quiet.in_vain} of {quiet.waits} measurements.")
    return sentences + bench.warnings


def markdown(bench):
    """All tables, with what they were measured on."""
    about = textwrap.wrap(" ".join(bench.figures.about), 120, break_on_hyphens=False)
    lines = [*about, "", "### Goals", "", *bars.table(bench.figures)]
    for title, units in SECTIONS:
        rows = list(_rows(bench.figures, units))
        if rows:
            head = ["| Workload | Unit | Median | Runs |", "|---|---|---:|---|"]
            lines += ["", f"### {title}", "", *head, *rows]
    return "\n".join(lines) + "\n"


def _rows(figures, units):
    order = {row: place for place, (row, _) in reversed(list(enumerate(figures.rows)))}
    for row, unit in sorted(figures.rows, key=lambda key: (_system(key[0]), order[key[0]])):
        if unit in units:
            values = figures.rows[row, unit]
            runs = " ".join(shown(value).replace(",", "") for value in values)
            yield f"| {row} | {unit} | {shown(figures.median(row, unit))} | {runs} |"


def _system(row):
    return row.split()[0].rstrip(":,")
