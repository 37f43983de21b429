"""Python libraries over hdfs:// (through hdfs-native) and WebHDFS."""

import duckdb
import fsspec
import hdfs
import hdfs_native
import opendal
import pandas as pd
import pyarrow as pa
import pyarrow.dataset
import pyarrow.parquet
import pytest
from clients import content
from deltalake import DeltaTable, write_deltalake

MIB = 1 << 20
DATA = content(5 * MIB // 2 + 77)
TABLE = pa.table(
    {
        "id": range(3000),
        "text": [f"돌담 {number}" for number in range(3000)],
        "part": [f"p{number % 3}" for number in range(3000)],
    }
)


@pytest.fixture(params=["hdfs", "webhdfs"])
def url(request, place):
    """The URL of a new directory. Without a user in it, WebHDFS needs one that everyone may write to."""
    hdfs_native.Client(f"hdfs://{place.rpc}").mkdirs(place.path, 0o777, create_parent=True)
    return getattr(place, request.param)


def test_hdfs_native_writes_reads_and_appends(place):
    client, path = hdfs_native.Client(f"hdfs://{place.rpc}"), f"{place.path}/file"
    with client.create(path, hdfs_native.WriteOptions(block_size=MIB)) as writer:
        writer.write(DATA[: MIB + 700])
    for start, end in ((MIB + 700, MIB + 1000), (MIB + 1000, 2 * MIB), (2 * MIB, len(DATA))):
        with client.append(path) as writer:
            writer.write(DATA[start:end])
        assert client.read(path).read() == DATA[:end]
    assert client.read(path).read_range(MIB - 5, 1000) == DATA[MIB - 5 : MIB + 995]
    place.check_natively("file", DATA)


def test_hdfs_native_lists_and_changes(place):
    client, root = hdfs_native.Client(f"hdfs://{place.rpc}"), place.path
    for name in ("a/one", "a/two", "b/three"):
        with client.create(f"{root}/{name}") as writer:
            writer.write(name.encode())
    with pytest.raises(FileExistsError):
        client.create(f"{root}/a/one")
    with pytest.raises(FileExistsError):
        client.rename(f"{root}/b/three", f"{root}/a/two")
    client.rename(f"{root}/b/three", f"{root}/a/two", overwrite=True)
    assert client.delete(f"{root}/b")
    assert not client.delete(f"{root}/b")
    listed = [(it.path.removeprefix(root), it.isdir, it.length) for it in client.list_status(root, recursive=True)]
    assert sorted(listed) == [("/a", True, 0), ("/a/one", False, 5), ("/a/two", False, 7)]
    assert client.read(f"{root}/a/two").read() == b"b/three"
    with pytest.raises(FileNotFoundError):
        client.read(f"{root}/b/three")


def test_fsspec(url, place):
    fs, root = fsspec.url_to_fs(url)
    name = "a b+c=돌담"
    # With WebHDFS, every full buffer is one append.
    with fs.open(f"{root}/new", "wb", block_size=MIB) as file:
        for start in range(0, len(DATA), 600_000):
            file.write(DATA[start : start + 600_000])
    fs.mv(f"{root}/new", f"{root}/{name}")
    assert [(it["name"], it["size"]) for it in fs.ls(root, detail=True)] == [(f"{root}/{name}", len(DATA))]
    assert fs.cat_file(f"{root}/{name}") == DATA
    assert fs.cat_file(f"{root}/{name}", MIB - 5, MIB + 5) == DATA[MIB - 5 : MIB + 5]
    place.check_natively(name, DATA)
    fs.rm(f"{root}/{name}")
    with pytest.raises(FileNotFoundError):
        fs.cat_file(f"{root}/{name}")


def test_hdfscli(place, tmp_path):
    client = hdfs.InsecureClient(f"http://{place.http}", user=place.user, root=place.path)
    # A generator is sent with chunked encoding.
    client.write("in/file", (part for part in (DATA[:1000], DATA[1000:MIB])), blocksize=MIB)
    client.write("in/file", DATA[MIB:], append=True)
    with pytest.raises(hdfs.HdfsError, match="already exists"):
        client.write("in/file", b"refused")
    with client.read("in/file", offset=MIB - 5, length=10) as reader:
        assert reader.read() == DATA[MIB - 5 : MIB + 5]
    client.download("in", str(tmp_path / "local"))
    assert (tmp_path / "local/file").read_bytes() == DATA
    # These depend on the text of the errors for a missing target and for a target that is a file.
    client.upload("out", str(tmp_path / "local"))
    client.upload("out/file", str(tmp_path / "local/file"), overwrite=True)
    client.rename("out", "renamed")
    assert client.delete("in", recursive=True)
    assert client.status("in", strict=False) is None
    assert client.list("") == ["renamed"]
    assert client.content("renamed")["length"] == len(DATA)
    with client.read("renamed/file") as reader:
        assert reader.read() == DATA
    place.check_natively("renamed/file", DATA)


@pytest.mark.parametrize("service", ["hdfs-native", "webhdfs"])
def test_opendal(place, service):
    if service == "webhdfs":
        options = {"endpoint": f"http://{place.http}", "user_name": place.user}
    else:
        options = {"name_node": f"hdfs://{place.rpc}"}
    operator = opendal.Operator(service, root=place.path, **options)
    operator.write("dir/file", DATA[:MIB])
    operator.write("dir/file", DATA[MIB:], append=True)
    operator.write("dir/gone", b"x")
    operator.delete("dir/gone")
    assert operator.stat("dir/file").content_length == len(DATA)
    assert operator.read("dir/file") == DATA
    assert operator.read("dir/file", offset=MIB - 5, size=10) == DATA[MIB - 5 : MIB + 5]
    assert [it.path for it in operator.list("dir/") if it.path != "dir/"] == ["dir/file"]
    with pytest.raises(opendal.exceptions.NotFound):
        operator.read("dir/gone")
    place.check_natively("dir/file", DATA)


def test_pandas(url, place):
    frame = TABLE.to_pandas()
    frame.to_csv(f"{url}/table.csv", index=False)
    pd.testing.assert_frame_equal(pd.read_csv(f"{url}/table.csv"), frame)
    place.check_natively("table.csv", frame.to_csv(index=False).encode())
    # For Parquet at an hdfs:// URL, pandas loads libhdfs unless there are storage options.
    options = {"storage_options": {}} if url == place.hdfs else {}
    frame.to_parquet(f"{url}/table.parquet", **options)
    pd.testing.assert_frame_equal(pd.read_parquet(f"{url}/table.parquet", **options), frame)


def test_pyarrow(url):
    # pyarrow's own HadoopFileSystem needs libhdfs, a wrapper of the Java client that only Hadoop's archive contains.
    fs, root = fsspec.url_to_fs(url)
    pyarrow.parquet.write_to_dataset(TABLE, root, partition_cols=["part"], filesystem=fs)
    assert sorted(fs.ls(root, detail=False)) == [f"{root}/part=p{number}" for number in range(3)]
    dataset = pyarrow.dataset.dataset(root, partitioning="hive", filesystem=fs)
    assert dataset.to_table().sort_by("id").equals(TABLE)


def test_duckdb(url):
    with duckdb.connect() as connection:
        connection.register_filesystem(fsspec.url_to_fs(url)[0])
        connection.register("source", TABLE)
        connection.execute(f"COPY source TO '{url}/table.parquet'")
        rows = connection.execute(f"SELECT * FROM read_parquet('{url}/*.parquet') ORDER BY id").fetchall()
    assert rows == [tuple(row.values()) for row in TABLE.to_pylist()]


def test_delta_lake(place):
    def ids(table):
        # Its own engine reads through hdfs-native.
        return sorted(pa.table(table.scan()).column("id").to_pylist())

    write_deltalake(place.hdfs, TABLE.slice(0, 1000), partition_by=["part"])
    stale = DeltaTable(place.hdfs)
    write_deltalake(place.hdfs, TABLE.slice(1000, 1000), mode="append")
    # This writer finds that its version number is taken, and retries with the next.
    write_deltalake(stale, TABLE.slice(2000), mode="append")
    table = DeltaTable(place.hdfs)
    table.delete("id >= 2500")
    table.create_checkpoint()
    assert table.version() == 3
    assert ids(DeltaTable(place.hdfs)) == list(range(2500))
    assert ids(DeltaTable(place.hdfs, version=0)) == list(range(1000))
