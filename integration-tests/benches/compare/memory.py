"""Controls and observes the page cache, and reads the resident memory of processes."""

import os
import re
from collections.abc import Iterable, Iterator


def _open_files(paths: Iterable[str]) -> Iterator[int]:
    """Yields a descriptor for each file in `paths`, recursively. Skips files that a server deletes meanwhile."""
    for path in paths:
        below = [os.path.join(parent, name) for parent, _, names in os.walk(path) for name in names]
        for file in filter(os.path.isfile, [path, *below]):
            try:
                descriptor = os.open(file, os.O_RDONLY)
            except FileNotFoundError:
                continue
            try:
                yield descriptor
            finally:
                os.close(descriptor)


def evict(paths: Iterable[str]) -> None:
    """Drops these files and directories from the page cache, and leaves all other files cached."""
    os.sync()  # The kernel keeps dirty pages.
    for descriptor in _open_files(paths):
        os.posix_fadvise(descriptor, 0, 0, os.POSIX_FADV_DONTNEED)


def cache(paths: Iterable[str]) -> None:
    """Reads these files and directories into the page cache."""
    buffer = bytearray(1 << 20)
    for descriptor in _open_files(paths):
        while os.readv(descriptor, [buffer]):
            pass


def _field(pid: int, file: str, name: str) -> int:
    with open(f"/proc/{pid}/{file}") as fields:
        found = re.search(rf"^{name}:\s+(\d+)", fields.read(), re.MULTILINE)
    if not found:
        raise ProcessLookupError(f"/proc/{pid}/{file} has no {name}: the process has exited")
    return int(found[1])


def read_from_disk(pids: Iterable[int]) -> int:
    """Bytes that these processes have read from storage instead of the page cache."""
    return sum(_field(pid, "io", "read_bytes") for pid in pids)


def written_to_disk(pids: Iterable[int]) -> int:
    """Bytes that these processes have written to storage, or to the page cache for it."""
    return sum(_field(pid, "io", "write_bytes") for pid in pids)


def resident_mib(pids: Iterable[int]) -> float:
    """The current resident memory of the largest of these processes."""
    return max(_field(pid, "status", "VmRSS") for pid in pids) / 1024
