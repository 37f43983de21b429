"""The S3 servers of the S3 mode. Each has a bucket that accepts requests without a signature."""

# The modules shared with the full comparison have no annotations.
# mypy: allow-untyped-calls

import json
import os
import subprocess
from typing import Any

import machine
from doldam import Doldam
from seaweedfs import CODES, Seaweedfs
from system import System

KEY_ID, SECRET = "benchmark", "benchmark-secret"
BUCKET = "bench"


def client_environment(address: str, home: str) -> dict[str, str]:
    """The variables of a client that reaches only the server at `address`."""
    kept = {name: value for name, value in os.environ.items() if not name.startswith(("AWS_", "S3_"))}
    endpoints = dict.fromkeys(("AWS_ENDPOINT_URL", "S3_ENDPOINT_URL"), f"http://{address}")
    keys = {"AWS_ACCESS_KEY_ID": KEY_ID, "AWS_SECRET_ACCESS_KEY": SECRET, "AWS_REGION": "us-east-1"}
    return {**kept, **endpoints, **keys, "AWS_EC2_METADATA_DISABLED": "true", "HOME": home}


class DoldamS3(Doldam):
    """A cluster with one gateway."""

    def __init__(self, bench: Any, replicas: int, name: str = Doldam.name, program: str | None = None) -> None:
        super().__init__(bench, name, program)
        self.home += str(replicas)
        self.replicas, self.address = replicas, f"127.0.0.1:{machine.free_port()}"

    def start(self) -> None:
        """Starts the servers, and creates the bucket."""
        super().start()
        self._serve("s3", "--listen", self.address)
        machine.run(self.command("mkdir", f"/{BUCKET}"), self.env)
        machine.run(self.command("defaults", "set", f"/{BUCKET}", "--replication", self.replicas), self.env)
        machine.run(self.command("chmod", "777", f"/{BUCKET}"), self.env)
        machine.wait_until("the gateway listens", lambda: machine.is_answered(self.address))


class SeaweedfsS3(Seaweedfs):
    """The gateway runs in the filer's process, which is its fastest arrangement."""

    def __init__(self, bench: Any, replicas: int, aws: str) -> None:
        super().__init__(bench)
        self.aws, self.address = aws, "127.0.0.1:18333"
        socket = bench.path("seaweedfs-s3.socket")
        self.env["MASTER_ARGS"] = f"-defaultReplication={CODES[replicas]}"
        self.env["FILER_ARGS"] = f"-s3 -s3.port=18333 -s3.port.iceberg=0 -s3.port.lance=0 -s3.localSocket={socket}"

    def start(self) -> None:
        """Starts the servers, and creates the bucket."""
        super().start()
        machine.wait_until("the gateway of SeaweedFS listens", lambda: machine.is_answered(self.address))
        machine.run([self.aws, "s3", "mb", f"s3://{BUCKET}"], client_environment(self.address, self.bench.work))


class Minio(System):
    """One process. It cannot replicate, so four drives with two parity shards stand in for three replicas."""

    name = "MinIO"

    def __init__(self, bench: Any, replicas: int, aws: str, program: str) -> None:
        super().__init__(bench)
        self.aws, self.program, self.address = aws, program, f"127.0.0.1:{machine.free_port()}"
        self.home, self.drives = bench.path(f"minio{replicas}"), {1: 1, 3: 4}[replicas]
        self.server: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        """Starts the server, and creates the bucket."""
        machine.make_apart(self.home)
        variables = {"MINIO_ROOT_USER": KEY_ID, "MINIO_ROOT_PASSWORD": SECRET, "HOME": self.home}
        # `MINIO_CI_CD` allows drives on the root file system.
        variables |= {"MINIO_UPDATE": "off", "MINIO_BROWSER": "off", "MINIO_CI_CD": "on"}
        command = [self.program, "server", "--quiet", "--address", self.address, *self.data_folders()]
        with open(f"{self.home}/server.log", "ab") as log:
            self.server = subprocess.Popen(command, env=variables, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        machine.wait_until("MinIO listens", lambda: machine.is_answered(self.address))
        env = client_environment(self.address, self.bench.work) | {"AWS_MAX_ATTEMPTS": "10"}
        machine.run([self.aws, "s3", "mb", f"s3://{BUCKET}"], env)
        resources = [f"arn:aws:s3:::{BUCKET}", f"arn:aws:s3:::{BUCKET}/*"]
        statement = {"Effect": "Allow", "Principal": "*", "Action": "s3:*", "Resource": resources}
        policy = json.dumps({"Version": "2012-10-17", "Statement": [statement]})
        machine.run([self.aws, "s3api", "put-bucket-policy", "--bucket", BUCKET, "--policy", policy], env)

    def stop(self) -> None:
        """Ends the server."""
        if self.server:
            self.server.kill()
            self.server.wait()
        self.server = None

    def pids(self) -> list[int]:
        """The server's process."""
        return [self.server.pid] if self.server else []

    def data_folders(self) -> list[str]:
        """The drives."""
        return [f"{self.home}/drive{index}" for index in range(self.drives)]


Server = DoldamS3 | SeaweedfsS3 | Minio
