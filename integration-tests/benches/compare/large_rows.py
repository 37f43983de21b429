"""Names of the systems and measurements in the large-file mode. They are also the keys of its JSON file."""

from typing import NamedTuple

DOLDAM = "Doldam"
BASELINE = "Baseline"
LIMIT = "Direct-I/O limit"
HDFS = "HDFS"
HDFS_CLIENT = "HDFS, long-lived client"
SEAWEEDFS = "SeaweedFS"
SYSTEMS = [DOLDAM, LIMIT, HDFS, HDFS_CLIENT, SEAWEEDFS, BASELINE]


class Row(NamedTuple):
    """One measurement, which several systems may have."""

    name: str
    unit: str

    def key(self, system: str) -> tuple[str, str]:
        """The row and unit under which `Figures` keeps this measurement of `system`."""
        return f"{system}: {self.name}", self.unit


PUT = Row("Upload, three replicas", "MB/s")
PUT_CPU = Row(PUT.name, "CPU s/GiB")
COLD = Row("Cold download, discarded", "MB/s")
COLD_REPEATED = Row("Cold download that fills the cache, discarded", "MB/s")
COLD_TO_FILE = Row("Cold download to a file", "MB/s")
CACHED = Row("Cached download, discarded", "MB/s")
CACHED_TO_FILE = Row("Cached download to a file", "MB/s")
LOADED_PUT = Row("Upload during small operations", "MB/s")
LATENCIES = {
    "stat": Row("`stat` during an upload", "p99 ms"),
    "write": Row("4 KiB write during an upload", "p99 ms"),
    "sync": Row("4 KiB `hsync` during an upload", "p99 ms"),
}
IDLE_LATENCIES = {
    "write": Row("4 KiB write without an upload", "p99 ms"),
    "sync": Row("4 KiB `hsync` without an upload", "p99 ms"),
}
RANDOM_READS = Row("Cached random reads of 64 KiB, one reader", "/s")
SMALL_FILES = {
    "put": Row("4 KiB writes, 16 clients", "/s"),
    "get": Row("4 KiB reads, 16 clients", "/s"),
}
METADATA = {
    operation: Row(f"`{operation}`, 32 clients", "/s")
    for operation in ("stat", "list", "mkdir", "create+close", "rename", "delete")
}
IDLE_MEMORY = Row("Datanode memory, idle after startup", "MiB")
WARM_MEMORY = Row("Datanode memory, warm after the workloads", "MiB")
STREAM_MEMORY = Row("Datanode memory, peak while streaming", "MiB")
PEAK_MEMORY = Row("Datanode memory, peak of the whole run", "MiB")

SMALL_OPERATIONS = [RANDOM_READS, *SMALL_FILES.values(), *METADATA.values()]
"""Measured only to detect regressions against the baseline. The full comparison has their published figures."""
PUBLISHED = [
    PUT,
    PUT_CPU,
    COLD,
    COLD_REPEATED,
    COLD_TO_FILE,
    CACHED,
    CACHED_TO_FILE,
    LOADED_PUT,
    *LATENCIES.values(),
    *IDLE_LATENCIES.values(),
    IDLE_MEMORY,
    WARM_MEMORY,
    STREAM_MEMORY,
    PEAK_MEMORY,
]
