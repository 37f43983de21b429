"""A Kerberized site follows the migration guide, and then runs its YARN on Doldam."""

import dataclasses
import time
from concurrent.futures import ThreadPoolExecutor

import host
import pytest
from clients import HADOOP_35, YARN, content
from cluster import wait_until
from hadoop_site import HadoopSite
from sites import manual

ADOPT, COPY, SWITCH = manual("switching.md", "From a cluster with Kerberos")
DATA = content((5 << 20) // 2 + 77)
RENEW_SECONDS = 60


@pytest.fixture(scope="module")
def old(kdc, tmp_path_factory):
    return HadoopSite(tmp_path_factory.mktemp("old"), kdc)


@pytest.fixture(scope="module")
def new(new_site, old):
    """The new cluster. Its clients use the old installation's site files."""
    with new_site(3) as site:
        site.conf = old.conf
        site.shell(ADOPT)
        yield site


def test_distcp_copies_from_a_kerberized_hdfs(old, new, lone, kdc, drivers, tmp_path):
    hdfs, file = kdc.kinit("hdfs"), tmp_path / "file"
    file.write_bytes(DATA)

    def fs(*commands):
        return [drivers["3.5"](new, hdfs, *command.split()) for command in commands]

    def describe():
        return fs("-getfacl -R /data", "-getfattr -R -d /data", "-stat %n,%b,%Y /data/sales/*")

    with old.running("hdfs"), old.running("yarn"):
        fs("-mkdir -p /data/sales", f"-put {file} /data/sales/kept", "-touchz /data/sales/removed")
        fs("-chown -R ann:analysts /data", "-chmod -R 750 /data", "-setfacl -R -m user:bob:r-x /data")
        fs("-setfattr -n user.source -v import /data/sales/kept")
        new.shell(f"{COPY}declare -f copy > copy.sh")
        assert new.owner("/data/sales/removed") == "ann"
        fs("-rm /data/sales/removed", f"-put {file} /data/sales/added", "-chmod 600 /data/sales/kept")
        new.shell(". ./copy.sh; copy final")
        expected = describe()

        lone.shell("doldam admin security deny kerberos; rm -r conf")
        lone.shell(*manual("reference/kerberos.md", "DistCp with a token"), HADOOP_CONF_DIR=old.conf)
        assert lone.run("cat", "/data/sales/kept") == DATA

    new.shell(SWITCH)
    assert describe() == expected
    assert new.run("cat", "/data/sales/kept") == new.run("cat", "/data/sales/added") == DATA


@pytest.fixture(scope="module")
def yarn(old, new):
    new.shell(SWITCH)
    new.shell("doldam mkdir -p /user/ann/job; doldam chown -R ann /user/ann")
    with old.running("yarn"):
        yield


def test_yarn_renews_a_token_across_a_failover_and_cancels_it(yarn, old, new, kdc, drivers, tmp_path):
    new.allow("--token-renew-interval", f"{RENEW_SECONDS}s")
    new.run("put", "-", "/user/ann/job/in", stdin=b"line\n")
    java, tokens = drivers["3.5"], tmp_path / "tokens"
    by_yarn = {"user": "yarn", "principal": f"rm/{host.EDGE}@EXAMPLE.COM", "result": "ok"}
    command = YARN.java("WaitingJob", before=[old.conf, old.classes])
    with ThreadPoolExecutor() as pool:
        job = pool.submit(host.run, *command, KRB5CCNAME=kdc.kinit("ann"))
        try:
            first = new.audited(call="RenewDelegationToken", **by_yarn)
            new.audited([new.fail_over()], call="RenewDelegationToken", paths=first["paths"], **by_yarn)
            wait_until("the first period is over", lambda: time.time() > first["time_ms"] / 1000 + RENEW_SECONDS + 1)
            new.audited(call="Rename", paths=["/user/ann/job/partial", "/user/ann/job/tokens"])
            new.run("get", "/user/ann/job/tokens", tokens)
            assert java(new, tokens, "-cat", "/user/ann/job/in") == "line\n"
        finally:
            new.allow("--token-renew-interval", "24h")
            new.run("touch", "/user/ann/job/continue")
            job.result()

    assert new.run("cat", "/user/ann/job/out/part-m-00000") == b"line\tticket=false\n"
    assert new.owner("/user/ann/job/out/part-m-00000") == "ann"
    new.audited(call="CancelDelegationToken", paths=first["paths"], **by_yarn)
    assert "cancelled" in java(new, tokens, "-cat", "/user/ann/job/in", fails=True)


def test_spark_4_on_yarn_writes_as_its_user(yarn, new, kdc, path):
    new.spark(HADOOP_35, kdc.kinit("ann"), path, "--master=yarn", "--num-executors=1")
    assert {it["owner"] for it in new.records("ls", path)} == {"ann"}


def test_spark_4_on_yarn_writes_for_a_proxy_user(yarn, new, kdc, path):
    new.shell(*manual("kerberos.md", "Proxy users"))
    options = ["--master=yarn", "--num-executors=1", "--proxy-user=ann"]
    # On Java 25, PySpark's threads do not inherit the proxy user, and call the namenode as the service.
    spark = dataclasses.replace(HADOOP_35, needs_java17=True)
    new.spark(spark, kdc.kinit(f"hive/{host.EDGE}"), path, *options)
    assert {it["owner"] for it in new.records("ls", path)} == {"ann"}
    new.audited(call="Create", user="ann", real_user="hive", token=True, result="ok")
