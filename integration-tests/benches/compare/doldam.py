"""Doldam: one namenode and three datanodes, each a process of its own, with default settings but a short history."""

import json
import os
import signal
import subprocess

import machine
from system import System, replicas_of

PREAD_OPS = 20_000
META_OPS = 12_800
SMALL_FILES = {1: 500, 16: 2_000}
DATANODES = 3


class Doldam(System):
    """Our own cluster, through its command."""

    name = "Doldam"

    def __init__(self, bench, name: str = "Doldam", program: str | None = None):
        super().__init__(bench)
        self.name, self.program = name, program or bench.programs.doldam
        self.home = bench.path(name.lower())
        self.servers = []
        self.env = {}

    def start(self):
        home, listen = self.home, f"127.0.0.1:{machine.free_port()}"
        machine.make_apart(home)
        config = os.path.join(home, "config.toml")
        with open(config, "w") as file:
            file.write(self._settings())
        # Nothing of the caller's own settings.
        kept = {name: value for name, value in os.environ.items() if not name.startswith("DOLDAM_")}
        self.env = {**kept, "DOLDAM_NAMENODE": listen, "DOLDAM_CONFIG": config}
        self._serve("namenode", "--dir", f"{home}/namenode", "--listen", listen)
        for folder in self.data_folders():
            self._serve("datanode", "--dir", folder, "--listen", f"127.0.0.1:{machine.free_port()}")
        machine.wait_until(f"the datanodes of {self.name} are live", self._is_live, pause=0.2)

    def _settings(self) -> str:
        """Lets history expire, because the rounds wait for the space of deleted files. A baseline may have none."""
        probe = subprocess.run([self.program, "history", "--help"], capture_output=True, check=False)
        return '[namenode]\nhistory_keep = "1s"\n' if probe.returncode == 0 else ""

    def _serve(self, *role):
        with open(f"{self.home}/servers.log", "ab") as log:
            command = [self.program, *role]
            server = subprocess.Popen(
                command, env=self.env, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True
            )
        self.servers.append(server)

    def _is_live(self):
        command = [self.program, "admin", "report", "--json"]
        report = subprocess.run(command, env=self.env, capture_output=True, check=False)
        return report.returncode == 0 and report.stdout.count(b'"live"') >= DATANODES

    def stop(self):
        for server in self.servers:
            server.send_signal(signal.SIGTERM)
        for server in self.servers:
            try:
                server.wait(20)
            except subprocess.TimeoutExpired:
                server.kill()
                server.wait()
        self.servers = []

    def pids(self):
        return [server.pid for server in self.servers]

    def data_folders(self):
        return [f"{self.home}/datanode{index}" for index in range(DATANODES)]

    def command(self, *arguments):
        """A command that prints nothing but its result."""
        return [self.program, "--quiet", *map(str, arguments)]

    def bench_json(self, *arguments):
        """What one of our own benchmarks reports."""
        self.bench.quiet.settle()
        ran = machine.run(self.command("--json", "bench", *arguments), self.env)
        return json.loads(ran.output)

    def datanode_pids(self) -> list[int]:
        """Processes of the datanodes."""
        return self.pids()[1:]

    def put_large(self, source: str, replicas: int = 3) -> machine.Ran:
        """Uploads the large file with the default durability, which syncs every replica."""
        return machine.run(self.command("put", "--replication", replicas, source, "/large"), self.env)

    def get_large(self, target: str) -> machine.Ran:
        """Downloads the large file to a new local file."""
        return machine.run(self.command("get", "/large", target), self.env)

    def cat_large(self) -> machine.Ran:
        """Downloads the large file to /dev/null."""
        return machine.run(self.command("cat", "/large"), self.env, discard=True)

    def delete_large(self) -> None:
        """Deletes the large file. The datanodes free its space later."""
        machine.run(self.command("rm", "--skip-trash", "/large"), self.env)

    def large(self):
        """One large file in and out, by whole commands."""
        remote, size = "/large", self.bench.options.bytes
        delete = lambda: machine.run(self.command("rm", "--skip-trash", remote), self.env)
        for replicas, durability in ((1, "memory"), (3, "all"), (3, "memory")):
            how = ["--replication", replicas, "--durability", durability]
            put = self.command("put", *how, self.bench.source, remote)
            row = f"Doldam put, {replicas_of(replicas)}, --durability {durability}"
            self.measure_put(row, put, delete, replicas * size, self.env)
            if (replicas, durability) != (3, "memory"):
                delete()
        self.measure_get("Doldam get to a file", lambda out: self.command("get", remote, out), self.env)
        self.measure("Doldam cat, discarded", self.command("cat", remote), self.env)
        delete()

    def long_lived(self):
        """One large file in and out, by a client that stays.

        At first as HDFS's client does it, which before each put waits until its datanodes dropped the file before and
        the disks have everything; so it meets memory that was freed seconds ago. Then at once again, in memory that was
        freed just now, as the prototypes do.
        """
        for replicas, durability in ((3, "memory"), (3, "all"), (1, "memory")):
            size = ["--size", self.bench.options.bytes, "--runs", 1, "--tmp", self.bench.work]
            how = ["--replication", replicas, "--durability", durability]
            for client, pause in (("client", ["--pause", "4s"]), ("client again", [])):
                for result in self.bench_json("io", *size, *how, *pause)["results"]:
                    what = result["what"]
                    if what.startswith("put"):
                        what = f"{what}, {replicas_of(replicas)}, --durability {durability}"
                    elif (replicas, durability) != (3, "memory"):
                        continue  # Reads do not depend on how the file was stored.
                    self.figures.add(f"Doldam long-lived {client}, {what}", "MB/s", result["median"])

    def pread(self):
        """Random reads of the large file by readers that have it open."""
        for readers in (1, 8):
            how = ["--size", self.bench.options.bytes, "--readers", readers, "--durability", "memory"]
            # A large file is not in the page cache after it was written. The first pass caches it and is not counted.
            how += ["--bytes", "1MiB", "--bytes", "4KiB", "--bytes", "64KiB"]
            report = self.bench_json("pread", *how, "--replication", 3, "--ops", self.bench.count(PREAD_OPS))
            for size in report["sizes"][1:]:
                row = f"{self.name} random reads of {size['read_bytes'] >> 10} KiB, {readers} concurrent"
                self.figures.add(row, "/s", size["per_second"])
                self.figures.add(row, "p50 µs", size["p50_ms"] * 1000)
                self.figures.add(row, "p99 µs", size["p99_ms"] * 1000)

    def meta(self):
        """Operations on names by 32 clients, each change synced before it is answered."""
        # HDFS's client lists directories of ten. A second thread of ours would only take from the namenode's core.
        how = ["--clients", 32, "--entries", 10, "--threads", 1]
        report = self.bench_json("meta", *how, "--ops", self.bench.count(META_OPS))
        for operation in report["operations"]:
            self.figures.add(f"{self.name} {operation['operation']}", "/s", operation["per_second"])

    def small(self, clients):
        """Files of 4 KiB in and out, every replica synced."""
        files = self.bench.count(SMALL_FILES[clients])
        self.create_many()
        how = ["--clients", clients, "--files", files, "--replication", 3, "--durability", "all"]
        report = self.bench_json("small", *how)
        self.fallow.deleted()
        for result in report["results"]:
            synced = "synced, " if result["what"] == "put" else ""
            row = f"Doldam {result['what']} of 4 KiB files, {synced}{clients} concurrent"
            self.figures.add(row, "/s", result["per_second"])

    def memory(self):
        """Peak resident memory while a larger file streams in and out."""
        size = self.bench.streamed = self.bench.room_to_stream()
        stream = self.bench.path("stream")
        with open(stream, "wb") as sparse:
            sparse.truncate(size)  # Zeros: what they hold does not matter to whoever streams them.
        how = ["--replication", 3, "--durability", "memory"]
        put = machine.run(self.command("put", *how, stream, "/stream"), self.env, watch=True)
        os.remove(stream)
        get = machine.run(self.command("get", "/stream", stream), self.env, watch=True)
        os.remove(stream)
        machine.run(self.command("rm", "--skip-trash", "/stream"), self.env)
        self.figures.most("Doldam client, peak during put", "MiB", put.peak_mib)
        self.figures.most("Doldam client, peak during get", "MiB", get.peak_mib)

    def peaks(self):
        """Peak resident memory of servers over all that was measured."""
        namenode, *datanodes = self.pids()
        self.figures.most("Doldam datanode, peak", "MiB", machine.peak_mib(datanodes))
        self.figures.most("Doldam namenode, peak", "MiB", machine.peak_mib([namenode]))
