"""Options, credentials, permissions and the pytest plugin."""

import errno
import os
import pickle
import re
import socket
import subprocess
import sys
import traceback
from importlib.resources import files
from pathlib import Path

import fsspec
import pytest
from cluster import Server, wait_until
from doldam import DoldamFileSystem
from doldam.testing import LocalCluster
from support import TIMEOUT, command, fails


@pytest.fixture
def offline():
    """An address that refuses connections."""
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{reserved.getsockname()[1]}"


def test_the_package_is_typed():
    assert (files("doldam") / "py.typed").is_file()


def test_a_url_or_an_option_overrides_the_variable(doldam_cluster, url, root, offline, monkeypatch):
    assert fsspec.url_to_fs(f"doldam://{root}")[0].isdir(root)
    monkeypatch.setenv("DOLDAM_NAMENODE", offline)
    assert fsspec.url_to_fs(url)[0].isdir(root)
    assert DoldamFileSystem([offline, doldam_cluster.namenode]).isdir(root)


def test_the_url_of_another_cluster_is_refused(fs, root, offline):
    for call in (fs.rm, fs.exists, fs.find, lambda it: fs.rename(root, it)):
        with pytest.raises(ValueError, match=offline):
            call(f"doldam://{offline}{root}")
    assert fs.isdir(root)


@pytest.mark.slow
def test_an_offline_cluster_does_not_look_empty(offline):
    fs = DoldamFileSystem(offline, timeout=0.2)
    for call in (fs.exists, fs.isdir, fs.isfile, fs.find, fs.glob, lambda it: list(fs.walk(it))):
        with pytest.raises(ConnectionError, match=offline):
            call("/checkpoint")


@pytest.mark.slow
def test_the_default_address_is_that_of_the_command(private_network, tmp_path):
    namenode = Server(["doldam", "namenode"], "127.0.0.1:8020", tmp_path / "namenode")
    subprocess.run(["doldam", "namenode", "--format", "--dir", namenode.directory], check=True)
    namenode.start()
    try:
        command("mkdir", "/default")
        for url in ("doldam:///default", "doldam://127.0.0.1/default"):
            assert fsspec.url_to_fs(url)[0].isdir(url)
    finally:
        namenode.kill()


def test_an_invalid_option_is_named(fs):
    for name, value in {"timeout": -1, "replication": 0, "namenodes": "", "credentails": "file"}.items():
        with pytest.raises((TypeError, ValueError), match=name):
            DoldamFileSystem(**{name: value})


@pytest.mark.slow
def test_a_users_tests_get_a_cluster_that_is_then_removed(tmp_path, offline):
    (tmp_path / "user_test.py").write_text(
        "import fsspec\n"
        "def test_it(doldam_cluster, doldam_fs, doldam_url):\n"
        "    with fsspec.open(f'{doldam_url}/file', 'w') as file: file.write('text')\n"
        "    assert doldam_fs.cat(f'{doldam_url}/file') == b'text'\n"
        "    print(f'left /proc/{doldam_cluster.process.pid} {doldam_cluster.directory}')\n"
    )
    environment = {**os.environ, "DOLDAM_NAMENODE": offline, "DOLDAM_CREDENTIALS": str(tmp_path / "production")}
    del environment["DOLDAM_BIN"]
    arguments = [sys.executable, "-m", "pytest", "-qs"]
    output = subprocess.check_output(arguments, cwd=tmp_path, env=environment, text=True, timeout=TIMEOUT)
    assert not any(map(os.path.exists, re.search(r"left (\S+) (.+)", output).groups()))


def test_a_cluster_that_cannot_start_gives_the_cause(tmp_path):
    with pytest.raises(FileNotFoundError, match="DOLDAM_BIN"):
        LocalCluster(binary=tmp_path / "missing")
    with pytest.raises(RuntimeError, match="--datanodes"):
        LocalCluster(datanodes=-1)


@pytest.fixture(scope="module")
def secured():
    with LocalCluster(secure=True, datanodes=1) as cluster:
        yield cluster


class TestCredentials:
    @pytest.fixture
    def doldam_cluster(self, secured):
        return secured

    @pytest.fixture
    def ann(self, fs, root, tmp_path):
        command("admin", "key", "create", "ann", "--output", tmp_path / "ann")
        fs.chmod(root, 0o777)
        return tmp_path / "ann"

    def test_each_source_selects_the_user_and_the_cluster(self, fs, root, ann, monkeypatch):
        assert os.environ["DOLDAM_NAMENODE"] in ann.read_text()
        monkeypatch.delenv("DOLDAM_NAMENODE")
        DoldamFileSystem().pipe_file(f"{root}/admin", b"x")
        DoldamFileSystem(credentials=ann).pipe_file(f"{root}/path", b"x")
        pickled = pickle.dumps(DoldamFileSystem(credentials_text=ann.read_text()))
        DoldamFileSystem.clear_instance_cache()
        pickle.loads(pickled).pipe_file(f"{root}/text", b"x")
        assert DoldamFileSystem().cat(f"{root}/text") == b"x"
        monkeypatch.setenv("DOLDAM_CREDENTIALS", str(ann))
        DoldamFileSystem().pipe_file(f"{root}/variable", b"x")
        assert [Path(it["name"]).name for it in fs.ls(root) if it["owner"] == "ann"] == ["path", "text", "variable"]

    def test_no_message_shows_the_key(self, secured, ann):
        text = ann.read_text()
        key = re.search(r"doldam-key-[\w.-]+", text)[0]
        shown = repr(DoldamFileSystem(credentials_text=text)) + str(pickle.dumps(DoldamFileSystem(credentials=ann)))
        for mistake in (
            lambda: fsspec.url_to_fs(f"doldam://ann:{key}@{secured.namenode}/"),
            lambda: DoldamFileSystem(credentials=text),
            lambda: DoldamFileSystem(credentials_text=text.replace(key, f'{key}"!')),
            lambda: DoldamFileSystem(credentials_text=text).info("/missing"),
        ):
            with pytest.raises((ValueError, OSError)) as raised:
                mistake()
            shown += "".join(traceback.format_exception(raised.value))
        assert key[-16:] not in shown

    def test_missing_credentials_are_explained(self, fs, tmp_path):
        with pytest.raises(PermissionError, match="credentials"):
            DoldamFileSystem(credentials="").exists("/")
        with fails(errno.ENOENT, "missing"):
            DoldamFileSystem(credentials=tmp_path / "missing").exists("/")

    def test_an_unreadable_directory_does_not_look_empty(self, fs, root, ann, tmp_path):
        secret = f"{root}/tree/private/file"
        fs.pipe_file(secret, b"x")
        fs.chmod(f"{root}/tree/private", 0o700)
        user = DoldamFileSystem(credentials=ann)
        for call in (user.cat, user.exists, user.touch, user.rm):
            with fails(errno.EACCES, "private"):
                call(secret)
        for call in (user.find, user.du, lambda it: user.glob(f"{it}/**"), lambda it: user.get(it, tmp_path, True)):
            with fails(errno.EACCES, "private"):
                call(root)

    @pytest.mark.slow
    def test_a_revoked_key_stops_working(self, ann):
        def refusal():
            try:
                user.info("/")
            except PermissionError as error:
                return error

        user = DoldamFileSystem(credentials=ann)
        assert not refusal()
        command("admin", "key", "revoke", "ann", "--all")
        assert "key" in str(wait_until("the key is refused", refusal))
