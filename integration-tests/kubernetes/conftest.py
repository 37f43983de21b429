"""Options and fixtures of the tests on Kubernetes. The tests share one secured release, and then one open release."""

# mypy runs without the test packages.
# mypy: disable-error-code="import-not-found, untyped-decorator"

import os
import signal
import tempfile
from collections.abc import Generator, Iterator
from pathlib import Path
from typing import Any

import pytest
from images import client_image, find_loader, server_image
from namespace import Namespace
from release import Release

# The most disruptive tests come last, so that their failures hide the fewest results.
ORDER = ("argocd", "install", "clients", "upgrade", "growth", "encryption", "restore", "volumes")
_dumped: list[BaseException] = []


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--binary", type=Path, help="Test this doldam binary, which may be linked dynamically.")


def pytest_configure(config: pytest.Config) -> None:
    if config.option.help or config.option.collectonly:
        return
    if not config.getoption("binary"):
        raise pytest.UsageError("give --binary")
    # Without a file, kubectl and Helm would fall back to some other cluster.
    files = [Path(it).absolute() for it in os.environ.get("KUBECONFIG", "").split(os.pathsep)]
    if not all(it.is_file() for it in files):
        raise pytest.UsageError("set KUBECONFIG to the configuration file of a test cluster")
    os.environ["KUBECONFIG"] = os.pathsep.join(map(str, files))
    if not find_loader():
        raise pytest.UsageError("set DOLDAM_LOAD_IMAGE to a command that loads images, such as 'k3s ctr images import'")
    # The namespaces are then deleted as after Ctrl-C.
    signal.signal(signal.SIGTERM, signal.default_int_handler)


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    if "mode" in metafunc.fixturenames:
        marker = metafunc.definition.get_closest_marker("modes")
        metafunc.parametrize("mode", marker.args if marker else ["secured"], indirect=True, scope="session")


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(items: list[Any]) -> None:
    items.sort(key=lambda it: ("[open" in it.name, ORDER.index(it.path.stem[:-5]), it.location[1], it.name))


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call() -> Generator[None]:
    yield
    for namespace in Namespace.existing:
        namespace.check_pods()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(call: Any) -> Generator[None, Any, Any]:
    report = yield
    # A failed installation raises the same exception for each of its tests.
    if report.failed and call.excinfo.value not in _dumped:
        _dumped.append(call.excinfo.value)
        for namespace in Namespace.existing:
            directory = Path(tempfile.mkdtemp(prefix=f"{namespace.name}-"))
            (directory / "failure.txt").write_text(f"{report.nodeid}\n{report.longreprtext}\n")
            report.sections.append((f"Namespace {namespace.name}", namespace.dump(directory)))
    return report


@pytest.fixture(scope="session")
def binary(pytestconfig: pytest.Config) -> Path:
    return Path(pytestconfig.getoption("binary")).resolve(strict=True)


@pytest.fixture(scope="session")
def images(binary: Path) -> tuple[str, str]:
    """The names of the servers' image and the clients' image."""
    return server_image(binary).load(find_loader()), client_image(binary).load(find_loader())


@pytest.fixture(scope="session")
def mode(request: pytest.FixtureRequest) -> str:
    """`secured`, unless the test has the marker `modes`."""
    return str(request.param)


@pytest.fixture(scope="session")
def namespace(mode: str) -> Iterator[Namespace]:
    """The restricted namespace of this mode's release. It outlives a failed installation, whose logs it has."""
    with Namespace() as created:
        yield created


@pytest.fixture(scope="session")
def installed(images: tuple[str, str], mode: str, namespace: Namespace, tmp_path_factory: Any) -> Release:
    release = Release(namespace, tmp_path_factory.mktemp(mode), *images, secure=mode == "secured")
    release.install()
    return release


@pytest.fixture
def release(installed: Release) -> Release:
    """The shared release. A test gets it healthy and with three datanodes, and must leave it so."""
    if installed.is_broken:
        pytest.skip("an earlier test failed, and the release did not recover")
    installed.is_broken = True
    installed.wait_until_healthy(timeout=90)
    installed.is_broken = False
    return installed
