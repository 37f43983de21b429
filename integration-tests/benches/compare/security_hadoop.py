"""The Hadoop part of the security mode: the Java client with a token, on an open cluster, and over HTTPS."""

# The modules shared with the full comparison have no annotations.
# mypy: allow-untyped-calls

from dataclasses import dataclass

import machine
import memory
import security_tables as rows
from doldam import Doldam
from hadoop_clients import Client, install
from rounds import Rounds
from system import GIB, MB

MIB = 1 << 20
THREADS, CALLS, LISTINGS = 16, 100, 5
LARGE_ENTRIES = 1000


@dataclass
class Route:
    """A Java client, and the way in which it reaches a cluster."""

    name: str
    cluster: Doldam
    java: Client
    url: str

    def run(self, operation: str, path: str, threads: int, count: int) -> float:
        """Returns the operations per second."""
        return threads * count / self.java.request(operation, f"{self.url}/{path}", threads, count, "shared")


def log_in(cluster: Doldam, http: str) -> str:
    """Writes the user's site files, token and trust store, and returns their directory."""
    sites, store = f"{cluster.home}/sites", f"{cluster.home}/truststore.jks"
    options = ["--with-token", "--http-port", http.split(":")[1], "--output", sites]
    machine.run(cluster.command("admin", "hadoop-conf", *options), cluster.env)
    keytool = ["keytool", "-importcert", "-noprompt", "-file", cluster.env["DOLDAM_CREDENTIALS"], "-keystore", store]
    machine.run([*keytool, "-storetype", "jks", "-storepass", "changeit"])
    with open(f"{sites}/ssl-client.xml", "w") as file:
        setting = f"<name>ssl.client.truststore.location</name><value>{store}</value>"
        file.write(f"<configuration><property>{setting}</property></configuration>")
    return sites


def start_routes(rounds: Rounds, secured: Doldam, http: str, opened: Doldam) -> list[Route]:
    """Starts the three clients of one build."""
    bench, environment, sites = rounds.bench, install(), log_in(secured, http)
    routes = []
    for name, cluster, url in (
        (secured.name, secured, f"hdfs://{secured.env['DOLDAM_NAMENODE']}/bench/hdfs"),
        (opened.name, opened, f"hdfs://{opened.env['DOLDAM_NAMENODE']}/bench/hdfs"),
        (secured.name.replace(rows.SECURED, rows.WEB), secured, f"swebhdfs://{http}/bench/web"),
    ):
        java = Client.java(environment, bench.work, sites=sites if cluster is secured else "")
        rounds.started.append(java)
        routes.append(Route(name, cluster, java, url))
        routes[-1].run("mkdirs", "wide", 1, LARGE_ENTRIES)
    return routes


def measure(rounds: Rounds, routes: list[Route]) -> None:
    """Runs the rounds, in which the routes take turns."""
    for number in rounds.numbered_rounds("Hadoop's client", warm_ups=1):
        for route in routes if number % 2 else routes[::-1]:
            _transfers(rounds, route)
            _metadata(rounds, route, f"round{number}")


def _transfers(rounds: Rounds, route: Route) -> None:
    for streams in rows.HADOOP_WRITE:
        mebibytes = max(1, rounds.options.bytes // MIB // 2 // streams)
        for operation, row in (("write", rows.HADOOP_WRITE[streams]), ("read", rows.HADOOP_READ[streams])):
            if operation == "read":
                memory.cache(route.cluster.data_folders())
            rounds.rest()
            groups = {rows.CLIENT_CPU: route.java.pids(), rows.SERVER_CPU: route.cluster.pids()}
            before = {unit: machine.cpu_seconds(pids) for unit, pids in groups.items()}
            rounds.add(route.name, row, route.run(operation, "large", streams, mebibytes) * MIB / MB)
            for unit, pids in groups.items():
                used = machine.cpu_seconds(pids) - before[unit]
                rounds.bench.figures.add(*row.key(route.name, unit), used * GIB / (streams * mebibytes * MIB))
        with rounds.deleting([route.cluster], 3 * streams * mebibytes * MIB):
            route.run("remove", "large", streams, 1)


def _metadata(rounds: Rounds, route: Route, path: str) -> None:
    route.run("prepare", path, THREADS, 10)
    rounds.rest()
    for operation, row in rows.HADOOP_METADATA.items():
        rounds.add(route.name, row, route.run(operation, path, THREADS, rounds.bench.count(CALLS)))
    rounds.add(route.name, rows.HADOOP_LISTING, route.run("listLarge", "wide", THREADS, LISTINGS))
