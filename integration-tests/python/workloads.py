"""The client of `benches/compare --python`. It responds to each line `WORKLOAD URL [ARGUMENT]` with its seconds.

Its argument is the local file whose bytes it stores. It checks what it has read outside the measured time.
"""

# mypy runs without the test packages.
# mypy: disable-error-code="import-not-found, import-untyped"

import os
import random
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any

import fsspec
import torch

MIB = 1 << 20
SAMPLE_BYTES = 4096
BATCH = 256
TENSOR_BYTES = 16 * MIB


class Workloads:
    """Each workload takes a file system with default options, and sets `seconds`."""

    def __init__(self, source: str) -> None:
        self.source = source
        self.seconds = 0.0
        with open(source, "rb") as file:
            pieces = iter(lambda: file.read(TENSOR_BYTES), b"")
            self.tensors = [torch.frombuffer(bytearray(piece), dtype=torch.int32) for piece in pieces]

    @contextmanager
    def _timed(self) -> Iterator[None]:
        began = time.perf_counter()
        yield
        self.seconds = time.perf_counter() - began

    def _samples(self, path: str, count: str) -> dict[str, bytes]:
        choices = random.Random(0)
        numbers = choices.sample(range(int(count)), int(count))
        return {f"{path}/{number}": choices.randbytes(SAMPLE_BYTES) for number in numbers}

    def fill(self, fs: Any, path: str, count: str) -> None:
        samples = self._samples(path, count)
        with self._timed(), ThreadPoolExecutor(16) as pool:
            list(pool.map(lambda name: fs.pipe_file(name, samples[name]), sorted(samples)))

    def batches(self, fs: Any, path: str, count: str) -> None:
        samples = self._samples(path, count)
        paths = list(samples)
        found = {}
        with self._timed():
            for start in range(0, len(paths), BATCH):
                found.update(fs.cat(paths[start : start + BATCH]))
        assert found == samples

    def stat(self, fs: Any, path: str, count: str) -> None:
        paths = list(self._samples(path, count))
        fs.invalidate_cache()
        with self._timed():
            sizes = {fs.info(name)["size"] for name in paths}
        assert sizes == {SAMPLE_BYTES}

    def read(self, fs: Any, path: str) -> None:
        with self._timed(), fs.open(path, "rb") as file:
            size = sum(map(len, iter(lambda: file.read(MIB), b"")))
        assert size == os.path.getsize(self.source)

    def save(self, fs: Any, path: str) -> None:
        with self._timed(), fs.open(path, "wb") as file:
            torch.save(self.tensors, file)

    def load(self, fs: Any, path: str) -> None:
        with self._timed(), fs.open(path, "rb") as file:
            loaded = torch.load(file)
        assert all(torch.equal(*pair) for pair in zip(loaded, self.tensors, strict=True))

    def put(self, fs: Any, path: str) -> None:
        with self._timed():
            fs.put_file(self.source, path)

    def get(self, fs: Any, path: str, target: str) -> None:
        with self._timed():
            fs.get_file(path, target)


def main() -> None:
    fsspec.register_implementation("hdfs", "hdfs_native.fsspec.HdfsFileSystem", clobber=True)
    workloads = Workloads(sys.argv[1])
    for line in sys.stdin:
        name, url, *arguments = line.split()
        getattr(workloads, name)(*fsspec.url_to_fs(url), *arguments)
        print(workloads.seconds, flush=True)


if __name__ == "__main__":
    main()
