"""Files that are changed in place, and files that threads share."""

import errno
import io
import random
import zipfile
from concurrent.futures import ThreadPoolExecutor

import pytest
from clients import content
from support import command, fails, python

DATA = content(700_000)


@pytest.fixture
def path(root):
    command("put", "--block-size", "256KiB", "-", f"{root}/file", stdin=DATA)
    return f"{root}/file"


def test_it_behaves_like_a_local_file(fs, path, tmp_path):
    (tmp_path / "local").write_bytes(DATA)
    chance = random.Random(1)
    with fs.open(path, "r+b") as file, open(tmp_path / "local", "r+b", buffering=0) as local:
        for step in range(300):
            size = chance.choice([0, 1, 4096, 70_000])
            calls = [("seek", chance.randrange(800_000)), ("write", chance.randbytes(size)), ("read", size)]
            calls += [("readline",), ("tell",), ("truncate", chance.randrange(500_000, 900_000))]
            name, *arguments = chance.choice(calls)
            assert getattr(file, name)(*arguments) == getattr(local, name)(*arguments), name
            if step % 50 == 0:
                file.sync()
                assert fs.cat_file(path) == (tmp_path / "local").read_bytes()
    assert fs.cat_file(path) == (tmp_path / "local").read_bytes()


def test_a_zip_archive_is_extended_and_text_is_edited(fs, root):
    with fs.open(f"{root}/zip", "wb") as file, zipfile.ZipFile(file, "w") as archive:
        archive.writestr("a", "one")
    with fs.open(f"{root}/zip", "rb+") as file, zipfile.ZipFile(file, "a") as archive:
        archive.writestr("b", "two")
    assert zipfile.ZipFile(io.BytesIO(fs.cat_file(f"{root}/zip"))).namelist() == ["a", "b"]
    fs.pipe_file(f"{root}/text", b"one\ntwo\n")
    with fs.open(f"{root}/text", "r+") as file:
        assert file.read() == "one\ntwo\n"
        file.seek(0)
        file.write("ONE")
    assert fs.cat_file(f"{root}/text") == b"ONE\ntwo\n"


def test_an_exception_a_conflict_or_a_missing_close_changes_nothing(fs, path):
    with pytest.raises(KeyError), fs.open(path, "r+b") as file:
        file.write(b"new")
        raise KeyError
    opened = f"import fsspec; file = fsspec.filesystem('doldam').open({path!r}, 'r+b')"
    python(f"{opened}; file.read(1)")
    python(f"{opened}; file.write(b'new')", status=1)
    assert fs.cat_file(path) == DATA
    with fails(errno.ESTALE), fs.open(path, "r+b") as file:
        file.write(b"new")
        fs.pipe_file(path, b"theirs")
    assert fs.cat_file(path) == b"theirs"
    with fails(errno.ENOENT):
        fs.open(f"{path}-missing", "r+b")


@pytest.mark.parametrize("mode", ["rb", "r+b"])
@pytest.mark.parametrize("call", [lambda file: file.read(8), lambda file: file.readline()], ids=["read", "readline"])
def test_threads_that_share_a_file_get_each_record_once(fs, root, mode, call):
    records = [b"%07d\n" % number for number in range(20_000)]
    fs.pipe_file(f"{root}/records", b"".join(records))
    with fs.open(f"{root}/records", mode) as file, ThreadPoolExecutor(4) as pool:
        parts = list(pool.map(lambda _: list(iter(lambda: call(file), b"")), range(4)))
    assert sorted(record for part in parts for record in part) == records


def test_a_write_that_races_with_close_is_saved_or_refused(fs, root):
    def write():
        written = 0
        with pytest.raises(ValueError, match="closed file"):
            while True:
                written += file.write(b"x" * 100)
        return written

    with ThreadPoolExecutor(3) as pool, fs.open(f"{root}/shared", "wb") as file:
        writers = [pool.submit(write) for _ in range(3)]
        file.publish()
    assert sum(writer.result() for writer in writers) == fs.size(f"{root}/shared")
