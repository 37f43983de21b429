"""The mounts of the mount mode."""

# The modules shared with the full comparison have no annotations.
# mypy: allow-untyped-calls

import os
import subprocess
from pathlib import Path

import machine
from doldam import Doldam
from seaweedfs import Seaweedfs
from system import System


def _has_exited(pid: int) -> bool:
    try:
        return not Path(f"/proc/{pid}/cmdline").read_bytes()
    except OSError:
        return True


class Mount(System):
    """A mount at `point`, which stores its data in `cluster`."""

    def __init__(self, name: str, cluster: System, point: str) -> None:
        super().__init__(cluster.bench)
        self.name, self.cluster, self.point = name, cluster, point
        self.large = f"{point}/large"
        self.pid = 0

    def remount(self) -> None:
        """Empties the caches of the kernel and of the mount's process. The servers keep running."""
        machine.run(["fusermount3", "-u", self.point])
        machine.wait_until(f"the mount of {self.name} exits", lambda: _has_exited(self.pid))
        self.start()

    def data_folders(self) -> list[str]:
        """Those of the cluster."""
        return list(self.cluster.data_folders())

    def prepare_writes(self) -> None:
        """Does what a cluster that is in use would not have to do during a write."""

    def put_large(self, source: str) -> machine.Ran:
        """Writes, syncs and closes the large file."""
        ran: machine.Ran = machine.run(["dd", f"if={source}", f"of={self.large}", "bs=1M", "conv=fsync"])
        return ran

    def get_large(self, target: str) -> machine.Ran:
        """Copies the large file to a local one."""
        ran: machine.Ran = machine.run(["dd", f"if={self.large}", f"of={target}", "bs=1M"])
        return ran

    def cat_large(self) -> machine.Ran:
        """Reads the large file and discards it."""
        return self.get_large(os.devnull)

    def delete_large(self) -> None:
        """Deletes the large file."""
        machine.run(["rm", self.large])


class DoldamMount(Mount):
    """`doldam mount` with its default options."""

    cluster: Doldam

    def __init__(self, name: str, cluster: Doldam) -> None:
        super().__init__(name, cluster, f"{cluster.home}/mnt")
        self.process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        """Mounts a directory of its own."""
        self.stop()
        os.makedirs(self.point, exist_ok=True)
        machine.run(self.cluster.command("mkdir", "-p", "/mount"), self.cluster.env)
        command, log = self.cluster.command("mount", "/mount", self.point), Path(self.cluster.home, "mount.log")
        with log.open("wb") as output:
            process = self.process = subprocess.Popen(command, env=self.cluster.env, stdout=output, stderr=output)
        self.pid = process.pid
        machine.wait_until(f"{self.name} mounts", lambda: process.poll() is not None or os.path.ismount(self.point))
        if process.returncode is not None:
            raise machine.Failed(f"{self.name} cannot mount: {log.read_text()}")

    def stop(self) -> None:
        """Unmounts, even if the mount hangs."""
        if self.process:
            self.process.kill()
            self.process.wait()
            subprocess.run(["fusermount3", "-quz", self.point], check=False)
        self.process = None


class PeerMount(Mount):
    """A mount that the scripts `up` and `down` of a peer's `directory` control."""

    def __init__(self, name: str, cluster: System, directory: str, **variables: str) -> None:
        # The scripts keep data beside what they installed, so they get a directory with links to that.
        self.home = Path(cluster.bench.path("peers-cache"), directory)
        super().__init__(name, cluster, str(self.home / "mnt"))
        self.scripts = Path(self.bench.options.peers, directory)
        self.env = {**os.environ, "PEERS_CACHE": str(self.home.parent), **variables}
        self.home.mkdir(parents=True)
        for installed in Path(os.environ.get("PEERS_CACHE", "/tmp/peers"), directory).resolve().glob("*"):
            if installed.name not in ("run", "mnt"):
                (self.home / installed.name).symlink_to(installed)

    def start(self) -> None:
        """Mounts."""
        machine.run([self.scripts / "up"], self.env)
        self.pid = int((self.home / "run/mount.pid").read_text())

    def stop(self) -> None:
        """Unmounts, and deletes the local data."""
        subprocess.run([self.scripts / "down", "--wipe"], env=self.env, stdout=subprocess.DEVNULL, check=False)


class SeaweedfsMount(PeerMount):
    """It writes to a collection, because only deleting one frees space immediately."""

    cluster: Seaweedfs
    COLLECTION = "mount"

    def __init__(self, cluster: Seaweedfs) -> None:
        super().__init__(cluster.name, cluster, "seaweedfs-mount", MOUNT_ARGS=f"-collection={self.COLLECTION}")

    def prepare_writes(self) -> None:
        """Creates volumes."""
        self.cluster.grow(self.COLLECTION, 3)

    def delete_large(self) -> None:
        """Deletes the large file and all volumes."""
        self.cluster.delete("/large", self.COLLECTION)
