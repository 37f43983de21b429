#!/usr/bin/env python3
"""Measures how well a secured cluster isolates its users. See docs/benchmarks.md.

`transfers` keeps many HTTPS transfers open on one gateway, and reports the gateway's memory. `flood` compares one
user's `stat` latency on an idle namenode with that during another user's flood of calls.
"""

import argparse
import asyncio
import json
import os
import re
import resource
import ssl
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

MIB = 1 << 20
UPLOAD = os.urandom(4 * MIB)
# Larger than the socket buffers, so that a paused download stays open in the gateway.
DOWNLOAD = os.urandom(16 * MIB)
PAUSE_SECONDS = 10
FLOOD_CONNECTIONS = 64


class Cluster:
    """A secured cluster with three datanodes, a gateway, and the users ann and bob."""

    def __init__(self, binary: str, directory: Path, settings: str) -> None:
        self.binary, self.directory = binary, directory
        self.servers: dict[str, subprocess.Popen[str]] = {}
        self.addresses: dict[str, str] = {}
        (directory / "config.toml").write_text(settings)
        self.env = {name: value for name, value in os.environ.items() if not name.startswith("DOLDAM_")}
        self.env["DOLDAM_CONFIG"] = str(directory / "config.toml")

    def start(self) -> None:
        self.serve("namenode", "namenode", "--secure")
        self.env["DOLDAM_NAMENODE"] = self.addresses["namenode"]
        for name, kind in (("d1", "datanode"), ("d2", "datanode"), ("d3", "datanode"), ("gateway", "web")):
            token = self.directory / f"{name}.token"
            token.write_text(self.run("admin", "admin", "join-token", "--role", "gateway" if kind == "web" else kind))
            self.serve(name, kind, "--join-token-file", str(token))
        for user in ("ann", "bob"):
            self.run("admin", "admin", "key", "create", user, "--output", str(self.credentials(user)))
            self.run("admin", "mkdir", f"/{user}")
            self.run("admin", "chown", user, f"/{user}")

    def serve(self, name: str, kind: str, *options: str) -> None:
        command = [self.binary, "--json", kind, "--dir", str(self.directory / name), "--listen", "127.0.0.1:0"]
        with open(self.directory / f"{name}.log", "w") as log:
            server = subprocess.Popen([*command, *options], env=self.env, stdout=subprocess.PIPE, stderr=log, text=True)
        self.servers[name] = server
        assert server.stdout is not None
        ready = server.stdout.readline()
        if not ready:
            raise SystemExit(f"{name} did not start: {(self.directory / f'{name}.log').read_text()}")
        self.addresses[name] = json.loads(ready)["address"]

    def stop(self) -> None:
        for server in self.servers.values():
            server.kill()
            server.wait()

    def credentials(self, user: str) -> Path:
        return self.directory / ("namenode/admin.credentials" if user == "admin" else f"{user}.credentials")

    def command(self, user: str, *arguments: str) -> list[str]:
        return [self.binary, "--quiet", "--credentials", str(self.credentials(user)), *arguments]

    def run(self, user: str, *arguments: str) -> str:
        command = self.command(user, *arguments)
        return subprocess.run(command, env=self.env, check=True, stdout=subprocess.PIPE, text=True).stdout

    def memory(self, name: str, field: str) -> int:
        """Returns a field of a server's /proc status in MiB."""
        found = re.search(rf"^{field}:\s+(\d+)", Path(f"/proc/{self.servers[name].pid}/status").read_text(), re.M)
        assert found
        return int(found[1]) >> 10


@contextmanager
def running(binary: str, settings: str = "") -> Iterator[Cluster]:
    with tempfile.TemporaryDirectory(prefix="sharing-") as directory:
        cluster = Cluster(binary, Path(directory), settings)
        try:
            cluster.start()
            yield cluster
        except BaseException:
            for log in cluster.directory.glob("*.log"):
                print(f"{log.name} ends with:", *log.read_text().splitlines()[-10:], sep="\n", file=sys.stderr)
            raise
        finally:
            cluster.stop()


