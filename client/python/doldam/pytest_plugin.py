"""Fixtures that pytest finds once the package is installed. A cluster starts only if a test requests one."""

import uuid
from collections.abc import Iterator

import pytest

from ._connection import VARIABLES
from ._filesystem import DoldamFileSystem
from .testing import LocalCluster


@pytest.fixture(scope="session")
def doldam_cluster() -> Iterator[LocalCluster]:
    """A disposable cluster that all tests share. Override this fixture to pass options to `LocalCluster`."""
    with LocalCluster() as cluster:
        yield cluster


@pytest.fixture
def doldam_fs(doldam_cluster: LocalCluster, monkeypatch: pytest.MonkeyPatch) -> DoldamFileSystem:
    """The cluster's file system. During the test, `doldam:///path` and the `doldam` command also use this cluster."""
    for name in VARIABLES:
        monkeypatch.delenv(name, raising=False)
    for name, value in doldam_cluster.environment.items():
        monkeypatch.setenv(name, value)
    # The instance that fsspec chooses for the cluster's URLs, so that its transactions include them.
    return DoldamFileSystem(host=doldam_cluster.namenode)


@pytest.fixture
def doldam_url(doldam_cluster: LocalCluster, doldam_fs: DoldamFileSystem) -> str:
    """The URL of a new, empty directory in the cluster."""
    url = f"{doldam_cluster.url}/test-{uuid.uuid4().hex}"
    doldam_fs.mkdir(url)
    return url
