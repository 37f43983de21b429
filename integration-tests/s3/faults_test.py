"""Servers are killed or overloaded while S3 clients write."""

import io
import shutil
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from botocore.exceptions import BotoCoreError, ClientError
from clients import content
from cluster import Cluster, wait_until
from features_test import Upload
from quick_test import MIB, b3sum, keys_of, read
from s3_gateway import Gateway, User


@pytest.fixture(params=[False, True], ids=["open", "secured"])
def group(binary, tmp_path, request):
    """Two gateways of a cluster with three namenodes, and the bucket `bucket`."""
    options = {"namenodes": 3, "racks": ("/r1", "/r1", "/r2", "/r2"), "secure": request.param}
    with Cluster(binary, tmp_path, **options) as cluster, Gateway(cluster) as one, Gateway(cluster) as other:
        one.client(User.of(cluster, "ann")).create_bucket(Bucket="bucket")
        yield cluster, one, other


def test_an_upload_outlives_every_server(group):
    cluster, one, other = group
    ann, parts = User.of(cluster, "ann"), [content(6_000_000, "1"), content(6_000_000, "2"), content(MIB, "3")]
    upload = Upload(one.client(ann), "bucket", "key")
    upload.add(1, parts[0])
    one.kill()
    cluster.leader().kill()
    upload.s3 = other.client(ann)
    upload.add(3, parts[2])
    cluster.datanodes[0].kill()
    upload.add(2, parts[1])
    for server in (*cluster.namenodes, *cluster.datanodes):
        server.kill()
    for server in (*cluster.namenodes, *cluster.datanodes):
        server.start()
    cluster.wait_until_healthy()
    upload.complete()
    assert read(upload.s3, "bucket", "key") == b"".join(parts)


def test_a_killed_gateway_leaves_the_old_object(group):
    cluster, one, other = group
    ann = User.of(cluster, "ann")
    other.client(ann).put_object(Bucket="bucket", Key="key", Body=b"old")
    s3 = one.client(ann, retries={"total_max_attempts": 1})

    class Fatal(io.BytesIO):
        is_sending = False

        def read(self, size=-1):
            if self.is_sending and self.tell() > 24 * MIB:
                one.kill()
            return super().read(size)

    body = Fatal(content(32 * MIB))
    s3.meta.events.register("before-send", lambda **_: setattr(body, "is_sending", True))
    with pytest.raises(BotoCoreError):
        s3.put_object(Bucket="bucket", Key="key", Body=body)
    s3 = other.client(ann)
    assert read(s3, "bucket", "key") == b"old"
    s3.put_object(Bucket="bucket", Key="key", Body=b"new")
    assert (keys_of(s3, "bucket"), read(s3, "bucket", "key")) == (["key"], b"new")


def test_a_download_outlives_its_object_and_the_leader(binary, tmp_path):
    options = {"namenodes": 3, "racks": ("/r1", "/r2", "/r3", "/r4"), "secure": True}
    # History must expire, so that only the download keeps the old object's blocks.
    options["namenode_settings"] = 'history_keep = "1s"'
    with Cluster(binary, tmp_path, **options) as cluster, Gateway(cluster) as gateway:
        s3 = gateway.client(User.of(cluster, "ann"))

        def blocks():
            return cluster.records("admin", "report")[0]["blocks"]

        def wait_for_garbage_collection():
            s3.put_object(Bucket="bucket", Key="marker", Body=content(MIB // 2))
            before = blocks()
            s3.delete_object(Bucket="bucket", Key="marker")
            wait_until("a later deletion is collected", lambda: blocks() < before)

        data = content(96 * MIB)  # More than the gateway and the sockets buffer.
        s3.create_bucket(Bucket="bucket")
        cluster.run("defaults", "set", "--block-size", "4MiB", "/bucket")
        s3.put_object(Bucket="bucket", Key="key", Body=data)
        cluster.run("ec", "set", "rs-2-2", "/bucket", "--after", "0s", "--ignore-topology", "--wait")
        body = s3.get_object(Bucket="bucket", Key="key")["Body"]
        start = body.read(MIB)
        s3.put_object(Bucket="bucket", Key="key", Body=b"new")
        wait_for_garbage_collection()
        cluster.leader().kill()
        cluster.leader()
        wait_for_garbage_collection()
        assert b3sum(start + body.read()) == b3sum(data)
        assert read(s3, "bucket", "key") == b"new"
    shutil.rmtree(tmp_path)


def test_a_counter_loses_no_update_during_failovers(group):
    cluster, *gateways = group
    ann, done, written = User.of(cluster, "ann"), threading.Event(), []
    clients = [gateways[index % 2].client(ann) for index in range(4)]
    clients[0].put_object(Bucket="bucket", Key="counter", Body=b"0")

    def count(s3):
        while not done.is_set():
            try:
                current = s3.get_object(Bucket="bucket", Key="counter")
                value = int(current["Body"].read()) + 1
                s3.put_object(Bucket="bucket", Key="counter", Body=b"%d" % value, IfMatch=current["ETag"])
                written.append(value)
            except ClientError as error:
                assert error.response["Error"]["Code"] in ("PreconditionFailed", "ServiceUnavailable")

    with ThreadPoolExecutor() as pool:
        writers = [pool.submit(count, s3) for s3 in clients]
        try:
            for _ in range(3):
                goal = len(written) + 10
                wait_until("the counter advances", lambda goal=goal: len(written) > goal)
                cluster.leader().restart()
                cluster.wait_until_healthy()
        finally:
            done.set()
        for writer in writers:
            writer.result()
    assert len(written) == len(set(written))
    assert int(read(clients[0], "bucket", "counter")) >= max(written)
    cluster.run("fsck", "/bucket")
