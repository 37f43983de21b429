"""Options and fixtures of the tests with S3 clients."""

# mypy runs without the test packages.
# mypy: disable-error-code="import-not-found, untyped-decorator"

import os
import shutil
import uuid
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from cluster import Cluster
from s3_gateway import Gateway, User


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--binary", type=Path, help="Test this doldam binary.")


def pytest_configure(config: pytest.Config) -> None:
    if not config.option.help and not config.getoption("binary"):
        raise pytest.UsageError("give --binary")
    # The clients must not pick up other settings or authorities, or contact anything but the gateway.
    for name in list(os.environ):
        if name.startswith(("AWS_", "HADOOP_", "SPARK_", "PYSPARK_", "SSL_CERT_")) or name.endswith("_CA_BUNDLE"):
            del os.environ[name]
    os.environ.update(AWS_EC2_METADATA_DISABLED="true", AWS_CONFIG_FILE=os.devnull, no_proxy="*", NO_PROXY="*")
    os.environ.update(LC_ALL="C.UTF-8", TZ="UTC")


@pytest.fixture(scope="session")
def binary(pytestconfig: pytest.Config) -> Path:
    """The binary under test."""
    return Path(pytestconfig.getoption("binary")).resolve()


@pytest.fixture(scope="session", params=["open", "secured"])
def gateway(
    request: pytest.FixtureRequest, binary: Path, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Gateway]:
    """The gateway of a shared cluster with default settings. Tests that stop servers start their own."""
    with Cluster(binary, tmp_path_factory.mktemp("cluster"), secure=request.param == "secured") as cluster:
        if cluster.secure:
            cluster.run("admin", "security", "allow", "hadoop-tokens")
        with Gateway(cluster) as running:
            yield running
    if not request.session.testsfailed:
        shutil.rmtree(cluster.directory)


@pytest.fixture
def cluster(gateway: Gateway) -> Cluster:
    """The shared cluster."""
    return gateway.cluster


@pytest.fixture
def secured(cluster: Cluster) -> None:
    """Skips a test on the open cluster."""
    if not cluster.secure:
        pytest.skip("needs a secured cluster")


@pytest.fixture
def ann(cluster: Cluster) -> User:
    """A user who is not a superuser."""
    return User.of(cluster, "ann")


@pytest.fixture
def s3(gateway: Gateway, ann: User) -> Any:
    """Ann's boto3 client."""
    return gateway.client(ann)


@pytest.fixture
def bucket(s3: Any, cluster: Cluster) -> str:
    """The name of a new bucket of Ann's. Other users may enter it, so that its objects' own permissions count."""
    name = f"b-{uuid.uuid4().hex[:12]}"
    s3.create_bucket(Bucket=name)
    cluster.run("chmod", "755", f"/{name}")
    return name
