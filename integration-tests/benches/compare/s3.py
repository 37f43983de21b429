"""The S3 mode: the same clients against Doldam's gateway, SeaweedFS and MinIO."""

# The modules shared with the full comparison have no annotations.
# mypy: allow-untyped-calls

import http.client
import itertools
import json
import os
import re
import shutil
import statistics
import time
import urllib.parse
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import machine
import memory
from figures import Figures
from hadoop_tables import Row, all_runs
from large_rows import BASELINE, DOLDAM, SEAWEEDFS
from rounds import Rounds, timed
from s3_servers import BUCKET, DoldamS3, Minio, SeaweedfsS3, Server, client_environment
from system import GIB, MB
from tables import Table, comparison

PARTS = ["large", "small", "list"]
SYSTEMS = [DOLDAM, SEAWEEDFS, Minio.name, BASELINE]
INSTALL = Path(__file__).resolve().parents[2] / "hadoop/install"
REPLICAS = {1: "one replica", 3: "three replicas"}
CLIENTS = {"aws": "AWS CLI", "s5cmd": "s5cmd"}
CALLS = {"put": 2_000, "get": 8_000}
KEYS = 100_000


def _rows(name: str, unit: str) -> dict[int, Row]:
    return {replicas: Row(f"{name}, {label}", unit) for replicas, label in REPLICAS.items()}


UPLOAD = {client: _rows(f"Upload, {label}", "MB/s") for client, label in CLIENTS.items()}
UPLOAD_CPU = _rows("Upload, AWS CLI", "server CPU s/GiB")
WRITTEN = {client: _rows(f"Upload, {label}", "GiB written/GiB") for client, label in CLIENTS.items()}
DOWNLOAD = {client: _rows(f"Download, {label}", "MB/s") for client, label in CLIENTS.items()}
SMALL = {method: _rows(f"{method.capitalize()} 4 KiB, 16 clients", "/s") for method in CALLS}
LIST = Row("List 100,000 keys", "keys/s")
PAGES = {share: Row(f"Page of 1,000 keys among {KEYS // share:,}", "ms") for share in (10, 1)}
GROUPS = [*UPLOAD.values(), UPLOAD_CPU, *WRITTEN.values(), *DOWNLOAD.values(), *SMALL.values()]
ROWS = [*(rows[replicas] for replicas in REPLICAS for rows in GROUPS), LIST, *PAGES.values()]


