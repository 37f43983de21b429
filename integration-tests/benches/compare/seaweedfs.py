"""SeaweedFS, through the scripts of a folder `seaweedfs` (`up`, `put`, `get`, `down`), and over HTTP."""

import json
import os
import subprocess
import time
import urllib.error
import urllib.request

import machine
from system import System, replicas_of

FILER = "127.0.0.1:18888"
MASTER = "127.0.0.1:19333"
CODES = {1: "000", 3: "002"}
"""How many more copies, by data centre, rack and server."""
SMALL_FILES = {1: 1_000, 16: 4_000}
STATS = 40_000


class Seaweedfs(System):
    """Master, filer and three volume servers with default settings, which sync nothing."""

    name = "SeaweedFS"

    def __init__(self, bench):
        super().__init__(bench)
        self.folder = os.path.join(bench.options.peers, "seaweedfs")
        # Its scripts keep data beside what they installed, so they are shown a folder with links to that.
        cache = bench.path("peers-cache")
        self.env = {**os.environ, "PEERS_CACHE": cache}
        self.home = os.path.join(cache, "seaweedfs/run")
        self.stored: tuple[str, str] | None = None
        """Path and collection of the file that `put_large` uploaded."""
        self.started = False

    def start(self):
        if machine.is_answered(MASTER):
            raise machine.Failed(f"another SeaweedFS listens on {MASTER}")
        installed = os.path.abspath(os.path.join(os.environ.get("PEERS_CACHE", "/tmp/peers"), "seaweedfs"))
        os.makedirs(self.home)
        for name in os.listdir(installed):
            if name != "run":
                os.symlink(os.path.join(installed, name), os.path.join(os.path.dirname(self.home), name))
        self.started = True
        machine.run([os.path.join(self.folder, "up"), "3"], self.env)

    def stop(self):
        if self.started:
            down = [os.path.join(self.folder, "down"), "--wipe"]
            subprocess.run(down, env=self.env, stdout=subprocess.DEVNULL, check=False)
        self.started = False

    def pids(self):
        pids = []
        for name in sorted(os.listdir(self.home)):
            if name.endswith(".pid"):
                with open(os.path.join(self.home, name)) as found:
                    pids.append(int(found.read()))
        return pids

    def data_folders(self):
        return [os.path.join(self.home, f"v{index}") for index in (1, 2, 3)]

    @staticmethod
    def _request(method, url):
        try:
            with urllib.request.urlopen(urllib.request.Request(url, method=method), timeout=60) as answer:
                answer.read()
        except urllib.error.URLError as error:
            raise machine.Failed(f"{method} {url}: {error}") from error

    def datanode_pids(self) -> list[int]:
        """Processes of the volume servers."""
        pids = []
        for index in (1, 2, 3):
            with open(os.path.join(self.home, f"v{index}.pid")) as found:
                pids.append(int(found.read()))
        return pids

    def put_large(self, source: str) -> machine.Ran:
        """Uploads the large file with three replicas, into volumes that are created before the clock starts."""
        path, collection = self.stored = f"/large/{os.path.basename(source)}", f"large{time.monotonic_ns()}"
        self.grow(collection, 3)
        env = {**self.env, "REPL": CODES[3], "COLL": collection}
        return machine.run([os.path.join(self.folder, "put"), source, path], env)

    def get_large(self, target: str) -> machine.Ran:
        """Downloads the large file to a new local file."""
        return machine.run([os.path.join(self.folder, "get"), self.stored[0], target], {**self.env, "VIA": "cat"})

    def delete_large(self) -> None:
        """Deletes the large file and its volumes."""
        self.delete(*self.stored)

    def large(self):
        """One large file in and out, straight to and from the volume servers: its fastest way."""
        path = f"/large/{os.path.basename(self.bench.source)}"
        for replicas in (1, 3):
            collection = f"large{time.monotonic_ns()}"
            env = {**self.env, "REPL": CODES[replicas], "COLL": collection}
            put = [os.path.join(self.folder, "put"), self.bench.source, path]
            renew = lambda: (self.delete(path, collection), self.grow(collection, replicas))
            self.grow(collection, replicas)
            row = f"SeaweedFS filer.copy, {replicas_of(replicas)}"
            self.measure_put(row, put, renew, replicas * self.bench.options.bytes, env)
            if replicas == 1:
                self.delete(path, collection)
        cat = lambda out: [os.path.join(self.folder, "get"), path, out]
        env = {**self.env, "VIA": "cat"}
        self.measure_get("SeaweedFS filer.cat to a file", cat, env)
        self.measure("SeaweedFS filer.cat, discarded", cat("/dev/null"), env)
        self.delete(path, collection)

    def grow(self, collection, replicas):
        """Makes volumes beforehand, so that no put has to."""
        code = CODES[replicas]
        self._request("POST", f"http://{MASTER}/vol/grow?collection={collection}&replication={code}&count=3")

    def delete(self, path, collection):
        """Deletes a file, and its collection: only with the volumes do its bytes leave the disk."""
        self._request("DELETE", f"http://{FILER}{path}?skipChunkDeletion=true")
        self._request("POST", f"http://{MASTER}/col/delete?collection={collection}")

    def load(self, method, calls, clients, path, *more):
        """Calls a second over so many connections to the filer."""
        command = [self.bench.programs.http_load, "--server", FILER, "--path", path, *more]
        if method == "put":
            command += ["--seconds", "850"]  # The reads that follow need every file.
        self.bench.quiet.settle()
        ran = machine.run([*command, "--clients", str(clients), "--calls", str(calls), method])
        return json.loads(ran.output)["per_second"]

    def http(self):
        """Files of 4 KiB in and out, and what the filer knows of them, over connections that stay."""
        for clients, files in SMALL_FILES.items():
            files = self.bench.count(files)
            path = f"/small/{time.monotonic_ns()}/f"
            put = self.load("put", files, clients, path, "--query", f"?replication={CODES[3]}")
            self.figures.add(f"SeaweedFS put of 4 KiB files, {clients} concurrent", "/s", put)
            get = self.load("get", files, clients, path)
            self.figures.add(f"SeaweedFS get of 4 KiB files, {clients} concurrent", "/s", get)
        stats = self.load("head", self.bench.count(STATS), 32, path, "--paths", str(files))
        self.figures.add("SeaweedFS stat", "/s", stats)

    def peaks(self):
        """Peak resident memory of servers over all that was measured."""
        self.figures.most("SeaweedFS volume server, peak", "MiB", machine.peak_mib(self.datanode_pids()))
