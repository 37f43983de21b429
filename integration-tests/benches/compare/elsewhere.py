"""Figures that are compared with but not measured here. Where each comes from stands in the name of its row."""

import json

MOOSEFS_READS = "MooseFS 3.0.117 through its mount, by hand on 2026-11-23 (240 µs)"
"""Reads of 64 KiB, 1 at once, of a file of 1 GiB that three chunk servers had in memory and the client had not, but for
what it read ahead. The machine had 2 cores and 24 GiB."""


def figures(scale):
    """All of them, by row and unit. `scale` is the file that the bench `scale` left of its part `files`."""
    found = {(MOOSEFS_READS, "p50 µs"): [240]}
    try:
        with open(scale) as file:
            points = json.load(file)["points"]
    except FileNotFoundError:
        return found
    for point in points:
        files = point["files"]
        found[most_memory(files), "MiB"] = [point["resident_peak_mib"]]
        for row, restart in ((start(files), "restart"), (replay(files), "restart_replay")):
            found[row, "s for each million files"] = [point[restart]["secs"] / (files / 1e6)]
    return found


def most_memory(files):
    """The row with the most memory that a namenode of so many files had."""
    return f"Doldam namenode of {files:,} files, peak"


def start(files):
    """The row with its restart after `kill -9`, until it answers."""
    return f"Doldam namenode of {files:,} files, restart"


def replay(files):
    """The same with changes that only the journal has."""
    return f"Doldam namenode of {files:,} files, restart with a journal to replay"
