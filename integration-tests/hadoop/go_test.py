"""Go's client (colinmarc/hdfs): its `hdfs` command, and a small program that appends."""

import os
import subprocess

import pytest
from clients import CACHE, content

# More than one packet, ending inside a checksum chunk.
DATA = content(300_077)


@pytest.fixture
def go(place):
    def run(*arguments, program="hdfs", stdin=b"", user=place.user):
        environment = {**os.environ, "HADOOP_NAMENODE": place.rpc, "HADOOP_USER_NAME": user}
        words = [str(word).replace("@", place.path, 1) if str(word)[0] == "@" else str(word) for word in arguments]
        command = [CACHE / "go" / program, *words]
        result = subprocess.run(command, input=stdin, capture_output=True, env=environment, timeout=300)
        if result.returncode != 0:
            raise OSError(result.stderr.decode())
        return result.stdout

    run("mkdir", "-p", "@")
    return run


@pytest.mark.parametrize("size", [0, 1, len(DATA)])
def test_write_and_read(go, place, size):
    go("put", "-", "@/file", stdin=DATA[:size])
    assert go("cat", "@/file") == DATA[:size]
    place.check_natively("file", DATA[:size])


def test_file_of_two_default_blocks(go, place, tmp_path):
    data = DATA * 450
    assert len(data) > 128 << 20
    go("put", "-", "@/file", stdin=data)
    go("get", "@/file", tmp_path / "file")
    is_equal = (tmp_path / "file").read_bytes() == data
    assert is_equal
    assert go("tail", "-c", 1000, "@/file") == data[-1000:]
    place.check_natively("file", data)
    (tmp_path / "file").unlink()
    go("rm", "@/file")


def test_append(go, place):
    go("touch", "@/file")
    ends = [700, 1000, 1000, len(DATA)]
    for start, end in zip([0, *ends], ends, strict=False):
        go(place.rpc, "@/file", program="append", stdin=DATA[start:end])
        assert go("cat", "@/file") == DATA[:end]
    place.check_natively("file", DATA)


def test_append_across_the_small_blocks_of_a_native_file(go, place, cluster):
    cluster.run("put", "--block-size", "64KiB", "-", f"{place.path}/file", stdin=DATA[:100_000])
    go(place.rpc, "@/file", program="append", stdin=DATA[100_000:])
    assert go("cat", "@/file") == DATA
    place.check_natively("file", DATA)


def test_listing_and_changes(go):
    go("mkdir", "-p", "@/a/b")
    go("put", "-", "@/a/file", stdin=b"12345")
    go("touch", "@/a/old", "@/gone")
    go("mv", "@/a/file", "@/a/old")
    go("chmod", "600", "@/a/old")
    go("chown", "-R", "ann:staff", "@/a")
    go("rm", "@/gone")
    assert go("ls", "@") == b"a\n"
    rows = [line.split() for line in go("ls", "-l", "@/a").decode().splitlines()]
    assert [[*row[:4], row[-1]] for row in rows] == [
        ["drwxr-xr-x", "ann", "staff", "0", "b"],
        ["-rw-------", "ann", "staff", "5", "old"],
    ]
    assert go("du", "-s", "@").split()[0] == b"5"
    assert go("cat", "@/a/old", user="ann") == b"12345"
    with pytest.raises(OSError, match="AccessControlException"):
        go("cat", "@/a/old", user="bob")
    with pytest.raises(OSError, match="does not exist"):
        go("cat", "@/gone")
    with pytest.raises(OSError, match="already exists"):
        go("put", "-", "@/a/old")
