"""The production mode: Hadoop's client with a Kerberos ticket, against secured clusters with high availability."""

# The modules shared with the full comparison have no annotations.
# mypy: allow-untyped-calls

import glob
import json
import os
import shlex
from collections.abc import Iterator
from typing import Any
from urllib.parse import urlsplit

import hadoop_tables as rows
import machine
from doldam import Doldam
from figures import Figures, shown
from hadoop import Hadoop
from hadoop_clients import HERE, CheckedHdfs, Client, Cluster, install, url
from tables import Table

PARTS = ["write", "read", "pread", "meta-shared", "listing", "small"]
DOLDAM, HDFS = "Doldam in production", "HDFS in production"
NAMENODES = 3
USER, REALM = "ann", "EXAMPLE.TEST"
PRINCIPAL = f"nn/localhost@{REALM}"
LISTING = rows.Row("`listStatus` of 1,000 entries", "/s")
LISTING_THREADS, LISTINGS = 16, 20


class Kdc:
    """A KDC that the script `--kdc` runs, and a ticket of the user."""

    def __init__(self, bench: Any) -> None:
        self.script, self.home = bench.options.kdc, bench.path("kdc")
        self.env: dict[str, str] = {}

    def start(self) -> None:
        settings = {**os.environ, "KDC_REALM": REALM, "KDC_PORT": str(machine.free_port())}
        exported = shlex.split(machine.run([self.script, "start", self.home], settings).output)
        self.env = dict(word.split("=", 1) for word in exported if word != "export")
        machine.run(["kinit", "-kt", f"{self.home}/{USER}.keytab", USER], os.environ | self.env)

    def stop(self) -> None:
        machine.run([self.script, "stop", self.home])


class SecuredGroup(Doldam):
    """Three namenodes and three datanodes, as docs/production.md and docs/kerberos.md set them up."""

    def __init__(self, bench: Any, kdc: Kdc, name: str, program: str | None = None) -> None:
        super().__init__(bench, name, program)
        self.kdc, self.nameservice = kdc, name.split()[0].lower()
        self.home = bench.path(self.nameservice)
        self.sites = f"{self.home}/sites"

    def start(self) -> None:
        machine.make_apart(self.home)
        history = self._settings().removeprefix("[namenode]\n")
        keytab = json.dumps(f"{self.kdc.home}/doldam.keytab")
        with open(f"{self.home}/config.toml", "w") as file:
            file.write(f'[namenode]\n{history}kerberos_keytab = {keytab}\nkerberos_principal = "{PRINCIPAL}"\n')
        self.env = {name: value for name, value in os.environ.items() if not name.startswith("DOLDAM_")}
        self.env["DOLDAM_CONFIG"] = f"{self.home}/config.toml"
        first, *others = addresses = [f"127.0.0.1:{machine.free_port()}" for _ in range(NAMENODES)]
        self._serve("namenode", "--dir", f"{self.home}/namenode0", "--listen", first, "--secure")
        credentials = f"{self.home}/namenode0/admin.credentials"
        machine.wait_until("the cluster is secured", lambda: os.path.exists(credentials))
        self.env["DOLDAM_NAMENODE"] = ",".join(addresses)
        self.admin = [self.program, "--credentials", credentials]
        for index, address in enumerate(others, 1):
            self._join("namenode", f"{self.home}/namenode{index}", address, "--join", first)
        # A baseline may not know this variable.
        self.env["DOLDAM_DISK_KEY_FILE"] = f"{self.home}/system/disk.key"
        for directory in self.data_folders():
            self._join("datanode", directory, f"127.0.0.1:{machine.free_port()}")
        machine.wait_until(f"{self.name} is in service", self._is_in_service, pause=0.2)
        self._run("admin", "security", "allow", "hadoop-tokens")
        self._run("admin", "security", "allow", "kerberos", "--realm", REALM)
        self._run("mkdir", "/bench")
        self._run("chown", USER, "/bench")
        login = ["--nameservice", self.nameservice, "--kerberos-principal", PRINCIPAL]
        self._run("admin", "hadoop-conf", *login, "--output", self.sites)

    def datanode_pids(self) -> list[int]:
        return list(self.pids()[NAMENODES:])

    def _run(self, *arguments: str) -> str:
        return str(machine.run([*self.admin, *arguments], self.env).output)

    def _join(self, role: str, directory: str, address: str, *options: str) -> None:
        token = f"{directory}.token"
        with open(token, "w") as file:
            file.write(self._run("admin", "join-token", "--role", role))
        self._serve(role, "--dir", directory, "--listen", address, "--join-token-file", token, *options)

    def _is_in_service(self) -> bool:
        members = map(json.loads, self._run("--json", "admin", "members").splitlines())
        datanodes = json.loads(self._run("--json", "admin", "report"))["datanodes"]
        voters, live = sum(it["role"] != "learner" for it in members), sum(it["state"] == "live" for it in datanodes)
        return (voters, live) == (NAMENODES, len(self.data_folders()))


