"""Finds the files of an operation on many paths.

fsspec's own methods treat an error as a missing file, and skip missing files. A partial result would look complete.
"""

import errno
import glob
import os
import posixpath
import re
import stat
import sys
from collections.abc import Callable, Iterator, Sequence
from types import FrameType
from typing import Any, NamedTuple

from fsspec import AbstractFileSystem  # type: ignore[import-untyped]
from fsspec.core import expand_paths_if_needed, get_fs_token_paths  # type: ignore[import-untyped]
from fsspec.implementations.dirfs import DirFileSystem  # type: ignore[import-untyped]
from fsspec.implementations.local import LocalFileSystem  # type: ignore[import-untyped]
from fsspec.utils import glob_translate, other_paths  # type: ignore[import-untyped]

from ._connection import Path
from ._finalizers import callers

Info = dict[str, Any]
Paths = Path | Sequence[Path]

_ABSENT = (FileNotFoundError, NotADirectoryError)


def as_list(paths: Paths) -> list[str]:
    return [os.fspath(paths)] if isinstance(paths, str | os.PathLike) else [os.fspath(path) for path in paths]


def is_link(info: Info) -> bool:
    return stat.S_ISLNK(info.get("mode", 0))


def link_error(link: str, target: str) -> OSError:
    return OSError(errno.ELOOP, f"is a symbolic link to {target}, which is not followed; use the target's path", link)


def explain_brackets(error: OSError) -> None:
    names = str(error.filename).split("/")
    if error.errno == errno.ENOENT and any(re.fullmatch(r"[^*?]*\[[^*?]+][^*?]*", name) for name in names):
        error.strerror = f"{error.strerror} (brackets alone do not make a pattern; for one, pass the result of glob)"


def _has_wildcard(text: str) -> bool:
    return "*" in text or "?" in text


def _is_open_files(caller: FrameType | None) -> bool:
    """Return whether `fsspec.open_files` is calling `glob`. It takes every bracket for a part of a pattern."""
    codes = (frame.f_code for frame in callers(caller) if frame.f_code is not DirFileSystem.glob.__code__)
    return next(codes, None) in (expand_paths_if_needed.__code__, get_fs_token_paths.__code__)


def _raise_unless_absent(error: OSError) -> None:
    if not isinstance(error, _ABSENT):
        raise error


class StrictFileSystem(AbstractFileSystem):  # type: ignore[misc]
    """A file system whose searches raise every error except that a path does not exist."""

    def _read_link(self, path: str) -> str:
        raise NotImplementedError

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

    def find(
        self, path: Path, maxdepth: int | None = None, withdirs: bool = False, detail: bool = False, **kwargs: Any
    ) -> Any:
        links = kwargs.pop("_links", None)
        found = super().find(path, maxdepth, withdirs, detail, **kwargs)
        if links is not None:
            is_link_mode = stat.S_ISLNK  # Calling `is_link` would slow down `glob`.
            links += [name for name, info in found.items() if info and is_link_mode(info["mode"])]
        return found

    def glob(self, path: Path, maxdepth: int | None = None, **kwargs: Any) -> Any:
        """Find the matches of a pattern. A symbolic link that could hide further matches raises an error."""
        path = os.fspath(path)
        if _is_open_files(sys._getframe().f_back):
            return list(self._expand(path)) if self._is_pattern(path) else [self._strip_protocol(path)]
        links: list[str] = []
        found = super().glob(path, maxdepth, _links=links, **kwargs)
        if links and (unmatched := set(links).difference(found)):
            self._check_links(sorted(unmatched), self._strip_protocol(path) + ("/" if path.endswith("/") else ""))
        return found

    def _check_links(self, links: list[str], pattern: str) -> None:
        """Accept a link where the pattern has a directory only if it leads to a file, or to a searched directory."""
        slashes = [index for index, character in enumerate(pattern) if character == "/" and index]
        directories = [re.compile(glob_translate(pattern[:index])) for index in slashes]
        for link in links:
            if not (matching := [directory for directory in directories if directory.match(link)]):
                continue
            text = self._read_link(link)
            target = posixpath.normpath(posixpath.join(posixpath.dirname(link), text))
            kind = self._kind(target)
            is_file = kind == "file" and not is_link(self.info(target))
            is_searched = kind is not None and all(directory.match(target) for directory in matching)
            if not (is_file or is_searched):
                raise link_error(link, text)

    def _is_pattern(self, path: str) -> bool:
        """Brackets alone make no pattern, and neither does an existing name. Deleting `a[1]` must not delete `a1`."""
        return _has_wildcard(path) and not self.exists(path)

    def _split_pattern(self, pattern: str) -> tuple[str, str]:
        """Return the leading directories that are not a pattern, with a final slash, and the rest."""
        base = posixpath.dirname(pattern)
        while self._is_pattern(base):
            base = posixpath.dirname(base)
        base = base.rstrip("/") + "/"
        return base, pattern.removeprefix(base)

    def _expand(self, url: str, maxdepth: int | None = None) -> dict[str, Info]:
        """Like `glob`, but `run[1]/*` means the entries of `run[1]`."""
        base, rest = self._split_pattern(self._strip_protocol(url))
        names = [name if _has_wildcard(name) else glob.escape(name) for name in rest.split("/")]
        pattern = glob.escape(base) + "/".join(names) + ("/" if url.endswith("/") else "")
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
                missing = FileNotFoundError(errno.ENOENT, "no file or directory matches", path)
                explain_brackets(missing)
                raise missing
            maxdepth = None if maxdepth is None else maxdepth - 1
        else:
            try:
                found = {self._strip_protocol(path): self.info(path)}
            except FileNotFoundError as error:
                explain_brackets(error)
                raise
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

    def _read_link(self, path: str) -> str:
        return os.readlink(path)


class Step(NamedTuple):
    source: str
    target: str
    is_directory: bool
    # The length of a regular file.
    size: int | None = None


def _add_parents(steps: dict[str, Step], step: Step, limit: str) -> None:
    """Add the directories below `limit` that a pattern or `maxdepth` left out, so that they get their modes."""
    target = posixpath.dirname(step.target)
    if len(target) > len(limit) and target not in steps:
        parent = Step(posixpath.dirname(step.source), target, True)
        _add_parents(steps, parent, limit)
        steps[target] = parent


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
        limit = root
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
            limit = posixpath.dirname(root.rstrip("/") + path[len(base.rstrip("/")) :])
        for source, target in zip(paths, mapped, strict=True):
            info = found[source]
            size = info["size"] if info["type"] == "file" and not is_link(info) else None
            step = Step(source, target or "/", source in directories, size)
            if not moving:
                _add_parents(steps, step, limit)
            other = steps.setdefault(step.target, step)
            if other.source != source and (moving or not (other.is_directory and step.is_directory)):
                raise ValueError(f"both {other.source} and {source} would become {target}; name a target for each")
    return list(steps.values())
