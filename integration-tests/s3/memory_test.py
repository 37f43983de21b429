"""The gateways stay within their memory budgets."""

import select
import shutil
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from http.client import HTTPConnection
from pathlib import Path

import pytest
from clients import content
from cluster import Cluster
from quick_test import MIB, keys_of
from s3_gateway import Gateway, User

# One user's three quarters of the large buffers, and the 64 MiB that the sizing table allows for the rest.
# It also allows half a MiB for each transfer.
BUDGET_MIB = 240 + 64
UPLOADS = {
    "s3": ("s3", "/bucket/{}"),
    "file API": ("web", "/files/bucket/{}"),
    "WebHDFS": ("web", "/webhdfs/v1/bucket/{}?op=CREATE&data=true&overwrite=true&user.name=ann"),
}


def peak_mib(process):
    status = Path(f"/proc/{process.pid}/status").read_text().split()
    peak = int(status[status.index("VmHWM:") + 1]) // 1024
    print(f"peak memory: {peak} MiB")
    return peak


@contextmanager
def uploader(cluster, protocol, threads=2):
    """Yields a gateway's process, and a function that sends an upload and returns its connection."""
    cluster.run("mkdir", "/bucket")
    cluster.run("chmod", "777", "/bucket")
    (name, target), address = UPLOADS[protocol], cluster.reserve_address()
    connections = []

    def send(number, data):
        connection = HTTPConnection(address, timeout=600)
        connections.append(connection)
        connection.request("PUT", target.format(number), data, {"Content-Type": "application/octet-stream"})
        return connection

    command = [cluster.binary, name, "--namenode", cluster.addresses, "--listen", address]
    with subprocess.Popen(command, stdout=subprocess.PIPE, env={"TOKIO_WORKER_THREADS": str(threads)}) as process:
        try:
            assert b" ready at " in process.stdout.readline()
            yield process, send
        finally:
            process.kill()
            for connection in connections:
                connection.close()


def test_threads_reuse_the_buffers_of_other_threads(binary, tmp_path):
    data = content(24 * MIB)
    with Cluster(binary, tmp_path, racks=["/r1"]) as cluster, uploader(cluster, "WebHDFS", 32) as (gateway, send):
        for _ in range(8):
            with ThreadPoolExecutor(24) as pool:
                assert {it.getresponse().status for it in pool.map(send, range(24), [data] * 24)} == {201}
        assert peak_mib(gateway) < BUDGET_MIB + 24 // 2
    shutil.rmtree(tmp_path)


@pytest.mark.parametrize("protocol", UPLOADS)
def test_uploads_that_wait_to_be_closed_count_towards_the_budget(binary, tmp_path, protocol):
    data = content(15 * MIB)
    with Cluster(binary, tmp_path, racks=["/r1"]) as cluster, uploader(cluster, protocol) as (gateway, send):
        cluster.datanodes[0].freeze()
        first = send(0, data)
        # Each upload would get any share that an earlier one released too soon. Otherwise, one stalls until they fail.
        with suppress(ConnectionError):
            for number in range(1, 26):
                if select.select([first.sock], [], [], 0)[0]:
                    break
                send(number, data)
        assert first.getresponse().status == (403 if protocol == "WebHDFS" else 503)
        assert peak_mib(gateway) < BUDGET_MIB + 26 // 2


def test_memory_is_bounded_with_256_concurrent_uploads(binary, tmp_path):
    with Cluster(binary, tmp_path, racks=["/r1"]) as cluster, Gateway(cluster) as gateway:
        data, all_connected = content(8 * MIB), threading.Barrier(256)
        # Computing checksums would make the client the bottleneck.
        options = {"max_pool_connections": 256, "request_checksum_calculation": "when_required"}
        options["read_timeout"] = 600  # The uploads share the gateway, so each takes as long as all together.
        s3 = gateway.client(User.of(cluster, "ann"), s3={"payload_signing_enabled": False}, **options)
        s3.create_bucket(Bucket="bucket")

        def upload(number):
            all_connected.wait()
            s3.put_object(Bucket="bucket", Key=str(number), Body=data)

        with ThreadPoolExecutor(256) as pool:
            list(pool.map(upload, range(256)))
        assert len(keys_of(s3, "bucket")) == 256
        # The budget of the large buffers, and half a MiB for each connection.
        assert peak_mib(gateway.process) < 320 + 128
    shutil.rmtree(tmp_path)
