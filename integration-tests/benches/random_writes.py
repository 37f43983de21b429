#!/usr/bin/env python3
"""Measures the traffic and the rate of random writes in mounts whose servers are on this machine.

Traffic is all bytes on the loopback interface, so it includes replication and reads. Nothing else may use it.
"""

import argparse
import contextlib
import importlib
import os
import random
import shutil
import sqlite3
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path

MIB = 1 << 20
OVERWRITES = 200
# Lets background uploads end, and cached attributes expire.
SETTLE_SECONDS = 3

# It prepares its file, yields, and then does the measured work.
Workload = Callable[[Path], Iterator[None]]


def loopback_bytes() -> int:
    lines = map(str.split, Path("/proc/net/dev").read_text().splitlines())
    return next(int(fields[1]) for fields in lines if fields[0] == "lo:")


def evict(path: Path) -> None:
    with path.open("rb") as file:
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def overwrites(path: Path, mebibytes: int = 100) -> Iterator[None]:
    with path.open("wb") as file:
        file.writelines(os.urandom(MIB) for _ in range(mebibytes))
    evict(path)
    yield
    with path.open("r+b", buffering=0) as file:
        for _ in range(OVERWRITES):
            os.pwrite(file.fileno(), os.urandom(4096), random.randrange(mebibytes * 256) * 4096)
            os.fsync(file.fileno())


def transactions(path: Path) -> Iterator[None]:
    with tempfile.NamedTemporaryFile() as local:
        with contextlib.closing(sqlite3.connect(local.name)) as database, database:
            database.execute("create table t (id integer primary key, value blob)")
            database.executemany("insert into t values (?, randomblob(1000))", zip(range(100_000)))
        shutil.copyfile(local.name, path)
    evict(path)
    yield
    with contextlib.closing(sqlite3.connect(path)) as database:
        for row in random.sample(range(100_000), 5):
            with database:
                database.execute("update t set value = randomblob(1000) where id = ?", (row,))


def lmdb_load(path: Path) -> Iterator[None]:
    lmdb = importlib.import_module("lmdb")
    yield
    with lmdb.open(str(path), map_size=1 << 30) as database:
        for batch in range(10):
            with database.begin(write=True) as transaction:
                for number in range(1000):
                    transaction.put(b"%02d%04d" % (batch, number), os.urandom(10_000))


def empty_image(path: Path) -> Iterator[None]:
    yield
    with path.open("wb") as file:
        file.truncate(512 * MIB)
        file.write(bytes(512))


def measure(workload: Workload, path: Path) -> tuple[float, float]:
    """Returns the mebibytes and the seconds."""
    steps = workload(path)
    next(steps)
    time.sleep(SETTLE_SECONDS)
    before, started = loopback_bytes(), time.monotonic()
    next(steps, None)
    seconds = time.monotonic() - started
    time.sleep(SETTLE_SECONDS)
    return (loopback_bytes() - before) / MIB, seconds


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("mounts", nargs="+", type=Path, help="A directory in each mount.")
    parser.add_argument("--mebibytes", type=int, default=100, help="The size of the file that is overwritten.")
    options = parser.parse_args()
    workloads: dict[str, Workload] = {
        f"{OVERWRITES} overwrites of 4 KiB with fsync": lambda path: overwrites(path, options.mebibytes),
        "SQLite, five transactions": transactions,
        "LMDB, loaded in ten transactions": lmdb_load,
        "An empty image of 512 MiB": empty_image,
    }
    for name, workload in workloads.items():
        for mount in options.mounts:
            with tempfile.TemporaryDirectory(dir=mount) as directory:
                mebibytes, seconds = measure(workload, Path(directory, "file"))
            print(f"{name}: {mebibytes:.2f} MiB, {seconds:.2f} s in {mount}", flush=True)


if __name__ == "__main__":
    main()
