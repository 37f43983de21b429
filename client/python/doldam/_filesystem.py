"""The fsspec file system."""

import contextlib
import errno
import functools
import io
import os
import posixpath
import stat
import time
from collections.abc import Buffer, Iterable, Sequence
from datetime import UTC, datetime
from pathlib import PurePosixPath
from typing import Any, BinaryIO, Literal, cast, overload

from fsspec.callbacks import DEFAULT_CALLBACK, Callback  # type: ignore[import-untyped]
from fsspec.core import compr, get_compression  # type: ignore[import-untyped]
from fsspec.registry import get_filesystem_class  # type: ignore[import-untyped]
from fsspec.transaction import Transaction  # type: ignore[import-untyped]

from . import _native, _transfers
from ._connection import VARIABLES, Connection, Path, connections, number_variable, resolve, split_url
from ._editor import DoldamEditor
from ._ending import transfer
from ._history import DoldamHistory
from ._reader import DoldamReader
from ._transaction import DoldamTransaction
from ._tree import Info, LocalFiles, Paths, Step, StrictFileSystem, as_list, explain_brackets, is_link, link_error, plan
from ._writer import CompressedWriter, DoldamWriter

Bounds = int | None | Iterable[int | None]

# The options that fsspec defines for every file system. None has an effect here.
_GENERIC_OPTIONS = {"use_listings_cache", "listings_expiry_time", "max_paths", "asynchronous", "loop", "auto_mkdir"}
# Larger values go through a writer, which counts towards the memory limit.
_ONE_CALL_BYTES_MAX = 1 << 20


def _choice(option: str, value: str, *allowed: str) -> str:
    if value not in allowed:
        raise ValueError(f"invalid {option} {value!r}: expected one of {', '.join(allowed)}")
    return value


class _Environment:
    """A class attribute with the current variables, so that fsspec reuses no file system after they change."""

    def __get__(self, instance: object, owner: type) -> list[str | None]:
        return [os.environ.get(name) for name in VARIABLES]


