"""The local trees that the benchmark transfers. Names, sizes and bytes are new in each run."""

import os
import random
from collections.abc import Callable, Iterator
from pathlib import Path

MIB = 1 << 20
SMALL_BYTES_MIN, SMALL_BYTES_MAX = 256, 32 << 10

# Yields the directory and the size of each file, for a number of small files.
Shape = Callable[[int], Iterator[tuple[Path, int]]]


def _name() -> str:
    return random.randbytes(random.randint(4, 10)).hex()


def _small() -> int:
    """Each doubling of the size is equally likely."""
    return int(SMALL_BYTES_MIN * (SMALL_BYTES_MAX / SMALL_BYTES_MIN) ** random.random())


def _tree(files: int) -> Iterator[tuple[Path, int]]:
    tops = [_name() for _ in range(10)]
    directories = [Path(random.choice(tops), _name()) for _ in range(max(1, files // 100))]
    return ((random.choice(directories), _small()) for _ in range(files))


def _flat(files: int) -> Iterator[tuple[Path, int]]:
    return ((Path(), _small()) for _ in range(files))


def _deep(files: int) -> Iterator[tuple[Path, int]]:
    directory = Path()
    for _ in range(max(1, files // 4)):
        parents = [directory, *directory.parents]
        directory = (directory if len(parents) < 20 else random.choice(parents[1:])) / _name()
        yield from ((directory, _small()) for _ in range(2))


def _large(files: int) -> Iterator[tuple[Path, int]]:
    return ((Path(), random.randint(14_000, 18_000) * files) for _ in range(2))


SHAPES: dict[str, Shape] = {"tree": _tree, "flat": _flat, "deep": _deep, "large": _large}


def write(shape: Shape, files: int, top: Path) -> None:
    """Creates a tree of this `shape` at `top`."""
    for directory, size in shape(files):
        (top / directory).mkdir(parents=True, exist_ok=True)
        with (top / directory / f"{_name()}.bin").open("wb") as file:
            file.writelines(os.urandom(min(MIB, size - offset)) for offset in range(0, size, MIB))
