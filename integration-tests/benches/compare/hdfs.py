"""HDFS, through the scripts of a folder `hdfs`: `up`, `cli` and `down`, and a long-lived client `cli Bench`."""

import os
import re
import signal
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable

import machine
from system import System, replicas_of

RESULT = re.compile(r"^RESULT (\S+) ([\d.]+) \S+ ?(.*)$", re.MULTILINE)
CLIENT_PATH = "/client"
CLIENT_FILE = f"{CLIENT_PATH}.0"
"""As that client names it."""
PREADS = {1: 2_000, 8: 500}
META_CALLS = 400
META_THREADS = 32
SMALL_FILES = {1: 300, 16: 1_000}
OPERATIONS = {
    "mkdirs": "mkdir",
    "create+close": "create+close",
    "getFileInfo": "stat",
    "listStatus(10)": "list",
    "rename": "rename",
    "delete": "delete",
}


class Hdfs(System):
    """Three datanodes with default settings, which sync nothing of a file but write everything of the namespace."""

    name = "HDFS"

    def __init__(self, bench):
        super().__init__(bench)
        self.folder = os.path.join(bench.options.peers, "hdfs")
        self.home = bench.path("peers")
        # SHIM: the JDK's own CRC32C and TCP_NODELAY, which make an old release as fast as it can be.
        self.env = {**os.environ, "SHIM": "1", "PEERS_DATA": self.home}
        self.has_client_file = False
        self.started = False

    def start(self):
        self.started = True
        machine.make_apart(os.path.join(self.home, "hdfs"))
        # It would remove the folder to begin anew.
        machine.run([os.path.join(self.folder, "up"), "3"], {**self.env, "KEEP": "1"})

    def stop(self):
        if self.started:
            subprocess.run([os.path.join(self.folder, "down")], env=self.env, stdout=subprocess.DEVNULL, check=False)
        self.started = False

    def pids(self):
        folder = os.path.join(self.home, "hdfs/pids")
        return [self._pid(folder, name) for name in sorted(os.listdir(folder))]

    @staticmethod
    def _pid(folder, name):
        with open(os.path.join(folder, name)) as found:
            return int(found.read())

    def data_folders(self):
        return [os.path.join(self.home, f"hdfs/dn{index}") for index in (1, 2, 3)]

    def cli(self, *arguments):
        """Its command."""
        return [os.path.join(self.folder, "cli"), *map(str, arguments)]

    def client(self, *arguments):
        """What the long-lived client reports: name, value, and what else it says, for each result."""
        self.bench.quiet.settle()
        ran = machine.run(self.cli("Bench", *arguments), self.env)
        return [(name, float(value), extra) for name, value, extra in RESULT.findall(ran.output)]

    def follow_client(self, arguments: list[object], on_result: Callable[[int, float], None], pause: bool) -> None:
        """Runs the long-lived client, and passes the number and rate of each run to `on_result` when the run ends.

        With `pause`, the client is stopped during `on_result`. It sleeps before each run, so it has not begun the next.
        """
        command = self.cli("Bench", *arguments)
        with tempfile.TemporaryFile("w+", errors="replace") as errors:
            streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": errors}
            with subprocess.Popen(command, env=self.env, text=True, start_new_session=True, **streams) as client:
                timeout = threading.Timer(machine.COMMAND_SECONDS, os.killpg, (client.pid, signal.SIGKILL))
                timeout.start()
                try:
                    for number, result in enumerate(filter(None, map(RESULT.match, client.stdout))):
                        if pause:
                            os.killpg(client.pid, signal.SIGSTOP)
                        on_result(number, float(result[2]))
                        os.killpg(client.pid, signal.SIGCONT)
                    client.wait()
                except BaseException:
                    os.killpg(client.pid, signal.SIGKILL)
                    raise
                finally:
                    timeout.cancel()
            if client.returncode:
                errors.seek(0)
                raise machine.Failed(f"{' '.join(command)} ended with {client.returncode}: {errors.read()[-2000:]}")

    def datanode_pids(self) -> list[int]:
        """Processes of the datanodes."""
        pids = os.path.join(self.home, "hdfs/pids")
        return [self._pid(pids, name) for name in os.listdir(pids) if name.startswith("dn")]

    def put_large(self, source: str) -> machine.Ran:
        """Uploads the large file with three replicas."""
        return machine.run(self.cli("-D", "dfs.replication=3", "-put", source, "/large"), self.env)

    def get_large(self, target: str) -> machine.Ran:
        """Downloads the large file to a new local file."""
        return machine.run(self.cli("-get", "/large", target), self.env)

    def delete_large(self) -> None:
        """Deletes the large file. The datanodes free its space later."""
        machine.run(self.cli("-rm", "-skipTrash", "/large"), self.env)

    def large(self):
        """One large file in and out, by whole commands."""
        remote, size = "/large", self.bench.options.bytes
        delete = lambda: machine.run(self.cli("-rm", "-skipTrash", remote), self.env)
        for replicas in (1, 3):
            put = self.cli("-D", f"dfs.replication={replicas}", "-put", self.bench.source, remote)
            self.measure_put(f"HDFS put, {replicas_of(replicas)}", put, delete, replicas * size, self.env)
            if replicas == 1:
                delete()
        self.measure_get("HDFS get to a file", lambda out: self.cli("-get", remote, out), self.env)
        delete()

    def long_lived(self):
        """One large file in and out, by a client that stays and has done the same once before."""
        for replicas in (1, 3):
            for _, rate, _ in self.client("put", self.bench.source, CLIENT_PATH, replicas, 1, 1, 1):
                row = f"HDFS long-lived client, put from file, {replicas_of(replicas)}"
                self.figures.add(row, "MB/s", rate)
        self.has_client_file = True
        for kind, target in (("to nowhere", "-"), ("to file", self.bench.path("hdfs-out"))):
            for _, rate, _ in self.client("get", CLIENT_PATH, target, 1, 1, 1):
                self.figures.add(f"HDFS long-lived client, get {kind}", "MB/s", rate)
        if "pread" not in self.bench.place.parts:
            machine.run(self.cli("-rm", "-skipTrash", CLIENT_FILE), self.env)
            self.has_client_file = False

    def pread(self):
        """Random reads of the large file by readers that have it open."""
        if not self.has_client_file:
            machine.run(self.cli("-put", self.bench.source, CLIENT_FILE), self.env)
            self.has_client_file = True
        for readers, count in PREADS.items():
            for _, rate, extra in self.client("pread", CLIENT_FILE, self.bench.count(count), readers, 1):
                row = f"HDFS random reads of 64 KiB, {readers} concurrent"
                self.figures.add(row, "/s", rate)
                for quantile, micros in re.findall(r"(p50|p99)_us=(\d+)", extra):
                    self.figures.add(row, f"{quantile} µs", float(micros))

    def meta(self, passes: int = 1) -> None:
        """Operations on names by 32 threads: the best pass, with one connection for all or one for each."""
        best = {}
        calls = self.bench.count(META_CALLS)
        for own_connection in ("false", "true"):
            folder = f"/meta-{own_connection}-{time.monotonic_ns()}"
            for name, rate, _ in self.client("meta", folder, calls, META_THREADS, own_connection, passes):
                best[name] = max(rate, best.get(name, 0))
        for name, rate in best.items():
            self.figures.add(f"HDFS {OPERATIONS[name]}", "/s", rate)

    def small(self, clients):
        """Files of 4 KiB in and out, three replicas, not synced."""
        self.create_many()
        files = self.bench.count(SMALL_FILES[clients])
        folder = f"/small-{time.monotonic_ns()}"
        for name, rate, _ in self.client("small", folder, files, clients, 3, 1):
            row = f"HDFS {name.removeprefix('small4k_')} of 4 KiB files, {clients} concurrent"
            self.figures.add(row, "/s", rate)
        self.fallow.deleted()

    def peaks(self):
        """Peak resident memory of servers over all that was measured."""
        self.figures.most("HDFS datanode, peak", "MiB", machine.peak_mib(self.datanode_pids()))