class DoldamFileSystem(StrictFileSystem):
    """The files of a Doldam cluster. Every method accepts paths and `doldam://HOST[:PORT]/path` URLs.

    It connects at its first use in each process, caches no listings, and can be shared by threads.

    Args:
        namenodes: `HOST[:PORT]`, or several. Defaults to `DOLDAM_NAMENODE`, the credentials, or 127.0.0.1:8020.
        host: The namenode in a URL, which fsspec passes.
        credentials: The path of a credentials file, or "" for none. Defaults to `DOLDAM_CREDENTIALS`.
        credentials_text: The content of such a file. It is included when the file system is pickled.
        user: The user on an unsecured cluster. Defaults to `DOLDAM_USER`, or the user of this process.
        timeout: The seconds for connecting and for each namenode call. Defaults to 5 and 30.
        replication: The replication factor of new files. Defaults to `DOLDAM_REPLICATION`, or the cluster's setting.
    """

    protocol = "doldam"
    root_marker = "/"
    transaction_type = DoldamTransaction
    _environment = _Environment()
    _extra_tokenize_attributes = ("_environment",)

    def __init__(
        self,
        namenodes: str | Sequence[str] | None = None,
        *,
        host: str | None = None,
        credentials: Path | None = None,
        credentials_text: str | None = None,
        user: str | None = None,
        timeout: float | None = None,
        replication: int | None = None,
        **options: Any,
    ) -> None:
        if unknown := options.keys() - _GENERIC_OPTIONS:
            raise TypeError(
                f"unknown option {min(unknown)!r}: "
                "expected namenodes, credentials, credentials_text, user, timeout or replication"
            )
        super().__init__()
        settings = resolve(host, namenodes, credentials, credentials_text, user, timeout)
        connection = connections.setdefault(settings, Connection(settings))
        self._client = connection.client
        self._path = connection.path
        self._namenodes = settings.namenodes
        self._host = host or (settings.namenodes[0] if namenodes else "")
        self._replication = number_variable("DOLDAM_REPLICATION") if replication is None else replication
        self._replicas({})
        # Inherited methods must also refuse the URL of another cluster, which the class method cannot recognize.
        self.__dict__["_strip_protocol"] = connection.strip_protocol

    def __repr__(self) -> str:
        return f"<DoldamFileSystem {','.join(self._namenodes)}>"

    @classmethod
    def _strip_protocol(cls, path: Any) -> Any:
        return [split_url(item)[1] for item in path] if isinstance(path, list) else split_url(path)[1]

    @staticmethod
    def _get_kwargs_from_urls(path: str) -> dict[str, str]:
        host = split_url(path)[0]
        return {"host": host} if host else {}

    @classmethod
    def clear_instance_cache(cls) -> None:
        super().clear_instance_cache()
        # An instance of these keeps the file system that it was created for, whatever the environment selects later.
        for protocol in ("simplecache", "filecache", "blockcache", "dir"):
            get_filesystem_class(protocol).clear_instance_cache()
        connections.clear()

    @property
    def history(self) -> DoldamHistory:
        """What was deleted, replaced, renamed or rewritten, and the ways to get it back."""
        return DoldamHistory(self._client, self._path)

    def unstrip_protocol(self, name: str) -> str:
        return f"doldam://{self._host}{self._path(name)}"

    def to_dict(self, *, include_password: bool = True) -> dict[str, Any]:
        options: dict[str, Any] = super().to_dict(include_password=include_password)
        if not include_password:
            options.pop("credentials_text", None)
        return options

    def start_transaction(self) -> Transaction:
        self.transaction.start()
        return self.transaction

    def _is_deferring(self) -> bool:
        """A forked child is not part of its parent's transaction, which would never complete its files."""
        return bool(self._intrans and self.transaction.pid == os.getpid())

    def _replicas(self, options: dict[str, Any]) -> int | None:
        count = self._replication if options.get("replication") is None else options["replication"]
        if count is None or (isinstance(count, int) and 1 <= count <= 16):
            return count
        raise ValueError(f"invalid replication {count!r}: expected 1 to 16")

    # Metadata

    def info(self, path: Path, **kwargs: Any) -> Info:
        """Return name, size, type, mtime, created, mode, owner, group, ino, replication and digest."""
        path = self._path(path)
        try:
            return self._client().stat(path)
        except NotADirectoryError as error:
            raise self._explain(error) from None

    def _read_link(self, path: str) -> str:
        return self._client().read_link(path)

    def _explain(self, error: NotADirectoryError) -> OSError:
        """A path through a symbolic link must not count as missing."""
        with contextlib.suppress(FileNotFoundError):
            if is_link(self._client().stat(error.filename)):
                return link_error(error.filename, self._read_link(error.filename))
        return error

    def ls(self, path: Path, detail: bool = True, **kwargs: Any) -> list[Any]:
        path = self._path(path)
        try:
            entries = self._client().entries(path)
        except NotADirectoryError:
            entries = [self.info(path)]
        return entries if detail else [entry["name"] for entry in entries]

    def du(
        self, path: Path, total: bool = True, maxdepth: int | None = None, withdirs: bool = False, **kwargs: Any
    ) -> Any:
        found = self.find(path, maxdepth=maxdepth, withdirs=withdirs, detail=True, **kwargs)
        if not found:
            self.info(path)  # A missing directory is not an empty one.
        sizes = {name: info["size"] for name, info in found.items()}
        return sum(sizes.values()) if total else sizes

    def created(self, path: Path) -> datetime:
        return datetime.fromtimestamp(self.info(path)["created"], UTC)

    def modified(self, path: Path) -> datetime:
        return datetime.fromtimestamp(self.info(path)["mtime"], UTC)

    def ukey(self, path: Path) -> str:
        """Return a file's BLAKE3 digest as `b3sum` prints it. Other entries get a hash of their status."""
        info = self.info(path)
        if info["type"] != "file" or is_link(info):
            return str(super().ukey(path))
        if info["digest"] is None:
            raise PermissionError(errno.EACCES, "the digest needs permission to read the file", info["name"])
        return str(info["digest"])

    def checksum(self, path: Path) -> int:
        """Return `ukey` as a number."""
        return int(self.ukey(path), 16)

    def chmod(self, path: Path, mode: int) -> None:
        self._client().chmod(self._path(path), stat.S_IMODE(mode))

    def touch(self, path: Path, truncate: bool = True, **kwargs: Any) -> None:
        """Create an empty file. As in all of fsspec, this empties an existing file unless `truncate` is false."""
        try:
            self.pipe_file(path, b"", mode="overwrite" if truncate else "create", **kwargs)
        except FileExistsError, IsADirectoryError:
            if truncate:
                raise
            self._client().set_modified(self._path(path), time.time_ns() // 1_000_000)

    # Names

    def mkdir(self, path: Path, create_parents: bool = True, **kwargs: Any) -> None:
        path = self._path(path)
        if not self._client().mkdir(path, bool(create_parents)) and not kwargs.get("exist_ok"):
            raise FileExistsError(errno.EEXIST, "already exists", path)

    def makedirs(self, path: Path, exist_ok: bool = False) -> None:
        self.mkdir(path, exist_ok=exist_ok)

    def rmdir(self, path: Path) -> None:
        self._client().remove_dir(self._path(path))

    def rm_file(self, path: Path) -> None:
        self._client().remove_file(self._path(path))

    def rm(self, path: Paths, recursive: bool = False, maxdepth: int | None = None) -> None:
        """Delete each path into history, atomically unless `maxdepth` is set. An error does not stop the others."""
        paths = self._matches(path) if maxdepth is None else self.expand_path(path, recursive, maxdepth)
        self._delete(paths, bool(recursive) and maxdepth is None)

    def _delete(self, paths: list[str], recursive: bool) -> None:
        client = self._client()
        errors = []
        for name in sorted(paths, reverse=True):
            try:
                client.delete(name, recursive)
            except ConnectionError:
                raise
            except OSError as error:
                explain_brackets(error)
                errors.append(error)
        if errors:
            # Callers often ignore a missing file, so that error must not hide another.
            raise min(errors, key=lambda error: isinstance(error, FileNotFoundError))

    def rename(self, path1: Path, path2: Path, **kwargs: Any) -> None:
        """Rename atomically, like `os.replace`, and create missing parents. Neither path is a pattern."""
        source = self._path(path1)
        target = self._path(path2)
        try:
            self._client().rename(source, target)
        except FileNotFoundError:
            if target.startswith(source + "/") or not self.exists(source):
                raise
            self.makedirs(posixpath.dirname(target), exist_ok=True)
            self._client().rename(source, target)

    def mv(
        self, path1: Paths, path2: Paths, recursive: bool = False, maxdepth: int | None = None, **kwargs: Any
    ) -> None:
        """Rename each source atomically. Like the `mv` command, this moves into `path2` if that is a directory."""
        if maxdepth is not None:
            raise ValueError("mv renames whole directories, so it does not support maxdepth")
        sources = self._strip_protocol(as_list(path1))
        if len(sources) == 1 and sources == self._strip_protocol(as_list(path2)):
            self.info(sources[0])
            return
        steps = self._plan(path1, path2, False, None, moving=True)
        targets = {PurePosixPath(step.source): PurePosixPath(step.target) for step in steps}
        for step in sorted(steps, reverse=True):
            source = PurePosixPath(step.source)
            parent = next((parent for parent in source.parents if parent in targets), None)
            # A pattern with `**` also matches entries that move with their directory.
            if parent is None or targets[parent] / source.relative_to(parent) != targets[source]:
                self.rename(step.source, step.target)

    def _plan(self, sources: Paths, targets: Paths, recursive: bool, maxdepth: int | None, moving: bool) -> list[Step]:
        steps = plan(self, sources, self, targets, recursive, maxdepth, moving)
        changes = [step for step in steps if step.source != step.target and (moving or not step.is_directory)]
        if both := {step.source for step in changes} & {step.target for step in changes}:
            raise ValueError(f"{min(both)} is both a source and a target; use separate calls")
        return steps

    # Contents

    @overload
    def open(self, path: Path, mode: Literal["rb"] = "rb") -> DoldamReader: ...
    @overload
    def open(self, path: Path, mode: Literal["r+b", "rb+"], *, autocommit: bool = ...) -> DoldamEditor: ...
    @overload
    def open(
        self, path: Path, mode: Literal["wb", "xb", "ab"], *, replication: int | None = None, autocommit: bool = ...
    ) -> DoldamWriter: ...
    @overload
    def open(
        self,
        path: Path,
        mode: str = "rb",
        block_size: object = None,
        cache_options: object = None,
        compression: str | None = None,
        **kwargs: Any,
    ) -> Any: ...
    def open(
        self,
        path: Path,
        mode: str = "rb",
        block_size: object = None,
        cache_options: object = None,
        compression: str | None = None,
        **kwargs: Any,
    ) -> Any:
        """Open a file to read (r), change (r+), replace (w), create (x) or append (a). Cache options have no effect."""
        path = self._path(path)
        kind = mode.replace("b" if "b" in mode else "t", "", 1)
        if kind not in ("r", "r+", "w", "x", "a"):
            raise ValueError(f"invalid mode {mode!r}: expected r, r+, w, x or a, and optionally b or t")
        compression = get_compression(path, compression)
        if kind == "r+" and compression is not None:
            raise ValueError(f"{path}: a compressed file cannot be changed in place")
        raw = self._open(path, kind + "b", **{"autocommit": not self._is_deferring(), **kwargs})
        file: Any = raw
        try:
            if compression is not None:
                file = compr[compression](raw, mode=kind)
                if isinstance(raw, DoldamWriter):
                    file = CompressedWriter(file, raw)
            if "b" not in mode:
                file = _as_text(file, kwargs)
        except BaseException:
            if isinstance(raw, DoldamWriter):
                raw.discard()
            raise
        if self._is_deferring() and isinstance(raw, DoldamWriter) and not raw.autocommit:
            self.transaction.files.append(raw)
        return file

    def _open(
        self, path: Path, mode: str = "rb", block_size: object = None, autocommit: bool = True, **kwargs: Any
    ) -> DoldamReader | DoldamWriter:
        if _choice("mode", mode, "rb", "r+b", "wb", "xb", "ab") == "rb":
            return DoldamReader(self, self._path(path))
        path = self._path(path)
        with transfer(path):
            return (DoldamEditor if mode == "r+b" else DoldamWriter)(
                self, path, mode, autocommit, self._replicas(kwargs), kwargs.get("_origin"), kwargs.get("_source_mode")
            )

    def cat_file(self, path: Path, start: int | None = None, end: int | None = None, **kwargs: Any) -> bytes:
        """Return `content[start:end]`, with one namenode call."""
        if kwargs.get("compression"):
            return bytes(super().cat_file(path, start, end, **kwargs))
        with DoldamReader(self, self._path(path)) as file:
            span = range(file.size)[start:end]
            file.seek(span.start)
            return file.read(len(span))

    def cat(self, path: Paths, recursive: bool = False, on_error: str = "raise", **kwargs: Any) -> Any:
        """Return the content of a file. For a list or a pattern, read concurrently and return a dictionary by path."""
        _choice("on_error", on_error, "raise", "return", "omit")
        if kwargs.get("compression"):
            return super().cat(path, recursive, on_error, **kwargs)
        paths = self._matches(path)
        if recursive:
            depth = kwargs.get("maxdepth")
            paths = [file for name in paths for file in (self.find(name, depth) if self.isdir(name) else [name])]
        try:
            if isinstance(path, str | os.PathLike) and paths == [self._path(path)]:
                return self.cat_file(path, **kwargs)
            requests = [(name, kwargs.get("start"), kwargs.get("end")) for name in paths]
            results = zip(paths, self._read_many(requests, on_error), strict=True)
        except FileNotFoundError as error:
            explain_brackets(error)
            raise
        return {name: result for name, result in results if on_error != "omit" or isinstance(result, bytes)}

    def _read_many(self, requests: list[tuple[str, int | None, int | None]], on_error: str) -> list[Any]:
        try:
            results = self._client().read_many(requests, on_error == "raise")
        except NotADirectoryError as error:
            raise self._explain(error) from None
        return [self._explain(result) if type(result) is NotADirectoryError else result for result in results]

    def cat_ranges(
        self,
        paths: Sequence[Path],
        starts: Bounds,
        ends: Bounds,
        max_gap: int | None = None,
        on_error: str = "return",
        **kwargs: Any,
    ) -> list[Any]:
        """Read ranges concurrently. As in all of fsspec, an error takes its range's place unless `on_error="raise"`."""
        _choice("on_error", on_error, "raise", "return")
        if isinstance(paths, str):
            raise TypeError("paths must be a list, with one path for each range")
        starts = list(starts) if isinstance(starts, Iterable) else [starts] * len(paths)
        ends = list(ends) if isinstance(ends, Iterable) else [ends] * len(paths)
        if not len(paths) == len(starts) == len(ends):
            raise ValueError(f"there are {len(paths)} paths, but {len(starts)} starts and {len(ends)} ends")
        requests = list(zip(map(self._path, paths), starts, ends, strict=True))
        return self._read_many(requests, on_error)

    def pipe_file(self, path: Path, value: Buffer, mode: str = "overwrite", **kwargs: Any) -> None:
        overwrite = _choice("mode", mode, "overwrite", "create") == "overwrite"
        view = memoryview(value)
        if view.nbytes > _ONE_CALL_BYTES_MAX or self._is_deferring() or kwargs.get("compression"):
            with self.open(path, "wb" if overwrite else "xb", **kwargs) as file:
                file.write(value)
        else:
            data = value if isinstance(value, bytes) else view.tobytes()
            target = self._path(path)
            with transfer(target):
                self._client().write(target, data, overwrite, self._replicas(kwargs))

    # Transfers

    def _copy_directory(self, target: Path, mode: int, group: str | None = None) -> None:
        """Create a directory that is no more open than its source. As with `cp`, an existing one keeps its mode."""
        target = self._path(target)
        client = self._client()
        try:
            created = client.create_dir(target, mode | stat.S_IRWXU)
        except FileNotFoundError:
            client.mkdir(posixpath.dirname(target), True)
            created = client.create_dir(target, mode | stat.S_IRWXU)
        except OSError, ValueError:
            if self.isdir(target):
                return
            raise
        # The group's bits apply to other users in another group. The directory is still empty.
        if group not in (None, created["group"]):
            common = mode & mode >> 3 & stat.S_IRWXO
            if excess := created["mode"] & 0o077 & ~(common * 0o011):
                self.chmod(target, created["mode"] & ~excess)

    def _get_directory(self, source: Path, target: Path) -> None:
        mode, _ = self._client().access_of_copy(self._path(source))
        os.makedirs(target, mode | stat.S_IRWXU, exist_ok=True)

    def cp_file(self, path1: Path, path2: Path, **kwargs: Any) -> None:
        """Copy a file on the datanodes. A transaction does not defer it: a write would not keep the copy private."""
        try:
            self._client().copy(self._path(path1), self._path(path2), self._replicas(kwargs))
        except IsADirectoryError:
            if not self.isdir(path1):
                raise
            self._copy_directory(path2, *self._client().access_of_copy(self._path(path1)))

    def copy(
        self,
        path1: Paths,
        path2: Paths,
        recursive: bool = False,
        maxdepth: int | None = None,
        on_error: str | None = None,
        **kwargs: Any,
    ) -> None:
        """Copy files. One that disappears during the call raises an error, unless `on_error` is "ignore"."""
        _choice("on_error", on_error or "raise", "raise", "ignore")

        def alone(step: Step, _: Callback) -> None:
            try:
                if step.is_directory:
                    self._copy_directory(step.target, *self._client().access_of_copy(step.source))
                else:
                    self.cp_file(step.source, step.target, **kwargs)
            except FileNotFoundError:
                if on_error != "ignore":
                    raise

        steps, replicas = self._plan(path1, path2, recursive, maxdepth, moving=False), self._replicas(kwargs)
        _transfers.run(self._client(), steps, alone, lambda it: _transfers.Copy(it.source, it.target, replicas))

    def put_file(
        self, lpath: Path, rpath: Path, callback: Callback = DEFAULT_CALLBACK, mode: str = "overwrite", **kwargs: Any
    ) -> None:
        overwrite = _choice("mode", mode, "overwrite", "create") == "overwrite"
        rpath = self._path(rpath)
        if os.path.isdir(lpath):
            self._copy_directory(rpath, _native.local_mode_of_copy(os.fspath(lpath)))
            return
        status = os.stat(lpath)
        if not stat.S_ISREG(status.st_mode):  # Opening a named pipe would wait for a writer.
            raise OSError(errno.EINVAL, "not a regular file; copy it to a file from fs.open", os.fspath(lpath))
        callback.set_size(status.st_size)
        if self._is_deferring() or kwargs.get("compression"):
            kwargs["_source_mode"] = _native.local_mode_of_copy(os.fspath(lpath)) | stat.S_IRUSR | stat.S_IWUSR
            with open(lpath, "rb") as source, self.open(rpath, "wb" if overwrite else "xb", **kwargs) as target:
                while data := source.read(self.blocksize):
                    callback.relative_update(target.write(data))
        else:
            with transfer(rpath):
                self._client().put(os.fspath(lpath), rpath, overwrite, self._replicas(kwargs), callback.relative_update)

    def put(
        self,
        lpath: Paths,
        rpath: Paths,
        recursive: bool = False,
        callback: Callback = DEFAULT_CALLBACK,
        maxdepth: int | None = None,
        **kwargs: Any,
    ) -> None:
        steps = plan(LocalFiles(), lpath, self, rpath, recursive, maxdepth)
        for step in steps:
            if recursive and not step.is_directory and os.path.isdir(step.source):
                raise OSError(errno.ELOOP, "is a link to a directory; upload that directory separately", step.source)
        overwrite = _choice("mode", kwargs.get("mode", "overwrite"), "overwrite", "create") == "overwrite"
        replicas, is_plain = self._replicas(kwargs), not (self._is_deferring() or kwargs.get("compression"))
        _transfers.run(
            self._client(),
            steps,
            lambda step, child: self.put_file(step.source, step.target, callback=child, **kwargs),
            (lambda step: _transfers.Put(step.source, step.target, overwrite, replicas)) if is_plain else None,
            callback,
        )

    def get_file(
        self, rpath: Path, lpath: Any = None, callback: Callback = DEFAULT_CALLBACK, outfile: Any = None, **kwargs: Any
    ) -> None:
        """Download to an open file, or to a local path, which is replaced atomically."""
        if outfile is not None or hasattr(lpath, "write") and not isinstance(lpath, os.PathLike):
            with self.open(rpath, "rb", **kwargs) as source:
                callback.set_size(getattr(source, "size", None))
                while data := source.read(self.blocksize):
                    _write_all(lpath if outfile is None else outfile, data)
                    callback.relative_update(len(data))
            return
        if kwargs.get("compression"):
            raise ValueError("get cannot decompress to a path; pass an open file to get_file")
        info = self.info(rpath)
        if info["type"] == "directory":
            self._get_directory(rpath, lpath)
            return
        os.makedirs(os.path.dirname(lpath) or ".", exist_ok=True)
        callback.set_size(info["size"])
        with transfer(None):
            self._client().get(info["name"], os.fspath(lpath), callback.relative_update)

    def get(
        self,
        rpath: Paths,
        lpath: Paths,
        recursive: bool = False,
        callback: Callback = DEFAULT_CALLBACK,
        maxdepth: int | None = None,
        **kwargs: Any,
    ) -> None:
        make_parent = functools.cache(functools.partial(os.makedirs, exist_ok=True))

        def alone(step: Step, child: Callback) -> None:
            if step.is_directory:
                self._get_directory(step.source, step.target)
            else:
                self.get_file(step.source, step.target, callback=child, **kwargs)

        def together(step: Step) -> _transfers.Get:
            make_parent(os.path.dirname(step.target))
            return _transfers.Get(step.source, step.target)

        steps = plan(self, rpath, LocalFiles(), lpath, recursive, maxdepth)
        is_plain = not kwargs.get("compression") and kwargs.get("outfile") is None
        _transfers.run(self._client(), steps, alone, together if is_plain else None, callback)


def _as_text(file: Any, options: dict[str, Any]) -> io.TextIOWrapper:
    arguments = (options.get("encoding"), options.get("errors"), options.get("newline"))
    if not isinstance(file, DoldamWriter | CompressedWriter):
        return io.TextIOWrapper(file, *arguments)
    # Python asks only a seekable file whether it is at its start, and so needs a byte order mark.
    vars(file)["seekable"] = lambda: True
    try:
        return io.TextIOWrapper(cast(BinaryIO, file), *arguments)
    finally:
        del vars(file)["seekable"]


def _write_all(file: Any, data: bytes) -> None:
    """Repeat the write for a raw file, which may accept only a part."""
    if not isinstance(file, io.RawIOBase):
        file.write(data)
        return
    rest = memoryview(data)
    while rest:
        if not (count := file.write(rest)):
            raise BlockingIOError(errno.EAGAIN, "the local file accepts no data; open it in blocking mode")
        rest = rest[count:]
