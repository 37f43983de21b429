"""The operations of each interface. Each prepares, yields, does the timed work, yields, and checks the result."""

import http.client
import os
import random
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from urllib.parse import urlsplit

from servers import Servers

HTTP_THREADS = 16


@dataclass
class Case:
    """A tree on this machine and in the cluster, and a free path in each."""

    servers: Servers
    local: Path
    remote: str
    local_target: Path
    target: str

    def digest(self, tree: str | Path) -> bytes:
        option = "--local-tree" if isinstance(tree, Path) else "--tree"
        return self.servers.doldam("checksum", option, tree).split()[0]

    def check(self, copy: str | Path) -> None:
        if self.digest(copy) != self.digest(self.remote):
            raise RuntimeError(f"{copy} differs from {self.remote}")

    def files(self) -> list[Path]:
        """The relative paths of all files."""
        return [path.relative_to(self.local) for path in self.local.rglob("*") if path.is_file()]

    def mounted(self, path: str) -> Path:
        return self.servers.mount / path.lstrip("/")


Row = Callable[[Case], Iterator[None]]


def _transfer(needs: str, work: Callable[[Case], object], is_download: bool = False) -> Row:
    """A row that copies the tree to a target. It `needs` this property of the servers."""

    def row(case: Case) -> Iterator[None]:
        getattr(case.servers, needs)
        yield
        work(case)
        yield
        case.check(case.local_target if is_download else case.target)

    return row


def _cli(arguments: Callable[[Case], list[str | Path]], is_download: bool = False) -> Row:
    return _transfer("cluster", lambda case: case.servers.doldam(*arguments(case)), is_download)


def _command(needs: str, command: Callable[[Case], list[str | Path]], is_download: bool = False) -> Row:
    return _transfer(needs, lambda case: case.servers.run(*command(case)), is_download)


def _concatenation(read: Callable[[Case], bytes]) -> Row:
    def row(case: Case) -> Iterator[None]:
        yield
        output = read(case)
        yield
        if len(output) != sum((case.local / path).stat().st_size for path in case.files()):
            raise RuntimeError(f"the files of {case.remote} have {len(output)} bytes")

    return row


def _pattern(tree: str) -> str:
    return f"{tree}/**/*.bin"


def _getmerge(case: Case) -> bytes:
    case.servers.doldam("getmerge", _pattern(case.remote), case.local_target)
    return case.local_target.read_bytes()


def _restore(from_snapshot: bool) -> Row:
    """Restores the deleted files of a tree whose directories have stayed."""

    def row(case: Case) -> Iterator[None]:
        doldam = case.servers.doldam
        doldam("cp", "-r", case.remote, case.target)
        if from_snapshot:
            doldam("snapshot", "create", case.target, "before")
        time.sleep(0.01)
        before = datetime.now(UTC).isoformat(timespec="milliseconds")
        time.sleep(0.01)
        doldam("rm", "--skip-trash", _pattern(case.target))
        yield
        if from_snapshot:
            doldam("snapshot", "restore", case.target, "before")
        else:
            doldam("history", "restore", case.target, "--at", before)
        yield
        case.check(case.target)

    return row


def _replace_versions(case: Case) -> Iterator[None]:
    """Uploads the tree a second time, to a bucket with versioning."""
    s5cmd, bucket = case.servers.s5cmd, f"versions-{random.randbytes(4).hex()}"
    case.servers.run(*s5cmd, "mb", f"s3://{bucket}")
    case.servers.run(*s5cmd, "bucket-version", "--set", "Enabled", f"s3://{bucket}")
    case.servers.doldam("put", case.local, f"/{bucket}/tree")
    yield
    case.servers.run(*s5cmd, "cp", f"{case.local}/", f"s3://{bucket}/tree/")
    yield
    case.check(f"/{bucket}/tree")


