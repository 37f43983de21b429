"""Files that are open for writing.

Wrappers such as `TextIOWrapper` and `fsspec.open` also call `close()` after an exception, and when they are garbage
collected. So `close()` checks why it was called before it completes a file. `_ending` handles files that stay open.
"""

# Without this, `inspect.signature` fails on the name that is imported only for type checking.
from __future__ import annotations

import contextlib
import errno
import io
import os
import sys
import threading
from collections.abc import Buffer, Iterator
from types import TracebackType
from typing import TYPE_CHECKING, BinaryIO, NoReturn

from . import _native
from ._ending import Origin, Outcome, report_loss
from ._finalizers import callers, is_collected_early, is_exiting, is_in_finalizer
from ._wrappers import Buffers

if TYPE_CHECKING:
    from ._filesystem import DoldamFileSystem

# Another thread can change any buffer but `bytes` once the GIL is released, so those are copied in such pieces.
_PIECE_BYTES = 2 << 20


class DoldamWriter(io.RawIOBase):
    """A file that appears, and replaces the old one, when `close()` succeeds. Writes are never short.

    An exception discards what was not published. A file that is never closed is saved only if it replaces nothing.
    Otherwise the process exits with status 1.
    """

    # None once the write has ended. It has succeeded unless `_failure` gives a reason.
    _writer: _native.Writer | None = None
    _failure: str | None = None
    _buffers: Buffers | None = None
    # It grows with each change. A new file is a change even if it is empty.
    _progress = 0
    _published_progress: int | None = None
    _is_complete = False
    _is_discarded = False
    _is_finalized = False
    _is_wrapper_finalizing = False

    def __init__(
        self,
        fs: DoldamFileSystem,
        path: str,
        mode: str,
        autocommit: bool,
        replication: int | None,
        origin: Origin | None = None,
        source_mode: int | None = None,
    ) -> None:
        self.fs = fs
        self.path = path
        self.mode = mode
        self.autocommit = autocommit
        self._origin = origin or Origin()
        self._lock = threading.RLock()
        self._earlier_exception = sys.exception() if id(sys.exception()) == self._origin.exception_id else None
        self._writer = self._start(fs._client(), replication, source_mode)
        self._outcome = Outcome(self, path, self._writer, self._origin)
        self._on_drop = _native.OnDrop(self._outcome.file_dropped)
        self._initial_length = self._writer.initial_length
        self._is_writing = False
        if not autocommit:
            self._outcome.doubt = "it was never committed"

    def _start(self, client: _native.Client, replication: int | None, source_mode: int | None) -> _native.Writer:
        if self.mode == "ab":
            return client.append(self.path, replication)
        return client.create(self.path, self.mode == "wb", replication, source_mode)

    def _put(self, writer: _native.Writer, data: bytes) -> None:
        writer.write(data)
        self._progress += len(data)

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.path!r}>"

    def __reduce__(self) -> NoReturn:
        raise TypeError(f"cannot pickle {self.path}, which is open for writing; pass its URL instead")

    def _is_own(self) -> bool:
        return self._origin.pid == os.getpid()

    def _check_intact(self) -> None:
        if self._failure is not None:
            raise OSError(errno.ECANCELED, f"the write has ended because {self._failure}; write it again", self.path)
        if self._writer is not None and self._origin.pid != os.getpid():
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

    @contextlib.contextmanager
    def _exclusive(self) -> Iterator[_native.Writer]:
        """Keep other threads out. One of them may close the file first, and a forked child must not wait for them."""
        self._opened()
        with self._lock:
            self._check_idle()
            yield self._opened()

    def _new_exception(self) -> BaseException | None:
        """Return the exception that is being handled, if it was raised after `open`."""
        error = sys.exception()
        return None if error is self._earlier_exception else error

    def _abort(self, reason: str) -> None:
        """End the write. The file stays open, because wrappers would skip the `close()` that reports the failure."""
        if (writer := self._writer) is not None:
            self._failure = self._outcome.doubt = reason
            self._writer = self._earlier_exception = None
            if self._is_own():
                writer.abort()

    def _fail(self, error: BaseException) -> None:
        """End the write because of an exception that the caller passes on."""
        try:
            if self._is_all_published():
                self._outcome.settle()
            self._abort(f"{error!r} was raised while the file was open")
        finally:
            self._outcome.interrupted(error)

    def _is_all_published(self) -> bool:
        if self._writer is None or self._published_progress != self._progress or not self._is_own():
            return False
        try:
            if self._buffers is not None:
                self._buffers.flush_into(self)
        except OSError, ValueError:
            return False
        return self._published_progress == self._progress

    def _check_wrapper(self, wrapper: object) -> None:
        if is_collected_early(wrapper):
            self._outcome.doubt = "it was never closed, and its wrapper was collected in a reference cycle; use `with`"

    def writable(self) -> bool:
        self._buffers = self._buffers or Buffers()
        self._buffers.add_newest()
        return True

    def readinto(self, buffer: object, /) -> int:
        raise io.UnsupportedOperation(f"{self.path} is not open for reading")

    def tell(self) -> int:
        return self._initial_length + self._progress

    def write(self, data: Buffer, /) -> int:
        with memoryview(data) as view:
            if self._is_finalized:
                for frame in callers(sys._getframe(1)):
                    if frame.f_code.co_name == "close":
                        self._check_wrapper(frame.f_locals.get("self"))
            if (self._failure is not None or self._is_wrapper_finalizing) and self._ignores_writes():
                return view.nbytes
            try:
                self._opened()
            except ValueError:
                if self._is_complete and view.nbytes:
                    self._report_late_write()
                raise
            with self._lock:
                self._check_idle()
                writer = self._opened()  # Another thread may have closed the file meanwhile.
                try:
                    self._is_writing = True
                    if isinstance(data, bytes):
                        self._put(writer, data)
                    elif view.nbytes <= _PIECE_BYTES or not view.c_contiguous:
                        self._put(writer, view.tobytes())
                    else:
                        for start in range(0, view.nbytes, _PIECE_BYTES):
                            self._put(writer, view.cast("B")[start : start + _PIECE_BYTES].tobytes())
                except BaseException as error:
                    self._abort(f"write() failed with {error!r}")
                    raise
                finally:
                    self._is_writing = False
            return view.nbytes

    def _report_late_write(self) -> None:
        if self._is_own() and (is_in_finalizer() or is_exiting()):
            self._is_complete = False
            report_loss(f"the end of {self.path}", "the file was closed before its wrapper; close the wrapper first")

    def _ignores_writes(self) -> bool:
        """A finalizer need not report a failure again, or write the bytes that belong to the parent process."""
        is_over = self._failure is not None or not self._is_own()
        return is_over and (self._is_wrapper_finalizing or self._is_collected())

    def flush(self) -> None:
        """Do nothing. Libraries flush unfinished files, which must not replace the old ones. See `publish()`."""

    def publish(self) -> None:
        """Make the bytes so far visible, like `hflush` in HDFS. This replaces the old file at once."""
        self._publish(sync=False)

    def sync(self) -> None:
        """Like `publish()`, but the bytes also survive a power failure."""
        self._publish(sync=True)

    def _publish(self, sync: bool) -> None:
        with self._exclusive() as writer:
            writer.publish(sync)
            self._published_progress = self._progress

    def close(self) -> None:
        """Complete the file, or leave that to its transaction.

        While an exception that was raised since `open` is being handled, this discards the write and raises that
        exception again. Use `commit()` to keep such a file.
        """
        if self._is_discarded or (self.closed and self._failure is None):
            return
        if self._is_wrapper_finalizing or self._is_collected():
            # Other wrappers may still write. The outcome is decided when this object is deallocated.
            self._is_wrapper_finalizing = False
            return
        error = self._new_exception()
        try:
            if error is not None:
                if self._writer is not None:
                    error.add_note(f"{self.path} was not saved, because it was closed during this exception")
                self._fail(error)
                # Returning would report success, and another exception would hide this one from its handlers.
                raise error
            if self._outcome.has_crashed():
                self._abort("the program failed before it closed the file")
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
            self._outcome.settle()
            super().close()

    def _finish(self, complete: bool) -> None:
        try:
            self._check_intact()
            if self._is_own():
                if self._buffers is not None and not self.closed:
                    self._buffers.flush_into(self)
                with self._lock:
                    self._check_intact()
                    self._check_idle()
                    if self._writer is not None and complete:
                        self._writer.complete()
                        self._writer = self._earlier_exception = None
                        self._is_complete = True
                        self._outcome.settle()
                    elif self._writer is not None:
                        self._writer.release_memory()
        except BaseException as error:
            self._abort(f"close() failed with {error!r}")
            self._fail(error)
            raise
        finally:
            super().close()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        if error is not None:
            self._fail(error)
            self.discard()
        elif not self._is_discarded:
            self._finish(self.autocommit)

    def _is_collected(self) -> bool:
        return self._outcome.is_left_to_exit or (not self._origin.is_finalizer and is_in_finalizer())

    def _dealloc_warn(self, wrapper: object) -> None:
        """CPython's text and buffered wrappers call this when they are finalized, before they flush and close."""
        self._is_wrapper_finalizing = True
        self._check_wrapper(wrapper)

    def __del__(self) -> None:
        self._is_finalized = True


class CompressedWriter(io.BufferedIOBase):
    """Closes the file after its compressor. Most compressors leave it open."""

    def __init__(self, compressor: BinaryIO, file: DoldamWriter) -> None:
        self._compressor = compressor
        self._file = file

    def writable(self) -> bool:
        return True

    def tell(self) -> int:
        return self._compressor.tell()

    def write(self, data: Buffer, /) -> int:
        count = memoryview(data).nbytes
        if self.closed:
            raise ValueError(f"{self._file.path}: I/O operation on closed file")
        try:
            self._compressor.write(data)
        except BaseException as error:
            self._file._abort(f"write() failed with {error!r}")
            raise
        return count

    def _close_compressor(self) -> None:
        try:
            if not self.closed:
                self._compressor.close()
        except BaseException as error:
            # Otherwise the file reports its first failure.
            if self._file._failure is None:
                self._file._fail(error)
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
