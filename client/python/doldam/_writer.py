"""Files that are open for writing.

Wrappers such as `TextIOWrapper` and `fsspec.open` also call `close()` after an exception, and when they are garbage
collected. So `close()` checks why it was called before it completes a file.
"""

from __future__ import annotations

import atexit
import contextlib
import errno
import io
import logging
import os
import sys
import threading
import warnings
import weakref
from types import FrameType, TracebackType
from typing import TYPE_CHECKING, BinaryIO, NoReturn

from . import _native

if TYPE_CHECKING:
    from _typeshed import ReadableBuffer

    from ._filesystem import DoldamFileSystem

# Another thread can change any buffer but `bytes` once the GIL is released, so those are copied in such pieces.
_PIECE_BYTES = 2 << 20

_log = logging.getLogger("doldam")
_writers: weakref.WeakValueDictionary[int, DoldamWriter] = weakref.WeakValueDictionary()


def _is_in_finalizer() -> bool:
    """Return whether the caller was reached from `__del__`, or from the `close()` that finalizes an `io` object."""
    frame: FrameType | None = sys._getframe(2)
    while frame is not None:
        name = frame.f_code.co_name
        owner = frame.f_locals.get("self") if name == "close" else None
        if name == "__del__" or (isinstance(owner, io.IOBase) and getattr(owner, "_finalizing", False)):
            return True
        frame = frame.f_back
    return False


class DoldamWriter(io.RawIOBase):
    """A file that appears, and replaces the old one, when `close()` succeeds. Writes are never short.

    An exception, garbage collection and the end of the process all discard what was not published.
    """

    # None once the write has ended. It has succeeded unless `_failure` gives a reason.
    _writer: _native.Writer | None = None
    _failure: str | None = None
    _is_discarded = False
    _is_wrapper_finalizing = False

    def __init__(self, fs: DoldamFileSystem, path: str, mode: str, autocommit: bool, replication: int | None) -> None:
        self.fs = fs
        self.path = path
        self.mode = mode
        self.autocommit = autocommit
        self._pid = os.getpid()
        self._lock = threading.RLock()
        # An exception handler or a finalizer may save a file of its own.
        self._earlier_exception = sys.exception()
        self._is_from_finalizer = _is_in_finalizer()
        client = fs._client()
        self._writer = (
            client.append(path, replication) if mode == "ab" else client.create(path, mode == "wb", replication)
        )
        self._length = self._writer.initial_length
        self._is_writing = False
        _writers[id(self)] = self

    def __repr__(self) -> str:
        return f"<DoldamWriter {self.path!r}>"

    def __reduce__(self) -> NoReturn:
        raise TypeError(f"cannot pickle {self.path}, which is open for writing; pass its URL instead")

    def _check_intact(self) -> None:
        if self._failure is not None:
            raise OSError(errno.ECANCELED, f"the write has ended because {self._failure}; write it again", self.path)
        if self._writer is not None and self._pid != os.getpid():
            raise OSError(
                errno.EBADF, "opened for writing before the fork; only the parent process can use it", self.path
            )

    def _opened(self) -> _native.Writer:
        if not self.closed:
            self._check_intact()
            if self._writer is not None:
                return self._writer
        raise ValueError(f"{self.path}: I/O operation on closed file")

    def _check_idle(self) -> None:
        """Refuse a signal handler that has interrupted `write()`. The caller holds the lock."""
        if self._is_writing:
            raise RuntimeError(f"{self.path}: reentrant call during write()")

    def _abort(self, reason: str, wait: bool = True) -> None:
        """End the write. The file stays open, because wrappers would skip the `close()` that reports the failure."""
        if (writer := self._writer) is not None:
            self._failure = reason
            self._writer = self._earlier_exception = None
            if wait and self._pid == os.getpid():
                writer.abort()

    def _abandon(self, reason: str) -> None:
        """End a write that has no caller to raise an exception to."""
        is_lost = self._writer is not None and self._pid == os.getpid()
        self._abort(reason, wait=False)
        if is_lost:
            message = f"{self.path}: the write was discarded because {reason}; only close() saves a file"
            _log.warning("%s", message)  # Python hides a ResourceWarning by default.
            warnings.warn(message, ResourceWarning, stacklevel=3)

    def _interrupt(self, error: BaseException) -> None:
        reason = f"{type(error).__name__} was raised while the file was open"
        is_silent = isinstance(error, SystemExit | GeneratorExit | StopIteration)
        if is_silent and self._writer is not None and self._pid == os.getpid():
            _log.warning("%s: the write was discarded because %s", self.path, reason)
        self._abort(reason)

    def writable(self) -> bool:
        return True

    def readinto(self, buffer: object, /) -> int:
        raise io.UnsupportedOperation(f"{self.path} is not open for reading")

    def tell(self) -> int:
        return self._length

    def write(self, data: ReadableBuffer, /) -> int:
        with memoryview(data) as view:
            if self._is_wrapper_finalizing or (self._failure is not None and self._is_collected()):
                return view.nbytes
            writer = self._opened()
            with self._lock:
                self._check_idle()
                try:
                    self._is_writing = True
                    if isinstance(data, bytes):
                        writer.write(data)
                    elif view.nbytes <= _PIECE_BYTES or not view.c_contiguous:
                        writer.write(view.tobytes())
                    else:
                        for start in range(0, view.nbytes, _PIECE_BYTES):
                            writer.write(view.cast("B")[start : start + _PIECE_BYTES].tobytes())
                    self._length += view.nbytes
                except BaseException as error:
                    self._abort(f"write() failed with {error!r}")
                    raise
                finally:
                    self._is_writing = False
            return view.nbytes

    def flush(self) -> None:
        """Do nothing. Libraries flush unfinished files, which must not replace the old ones. See `publish()`."""

    def publish(self) -> None:
        """Make the bytes so far visible, like `hflush` in HDFS. This replaces the old file, and cannot be undone."""
        self._publish(sync=False)

    def sync(self) -> None:
        """Like `publish()`, but the bytes also survive a power failure."""
        self._publish(sync=True)

    def _publish(self, sync: bool) -> None:
        writer = self._opened()
        with self._lock:
            self._check_idle()
            writer.publish(sync)

    def close(self) -> None:
        """Complete the file, or leave that to its transaction.

        While an exception that was raised since `open` is being handled, this discards the write and raises that
        exception again. Use `commit()` to keep such a file.
        """
        if self._is_discarded or (self.closed and self._failure is None):
            return
        error = sys.exception()
        try:
            if self._is_wrapper_finalizing or self._is_collected():
                self._is_wrapper_finalizing = False
                self._abandon("its wrapper was garbage collected")
            elif error is not None and error is not self._earlier_exception:
                if self._writer is not None:
                    error.add_note(f"{self.path} was not saved, because it was closed during this exception")
                self._interrupt(error)
                # Returning would report success, and another exception would hide this one from its handlers.
                raise error
            else:
                self._finish(self.autocommit)
        finally:
            del error
            super().close()

    def commit(self) -> None:
        """Close and complete the file, even during an exception or a transaction."""
        self._finish(complete=True)

    def discard(self) -> None:
        """Close the file without saving it. This has no effect on what was completed or published."""
        self._is_discarded = True
        try:
            self._abort("it was discarded")
        finally:
            super().close()

    def _finish(self, complete: bool) -> None:
        try:
            self._check_intact()
            if self._pid == os.getpid():
                with self._lock:
                    self._check_intact()
                    self._check_idle()
                    if self._writer is not None and complete:
                        self._writer.complete()
                        self._writer = self._earlier_exception = None
                    elif self._writer is not None:
                        self._writer.release_memory()
        except BaseException as error:
            self._abort(f"close() failed with {error!r}")
            raise
        finally:
            super().close()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        if error is not None:
            self._interrupt(error)
            self.discard()
        elif not self._is_discarded:
            self._finish(self.autocommit)

    def _is_collected(self) -> bool:
        return not self._is_from_finalizer and _is_in_finalizer()

    def _dealloc_warn(self, wrapper: object) -> None:
        """CPython's text and buffered wrappers call this when they are finalized, before they flush and close."""
        self._is_wrapper_finalizing = True

    def __del__(self) -> None:
        if self._writer is not None:
            self._abandon("the file was garbage collected")


