"""A copy is never more open than its source."""

import os

import fsspec
import pytest
from support import command

MODES = {"private": 0o700, "private/file": 0o644, "team": 0o750, "team/sub": 0o700, "team/sub/file": 0o600}


@pytest.fixture(autouse=True)
def umask():
    previous = os.umask(0o022)
    yield
    os.umask(previous)


@pytest.fixture
def tree(tmp_path):
    for name, mode in {"": 0o711, **MODES}.items():
        path = tmp_path / "tree" / name
        path.touch() if name.endswith("file") else path.mkdir()
        path.chmod(mode)
    return tmp_path / "tree"


def modes(fs, root):
    return {name: fs.info(f"{root}/{name}")["mode"] & 0o777 for name in MODES}


@pytest.mark.parametrize(
    ("suffix", "options"), [("", {"recursive": True}), ("", {"recursive": True, "maxdepth": 3}), ("/**/file", {})]
)
def test_copies_keep_the_modes_of_files_and_directories(fs, root, tree, tmp_path, suffix, options):
    fs.put(f"{tree}{suffix}", f"{root}/new/put", **options)
    fs.copy(f"{root}/new/put{suffix}", f"{root}/copy", **options)
    fs.get(f"{root}/copy{suffix}", f"{tmp_path}/get", **options)
    assert modes(fs, f"{root}/new/put") == modes(fs, f"{root}/copy") == MODES
    assert {name: (tmp_path / "get" / name).stat().st_mode & 0o777 for name in MODES} == MODES
    assert (tmp_path / "get").stat().st_mode & 0o777 == (0o755 if suffix else 0o711)
    assert fs.info(f"{root}/new")["mode"] & 0o777 == 0o755


def test_a_deferred_or_compressed_upload_stays_private(fs, root, tree):
    fs.touch(f"{root}/replaced")
    with fs.transaction:
        fs.put_file(tree / "team/sub/file", f"{root}/deferred")
        fs.put_file(tree / "team/sub/file", f"{root}/replaced")
    fs.put_file(tree / "team/sub/file", f"{root}/compressed", compression="gzip")
    assert [entry["mode"] & 0o777 for entry in fs.ls(root)] == [0o600] * 3


def test_a_write_through_a_cache_is_not_a_copy_of_the_cached_file(fs, url):
    fs.touch(f"{url}/shared")
    os.umask(0o077)
    with fsspec.open(f"simplecache::{url}/shared", "wb") as file:
        file.write(b"new")
    assert fs.info(f"{url}/shared")["mode"] & 0o777 == 0o644


def test_a_copied_directory_grants_nothing_to_another_group_or_through_a_mask(fs, root, tmp_path):
    for name in ("group", "acl"):
        fs.mkdir(f"{root}/from/{name}")
    fs.chmod(f"{root}/from/group", 0o750)
    command("chown", ":other", f"{root}/from/group")
    fs.chmod(f"{root}/from/acl", 0o700)
    command("setfacl", "-m", "user:alice:r-x", f"{root}/from/acl")
    fs.copy(f"{root}/from", f"{root}/to", recursive=True)
    fs.get(f"{root}/from/acl", tmp_path / "acl", recursive=True)
    assert [entry["mode"] & 0o777 for entry in fs.ls(f"{root}/to")] == [0o700] * 2
    assert (tmp_path / "acl").stat().st_mode & 0o777 == 0o700
