"""Finds the files of an operation on many paths.

fsspec's own methods treat an error as a missing file, and skip missing files. A partial result would look complete.
"""

import errno
import glob
import os
import posixpath
from collections.abc import Callable, Iterator, Sequence
from typing import Any, NamedTuple

from fsspec import AbstractFileSystem  # type: ignore[import-untyped]
from fsspec.implementations.local import LocalFileSystem  # type: ignore[import-untyped]
from fsspec.utils import other_paths  # type: ignore[import-untyped]

from ._connection import Path

Info = dict[str, Any]
Paths = Path | Sequence[Path]

_ABSENT = (FileNotFoundError, NotADirectoryError)


def as_list(paths: Paths) -> list[str]:
    return [os.fspath(paths)] if isinstance(paths, str | os.PathLike) else [os.fspath(path) for path in paths]


def _raise_unless_absent(error: OSError) -> None:
    if not isinstance(error, _ABSENT):
        raise error


class StrictFileSystem(AbstractFileSystem):  # type: ignore[misc]
    """A file system whose searches raise every error except that a path does not exist."""

    def _kind(self, path: Path) -> str | None:
        try:
            return str(self.info(path)["type"])
        except _ABSENT:
            return None

    def exists(self, path: Path, **kwargs: Any) -> bool:
        return self._kind(path) is not None

    def isdir(self, path: Path) -> bool:
        return self._kind(path) == "directory"

    def isfile(self, path: Path) -> bool:
        return self._kind(path) == "file"

    def walk(
        self,
        path: Path,
        maxdepth: int | None = None,
        topdown: bool = True,
        on_error: str | Callable[[OSError], object] = _raise_unless_absent,
        **kwargs: Any,
    ) -> Iterator[tuple[str, Any, Any]]:
        """Like `os.walk`, but an unreadable directory raises an error unless `on_error` is "omit" or a function."""
        # fsspec passes only `kwargs` on to subdirectories.
        on_error = kwargs.setdefault("_on_error", on_error)
        yield from super().walk(path, maxdepth, topdown, on_error, **kwargs)

    def _is_pattern(self, path: str) -> bool:
        """An existing name is never a pattern. Otherwise, deleting `a[1]` would delete `a1`."""
        return glob.has_magic(path) and not self.exists(path)

    def _split_pattern(self, pattern: str) -> tuple[str, str]:
        """Return the leading directories that are not a pattern, with a final slash, and the rest."""
        base = posixpath.dirname(pattern)
        while self._is_pattern(base):
            base = posixpath.dirname(base)
        base = base.rstrip("/") + "/"
        return base, pattern.removeprefix(base)

    def _expand(self, url: str, maxdepth: int | None = None) -> dict[str, Info]:
        """Like `glob`, but `run[1]/*` means the entries of `run[1]` if that exists."""
        base, rest = self._split_pattern(self._strip_protocol(url))
        pattern = glob.escape(base) + rest + ("/" if url.endswith("/") else "")
        return dict(self.glob(pattern, maxdepth=maxdepth, detail=True))

    def _matches(self, paths: Paths) -> list[str]:
        """Expand patterns. One without a match is kept, so that using it fails."""
        found: list[str] = []
        for url in as_list(paths):
            path = self._strip_protocol(url)
            found += (self._is_pattern(path) and list(self._expand(url))) or [path]
        return list(dict.fromkeys(found))

    def _select(self, path: str, is_pattern: bool, recursive: bool, maxdepth: int | None) -> dict[str, Info]:
        if maxdepth is not None and maxdepth < 1:
            raise ValueError("maxdepth must be at least 1")
        found: dict[str, Info]
        if is_pattern:
            found = self._expand(path, maxdepth)
            if not found:
                raise FileNotFoundError(errno.ENOENT, "no file or directory matches", path)
            maxdepth = None if maxdepth is None else maxdepth - 1
        else:
            found = {self._strip_protocol(path): self.info(path)}
        if recursive and maxdepth != 0:
            for name in [name for name, info in found.items() if info["type"] == "directory"]:
                found |= self.find(name, maxdepth=maxdepth, withdirs=True, detail=True)
        return found

    def expand_path(
        self, path: Paths, recursive: bool = False, maxdepth: int | None = None, **kwargs: Any
    ) -> list[str]:
        found: set[str] = set()
        for url in as_list(path):
            name = self._strip_protocol(url)
            is_pattern = not kwargs.get("assume_literal") and self._is_pattern(name)
            found.update(self._select(url, is_pattern, recursive, maxdepth) if is_pattern or recursive else [name])
        return sorted(found)


class LocalFiles(StrictFileSystem, LocalFileSystem):  # type: ignore[misc]
    """The local side of `put` and `get`."""


class Step(NamedTuple):
    source: str
    target: str
    is_directory: bool


def plan(
    origin: StrictFileSystem,
    sources: Paths,
    destination: StrictFileSystem,
    targets: Paths,
    recursive: bool,
    maxdepth: int | None,
    moving: bool = False,
) -> list[Step]:
    """Pair sources with targets by fsspec's rules for copying, and refuse to write one target twice."""
    names = [name[:-1] if name.endswith("/.") else name for name in as_list(sources)]
    is_single = isinstance(sources, str | os.PathLike)
    if isinstance(targets, str | os.PathLike):
        into = not is_single or os.fspath(targets).endswith("/") or destination.isdir(targets)
        roots = [destination._strip_protocol(targets)] * len(names)
    else:
        into = False
        names = origin._matches(sources) if is_single else names
        roots = [destination._strip_protocol(target) for target in targets]
        if len(names) != len(roots):
            raise ValueError(f"there are {len(names)} sources, but {len(roots)} targets")
    has_directories = moving or not is_single or (recursive and maxdepth is None)
    steps: dict[str, Step] = {}
    for name, root in zip(names, roots, strict=True):
        path = origin._strip_protocol(name)
        is_pattern = origin._is_pattern(path)
        found = origin._select(name, is_pattern, recursive, maxdepth)
        base, rest = origin._split_pattern(path) if is_pattern else ("", "")
        if moving and rest == "**":
            found.pop(base[:-1], None)  # The directory itself would replace the target.
        directories = {item for item, info in found.items() if info["type"] == "directory"}
        if not (paths := sorted(found if has_directories else found.keys() - directories)):
            continue
        if rest in ("*", "**", "**/*"):
            # fsspec would drop the name of a subdirectory that is the only entry.
            mapped = [root.rstrip("/") + item[len(base) - 1 :] for item in paths]
        elif is_pattern:
            mapped = other_paths(paths, root, exists=len(paths) == 1)
        else:
            # `directory/` stands for its contents, except in a move.
            is_contents = name.endswith("/") and path in directories and not moving
            base = posixpath.dirname(path) if into and not is_contents else path
            mapped = [root.rstrip("/") + item[len(base.rstrip("/")) :] for item in paths]
        for source, target in zip(paths, mapped, strict=True):
            step = Step(source, target or "/", source in directories)
            other = steps.setdefault(step.target, step)
            if other != step and (moving or not (other.is_directory and step.is_directory)):
                raise ValueError(f"both {other.source} and {source} would become {target}; name a target for each")
    return list(steps.values())
