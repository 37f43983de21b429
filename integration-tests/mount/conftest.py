"""Options, timeouts and fixtures of the tests through a mount."""

# mypy runs without the test packages.
# mypy: disable-error-code="import-not-found, untyped-decorator"

import os
import pwd
import shutil
import signal
import stat
import subprocess
import tempfile
from collections.abc import Callable, Generator, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
from clients import CACHE, HERE
from cluster import Cluster
from mounts import NOBODY, Mount, Program, mounted

TIMEOUT = 120


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--binary", type=Path, help="Test this doldam binary.")
    parser.addoption("--timeout", type=int, default=TIMEOUT, help="Set the default timeout of a test, in seconds.")


def pytest_configure(config: pytest.Config) -> None:
    if not config.option.help and not config.getoption("binary"):
        raise pytest.UsageError("give --binary")
    if os.environ.get("DOLDAM_TEST_NAMESPACES") != "private":
        raise pytest.UsageError("start these tests with `run`, which keeps their mounts private")


def pytest_collection_finish(session: pytest.Session) -> None:
    parts = {marker.args[0] for item in session.items for marker in item.iter_markers("needs")}
    if parts and not session.config.option.collectonly:
        subprocess.run([HERE / "install", *sorted(parts)], stdout=subprocess.DEVNULL, check=True)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    marker = item.get_closest_marker("timeout")
    seconds = marker.args[0] if marker else item.config.getoption("timeout")
    signal.signal(signal.SIGALRM, lambda *_: pytest.fail(f"timed out after {seconds} s"))
    # The timer repeats, so that the teardown has a timeout too.
    signal.setitimer(signal.ITIMER_REAL, seconds, TIMEOUT)
    try:
        return (yield)
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)


def pytest_assertrepr_compare(op: str, left: object, right: object) -> list[str] | None:
    if op != "==" or not isinstance(left, bytes) or not isinstance(right, bytes):
        return None
    at = len(os.path.commonprefix([left, right]))
    return [f"{len(left)} bytes == {len(right)} bytes", f"at {at}: {left[at : at + 20]!r} != {right[at : at + 20]!r}"]


@pytest.fixture(scope="session")
def work(request: pytest.FixtureRequest) -> Iterator[Path]:
    """A directory that all users can reach, unlike those of pytest. It is kept if a test fails."""
    directory = Path(tempfile.mkdtemp(prefix="doldam-mount-")).resolve()
    directory.chmod(0o755)
    yield directory
    if not request.session.testsfailed:
        shutil.rmtree(directory)


@pytest.fixture(scope="session", autouse=True)
def device(work: Path) -> Iterator[Path]:
    """A private node that covers /dev/fuse and has the usual mode, 0666. The machine's own node is unchanged."""
    (work / "dev").mkdir()
    with mounted(work / "dev", "-t", "tmpfs", "tmpfs") as directory:
        node = directory / "fuse"
        os.mknod(node, stat.S_IFCHR, os.stat("/dev/fuse").st_rdev)
        node.chmod(0o666)
        with mounted(Path("/dev/fuse"), "--bind", node):
            yield node


@pytest.fixture(scope="session")
def binary(pytestconfig: pytest.Config, work: Path) -> Iterator[Path]:
    """A copy of the binary under test that all users can run."""
    copy = work / "doldam"
    shutil.copyfile(pytestconfig.getoption("binary"), copy)
    copy.chmod(0o755)
    yield copy
    copy.unlink()


@pytest.fixture
def installed(request: pytest.FixtureRequest, work: Path) -> Iterator[Path]:
    """The `bin` directory of the part that the test `needs`, at a path that all users can reach."""
    (part,) = request.node.get_closest_marker("needs").args
    (work / part).mkdir(exist_ok=True)
    with mounted(work / part, "--bind", "--read-only", CACHE / part) as directory:
        yield directory / "bin"


@pytest.fixture(scope="session")
def open_cluster(binary: Path, work: Path) -> Iterator[Cluster]:
    """A shared cluster with default settings, except that it admits the accounts of the mounts."""
    with Cluster(binary, work / "open", insecure=True) as running:
        yield running


@pytest.fixture(scope="session")
def secured_cluster(binary: Path, work: Path) -> Iterator[Cluster]:
    """Its secured counterpart."""
    with Cluster(binary, work / "secured", secure=True) as running:
        yield running


@pytest.fixture
def cluster(request: pytest.FixtureRequest) -> Cluster:
    """The open cluster, unless the test has the indirect parameter `secured`."""
    return request.getfixturevalue(f"{getattr(request, 'param', 'open')}_cluster")


@pytest.fixture
def new_cluster(binary: Path, work: Path) -> Iterator[Callable[..., Cluster]]:
    """Starts a cluster that the test may damage."""
    with ExitStack() as stack:

        def start(**options: Any) -> Cluster:
            directory = Path(tempfile.mkdtemp(prefix="cluster-", dir=work))
            return stack.enter_context(Cluster(binary, directory, insecure=True, **options))

        yield start


@pytest.fixture
def new_mount(work: Path) -> Iterator[Callable[..., Mount]]:
    """Prepares a mount, which the test starts."""

    def end(mount: Mount) -> None:
        mount.close()
        log = mount.log.read_text(errors="replace")
        print(f"{mount.log}:\n{log[-4000:]}")
        assert "panicked" not in log

    with ExitStack() as stack:

        def prepare(cluster: Cluster, account: pwd.struct_passwd = NOBODY) -> Mount:
            mount = Mount(cluster, Path(tempfile.mkdtemp(prefix="home-", dir=work)), account)
            stack.callback(end, mount)
            return mount

        yield prepare


@pytest.fixture
def mount(cluster: Cluster, new_mount: Callable[..., Mount]) -> Mount:
    """A running mount with default options, by a user who is neither root nor a superuser."""
    return new_mount(cluster).start()


@pytest.fixture
def program(mount: Mount) -> Program:
    """A program in that mount."""
    return mount.program()
