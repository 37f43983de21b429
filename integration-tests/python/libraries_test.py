"""The form that docs/python.md gives for each data library. Credentials come only from the environment."""

import dask.dataframe
import datasets
import duckdb
import pandas as pd
import polars as pl
import pyarrow as pa
import pyarrow.dataset
import pyarrow.parquet as pq
import pytest
import webdataset
from support import command, python

COLUMNS = {"id": list(range(5000)), "name": [f"돌 {number}" for number in range(5000)]}
FRAME = pd.DataFrame(COLUMNS)


@pytest.mark.parametrize("name", ["csv", "csv.gz", "csv.zip", "json", "parquet", "feather", "pickle"])
def test_pandas_takes_the_url(fs, url, root, name):
    kind = name.split(".")[0]
    getattr(FRAME, f"to_{kind}")(f"{url}/table.{name}")
    assert fs.find(root) == [f"{root}/table.{name}"]
    assert getattr(pd, f"read_{kind}")(f"doldam://{root}/table.{name}")[list(COLUMNS)].to_dict("list") == COLUMNS


@pytest.mark.parametrize("name", ["csv", "csv.gz", "pickle"])
def test_a_failure_in_pandas_keeps_the_old_file(fs, url, name):
    class Broken:
        def __str__(self):
            raise ZeroDivisionError

        __reduce__ = __str__

    fs.pipe_file(f"{url}/table.{name}", b"old")
    with pytest.raises(ZeroDivisionError):
        getattr(pd.DataFrame([*range(50_000), Broken()]), f"to_{name.split('.')[0]}")(f"{url}/table.{name}")
    assert fs.cat_file(f"{url}/table.{name}") == b"old"


def test_pandas_does_not_skip_a_link(url, root):
    FRAME.to_parquet(f"{url}/table/a.parquet")
    command("ln", "-s", "a.parquet", f"{root}/table/b.parquet")
    with pytest.raises(OSError, match="symbolic link"):
        pd.read_parquet(f"{url}/table")


@pytest.mark.parametrize("scheduler", ["threads", "processes"])
def test_dask_takes_the_url(fs, url, scheduler):
    with dask.config.set(scheduler=scheduler, num_workers=2):
        dask.dataframe.from_pandas(FRAME, npartitions=4).to_parquet(f"{url}/table")
        assert len(fs.ls(f"{url}/table")) == 4
        dask.dataframe.read_parquet(f"{url}/table").to_csv(f"{url}/*.csv", index=False)
        assert dask.dataframe.read_csv(f"{url}/*.csv", blocksize=8000).compute().to_dict("list") == COLUMNS


@pytest.mark.parametrize("has_host", [True, False], ids=["host", "no-host"])
def test_datasets_takes_the_url(fs, url, root, has_host):
    url = url if has_host else f"doldam://{root}"
    dataset = datasets.Dataset.from_dict(COLUMNS)
    dataset.save_to_disk(f"{url}/saved", num_shards=2)
    assert len(fs.glob(f"{root}/saved/*.arrow")) == 2
    assert datasets.load_from_disk(f"{url}/saved").to_dict() == COLUMNS


@pytest.fixture
def load_dataset(private_network, url, monkeypatch):
    monkeypatch.setattr(datasets.config, "HF_HUB_OFFLINE", False)  # Otherwise it refuses every URL.
    datasets.Dataset.from_dict(COLUMNS).to_parquet(f"{url}/table.parquet")
    return lambda files, **options: list(datasets.load_dataset("parquet", data_files=files, split="train", **options))


def test_load_dataset_downloads_from_the_cluster_in_the_environment(load_dataset, root):
    assert load_dataset(f"doldam://{root}/*.parquet") == FRAME.to_dict("records")


@pytest.mark.parametrize("streaming", [True, False], ids=["streaming", "download"])
def test_load_dataset_keeps_the_host_of_a_chained_url(load_dataset, url, streaming, monkeypatch):
    # It drops the host of a plain URL. When streaming, it then mistakes the first directory for the host.
    monkeypatch.delenv("DOLDAM_NAMENODE")
    assert load_dataset(f"dir://*.parquet::{url}", streaming=streaming) == FRAME.to_dict("records")


def test_pyarrow_takes_the_url_with_a_prefix(fs, url):
    pq.write_table(pa.table(COLUMNS), f"fsspec+{url}/table.parquet")
    table = pq.read_table(f"fsspec+{url}/table.parquet")
    pa.dataset.write_dataset(
        table, f"fsspec+{url}/parts", format="parquet", max_rows_per_file=1000, max_rows_per_group=1000
    )
    assert len(fs.find(url)) == 6
    assert pa.dataset.dataset(f"fsspec+{url}/parts").to_table().sort_by("id").to_pydict() == COLUMNS


def test_a_failure_around_a_parquet_writer_keeps_the_old_file(fs, url):
    table = pa.table(COLUMNS)
    fs.pipe_file(f"{url}/table", b"old")
    with pytest.raises(ZeroDivisionError), pq.ParquetWriter(f"fsspec+{url}/table", table.schema) as writer:
        writer.write_table(table)
        raise ZeroDivisionError
    del writer
    assert fs.cat_file(f"{url}/table") == b"old"


@pytest.mark.parametrize("status", [0, 3])
def test_the_destructor_of_an_arrow_stream_saves_only_a_successful_program(fs, root, status):
    code = f"""
        from pyarrow.fs import FSSpecHandler, PyFileSystem
        stream = PyFileSystem(FSSpecHandler(fs)).open_output_stream("{root}/file", buffer_size=100)
        stream.write(b"data")
        sys.exit({status})
    """
    python(code, status)
    assert fs.cat(root, recursive=True) == ({} if status else {f"{root}/file": b"data"})


@pytest.mark.parametrize("kind", ["parquet", "csv"])
def test_duckdb_takes_the_url_of_a_registered_file_system(fs, url, root, kind):
    with duckdb.connect(config={"autoinstall_known_extensions": False}) as database:
        database.register_filesystem(fs)
        for rows in (10, 5000):
            database.sql(f"COPY (FROM FRAME LIMIT {rows}) TO '{url}/table.{kind}'")
        assert fs.find(url) == [f"{root}/table.{kind}"]
        with pytest.raises(duckdb.Error, match="broken"):
            query = "SELECT if(range < 500000, range, error('broken')) FROM range(600000)"
            database.sql(f"COPY ({query}) TO '{url}/table.{kind}'")
        for name in ("table", "ta*"):
            assert database.sql(f"FROM '{url}/{name}.{kind}'").df().to_dict("list") == COLUMNS


@pytest.mark.parametrize("kind", ["parquet", "csv", "ipc"])
def test_polars_takes_an_open_file(fs, url, kind):
    with fs.open(f"{url}/table", "wb") as file:
        getattr(pl.DataFrame(COLUMNS), f"write_{kind}")(file)
    with fs.open(f"{url}/table") as file:
        assert getattr(pl, f"read_{kind}")(file).to_dict(as_series=False) == COLUMNS


def test_webdataset_takes_a_pipe_from_the_command(fs, root):
    for shard in range(2):
        with fs.open(f"{root}/{shard}.tar", "wb") as file, webdataset.TarWriter(file) as archive:
            for number in range(shard * 50, shard * 50 + 50):
                archive.write({"__key__": str(number), "cls": number})
    samples = webdataset.WebDataset(f"pipe:doldam cat {root}/{{0..1}}.tar", shardshuffle=False).decode()
    assert [sample["cls"] for sample in samples] == list(range(100))
