"""Finds the wrappers of a file, which may have buffered bytes when it is closed or the program exits."""

import contextlib
import gc
import io
import weakref
import zipfile
from collections import defaultdict
from collections.abc import Iterator
from typing import Any

_Buffering = io.TextIOWrapper | io.BufferedWriter | io.BufferedRandom
# A constructor allocates few objects after its own.
_RECENT_OBJECTS = 16
# The youngest generation is larger only if the collector is disabled.
_YOUNG_OBJECTS_MAX = 100_000


class Buffers:
    """The text and buffered wrappers of one file. They drop their bytes without an error if it is closed first."""

    def __init__(self) -> None:
        self._wrappers: weakref.WeakSet[_Buffering] = weakref.WeakSet()

    def add_newest(self) -> None:
        """Remember the wrapper whose constructor is calling the file, if any. Searching the whole heap is too slow."""
        if gc.get_count()[0] < _YOUNG_OBJECTS_MAX:
            young = gc.get_objects(0)
            if len(young) < _RECENT_OBJECTS:
                young = gc.get_objects(1) + young
            self._wrappers.update(item for item in young[-_RECENT_OBJECTS:] if issubclass(type(item), _Buffering))

    def flush_into(self, file: object) -> None:
        for wrapper in list(self._wrappers):
            if _innermost(wrapper) is file:
                with contextlib.suppress(RuntimeError):  # A `BufferedWriter` that is closing the file refuses.
                    wrapper.flush()


def _innermost(file: object) -> object:
    with contextlib.suppress(ValueError):  # The wrapper is detached, or not initialized.
        while isinstance(file, _Buffering):
            file = file.buffer if isinstance(file, io.TextIOWrapper) else file.raw
    return file


class Wrappers:
    """Which file objects of this process refer to which. Python cannot list the users of one object any faster."""

    def __init__(self) -> None:
        import tarfile  # Few programs get here.

        gc.unfreeze()
        objects = gc.get_objects()
        bases = (io.IOBase, zipfile.ZipFile, tarfile.TarFile, getattr(tarfile, "_Stream", tarfile.TarFile))
        kinds = {kind for kind in set(map(type, objects)) if issubclass(kind, bases)}
        self._users: defaultdict[int, list[Any]] = defaultdict(list)
        for file in (item for item in objects if type(item) in kinds):
            for used in _attributes(file):
                if type(used) in kinds:
                    self._users[id(used)].append(file)

    def around(self, file: object) -> list[Any]:
        """Return the direct and indirect wrappers of `file`, each before those that it writes to."""
        found: dict[int, Any] = {}

        def visit(inner: object) -> None:
            for outer in self._users[id(inner)]:
                # An object that both uses and is used by `inner` is its private part, like the buffer of a GzipFile.
                if id(outer) not in found and not self._is_used_by(outer, inner):
                    visit(outer)
                    found[id(outer)] = outer

        visit(file)
        return list(found.values())

    def _is_used_by(self, file: object, user: object) -> bool:
        seen: set[int] = set()
        waiting = [id(file)]
        while waiting:
            users = set(map(id, self._users[waiting.pop()])) - seen
            seen |= users
            waiting += users
        return id(user) in seen


def _attributes(owner: object) -> Iterator[object]:
    for value in gc.get_referents(owner):
        yield from value.values() if type(value) is dict else [value]


def drain(wrapper: Any) -> None:
    """Pass on the remaining bytes. Only a compressor or an archive is closed, because a finalizer may write more."""
    if not isinstance(wrapper, _Buffering):
        wrapper.close()
    elif not wrapper.closed:
        wrapper.flush()
        if isinstance(wrapper, io.TextIOWrapper):
            wrapper.reconfigure(write_through=True)
