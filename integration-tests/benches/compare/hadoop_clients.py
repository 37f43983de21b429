"""The long-lived Java and Spark clients of the Hadoop mode, and the clusters that they use."""

# The modules shared with the full comparison have no annotations.
# mypy: allow-untyped-calls

import glob
import os
import select
import signal
import socket
import subprocess
from collections.abc import Sequence
from typing import Any, Protocol

import machine
from doldam import Doldam
from hdfs import Hdfs
from network import LOOPBACK, Host

HERE = os.path.dirname(os.path.abspath(__file__))
JARS = ("hadoop-client-api", "hadoop-client-runtime", "slf4j-api", "jcl-over-slf4j", "log4j")
HDFS_PORTS = 100
INTERNALS = "java.lang java.lang.reflect java.nio java.util sun.nio.ch jdk.internal.misc jdk.internal.ref"


class CheckedHdfs(Hdfs):
    """HDFS on free ports, with permission checks, so that several clusters can run side by side."""

    def __init__(self, bench: Any, name: str, *settings: str) -> None:
        super().__init__(bench)
        port = next(port for port in range(19_000, 30_000, HDFS_PORTS) if _are_free(range(port, port + HDFS_PORTS)))
        self.name, self.home, self.address = name, bench.path(f"hdfs-{port}"), f"127.0.0.1:{port}"
        self.env.update(PEERS_DATA=self.home, NN_RPC=str(port), NN_HTTP=str(port + 1), DN_BASE=str(port))
        self.env["HDFS_PROPS"] = " ".join(["dfs.permissions.enabled=true", *settings])


Cluster = Doldam | CheckedHdfs


def _are_free(ports: range) -> bool:
    try:
        for port in ports:
            with socket.socket() as probe:
                probe.bind(("127.0.0.1", port))
    except OSError:
        return False
    return True


def url(cluster: Cluster, path: str) -> str:
    """The URL of a path in the directory of the benchmark's user."""
    address = cluster.address if isinstance(cluster, CheckedHdfs) else cluster.env["DOLDAM_NAMENODE"]
    return f"hdfs://{getattr(cluster, 'nameservice', address)}/bench/{path}"


def install(part: str = "spark3") -> str:
    """Installs a client, and returns its directory. The default is Spark 3.5, which contains Hadoop 3.3's client."""
    cache = machine.run([os.path.join(HERE, "../../hadoop/install"), part]).output.strip()
    return os.path.join(cache, part)


def _java_home(part: str) -> str:
    """The JDK that `install` fetches for the old client in the directory `part`."""
    return os.path.join(os.path.dirname(part), "java17/lib/jvm")


class Timed(Protocol):
    """Programs that time the requests that they get."""

    def request(self, *words: object) -> float: ...
    def pids(self) -> list[int]: ...


class Client:
    """A program that responds to each line with the seconds that the request took."""

    def __init__(self, name: str, command: Sequence[str], work: str, token: str | None = None) -> None:
        self.name, self.log = name, os.path.join(work, f"{name}.log")
        env = {key: value for key, value in os.environ.items() if not key.startswith(("HADOOP_", "SPARK_", "PYSPARK_"))}
        env.update(SPARK_LOCAL_IP="127.0.0.1", SPARK_LOCAL_DIRS=work)
        if token:
            env["HADOOP_TOKEN_FILE_LOCATION"] = token
        with open(self.log, "ab") as log:
            pipe = subprocess.PIPE
            self.process = subprocess.Popen(
                command, cwd=work, env=env, stdin=pipe, stdout=pipe, stderr=log, bufsize=0, start_new_session=True
            )

    @classmethod
    def java(
        cls, environment: str, work: str, program: str = "HadoopClient", host: Host = LOOPBACK, sites: str = ""
    ) -> Client:
        """Starts a Java program of this directory on `host`. The directory `sites` has site files and a token."""
        patterns = (f"{glob.escape(environment)}/lib/python3*/site-packages/pyspark/jars/{it}-*.jar" for it in JARS)
        classpath = os.pathsep.join(jar for pattern in patterns for jar in sorted(glob.glob(pattern)))
        classpath, token = (f"{sites}{os.pathsep}{classpath}", f"{sites}/token") if sites else (classpath, None)
        # Log4j writes to standard output unless it has a configuration.
        logging = os.path.join(work, "log4j2.properties")
        with open(logging, "w") as file:
            file.write("appender.a.type=Console\nappender.a.name=a\nappender.a.target=SYSTEM_ERR\n")
            file.write("rootLogger.level=warn\nrootLogger.appenderRef.a.ref=a\n")
        options = ["-Xms1g", "-Xmx1g", f"-Dlog4j2.configurationFile={logging}", "-cp", classpath]
        java = f"{_java_home(environment)}/bin/java"
        return cls("Java", [*host.prefix, java, *options, os.path.join(HERE, f"{program}.java")], work, token)

    @classmethod
    def spark(cls, environment: str, work: str) -> Client:
        """Starts hadoop_spark.py."""
        python = os.path.join(environment, "bin/python")
        variables = [f"JAVA_HOME={_java_home(environment)}", f"PYSPARK_PYTHON={python}"]
        return cls("Spark", ["env", *variables, python, os.path.join(HERE, "hadoop_spark.py")], work)

    @classmethod
    def hbase(cls, work: str) -> Client:
        """Installs HBase, and starts HBaseClient.java."""
        hbase = install("hbase")
        classpath = os.pathsep.join([os.path.join(HERE, "../../hadoop/maven"), f"{hbase}/jars/*"])
        opened = (f"--add-opens=java.base/{package}=ALL-UNNAMED" for package in INTERNALS.split())
        options = ["-Xmx2g", *opened, "-Djava.net.preferIPv4Stack=true", "-cp", classpath]
        return cls("HBase", [f"{_java_home(hbase)}/bin/java", *options, os.path.join(HERE, "HBaseClient.java")], work)

    def request(self, *words: object) -> float:
        """Sends a request and returns its time."""
        assert self.process.stdin and self.process.stdout
        line = " ".join(map(str, words))
        try:
            self.process.stdin.write(f"{line}\n".encode())
            if select.select([self.process.stdout], [], [], machine.COMMAND_SECONDS)[0]:
                return float(self.process.stdout.readline())
        except BrokenPipeError, ValueError:
            pass  # The log has the cause.
        with open(self.log, errors="replace") as log:
            raise machine.Failed(f"the {self.name} client failed in `{line}`: {log.read()[-6000:]}")

    def pids(self) -> list[int]:
        """The program and its children, such as Spark's JVM."""
        with open(f"/proc/{self.process.pid}/task/{self.process.pid}/children") as children:
            return [self.process.pid, *map(int, children.read().split())]

    def stop(self) -> None:
        """Kills the program and its children."""
        if self.process.returncode is None:
            with self.process:
                os.killpg(self.process.pid, signal.SIGKILL)
