#!/usr/bin/env python3
"""Measures what history costs on a secured cluster.

`rates` compares a cluster whose history expires continuously with one that has none. `tree` renames, deletes and
restores a large tree. `flood` writes and deletes temporary files, and reports the growth of the namenode's directory.
"""

import argparse
import json
import os
import statistics
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path

from sharing import Cluster, running

EXPIRING = '[namenode]\nhistory_keep = "2s"\n'
OFF = "[namenode]\nhistory = false\n"
# The local tree that is uploaded has this many directories, each with this many files.
DIRECTORIES, FILES_EACH = 10, 1000
BATCH = DIRECTORIES * FILES_EACH
META_OPS = 20_000
EXPIRY_SECONDS_MAX = 120


@contextmanager
def local_tree(file_bytes: int) -> Iterator[str]:
    with tempfile.TemporaryDirectory(prefix="history-") as top:
        for number in range(BATCH):
            path = Path(top, "files", f"part-{number // FILES_EACH}", f"file-{number:05}")
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(os.urandom(file_bytes))
        yield f"{top}/files"


def seconds_of(cluster: Cluster, *arguments: str) -> float:
    started = time.monotonic()
    cluster.run("ann", *arguments)
    return time.monotonic() - started


def rates_of(cluster: Cluster, source: str) -> dict[str, float]:
    options = ["--ops", str(META_OPS), "--entries", "10", "--threads", "1", "--path", "/ann"]
    operations = json.loads(cluster.run("ann", "--json", "bench", "meta", *options))["operations"]
    rates = {operation["operation"]: operation["per_second"] for operation in operations}
    return rates | {"overwrite": BATCH / seconds_of(cluster, "put", "--overwrite", source, "/ann/")}


def wait_for_expiry(cluster: Cluster) -> None:
    """Keeps one cluster's background work out of the other's round."""
    deadline = time.monotonic() + EXPIRY_SECONDS_MAX
    while json.loads(cluster.run("admin", "--json", "history", "status"))["changes"]:
        if time.monotonic() > deadline:
            raise SystemExit(f"history has not expired after {EXPIRY_SECONDS_MAX} s")
        time.sleep(0.2)


def measure_rates(binary: str, without: tuple[str, str], rounds: int) -> None:
    with local_tree(4096) as source, running(binary, EXPIRING) as kept, running(*without) as plain:
        results: dict[Cluster, list[dict[str, float]]] = {kept: [], plain: []}
        for cluster in results:
            cluster.run("ann", "put", source, "/ann/")
        for number in range(rounds):
            for cluster in (kept, plain) if number % 2 else (plain, kept):
                # The rows of this pass expire during the one that counts.
                rates_of(cluster, source)
                results[cluster].append(rates_of(cluster, source))
                wait_for_expiry(kept)
    for name in results[kept][0]:
        on, off = ([result[name] for result in results[cluster]] for cluster in (kept, plain))
        ratios = sorted(one / other for one, other in zip(on, off, strict=True))
        print(
            f"{name}: {statistics.median(on):.0f}/s with history, {statistics.median(off):.0f}/s without, "
            f"ratio {statistics.median(ratios):.2f} ({ratios[0]:.2f} to {ratios[-1]:.2f})"
        )


def measure_tree(binary: str, settings: str, files: int, *, has_history: bool) -> None:
    with local_tree(256) as source, running(binary, settings) as cluster:
        for batch in range(files // BATCH):
            cluster.run("ann", "put", "--parents", source, f"/ann/tree/{batch}")
        digest = cluster.run("ann", "checksum", "--tree", "/ann/tree") if has_history else None
        moves = [("/ann/tree", "/ann/moved"), ("/ann/moved", "/ann/tree")] * 10
        renamed = statistics.median(seconds_of(cluster, "mv", *move) for move in moves)
        time.sleep(1)
        before = datetime.now(UTC).isoformat(timespec="milliseconds")
        deleted = seconds_of(cluster, "rm", "-r", "--skip-trash", "/ann/tree")
        name = "with history" if has_history else "without history"
        print(f"{files} files, {name}: rename {renamed:.3f} s, delete {deleted:.3f} s")
        if has_history:
            print(f"restore: {seconds_of(cluster, 'history', 'restore', '/ann/tree', '--at', before):.0f} s")
            if cluster.run("ann", "checksum", "--tree", "/ann/tree") != digest:
                raise SystemExit("the restored tree differs")


def measure_flood(binary: str, files: int) -> None:
    with local_tree(0) as source, running(binary) as cluster:
        for batch in range(1, files // BATCH + 1):
            cluster.run("ann", "put", source, "/ann/tmp")
            cluster.run("ann", "rm", "-r", "--skip-trash", "/ann/tmp")
            if batch % max(1, files // BATCH // 10) == 0:
                store = sum(path.stat().st_blocks * 512 for path in (cluster.directory / "namenode/store").iterdir())
                changes = json.loads(cluster.run("admin", "--json", "history", "status"))["changes"]
                print(f"{batch * BATCH} files: {changes} changes kept, store {store / 1e9:.2f} GB")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--doldam", default="target/release/doldam", help="measure this binary")
    parser.add_argument("--baseline", help="compare with this release without history, instead of turning it off")
    parser.add_argument("--only", choices=["rates", "tree", "flood"], help="run only this benchmark")
    parser.add_argument("--rounds", type=int, default=7, help="alternate this often between the clusters")
    # History keeps a million short-lived entries, including the directories.
    parser.add_argument("--tree", type=int, default=990_000, help="put this many files in the tree")
    parser.add_argument("--flood", type=int, default=5_000_000, help="write and delete this many files")
    options = parser.parse_args()
    without = (options.baseline, "") if options.baseline else (options.doldam, OFF)
    if options.only in (None, "rates"):
        measure_rates(options.doldam, without, options.rounds)
    if options.only in (None, "tree"):
        measure_tree(*without, options.tree, has_history=False)
        measure_tree(options.doldam, "", options.tree, has_history=True)
    if options.only in (None, "flood"):
        measure_flood(options.doldam, options.flood)


if __name__ == "__main__":
    main()
