"""Hadoop 3.5's file system contract tests pass, except those that fail on HDFS."""

import subprocess

import contract
import pytest
from clients import HERE, TOOLS, write_site
from cluster import Cluster


@pytest.mark.parametrize(("scheme", "at_least"), [("hdfs", 513), ("webhdfs", 416)])
def test_contract(binary, scheme, at_least, tmp_path):
    (tmp_path / "Suites.java").write_text(contract.source())
    TOOLS.compile([tmp_path / "Suites.java", *(HERE / "contract").glob("*.java")], tmp_path)
    write_site(tmp_path / "core-site.xml", TOOLS.local_jobs(tmp_path) | {"dfs.blocksize": 1 << 20})
    omitted = "|".join(contract.FAIL_ON_HDFS[scheme])
    # Some suites empty the root directory, or enter safe mode.
    with Cluster(binary, tmp_path / "cluster") as cluster:
        target = cluster.url if scheme == "hdfs" else f"webhdfs://{cluster.http}"
        options = [f"-Dtarget={target}", f"-Dtest.build.data={tmp_path}/data", "-ea:org.apache.hadoop.fs..."]
        command = TOOLS.java(*options, "Runner", omitted, *contract.SUITES, before=[tmp_path])
        with open(tmp_path / "log", "wb") as log:
            subprocess.run(command, cwd=tmp_path, stdout=log, stderr=log, check=True, timeout=900)
    results = (tmp_path / "results.tsv").read_text().splitlines()
    if failures := [line[:300] for line in results if line.startswith("FAILED")]:
        pytest.fail("\n".join(failures), pytrace=False)
    assert sum(line.startswith("SUCCESSFUL") for line in results) >= at_least
