"""Files that are open for reading and writing at any position."""

import errno
import io
import operator
from collections.abc import Buffer

from . import _native
from ._writer import DoldamWriter

# A small read fetches this much, which is what a checksum covers.
_WINDOW_BYTES = 64 << 10


class DoldamEditor(DoldamWriter):
    """An existing file whose changes take effect together, when `close()`, `publish()` or `sync()` succeeds.

    An exception discards the changes since then. So does a missing `close()`, and the process then exits with status 1.
    """

    _position = 0
    _published_progress = 0
    _window = (0, b"")

    def _start(self, client: _native.Client, replication: int | None, source_mode: int | None) -> _native.Writer:
        writer = client.edit(self.path)
        self.size = writer.initial_length
        return writer

    def _put(self, writer: _native.Writer, data: bytes) -> None:
        if data:
            self._note_change()
            writer.write_at(self._position, data)
            self._position += len(data)
            self.size = max(self.size, self._position)

    def _note_change(self) -> None:
        self._window = (0, b"")
        self._progress += 1

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def tell(self) -> int:
        self._opened()
        return self._position

    def seek(self, offset: int, whence: int = io.SEEK_SET, /) -> int:
        if whence not in (io.SEEK_SET, io.SEEK_CUR, io.SEEK_END):
            raise ValueError(f"invalid whence {whence!r}: expected 0, 1 or 2")
        with self._exclusive():
            self._position = self._checked((0, self._position, self.size)[whence] + operator.index(offset))
            return self._position

    def truncate(self, size: int | None = None, /) -> int:
        with self._exclusive() as writer:
            size = self._position if size is None else self._checked(operator.index(size))
            self._note_change()
            writer.set_length(size)
            self.size = size
            return size

    def _checked(self, position: int) -> int:
        if not 0 <= position < 1 << 63:
            raise OSError(errno.EINVAL, f"{position} is not a position in a file", self.path)
        return position

    def _buffered(self, writer: _native.Writer) -> memoryview:
        """Return some bytes from the position on, or none at the end."""
        start, data = self._window
        if not start <= self._position < start + len(data):
            start = self._position - self._position % _WINDOW_BYTES
            start, data = self._window = start, writer.read_at(start, _WINDOW_BYTES)
        return memoryview(data)[self._position - start :]

    def peek(self, size: int = 0, /) -> bytes:
        with self._exclusive() as writer:
            return bytes(self._buffered(writer)[:4096])

    def read(self, size: int | None = -1, /) -> bytes:
        with self._exclusive() as writer:
            left = max(self.size - self._position, 0)
            count = left if size is None or size < 0 else min(operator.index(size), left)
            if self._position % _WINDOW_BYTES + count <= _WINDOW_BYTES:
                data = bytes(self._buffered(writer)[:count])
            else:
                data = writer.read_at(self._position, count)
            self._position += count
            return data

    def readall(self) -> bytes:
        return self.read()

    def readinto(self, buffer: Buffer, /) -> int:  # type: ignore[override]
        with memoryview(buffer) as view, view.cast("B") as target:
            if view.readonly:
                raise TypeError("readinto() needs a writable buffer")
            data = self.read(view.nbytes)
            target[: len(data)] = data
            return len(data)

    def readline(self, size: int | None = -1, /) -> bytes:
        with self._exclusive():
            return super().readline(size)
