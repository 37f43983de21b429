"""Files that are open for reading."""

# Without this, `inspect.signature` fails on the name that is imported only for type checking.
from __future__ import annotations

import errno
import io
import operator
import os
import threading
from collections.abc import Buffer
from typing import TYPE_CHECKING, Any

from . import _native
from ._memory import prefer_huge_pages

if TYPE_CHECKING:
    from ._filesystem import DoldamFileSystem

# The extension clears a new `bytes` object while it holds the GIL, which takes too long above this size.
_DIRECT_BYTES_MAX = 16 << 20


class _Positions:
    """Guards the positions of all readers. No I/O happens under its lock, so threads still read in parallel."""

    lock = threading.RLock()


os.register_at_fork(after_in_child=lambda: setattr(_Positions, "lock", threading.RLock()))


class DoldamReader(io.RawIOBase):
    """A file as it was when it was opened. Reads are verified, and are short only at its end.

    After `fork` or pickling, it continues at its own position, or fails with `ESTALE` if the file was replaced.
    """

    mode = "rb"
    _reader: _native.Reader | None = None

    def __init__(self, fs: DoldamFileSystem, path: str) -> None:
        self.fs = fs
        self.path = path
        try:
            self._reader = fs._client().open(path, None)
        except NotADirectoryError as error:
            raise fs._explain(error) from None
        self.details = self._reader.info
        self.size: int = self.details["size"]
        self._truncations = self._reader.truncations
        self._position = 0

    def __repr__(self) -> str:
        return f"<DoldamReader {self.path!r}>"

    def __getstate__(self) -> dict[str, Any]:
        self._check_open()
        return {**self.__dict__, "_reader": None}

    def _check_open(self) -> None:
        if self.closed:
            raise ValueError(f"{self.path}: I/O operation on closed file")

    def _opened(self) -> _native.Reader:
        if self._reader is None or self._reader.is_inherited():
            reader = self.fs._client().open(self.path, self.details["ino"])
            info = reader.info
            is_same = all(info[key] == self.details[key] for key in ("ino", "created"))
            if not is_same or reader.truncations != self._truncations or info["size"] < self.size:
                raise OSError(errno.ESTALE, "changed since it was opened; open it again", self.path)
            self._reader = reader
        return self._reader

    def _span(self, size: int | None) -> tuple[int, int]:
        """Return the position, and how many of the next `size` bytes exist."""
        start = self.tell()
        left = max(self.size - start, 0)
        return start, left if size is None or size < 0 else min(operator.index(size), left)

    def _take(self, size: int | None) -> tuple[int, int]:
        """Like `_span`, but moves the position past those bytes, so that no other thread reads them."""
        with _Positions.lock:
            start, count = self._span(size)
            self._position = start + count
        return start, count

    def _move(self, expected: int, position: int) -> bool:
        """Set the position, unless another thread has changed it."""
        with _Positions.lock:
            if is_unchanged := self._position == expected:
                self._position = position
        return is_unchanged

    def _fill(self, start: int, buffer: memoryview) -> None:
        # A traceback must not keep the view, which prevents resizing or closing its buffer.
        with buffer:
            prefer_huge_pages(buffer)
            self._opened().read_into(start, buffer)

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def tell(self) -> int:
        self._check_open()
        return self._position

    def seek(self, offset: int, whence: int = io.SEEK_SET, /) -> int:
        if whence not in (io.SEEK_SET, io.SEEK_CUR, io.SEEK_END):
            raise ValueError(f"invalid whence {whence!r}: expected 0, 1 or 2")
        with _Positions.lock:
            position = (0, self.tell(), self.size)[whence] + operator.index(offset)
            if position < 0:
                raise OSError(errno.EINVAL, "cannot seek before the start of the file", self.path)
            self._position = position
        return position

    def read(self, size: int | None = -1, /) -> bytes:
        start, count = self._take(size)
        try:
            if count <= _DIRECT_BYTES_MAX:
                return self._opened().read(start, count) if count else b""
            # As the only owner of these untouched pages, BytesIO lends and returns them without a copy.
            result = io.BytesIO(bytes(count))
            self._fill(start, result.getbuffer())
            return result.getvalue()
        except BaseException:
            self._move(start + count, start)
            raise

    def read1(self, size: int = -1, /) -> bytes:
        return self.read(io.DEFAULT_BUFFER_SIZE if size < 0 else size)

    def readall(self) -> bytes:
        return self.read()

    def readinto(self, buffer: Buffer, /) -> int:
        with memoryview(buffer) as view:
            if view.readonly:
                raise TypeError("readinto() needs a writable buffer")
            start, count = self._take(view.nbytes)
            try:
                if count:
                    self._fill(start, view.cast("B")[:count])
            except BaseException:
                self._move(start + count, start)
                raise
        return count

    def readline(self, size: int | None = -1, /) -> bytes:
        while True:
            start, count = self._span(size)
            position, end = start, start + count
            parts = []
            while position < end:
                part = self._opened().read_line(position, end - position)
                parts.append(part)
                position += len(part)
                if part.endswith(b"\n"):
                    break
            if self._move(start, position):
                return b"".join(parts)

    def write(self, data: object, /) -> int:
        raise io.UnsupportedOperation(f"{self.path} is not open for writing")

    def close(self) -> None:
        self._reader = None
        super().close()
