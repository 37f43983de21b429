"""Every verb of `hadoop fs`, with both client versions, over hdfs:// and webhdfs://."""

import gzip
import subprocess
from pathlib import Path

import pytest
from clients import HADOOP_33, content
from shell import Shell, start_worker

MIB = 1 << 20
SMALL_BLOCKS = ("-D", f"dfs.blocksize={MIB}")
# Two and a half small blocks, ending inside a checksum chunk.
DATA = content(5 * MIB // 2 + 77)


@pytest.fixture(scope="module")
def worker(hadoop, tmp_path_factory):
    with start_worker(hadoop, tmp_path_factory.mktemp("shell")) as worker:
        yield worker


@pytest.fixture(params=["hdfs", "webhdfs"])
def fs(request, worker, place):
    shell = Shell(worker, place, request.param)
    shell("-mkdir", "-p", "@")
    return shell


@pytest.mark.parametrize("scheme", ["hdfs", "webhdfs"])
def test_command_lines_with_a_default_file_system(hadoop, place, scheme, tmp_path):
    address = getattr(place, scheme).removesuffix(place.path)
    setting = f"<property><name>fs.defaultFS</name><value>{address}</value></property>"
    (tmp_path / "core-site.xml").write_text(f"<configuration>{setting}</configuration>")
    command = hadoop.java("org.apache.hadoop.fs.FsShell", before=[tmp_path])
    subprocess.run([*command, "-put", "-", f"{place.path}/file"], input=DATA, check=True, timeout=300)
    assert subprocess.check_output([*command, "-cat", f"{place.path}/file"], timeout=300) == DATA


def test_put_and_get(fs, tmp_path):
    files = {"empty": b"", "sub/byte": b"x", "sub/block": DATA[:MIB], "sub/deep/blocks": DATA}
    for name, data in files.items():
        (tmp_path / "in" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "in" / name).write_bytes(data)
    fs(*SMALL_BLOCKS, "-put", "-t", 2, tmp_path / "in", "@/tree")
    fs("-get", "@/tree", tmp_path / "out")
    found = {str(it.relative_to(tmp_path / "out")): it for it in (tmp_path / "out").rglob("*") if it.is_file()}
    assert {name: path.read_bytes() for name, path in found.items()} == files
    for name, data in files.items():
        fs.check(f"tree/{name}", data)
    assert fs("-stat", "%b %o %r %F", "@/tree/sub/deep/blocks") == f"{len(DATA)} {MIB} 3 regular file"

    byte = tmp_path / "in/sub/byte"
    assert "File exists" in fs.fails("-copyFromLocal", byte, "@/tree/sub/block")
    fs("-copyFromLocal", "-f", "-d", byte, "@/tree/sub/block")
    fs("-copyToLocal", "@/tree/sub/block", tmp_path / "replaced")
    assert (tmp_path / "replaced").read_bytes() == b"x"
    fs("-moveFromLocal", byte, "@/moved")
    fs.check("moved", b"x")
    assert not byte.exists()


def test_cat_head_tail_text_and_getmerge(fs, tmp_path):
    fs.put("@/parts/a", DATA, *SMALL_BLOCKS)
    fs.put("@/parts/b", b"last")
    fs.put("@/text.gz", gzip.compress(b"compressed\n"))
    assert fs.bytes("-cat", "@/parts/*") == DATA + b"last"
    assert fs.bytes("-head", "@/parts/a") == DATA[:1024]
    assert fs.bytes("-tail", "@/parts/a") == DATA[-1024:]
    assert fs("-text", "@/text.gz") == "compressed"
    fs("-getmerge", "-nl", "@/parts", tmp_path / "merged")
    assert (tmp_path / "merged").read_bytes() == DATA + b"\nlast\n"
    assert "No such file" in fs.fails("-cat", "@/missing")
    assert "Is a directory" in fs.fails("-cat", "@/parts")


def test_reads_and_appends_to_a_native_file(fs, cluster):
    cluster.run("put", "--block-size", "1MiB", "-", f"{fs.place.path}/file", stdin=DATA)
    fs.check("file", DATA)
    fs("-appendToFile", "-", "@/file", stdin=b"more")
    fs.check("file", DATA + b"more")


def test_append(fs):
    # Creates the file, then appends inside a chunk, nothing, up to a block boundary, and from that boundary.
    ends = [700, 1000, 1000, MIB, len(DATA)]
    for start, end in zip([0, *ends], ends, strict=False):
        fs(*SMALL_BLOCKS, "-appendToFile", "-", "@/file", stdin=DATA[start:end])
        fs.check("file", DATA[:end])


def test_truncate(fs):
    fs.put("@/file", DATA, *SMALL_BLOCKS)
    assert "larger file size" in fs.fails("-truncate", len(DATA) + 1, "@/file")
    for length in (2 * MIB, MIB + 123, 0):
        fs("-truncate", "-w", length, "@/file")
        fs.check("file", DATA[:length])


def test_concat(fs):
    for name, data in {"a": DATA[:MIB], "b": DATA[MIB : MIB + 5], "c": DATA[MIB + 5 :]}.items():
        fs.put(f"@/{name}", data, *SMALL_BLOCKS)
    fs("-concat", "@/a", "@/b", "@/c")
    fs.check("a", DATA)
    assert fs.names("@") == ["@/a"]


def test_checksum_equals_that_of_hdfs(fs):
    fs.put("@/blocks", DATA, *SMALL_BLOCKS)
    fs.put("@/small", DATA[:1000])
    fs("-touchz", "@/empty")
    # Computed by HDFS 2.7.3.
    assert [line.split("\t")[1:] for line in fs("-checksum", "@/blocks", "@/small", "@/empty").splitlines()] == [
        ["MD5-of-2048MD5-of-512CRC32C", "000002000000000000000800b69f47f3b82bb67191aecf855c461b1d"],
        ["MD5-of-0MD5-of-512CRC32C", "0000020000000000000000007a2fe7312315860232a149f954a1f7be"],
        ["MD5-of-0MD5-of-0CRC32", "00000000000000000000000070bc8f4b72a86921468bf8e8441dce51"],
    ]


def test_mkdir_ls_find_and_test(fs):
    assert "No such file" in fs.fails("-mkdir", "@/a/b")
    fs("-mkdir", "-p", "@/a/b", "@/a/b")
    assert "File exists" in fs.fails("-mkdir", "@/a")
    fs.put("@/a/b/file.txt", b"12345")
    fs("-touchz", "@/a/empty")
    assert "not a directory" in fs.fails("-mkdir", "-p", "@/a/empty/below").lower()
    rows = [line.split() for line in fs("-ls", "-R", "@").splitlines()]
    user = fs.place.user
    assert [[*row[:3], row[4], row[7]] for row in rows] == [
        ["drwxr-xr-x", "-", user, "0", "@/a"],
        ["drwxr-xr-x", "-", user, "0", "@/a/b"],
        ["-rw-r--r--", "3", user, "5", "@/a/b/file.txt"],
        ["-rw-r--r--", "3", user, "0", "@/a/empty"],
    ]
    assert fs.names("-d", "@/a") == ["@/a"]
    assert fs.names("@/a/empty") == ["@/a/empty"]
    assert "No such file" in fs.fails("-ls", "@/missing")
    assert fs("-find", "@", "-name", "*.txt") == "@/a/b/file.txt"
    for path, true in {"@/a": "edzrw", "@/a/empty": "efzrw", "@/a/b/file.txt": "efsrw", "@/missing": ""}.items():
        assert "".join(flag for flag in "edfszrw" if fs.run("-test", f"-{flag}", path)[0] == 0) == true


def test_ls_of_more_than_one_page(fs):
    paths = [f"@/{number:04}" for number in range(1005)]
    # Each path costs several calls, which are much cheaper over RPC.
    fs("-mkdir", "-p", *(fs.place.hdfs + path[1:] for path in paths))
    assert fs.names("@") == paths


def test_names_with_special_characters(fs):
    names = sorted(["a b", "a+b", "a=b&c", "a;b,c", "돌담", "é'\"<x>#"])
    for name in names:
        fs("-touchz", "@/new")
        fs("-appendToFile", "-", "@/new", stdin=name.encode())
        fs("-mv", "@/new", f"@/{name}")
        fs.check(name, name.encode())
    assert fs.names("@") == [f"@/{name}" for name in names]


def test_cp_and_mv(fs):
    fs.put("@/a/file", DATA, *SMALL_BLOCKS)
    fs("-chmod", "640", "@/a/file")
    fs("-chown", "ann:staff", "@/a/file")
    fs("-touch", "-t", "20200102:030405", "@/a/file")
    fs("-setfattr", "-n", "user.k", "-v", "v", "@/a/file")
    fs("-cp", "-ptopax", "@/a", "@/b")
    fs.check("b/file", DATA)
    assert fs("-stat", "%a %u %g %y", "@/b/file") == "640 ann staff 2020-01-02 03:04:05"
    assert 'user.k="v"' in fs("-getfattr", "-d", "@/b/file")
    assert "File exists" in fs.fails("-cp", "@/a/file", "@/b/file")
    assert "File exists" in fs.fails("-mv", "@/a/file", "@/b/file")
    assert "No such file" in fs.fails("-mv", "@/a/file", "@/missing/file")
    fs.fails("-mv", "@/a", "@/a/inside")
    fs("-mv", "@/a/file", "@/a/renamed")
    fs("-mv", "@/a", "@/b")
    assert fs.names("-R", "@") == ["@/b", "@/b/a", "@/b/a/renamed", "@/b/file"]
    fs.check("b/a/renamed", DATA)


def test_rm_and_rmdir(fs):
    fs("-mkdir", "@/empty", "@/full")
    fs("-touchz", "@/file", "@/full/file", "@/kept")
    assert "not empty" in fs.fails("-rmdir", "@/full")
    assert "Is a directory" in fs.fails("-rm", "@/full")
    assert "No such file" in fs.fails("-rm", "@/missing")
    fs("-rm", "-f", "@/missing", "@/file")
    fs("-rmdir", "@/empty")
    fs("-rm", "-r", "-skipTrash", "@/full")
    assert fs.names("-R", "@") == ["@/kept"]


def test_trash_and_expunge(fs, cluster):
    root, trash = fs.url.removesuffix(fs.place.path), ("-D", "fs.trash.interval=60")
    fs.put("@/file", b"kept in the trash")
    fs(*trash, "-rm", "@/file")
    trashed = f"{root}/user/{fs.place.user}/.Trash/Current{fs.place.path}/file"
    assert fs.names("@") == []
    assert fs("-cat", trashed) == "kept in the trash"
    fs(*trash, "-D", f"fs.defaultFS={root}", "-expunge", "-immediate")
    assert fs.names(f"{root}/user/{fs.place.user}/.Trash") == []


def test_rm_can_be_undone_without_settings(fs, cluster):
    fs.put("@/home/file", b"needed after all")
    fs("-rm", "@/home/file")
    (entry,) = (it for it in cluster.records("trash", "ls") if it["path"] == f"{fs.place.path}/home/file")
    assert entry["trash_path"] == f"/user/{fs.place.user}/.Trash/Current{entry['path']}"
    cluster.run("trash", "restore", entry["path"])
    fs.check("home/file", b"needed after all")


def test_owners_and_permissions(fs):
    fs.put("@/home/file", b"private")
    fs("-chown", "-R", "ann", "@/home")
    fs("-chgrp", "-R", "staff", "@/home")
    fs("-chmod", "go-r", "@/home/file", user="ann")
    fs("-chmod", "1777", "@/home", user="ann")
    assert fs("-stat", "%a %u %g", "@/home", "@/home/file").splitlines() == ["1777 ann staff", "600 ann staff"]
    assert fs("-cat", "@/home/file", user="ann") == "private"
    for command in (("-cat", "@/home/file"), ("-mkdir", "@/other"), ("-rm", "-skipTrash", "@/home/file")):
        assert "permission denied" in fs.fails(*command, user="bob").lower()
    fs.fails("-chmod", "777", "@/home/file", user="bob")
    fs.fails("-chown", "bob", "@/home/file", user="ann")
    assert fs.run("-test", "-r", "@/home/file", user="bob")[0] == 1
    fs("-put", "-", "@/home/new", stdin=b"x", user="bob")
    assert fs("-stat", "%a %u %g", "@/home/file", "@/home/new").splitlines() == ["600 ann staff", "644 bob staff"]


def test_touch(fs):
    fs("-touch", "-c", "@/missing")
    fs("-touch", "-t", "20200102:030405", "@/file")
    fs("-touch", "-m", "-t", "20210102:030405", "@/file")
    assert fs("-stat", "%x, %y", "@/file") == "2020-01-02 03:04:05, 2021-01-02 03:04:05"
    fs("-touch", "-a", "-t", "20220102:030405", "@/file")
    assert fs("-stat", "%x, %y", "@/file") == "2022-01-02 03:04:05, 2021-01-02 03:04:05"
    assert fs.names("@") == ["@/file"]


def test_setrep(fs):
    fs.put("@/file", b"data", "-D", "dfs.replication=1")
    assert fs("-stat", "%r", "@/file") == "1"
    # Waits until the block has two locations.
    assert fs("-setrep", "-w", 2, "@/file").endswith("done")
    assert fs("-stat", "%r", "@/file") == "2"
    fs.check("file", b"data")


def test_du_count_and_df(fs):
    fs.put("@/a/file", DATA[:1000])
    fs.put("@/b", DATA[:10], "-D", "dfs.replication=2")
    assert fs("-du", "@").split() == ["1000", "3000", "@/a", "10", "20", "@/b"]
    assert fs("-du", "-s", "@").split() == ["1010", "3020", "@"]
    assert fs("-count", "-q", "@").split() == ["none", "inf", "none", "inf", "2", "2", "1010", "@"]
    fs("dfsadmin", "-setQuota", 5, fs.place.hdfs)
    assert fs("-count", "-q", "@").split() == ["5", "1", "none", "inf", "2", "2", "1010", "@"]
    fs("-mkdir", "@/last")
    assert "quota" in fs.fails("-mkdir", "@/excess").lower()
    assert fs("-count", "-u", "@").split() == ["5", "0", "none", "inf", "@"]
    size, _, available = map(int, fs("-df", "@").splitlines()[1].split()[1:4])
    assert 0 < available <= size


def test_extended_attributes(fs):
    fs("-touchz", "@/file")
    fs("-setfattr", "-n", "user.text", "-v", "a b", "@/file")
    fs("-setfattr", "-n", "user.bytes", "-v", "0x00ff", "@/file")
    assert fs("-getfattr", "-n", "user.text", "@/file").splitlines()[1:] == ['user.text="a b"']
    dump = fs("-getfattr", "-d", "-e", "hex", "@/file").splitlines()[1:]
    assert sorted(dump) == ["user.bytes=0x00ff", "user.text=0x612062"]
    fs("-setfattr", "-x", "user.bytes", "@/file")
    assert fs("-getfattr", "-d", "@/file").splitlines()[1:] == ['user.text="a b"']
    fs.fails("-getfattr", "-n", "user.bytes", "@/file")
    fs.fails("-setfattr", "-x", "user.bytes", "@/file")


def test_snapshots(fs):
    fs.put("@/file", b"before")
    fs("dfsadmin", "-allowSnapshot", fs.place.hdfs)
    assert fs("-createSnapshot", "@", "first").endswith(f"{fs.place.path}/.snapshot/first")
    fs.fails("-createSnapshot", "@", "first")
    fs("-put", "-f", "-", "@/file", stdin=b"after")
    fs("-renameSnapshot", "@", "first", "second")
    assert fs.names("@/.snapshot") == ["@/.snapshot/second"]
    fs.fails("-rm", "-skipTrash", "@/.snapshot/second/file")
    fs("-cp", "@/.snapshot/second/file", "@/restored")
    fs("-deleteSnapshot", "@", "second")
    assert fs.names("@/.snapshot") == []
    fs.check("restored", b"before")
    fs.check("file", b"after")


def test_getfacl_shows_the_mode(fs):
    fs("-chmod", "750", "@")
    assert fs("-getfacl", "@").splitlines()[3:] == ["user::rwx", "group::r-x", "other::---"]


def test_trusted_attributes_are_for_superusers(fs):
    fs.put("@/file", b"data")
    fs("-chown", "ann", "@/file")
    fs("-setfattr", "-n", "trusted.k", "-v", "v", "@/file")
    assert fs("-getfattr", "-d", "@/file").splitlines()[1:] == ['trusted.k="v"']
    assert fs("-getfattr", "-d", "@/file", user="ann").splitlines()[1:] == []
    fs.fails("-setfattr", "-x", "trusted.k", "@/file", user="ann")


def test_names_with_colons_are_escaped(fs, cluster):
    for name in ("log-12:30.txt", "a:b", "a%3Ab"):
        cluster.run("put", "-", f"{fs.place.path}/{name}", stdin=name.encode())
    assert sorted(fs.names("@")) == ["@/a%3Ab", "@/a%3ab", "@/log-12%3A30.txt"]
    assert [fs("-cat", f"@/{name}") for name in ("a%3Ab", "a%3ab", "log*")] == ["a%3Ab", "a:b", "log-12:30.txt"]
    fs("-mv", "@/log-12%3A30.txt", "@/log")
    fs.check("log", b"log-12:30.txt")


def test_a_user_name_in_another_script(worker, place):
    # The WebHDFS client refuses such names by default.
    fs = Shell(worker, place, "hdfs")
    fs("-mkdir", "-p", "@")
    fs("-chmod", "777", "@")
    fs("-put", "-", "@/file", user="민지")
    assert fs("-stat", "%u", "@/file") == "민지"


def test_append_in_a_new_block_needs_a_full_last_block(worker, hadoop, place, cluster):
    if hadoop == HADOOP_33:
        pytest.skip("Hadoop 3.3 has no -appendToFile -n")
    fs = Shell(worker, place, "hdfs")
    fs.put("@/file", DATA[:MIB], *SMALL_BLOCKS)
    fs("-appendToFile", "-n", "-", "@/file", stdin=b"accepted")
    assert "block" in fs.fails("-appendToFile", "-n", "-", "@/file", stdin=b"refused")
    fs.check("file", DATA[:MIB] + b"accepted")


def test_a_link_is_listed_and_deleted_but_not_read(fs: Shell, tmp_path: Path) -> None:
    if fs.place.cluster is None:
        pytest.skip("needs Doldam")
    fs("-mkdir", "@/tree")
    fs.put("@/kept", b"kept")
    fs.place.cluster.run("ln", "-s", "../kept", f"{fs.place.path}/tree/link")
    assert fs.names("-R", "@/tree") == ["@/tree/link"]
    for verb, *rest in (["-cat"], ["-checksum"], ["-cp", "@/copy"], ["-get", str(tmp_path / "out")]):
        assert "../kept" in fs.fails(verb, "@/tree/link", *rest)
    assert "../kept" in fs.fails("-appendToFile", "-", "@/tree/link", stdin=b"more")
    assert not (tmp_path / "out").exists()
    fs("-mv", "@/tree/link", "@/tree/moved")
    fs("-rm", "-r", "-skipTrash", "@/tree")
    assert fs.names("@") == ["@/kept"]
    fs.check("kept", b"kept")
