"""Disposable clusters for tests. `doldam.pytest_plugin` offers them as fixtures."""

import contextlib
import json
import os
import selectors
import shutil
import subprocess
import sysconfig
import tempfile
import weakref
from pathlib import Path
from typing import Any, Self

from ._filesystem import DoldamFileSystem

__all__ = ["LocalCluster"]

_START_SECONDS = 120
_STOP_SECONDS = 30


def _find_binary(binary: str | os.PathLike[str] | None) -> str:
    name = os.fspath(binary or os.environ.get("DOLDAM_BIN") or "doldam")
    # A virtual environment is not in PATH unless it was activated.
    if found := shutil.which(name, path=sysconfig.get_path("scripts")) or shutil.which(name):
        return os.path.abspath(found)
    raise FileNotFoundError(
        f"cannot find the command {name}; install it as in docs/installation.md, or set DOLDAM_BIN to its path"
    )


def _stop(process: subprocess.Popen[bytes], keeps_data: bool) -> None:
    with process:
        try:
            if keeps_data:
                process.terminate()
                with contextlib.suppress(subprocess.TimeoutExpired):
                    process.wait(_STOP_SECONDS)
        finally:
            process.kill()


def _clean_up(owner: int, cleanup: contextlib.ExitStack) -> None:
    if os.getpid() == owner:  # A forked worker must not stop its parent's cluster.
        cleanup.close()


class LocalCluster:
    """Runs `doldam local` on free loopback ports, until `stop()`, the end of a `with` block or garbage collection.

    The cluster ignores `DOLDAM_*` settings and configuration files.

    Args:
        directory: Where to keep the data. Defaults to a temporary directory, which is deleted at the end.
        secure: Whether to use TLS and access keys. `credentials` is then the administrator's file.
        namenodes: The number of namenodes.
        datanodes: The number of datanodes.
        binary: The `doldam` command. Defaults to `DOLDAM_BIN`, that of this Python environment, or that in `PATH`.
    """

    def __init__(
        self,
        directory: str | os.PathLike[str] | None = None,
        *,
        secure: bool = False,
        namenodes: int = 1,
        datanodes: int = 3,
        binary: str | os.PathLike[str] | None = None,
    ) -> None:
        self.binary = _find_binary(binary)
        with contextlib.ExitStack() as cleanup:
            scratch = Path(tempfile.mkdtemp(prefix="doldam-"))
            cleanup.callback(shutil.rmtree, scratch)
            self.directory = scratch / "data" if directory is None else Path(directory).absolute()
            self.log = scratch / "log"
            config = scratch / "empty.toml"
            config.touch()
            command = [self.binary, "local", "--json", f"--config={config}", f"--dir={self.directory}"]
            command += [f"--namenodes={namenodes}", f"--datanodes={datanodes}"]
            command += [f"--{option}=127.0.0.1:0" for option in ("listen", "http", "s3")]
            command += ["--secure"] if secure else []
            environment = {name: value for name, value in os.environ.items() if not name.startswith("DOLDAM_")}
            with self.log.open("wb") as log:
                self.process = subprocess.Popen(
                    command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=log, env=environment
                )
            cleanup.callback(_stop, self.process, keeps_data=directory is not None)
            record = self._wait_until_ready()
            self._finalizer = weakref.finalize(self, _clean_up, os.getpid(), cleanup.pop_all())
        self.namenode: str = record["namenode"]
        self.namenodes: list[str] = record["namenodes"]
        self.http: str = record["http"]
        self.s3: str = record["s3"]
        self.credentials: str | None = record.get("credentials")
        self.url = f"doldam://{self.namenode}"

    def _wait_until_ready(self) -> dict[str, Any]:
        assert self.process.stdout is not None
        with selectors.DefaultSelector() as selector:
            selector.register(self.process.stdout, selectors.EVENT_READ)
            has_output = selector.select(_START_SECONDS)
        line = self.process.stdout.readline().decode(errors="replace") if has_output else ""
        with contextlib.suppress(json.JSONDecodeError):
            if isinstance(record := json.loads(line), dict) and "namenode" in record:
                return record
        problem = "failed to start" if has_output else f"was not ready after {_START_SECONDS} s"
        raise RuntimeError(f"`{self.binary} local` {problem}:\n{line}{self.log.read_text(errors='replace')[-4000:]}")

    @property
    def storage_options(self) -> dict[str, Any]:
        """The options with which fsspec, pandas and similar libraries reach this cluster."""
        return {"namenodes": ",".join(self.namenodes)} | ({"credentials": self.credentials} if self.credentials else {})

    @property
    def environment(self) -> dict[str, str]:
        """The variables that select this cluster for `doldam:///path` and the command. An empty one counts as unset."""
        return {"DOLDAM_NAMENODE": ",".join(self.namenodes), "DOLDAM_CREDENTIALS": self.credentials or ""}

    def filesystem(self, **options: Any) -> DoldamFileSystem:
        """Return a file system for this cluster. `options` override `storage_options`."""
        defaults = self.storage_options
        if "credentials_text" in options:
            defaults.pop("credentials", None)
        elif self.credentials is None:
            defaults["credentials"] = ""  # Those in DOLDAM_CREDENTIALS belong to another cluster.
        return DoldamFileSystem(**(defaults | options))

    def stop(self) -> None:
        """Stop the cluster, and delete its temporary files."""
        self._finalizer()
        # A later cluster may get the same port.
        DoldamFileSystem.clear_instance_cache()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.stop()
