"""A cluster with its gateways and a mount, and the clients that use them."""

# mypy runs without the shared modules.
# mypy: disable-error-code="import-not-found"

import getpass
import importlib
import json
import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import cached_property
from pathlib import Path
from typing import Any

from cluster import Cluster, wait_until
from stage import stage

TESTS = Path(__file__).resolve().parents[2]
BUCKET = "bench"


def installed(part: str) -> Path:
    """Installs a client, and returns its directory."""
    cache = subprocess.run([TESTS / "hadoop/install", part], check=True, stdout=subprocess.PIPE, text=True)
    return Path(cache.stdout.strip(), part)


class Servers:
    """Starts each server and client at its first use."""

    def __init__(self, stack: ExitStack, binary: Path, work: Path) -> None:
        self.stack, self.binary, self.work = stack, binary, work
        self.cluster = stack.enter_context(Cluster(binary, work / "cluster"))
        self.environment = {name: value for name, value in os.environ.items() if not name.startswith("DOLDAM_")}
        self.environment["DOLDAM_NAMENODE"] = self.cluster.addresses
        self.doldam("mkdir", f"/{BUCKET}")

    def run(self, *command: str | Path, **variables: str) -> bytes:
        """Runs a command, which must succeed, and returns its output."""
        return subprocess.run(command, env=self.environment | variables, check=True, stdout=subprocess.PIPE).stdout

    def doldam(self, *arguments: str | Path) -> bytes:
        return self.run(self.binary, "--quiet", *arguments)

    @contextmanager
    def _serving(self, *arguments: str | Path) -> Iterator[subprocess.Popen[bytes]]:
        command: list[str | Path] = [self.binary, "--json", *arguments]
        with (self.work / f"{arguments[0]}.log").open("wb") as log:
            with subprocess.Popen(command, env=self.environment, stdout=subprocess.PIPE, stderr=log) as server:
                try:
                    yield server
                finally:
                    server.terminate()

    def _gateway(self, kind: str) -> str:
        server = self.stack.enter_context(self._serving(kind, "--listen", "127.0.0.1:0"))
        assert server.stdout
        return str(json.loads(server.stdout.readline())["address"])

    @cached_property
    def web(self) -> str:
        """The address of a web gateway."""
        return self._gateway("web")

    @cached_property
    def mount(self) -> Path:
        """Where the cluster's root is mounted."""
        point = self.work / "mnt"
        point.mkdir()
        self.stack.enter_context(self._serving("mount", "/", point))
        wait_until("the cluster is mounted", point.is_mount)
        return point

    @cached_property
    def s5cmd(self) -> list[str | Path]:
        """The command that runs s5cmd against an S3 gateway."""
        keys = [f"AWS_ACCESS_KEY_ID={getpass.getuser()}", "AWS_SECRET_ACCESS_KEY=bench", "AWS_REGION=us-east-1"]
        program = installed("s3-programs") / "bin/s5cmd"
        endpoint = f"--endpoint-url=http://{self._gateway('s3')}"
        return ["env", *keys, "AWS_EC2_METADATA_DISABLED=true", program, endpoint, "--log=error"]

    @cached_property
    def hadoop(self) -> list[str | Path]:
        """The command `hadoop fs`."""
        jars = next(installed("spark4").glob("lib/python3*/site-packages/pyspark/jars"))
        sites = self.work / "sites"
        self.doldam("admin", "hadoop-conf", "--output", sites)
        return ["java", "-cp", f"{sites}:{jars}/*", "org.apache.hadoop.fs.FsShell"]

    @cached_property
    def python(self) -> Any:
        """The Python package's file system."""
        package = self.work / "python"
        stage(package, self.binary)
        (libraries,) = installed("fsspec").glob("lib/python3*/site-packages")
        sys.path += [str(package), str(libraries)]
        return importlib.import_module("doldam").DoldamFileSystem(self.cluster.addresses)