class S3(Rounds):
    """One run."""

    def measure(self) -> None:
        """Runs the selected parts for each replication factor. Listings do not depend on it."""
        self.programs = f"{machine.run([INSTALL, 's3-programs', 'minio']).output.strip()}/%s/bin/%s"
        self.names = (f"name{number}" for number in itertools.count())
        self.bench.write_source()
        for replicas in REPLICAS:
            servers: list[Server] = [DoldamS3(self.bench, replicas)]
            if "baseline" in self.options.systems:
                servers.append(DoldamS3(self.bench, replicas, BASELINE, self.options.baseline))
            aws = self.programs % ("s3-programs", "aws")
            if "seaweedfs" in self.options.systems:
                servers.append(SeaweedfsS3(self.bench, replicas, aws))
            if "minio" in self.options.systems:
                servers.append(Minio(self.bench, replicas, aws, self.programs % ("minio", "minio")))
            for server in servers:
                self.start(server)
            if "large" in self.options.only:
                for ordered in self.rounds("large", servers, warm_ups=0):
                    for server, client in itertools.product(ordered, CLIENTS if replicas == 1 else ["aws"]):
                        self.large(server, replicas, client)
            if "small" in self.options.only:
                self.small(servers, replicas)
            if "list" in self.options.only and replicas == 1:
                self.listings(servers)
            for server in servers:
                server.stop()
            for server in servers:
                shutil.rmtree(server.home, ignore_errors=True)
            shutil.rmtree(self.bench.path("peers-cache"), ignore_errors=True)

    def copy(self, server: Server, client: str, source: str, target: str) -> float:
        """Runs a client's `cp` with its default settings, and returns its rate."""
        verb = ["s3", "cp", "--quiet"] if client == "aws" else ["cp"]
        command = [self.programs % ("s3-programs", client), *verb, source, target]
        ran = machine.run(command, client_environment(server.address, self.bench.work))
        return float(self.options.bytes / MB / ran.seconds)

    def large(self, server: Server, replicas: int, client: str) -> None:
        """Uploads the large file, and deletes it. If it has one replica, also downloads it from the disk."""
        key, target, size = f"{BUCKET}/{next(self.names)}", self.bench.path("out"), self.options.bytes
        self.rest()
        memory.cache([self.bench.source])
        cpu, written = machine.cpu_seconds(server.pids()), memory.written_to_disk(server.pids())
        self.add(server.name, UPLOAD[client][replicas], self.copy(server, client, self.bench.source, f"s3://{key}"))
        if client == "aws":
            self.add(server.name, UPLOAD_CPU[replicas], (machine.cpu_seconds(server.pids()) - cpu) * GIB / size)
        self.add(server.name, WRITTEN[client][replicas], (memory.written_to_disk(server.pids()) - written) / size)
        if replicas == 1:
            self.evict([server])
            self.rest()
            self.add(server.name, DOWNLOAD[client][replicas], self.copy(server, client, f"s3://{key}", target))
            machine.run(["cmp", self.bench.source, target])
            os.remove(target)
        _request(http.client.HTTPConnection(server.address), "DELETE", f"/{key}")
        self.freed_at = time.monotonic()

    def load(self, server: Server, method: str, calls: int, prefix: str, *more: str) -> float:
        """Returns the rate of `calls` requests on 16 connections."""
        command = [self.bench.programs.http_load, "--server", server.address, "--path", f"/{BUCKET}/{prefix}", *more]
        report = json.loads(machine.run([*command, "--calls", str(calls), "--seconds", "850", method]).output)
        if report["calls"] != calls:
            raise machine.Failed(f"{server.name} completed only {report['calls']} of {calls} requests")
        return float(report["per_second"])

    def small(self, servers: list[Server], replicas: int) -> None:
        """Writes new objects, and reads each of them several times."""
        objects = self.bench.count(CALLS["put"])
        for ordered in self.rounds("small", servers):
            for server in ordered:
                prefix = f"{next(self.names)}/"
                for method, calls in CALLS.items():
                    self.rest()
                    rate = self.load(server, method, self.bench.count(calls), prefix, "--paths", str(objects))
                    self.add(server.name, SMALL[method][replicas], rate)

    def listings(self, servers: list[Server]) -> None:
        """Lists a directory of empty objects, when it has a tenth of its keys and when it has all."""
        keys = 0
        for share, row in PAGES.items():
            added, keys = self.bench.count(KEYS) // share - keys, self.bench.count(KEYS) // share
            with timed(f"adding {added:,} keys"), ThreadPoolExecutor() as pool:
                loads = [pool.submit(self.load, it, "put", added, f"list/{share}-", "--bytes", "0") for it in servers]
                for load in loads:
                    load.result()
            for ordered in self.rounds("list", servers):
                for server in ordered:
                    self.rest()
                    seconds = _page_seconds(server, keys)
                    self.add(server.name, row, statistics.median(seconds) * 1000)
                    if share == 1:
                        self.add(server.name, LIST, keys / sum(seconds))


def _request(connection: http.client.HTTPConnection, method: str, target: str) -> bytes:
    connection.request(method, target)
    response = connection.getresponse()
    body = response.read()
    if response.status >= 300:
        raise machine.Failed(f"{method} {target}: status {response.status}: {body[:500]!r}")
    return body


def _page_seconds(server: Server, keys: int) -> list[float]:
    """Lists all keys, and returns the time of each page. It parses no XML, which would take longer than the server."""
    connection, query = http.client.HTTPConnection(server.address), {"list-type": "2", "prefix": "list/"}
    seconds, listed = [], 0
    while True:
        began = time.monotonic()
        page = _request(connection, "GET", f"/{BUCKET}?{urllib.parse.urlencode(query)}")
        seconds.append(time.monotonic() - began)
        listed += page.count(b"<Key>")
        token = re.search(b"<NextContinuationToken>([^<]+)<", page)
        if not token or b"<IsTruncated>true" not in page:
            break
        query["continuation-token"] = token[1].decode()
    if listed != keys:
        raise machine.Failed(f"{server.name} lists {listed} of {keys} keys")
    return seconds


def has_figures(figures: Figures) -> bool:
    """Whether these figures are from this mode."""
    return any(row.key(DOLDAM) in figures.rows for row in ROWS)


def published(figures: Figures) -> list[Table]:
    """The medians."""
    return [comparison(SYSTEMS, [(row, [figures.median(*row.key(it)) for it in SYSTEMS]) for row in ROWS])]


def details(figures: Figures) -> list[Table]:
    """Every run."""
    return [all_runs(figures, ((row, row.unit) for row in ROWS), SYSTEMS)]