def _overwrite(needs: str, write: Callable[[Case, str, int, bytes], None]) -> Row:
    """Makes one random write and commit for each tenth file, or 200 if there are few files."""

    def row(case: Case) -> Iterator[None]:
        getattr(case.servers, needs)
        case.servers.doldam("cp", "-r", case.remote, case.target)
        files = case.files()
        chosen = random.choices(files, k=max(200, len(files) // 10))
        writes = [(it, random.randrange((case.local / it).stat().st_size), os.urandom(4096)) for it in chosen]
        yield
        for path, offset, data in writes:
            write(case, f"{case.target}/{path}", offset, data)
        yield
        if case.servers.doldam("cat", f"{case.target}/{path}")[offset:][: len(data)] != data:
            raise RuntimeError(f"{case.target}/{path} lacks its last write")

    return row


def _write_mounted(case: Case, path: str, offset: int, data: bytes) -> None:
    with case.mounted(path).open("r+b", buffering=0) as file:
        os.pwrite(file.fileno(), data, offset)


def _write_python(case: Case, path: str, offset: int, data: bytes) -> None:
    with case.servers.python.open(path, "r+b") as file:
        file.seek(offset)
        file.write(data)


def _webhdfs(case: Case, is_upload: bool) -> None:
    def transfer(files: list[Path]) -> None:
        connection = http.client.HTTPConnection(case.servers.web)
        for path in files:
            remote, operation = (case.target, "CREATE") if is_upload else (case.remote, "OPEN")
            method, url = "PUT" if is_upload else "GET", f"/webhdfs/v1{remote}/{path}?op={operation}"
            connection.request(method, url)
            response = connection.getresponse()
            body = response.read()
            if location := response.getheader("Location"):
                data = (case.local / path).read_bytes() if is_upload else None
                connection.request(method, urlsplit(location)._replace(scheme="", netloc="").geturl(), data)
                body = connection.getresponse().read()
            if not is_upload:
                (case.local_target / path).parent.mkdir(parents=True, exist_ok=True)
                (case.local_target / path).write_bytes(body)

    files = case.files()
    with ThreadPoolExecutor(HTTP_THREADS) as pool:
        list(pool.map(transfer, (files[start::HTTP_THREADS] for start in range(HTTP_THREADS))))


def _untar(case: Case) -> Iterator[None]:
    case.servers.run("tar", "-cf", case.local_target, "-C", case.local, ".")
    case.mounted(case.target).mkdir()
    yield
    case.servers.run("tar", "-xf", case.local_target, "-C", case.mounted(case.target))
    yield
    case.check(case.target)


ROWS: dict[str, Row] = {
    "`put`": _cli(lambda it: ["put", it.local, it.target]),
    "`get`": _cli(lambda it: ["get", it.remote, it.local_target], True),
    "`cp -r`": _cli(lambda it: ["cp", "-r", it.remote, it.target]),
    "`cp -rp`": _cli(lambda it: ["cp", "-rp", it.remote, it.target]),
    "`dfs -cp`": _cli(lambda it: ["dfs", "-cp", it.remote, it.target]),
    "`snapshot restore`": _restore(from_snapshot=True),
    "`history restore`": _restore(from_snapshot=False),
    "First `sync`": _cli(lambda it: ["sync", it.local, f":{it.target}"]),
    "First `mirror`": _cli(lambda it: ["mirror", it.remote, it.target]),
    "`cat` of a pattern": _concatenation(lambda it: it.servers.doldam("cat", _pattern(it.remote))),
    "`getmerge`": _concatenation(_getmerge),
    "Python: `put`": _transfer("python", lambda it: it.servers.python.put(str(it.local), it.target, True)),
    "Python: `get`": _transfer("python", lambda it: it.servers.python.get(it.remote, str(it.local_target), True), True),
    "Python: `copy`": _transfer("python", lambda it: it.servers.python.copy(it.remote, it.target, True)),
    "Python: random writes": _overwrite("python", _write_python),
    "S3: upload": _command("s5cmd", lambda it: [*it.servers.s5cmd, "cp", f"{it.local}/", f"s3:/{it.target}/"]),
    "S3: download": _command(
        "s5cmd", lambda it: [*it.servers.s5cmd, "cp", f"s3:/{it.remote}/*", f"{it.local_target}/"], True
    ),
    "S3: copy": _command("s5cmd", lambda it: [*it.servers.s5cmd, "cp", f"s3:/{it.remote}/*", f"s3:/{it.target}/"]),
    "S3: new versions": _replace_versions,
    "WebHDFS: upload": _transfer("web", lambda it: _webhdfs(it, is_upload=True)),
    "WebHDFS: download": _transfer("web", lambda it: _webhdfs(it, is_upload=False), True),
    "Hadoop: `-put`": _command(
        "hadoop", lambda it: [*it.servers.hadoop, "-put", "-d", "-t", "16", it.local, it.target]
    ),
    "Hadoop: `-get`": _command(
        "hadoop", lambda it: [*it.servers.hadoop, "-get", "-t", "16", it.remote, it.local_target], True
    ),
    "Mount: `cp -r`": _command("mount", lambda it: ["cp", "-r", it.local, it.mounted(it.target)]),
    "Mount: `cp -a`": _command("mount", lambda it: ["cp", "-a", it.local, it.mounted(it.target)]),
    "Mount: `tar -x`": _untar,
    "Mount: `rsync -a`": _command("mount", lambda it: ["rsync", "-a", f"{it.local}/", it.mounted(it.target)]),
    "Mount: `cp -r` from it": _command("mount", lambda it: ["cp", "-r", it.mounted(it.remote), it.local_target], True),
    "Mount: random writes": _overwrite("mount", _write_mounted),
}
