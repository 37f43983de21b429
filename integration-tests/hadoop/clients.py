"""Locates the clients that `install` has set up, and builds their command lines."""

import os
import subprocess
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

HERE = Path(__file__).parent
CACHE = Path(os.environ.get("DOLDAM_CLIENTS_CACHE") or HERE / "../../target/hadoop-clients")
# Short-lived JVMs start faster and use less CPU without the optimizing compiler and the parallel collector.
JVM_OPTIONS = ("-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1")
JARS = ("hadoop-client-api-", "hadoop-client-runtime-", "slf4j-api-", "jcl-over-slf4j-", "log4j-")


@dataclass(frozen=True)
class Hadoop:
    """Hadoop's Java client of one version, and the Spark release that contains it."""

    version: str
    spark: str

    @property
    def python(self) -> Path:
        """The Python interpreter that has pyspark."""
        return CACHE / self.spark / "bin/python"

    @property
    def classpath(self) -> str:
        """The client's jars, and a directory with an empty `core-site.xml`."""
        (directory,) = (CACHE / self.spark).glob("lib/python3*/site-packages/pyspark/jars")
        jars = sorted(jar for jar in directory.iterdir() if jar.name.startswith(JARS))
        return os.pathsep.join(map(str, [HERE / "conf", *jars]))

    def compile(self, sources: Sequence[Path], classes: Path) -> None:
        """Compiles Java files into the directory `classes`."""
        options = [f"-J{option}" for option in JVM_OPTIONS]
        command = ["javac", *options, "-encoding", "UTF-8", "-proc:none", "-cp", self.classpath, "-d", str(classes)]
        subprocess.run([*command, *sources], check=True, timeout=300)

    def java(self, *arguments: str, before: Sequence[Path] = ()) -> list[str]:
        """A `java` command. `before` lists directories of classes or site files that precede the class path."""
        classpath = os.pathsep.join([*map(str, before), self.classpath])
        return ["java", *JVM_OPTIONS, "-cp", classpath, *arguments]


HADOOP_33 = Hadoop("3.3", "spark3")
HADOOP_35 = Hadoop("3.5", "spark4")
HADOOPS = (HADOOP_33, HADOOP_35)