class Transfers:
    """Ann's WebHDFS transfers. Each pauses in the middle, until all are open and `resume` is set."""

    def __init__(self, cluster: Cluster, count: int) -> None:
        credentials = cluster.credentials("ann")
        self.tls = ssl.create_default_context(cafile=credentials)
        self.key = re.findall(r"^key = (.*)", credentials.read_text(), re.M)[0]
        self.address = cluster.addresses["gateway"]
        self.opening, self.all_open, self.resume = count, asyncio.Event(), asyncio.Event()
        # The gateway limits the TLS handshakes in progress.
        self.handshakes = asyncio.Semaphore(16)

    async def request(self, line: str, length: int) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        async with self.handshakes:
            host, port = self.address.rsplit(":", 1)
            reader, writer = await asyncio.open_connection(host, int(port), ssl=self.tls)
        headers = f"Host: {self.address}\r\nAuthorization: Bearer {self.key}\r\nContent-Length: {length}"
        writer.write(f"{line} HTTP/1.1\r\n{headers}\r\n\r\n".encode())
        return reader, writer

    async def pause(self) -> None:
        self.opening -= 1
        if self.opening == 0:
            self.all_open.set()
        await self.resume.wait()

    @staticmethod
    async def expect_success(reader: asyncio.StreamReader) -> None:
        head = await reader.readuntil(b"\r\n\r\n")
        if not head.startswith(b"HTTP/1.1 20"):
            raise SystemExit(f"a transfer failed: {head + await reader.read(1000)!r}")

    async def upload(self, number: int) -> None:
        # Each open block reserves its full size on the datanodes.
        line = f"PUT /webhdfs/v1/ann/uploads/{number}?op=CREATE&data=true&blocksize={len(UPLOAD)}"
        reader, writer = await self.request(line, len(UPLOAD))
        for offset in range(0, len(UPLOAD), MIB // 4):
            if offset == len(UPLOAD) // 2:
                await self.pause()
            writer.write(UPLOAD[offset : offset + MIB // 4])
            await writer.drain()
        await self.expect_success(reader)
        writer.close()

    async def download(self) -> None:
        reader, writer = await self.request("GET /webhdfs/v1/ann/download?op=OPEN&data=true", 0)
        await self.expect_success(reader)
        for offset in range(0, len(DOWNLOAD), MIB):
            if offset == MIB:
                await self.pause()
            if await reader.readexactly(MIB) != DOWNLOAD[offset : offset + MIB]:
                raise SystemExit("a download returned wrong bytes")
        writer.close()


async def measure_transfers(cluster: Cluster, count: int) -> None:
    for name, content in (("download", DOWNLOAD), ("upload", UPLOAD)):
        (cluster.directory / name).write_bytes(content)
        cluster.run("ann", "put", str(cluster.directory / name), f"/ann/{name}")
    cluster.run("ann", "mkdir", "/ann/uploads")
    transfers, idle, started = Transfers(cluster, count), cluster.memory("gateway", "VmRSS"), time.monotonic()

    async def observe() -> int:
        await transfers.all_open.wait()
        await asyncio.sleep(PAUSE_SECONDS)
        paused = cluster.memory("gateway", "VmRSS")
        transfers.resume.set()
        return paused

    work = (transfers.upload(number) if number % 2 else transfers.download() for number in range(count))
    paused, _ = await asyncio.gather(observe(), asyncio.gather(*work))
    seconds = time.monotonic() - started - PAUSE_SECONDS
    paths = ["/ann/upload", *(f"/ann/uploads/{number}" for number in range(1, count, 2))]
    digests = {json.loads(line)["digest"] for line in cluster.run("ann", "--json", "stat", *paths).splitlines()}
    if len(digests) != 1:
        raise SystemExit("an upload stored wrong bytes")
    print(f"{count} transfers completed in {seconds:.0f} s")
    print(f"gateway memory: {idle} MiB idle, {paused} MiB paused, {cluster.memory('gateway', 'VmHWM')} MiB at the peak")
    print(f"largest datanode: {max(cluster.memory(name, 'VmHWM') for name in ('d1', 'd2', 'd3'))} MiB at the peak")


def stat_latency(cluster: Cluster, seconds: int) -> tuple[float, float]:
    """Returns the median and the 99th percentile of Ann's `stat`, in milliseconds."""
    options = ["--mix", "stat=1", "--files", "10", "--size", "1KiB", "--seconds", str(seconds), "--path", "/ann"]
    (stat,) = json.loads(cluster.run("ann", "--json", "bench", "load", *options))["operations"]
    return stat["p50_ms"], stat["p99_ms"]


def measure_flood(cluster: Cluster, other: Cluster, rounds: int, seconds: int, clients: int) -> None:
    """A flood of the `other` cluster is the control: it shows the delay that comes only from sharing the processors."""
    flood = ["--json", "bench", "meta", "--clients", str(clients), "--connections", str(FLOOD_CONNECTIONS)]

    def during_flood_of(target: Cluster) -> tuple[float, float]:
        with ThreadPoolExecutor(1) as pool:
            latency = pool.submit(stat_latency, cluster, seconds)
            while not latency.done():
                target.run("bob", *flood, "--ops", "6000", "--path", "/bob")
        return latency.result()

    results = [(stat_latency(cluster, seconds), *map(during_flood_of, (other, cluster))) for _ in range(rounds)]
    for column, name in enumerate(("idle", "control", "flood")):
        p50, p99 = (statistics.median(result[column][index] for result in results) for index in (0, 1))
        ratios = [round(result[column][1] / result[0][1], 1) for result in results]
        print(f"{name}: p50 {p50:.2f} ms, p99 {p99:.2f} ms, p99 to idle {statistics.median(ratios)} of {ratios}")
    print(f"namenode memory: {cluster.memory('namenode', 'VmHWM')} MiB at the peak")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--doldam", default="target/release/doldam", help="measure this binary")
    parser.add_argument("--only", choices=["transfers", "flood"], help="run only this benchmark")
    parser.add_argument("--transfers", type=int, default=1000, help="open this many transfers")
    parser.add_argument("--clients", type=int, default=1024, help="keep this many calls of the flood in progress")
    parser.add_argument("--rounds", type=int, default=3, help="alternate this often between idle and flood")
    parser.add_argument("--seconds", type=int, default=8, help="measure each latency for this many seconds")
    options = parser.parse_args()
    _, open_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (open_files, open_files))
    if options.only != "flood":
        with running(options.doldam) as cluster:
            asyncio.run(measure_transfers(cluster, options.transfers))
    if options.only != "transfers":
        with running(options.doldam) as cluster, running(options.doldam) as other:
            measure_flood(cluster, other, options.rounds, options.seconds, options.clients)


if __name__ == "__main__":
    main()
