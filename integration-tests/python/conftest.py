"""Fixtures of the Python package's tests. Most build on those of its own pytest plugin."""

# mypy runs without the test packages.
# mypy: disable-error-code="import-not-found"

import os
import socket
import tempfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
from cluster import Cluster
from doldam import DoldamFileSystem
from doldam.testing import LocalCluster


def pytest_configure(config: pytest.Config) -> None:
    home = tempfile.TemporaryDirectory(prefix="doldam-home-")
    config.add_cleanup(home.cleanup)
    # Libraries must not use the caller's settings and caches, or contact anything but the cluster.
    for name in [name for name in os.environ if name.startswith(("AWS_", "FSSPEC_", "HF_", "RAY_", "XDG_"))]:
        del os.environ[name]
    os.environ.update(HOME=home.name, no_proxy="*", NO_PROXY="*", AWS_EC2_METADATA_DISABLED="true")
    os.environ.update(HF_HUB_OFFLINE="1", HF_HUB_DISABLE_TELEMETRY="1", HF_UPDATE_DOWNLOAD_COUNTS="0")
    os.environ.update(GLOO_SOCKET_IFNAME="lo", OMP_NUM_THREADS="1")


def pytest_assertrepr_compare(op: str, left: object, right: object) -> list[str] | None:
    if op != "==" or not isinstance(left, bytes) or not isinstance(right, bytes):
        return None
    return [f"{len(left)} bytes from {left[:20]!r} == {len(right)} bytes from {right[:20]!r}"]


@pytest.fixture(scope="session", params=["open", pytest.param("secured", marks=pytest.mark.slow)])
def doldam_cluster(request: pytest.FixtureRequest) -> Iterator[LocalCluster]:
    """A shared `doldam local`."""
    with LocalCluster(secure=request.param == "secured") as cluster:
        yield cluster


@pytest.fixture
def fs(doldam_fs: DoldamFileSystem) -> DoldamFileSystem:
    """The superuser's file system. The environment selects the same cluster."""
    return doldam_fs


@pytest.fixture
def url(doldam_url: str) -> str:
    """The URL of an empty directory."""
    return doldam_url


@pytest.fixture
def root(url: str) -> str:
    """The path of that directory."""
    return url[url.rindex("/") :]


@pytest.fixture
def new_cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[..., Cluster]]:
    """Starts a cluster of separate processes that the test may damage, and selects it in the environment."""
    with ExitStack() as stack:
        stack.callback(DoldamFileSystem.clear_instance_cache)

        def start(**options: Any) -> Cluster:
            cluster = stack.enter_context(Cluster(Path(os.environ["DOLDAM_BIN"]), tmp_path / "cluster", **options))
            monkeypatch.setenv("DOLDAM_NAMENODE", cluster.addresses)
            if cluster.secure:
                monkeypatch.setenv("DOLDAM_CREDENTIALS", str(cluster.namenodes[0].directory / "admin.credentials"))
            return cluster

        yield start


@pytest.fixture
def private_network() -> None:
    """Refuses to run a test that could reach another machine."""
    if [name for _, name in socket.if_nameindex()] != ["lo"]:
        pytest.fail("start this test with `run`, which gives it a network namespace")