class ProductionHdfs(CheckedHdfs):
    """Two NameNodes, three JournalNodes and three DataNodes, through the script `up-production`."""

    nameservice = "peer"

    def __init__(self, bench: Any, kdc: Kdc) -> None:
        super().__init__(bench, HDFS)
        self.kdc, self.sites = kdc, f"{self.home}/hdfs/conf/client"
        # The second NameNode takes the ports after those of the first.
        self.env["NN_HTTP"] = str(int(self.env["NN_RPC"]) + 2)
        self.env |= kdc.env

    def start(self) -> None:
        self.started = True
        machine.run([os.path.join(self.folder, "up-production"), self.kdc.home], self.env)


class Clients:
    """A JVM with Hadoop 3.5's client for each cluster, because each has its own site files."""

    def __init__(self, work: str, kdc: Kdc, clusters: list[SecuredGroup | ProductionHdfs]) -> None:
        (jars,) = glob.glob(f"{glob.escape(install('spark4'))}/lib/python3*/site-packages/pyspark/jars")
        options = ["-Xms1g", "-Xmx1g", *kdc.env["HADOOP_OPTS"].split()]
        self.jvms = {}
        for cluster in clusters:
            java = ["java", *options, "-cp", f"{cluster.sites}:{jars}/*", f"{HERE}/HadoopClient.java"]
            command = ["env", f"KRB5CCNAME={kdc.env['KRB5CCNAME']}", *java]
            self.jvms[cluster.nameservice] = Client(f"Java-{cluster.nameservice}", command, work)

    def request(self, *words: object) -> float:
        return self.jvms[urlsplit(str(words[1])).netloc].request(*words)

    def pids(self) -> list[int]:
        return [pid for jvm in self.jvms.values() for pid in jvm.pids()]

    def stop(self) -> None:
        for jvm in self.jvms.values():
            jvm.stop()


class Production(Hadoop):
    """The workloads of the Hadoop mode on these clusters."""

    def measure(self) -> None:
        kdc = Kdc(self.bench)
        self.started.append(kdc)
        kdc.start()
        clusters: list[SecuredGroup | ProductionHdfs] = []
        for system, name, program in (("doldam", DOLDAM, None), ("baseline", rows.BASELINE, self.options.baseline)):
            if system in self.options.systems:
                clusters.append(self.start(SecuredGroup(self.bench, kdc, name, program)))
        if "hdfs" in self.options.systems:
            clusters.append(self.start(ProductionHdfs(self.bench, kdc)))
        self.clusters.extend(clusters)
        self.java = Clients(self.bench.work, kdc, clusters)
        self.started.append(self.java)
        if "meta-shared" in self.parts:
            self.metadata("shared")
        if "listing" in self.parts:
            self.large_listings(self.clusters)
        if self.parts & {"write", "read"}:
            self.large_files()
        if "pread" in self.parts:
            self.positioned_reads()
        if "small" in self.parts:
            self.small_files()

    def large_listings(self, all_clusters: list[Cluster]) -> None:
        for cluster in all_clusters:
            self.java.request("mkdirs", url(cluster, "wide"), 1, 1000, "shared")
        for clusters in self.steady_rounds("listing"):
            for cluster in clusters:
                self.rest()
                self.run(LISTING, cluster, "listLarge", "wide", LISTING_THREADS, self.bench.count(LISTINGS))


def _lines(figures: Figures) -> Iterator[list[str]]:
    for row in (*rows.JAVA, LISTING):
        ours, theirs = (figures.median(*row.key(system)) for system in (DOLDAM, HDFS))
        cpu = [figures.median(*row.key(system, rows.SERVER_CPU)) for system in (DOLDAM, HDFS)]
        if ours and theirs:
            share = shown(cpu[0] / cpu[1]) if cpu[1] else ""
            yield [row.name, row.unit, *map(shown, (ours, theirs, ours / theirs)), share]
        elif ours:
            yield [row.name, row.unit, shown(ours), "", "", ""]


def published(figures: Figures) -> list[Table]:
    """The table of the parts that were measured."""
    header = ["Java client", "Unit", "Doldam", "HDFS", "Speedup", "Servers' CPU time ÷ HDFS's"]
    return [table] if (table := Table(header, list(_lines(figures)), 2)).lines else []


def has_figures(figures: Figures) -> bool:
    """Whether these figures are from this mode."""
    return bool(published(figures))


def details(figures: Figures) -> list[Table]:
    """Every run, with its CPU times."""
    units = ((row, unit) for row in (*rows.JAVA, LISTING) for unit in (row.unit, rows.CLIENT_CPU, rows.SERVER_CPU))
    return [rows.all_runs(figures, units, [DOLDAM, HDFS, rows.BASELINE])]
