"""Options and fixtures of the tests with Hadoop clients."""

# mypy runs without the test packages.
# mypy: disable-error-code="import-not-found, untyped-decorator"

import getpass
import os
import shutil
import uuid
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import urlsplit

import pytest
from clients import HADOOPS, Hadoop
from cluster import Cluster


@dataclass(frozen=True)
class Place:
    """A path for one test, which does not exist yet, on the shared cluster or the reference HDFS."""

    rpc: str
    http: str
    path: str
    user: str
    # None on the reference HDFS.
    cluster: Cluster | None

    @property
    def hdfs(self) -> str:
        """The path as an `hdfs://` URL."""
        return f"hdfs://{self.rpc}{self.path}"

    @property
    def webhdfs(self) -> str:
        """The path as a `webhdfs://` URL."""
        return f"webhdfs://{self.http}{self.path}"

    def check_natively(self, name: str, expected: bytes) -> None:
        """On Doldam, checks the file `name` below the path with the native client, which verifies its digest."""
        if self.cluster:
            found = self.cluster.run("cat", f"{self.path}/{name}")
            if found != expected:
                pytest.fail(f"`doldam cat` returned other content for {name}: {len(found)} of {len(expected)} bytes")


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--binary", type=Path, help="Test this doldam binary.")
    parser.addoption("--reference", metavar="URL", help="Test a real HDFS, below hdfs://HOST:PORT/DIRECTORY.")
    parser.addoption("--reference-http", metavar="HOST:PORT", help="Use this WebHDFS address of the real HDFS.")


def pytest_configure(config: pytest.Config) -> None:
    if not config.option.help and bool(config.getoption("binary")) == bool(config.getoption("reference")):
        raise pytest.UsageError("give either --binary or --reference")
    # The clients must not pick up the settings of another cluster, or send loopback requests to a proxy.
    for name in [name for name in os.environ if name.startswith(("HADOOP_", "SPARK_", "PYSPARK_"))]:
        del os.environ[name]
    os.environ.update(no_proxy="*", NO_PROXY="*", LC_ALL="C.UTF-8", TZ="UTC")


@pytest.fixture(scope="session")
def binary(pytestconfig: pytest.Config) -> Path:
    """The binary under test. Skips the test on the reference HDFS."""
    path = pytestconfig.getoption("binary")
    if path is None:
        pytest.skip("needs Doldam")
    return Path(path).resolve()


@pytest.fixture(scope="session", params=HADOOPS, ids=lambda hadoop: f"hadoop{hadoop.version}")
def hadoop(request: pytest.FixtureRequest) -> Hadoop:
    """Runs the test once with each version of the Java client."""
    version: Hadoop = request.param
    return version


@pytest.fixture(scope="session")
def cluster(
    request: pytest.FixtureRequest, binary: Path, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Cluster]:
    """A shared cluster with default settings and three datanodes. Tests that stop servers start their own."""
    with Cluster(binary, tmp_path_factory.mktemp("cluster")) as running:
        yield running
    if not request.session.testsfailed:
        shutil.rmtree(running.directory)


@pytest.fixture
def log_in(monkeypatch: pytest.MonkeyPatch) -> Callable[..., None]:
    """Like `Cluster.log_in`, and gives the variables to all clients that the test starts afterwards."""

    def log_in(secured: Cluster, user: str, directory: Path, *options: str) -> None:
        for name, value in secured.log_in(user, directory, *options).items():
            monkeypatch.setenv(name, value)

    return log_in


def _new_place(request: pytest.FixtureRequest) -> Place:
    name, user = uuid.uuid4().hex[:12], getpass.getuser()
    if reference := request.config.getoption("reference"):
        url, http = urlsplit(reference), request.config.getoption("reference_http")
        return Place(url.netloc, http, f"{url.path.rstrip('/')}/{name}", user, None)
    shared: Cluster = request.getfixturevalue("cluster")
    return Place(shared.namenodes[0].address, shared.http, f"/{name}", user, shared)


@pytest.fixture
def place(request: pytest.FixtureRequest) -> Place:
    """A new path, and the addresses to reach it. The user is a superuser."""
    return _new_place(request)


@pytest.fixture(scope="module")
def module_place(request: pytest.FixtureRequest) -> Place:
    """As `place`, but shared by the tests of a file."""
    return _new_place(request)