class CompressedWriter(io.BufferedIOBase):
    """Closes the file after its compressor. Most compressors leave it open, which would discard it."""

    def __init__(self, compressor: BinaryIO, file: DoldamWriter) -> None:
        self._compressor = compressor
        self._file = file

    def writable(self) -> bool:
        return True

    def tell(self) -> int:
        return self._compressor.tell()

    def write(self, data: ReadableBuffer, /) -> int:
        count = memoryview(data).nbytes
        if self.closed:
            raise ValueError(f"{self._file.path}: I/O operation on closed file")
        try:
            self._compressor.write(data)
        except BaseException as error:
            self._file._interrupt(error)
            raise
        return count

    def _close_compressor(self) -> None:
        try:
            if not self.closed:
                self._compressor.close()
        except BaseException as error:
            # Otherwise the file reports its first failure.
            if self._file._failure is None:
                self._file._interrupt(error)
                raise
        finally:
            super().close()

    def close(self) -> None:
        self._close_compressor()
        self._file.close()

    def commit(self) -> None:
        self._close_compressor()
        self._file.commit()

    def discard(self) -> None:
        self._file.discard()
        self._close_compressor()

    def _dealloc_warn(self, wrapper: object) -> None:
        self._finalizing = True
        self._file._dealloc_warn(wrapper)


# Registered after the handler of `_connection`, so it runs first, and that one waits for these aborts.
@atexit.register
def _abandon_all() -> None:
    for reference in _writers.valuerefs():
        if (writer := reference()) is not None:
            with contextlib.suppress(ResourceWarning):  # A filter may turn it into an exception.
                writer._abandon("the program exited")
