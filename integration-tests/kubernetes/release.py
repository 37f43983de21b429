"""An installation of the chart, and a pod with its clients."""

import base64
import json
import re
import shlex
import shutil
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import cached_property
from pathlib import Path
from typing import Any

import manual
from images import ROOT
from namespace import TIMEOUT, CommandFailed, Namespace, is_ready

CHART = "deploy/helm/doldam"
ROLES = ("namenode", "datanode", "s3")
BACKUPS_KEPT = 3
VALUES = f"singleNode=true,image.pullPolicy=Never,namenodes.backups.interval=10s,namenodes.backups.keep={BACKUPS_KEPT}"
# The secured release keeps the defaults. The open one has two racks, no backups, and shorter pauses for namenodes.
OPEN_VALUES = (
    "secure=false,datanodes.racks.default.replicas=2,datanodes.racks.b.replicas=1,"
    "namenodes.backups.enabled=false,namenodes.minReadySeconds=10"
)


class Release:
    """The release `doldam` in `namespace`. The manual's commands run in `directory`."""

    def __init__(self, namespace: Namespace, directory: Path, image: str, clients: str, secure: bool) -> None:
        self.namespace = namespace
        self.directory = directory
        self.image = image
        self.clients = clients
        self.secure = secure
        self.scheme = "https" if secure else "http"
        self.is_broken = False
        shutil.copy(ROOT / "README.md", directory)
        shutil.copytree(ROOT / "deploy/helm", directory / "deploy/helm")

    def install(self) -> None:
        """Follows the manual up to the first file, and stores the files that `check_files` expects."""
        repository, tag = self.image.split(":")
        lines = manual.commands("Installing", {"registry.example.com/doldam": repository})
        install, *first_file = (it for it in lines if not it.startswith("docker "))
        started = time.monotonic()
        self.run(f"{install} --set image.tag={tag},{VALUES}{'' if self.secure else f',{OPEN_VALUES}'}", timeout=320)
        self.install_seconds = time.monotonic() - started
        # This must work immediately, but only one test depends on it.
        try:
            self.first_file = self.run(*first_file)
        except CommandFailed as error:
            self.first_file = str(error)
        self._start_clients()
        self.cluster_id: str = self.wait_until_healthy()["cluster_id"]
        self.sh("mkdir kept; for n in $(seq 0 19); do head -c $((n * n * 2003)) /dev/urandom >kept/$n; done")
        self.sh("doldam put --block-size 256KiB kept /kept")

    def run(self, *lines: str, timeout: float = TIMEOUT) -> str:
        """Runs shell commands on this machine."""
        return manual.run(self.namespace, self.directory, *lines, timeout=timeout)

    def sh(self, script: str, pod: str = "clients", timeout: float = TIMEOUT) -> str:
        """Runs a script in a pod with the clients, as a superuser of the cluster."""
        shell = ["sh", "-ec", f"set -o pipefail; [ ! -f profile ] || . ./profile\n{script}"]
        # A crash must fail the test's own thread.
        watch = threading.current_thread() is threading.main_thread()
        return self.namespace.kubectl("exec", pod, "--", *shell, timeout=timeout, watch=watch)

    def append(self, name: str, text: str) -> None:
        """Appends to a private file in the clients' pod. On a busy node, `kubectl exec` can lose its input."""
        self.sh(f"umask 077; printf %s {shlex.quote(text)} >>{name}")

    def report(self) -> Any:
        """Returns the output of `doldam admin report`."""
        return json.loads(self.sh("doldam --json admin report"))

    def address(self, pod: str) -> str:
        """The address of the member in a pod."""
        return f"{pod}.doldam-namenode.{self.namespace.name}.svc.cluster.local:8020"

    def members(self) -> dict[str, Any]:
        """The group's members by the names of their pods."""
        return {it["address"].split(".")[0]: it for it in self.report()["group"]["members"]}

    def pods(self, *roles: str) -> dict[str, Any]:
        """The pods of these roles, or of all servers."""
        return self.namespace.get("pods", f"app.kubernetes.io/component in ({','.join(roles or ROLES)})")

    def uids(self, *roles: str) -> set[str]:
        """Their IDs, which change when a pod is replaced."""
        return {it["metadata"]["uid"] for it in self.pods(*roles).values()}

    def admin_secret(self) -> dict[str, str]:
        """The encoded content of the administrator's Secret. An open cluster has none."""
        return dict(self.namespace.get("secrets", "!owner")["doldam-admin"]["data"]) if self.secure else {}

    @cached_property
    def ann(self) -> str:
        """Creates the manual's user, with `ann.credentials` in `directory`. Returns the commands that set her keys."""
        output = self.run(*manual.commands("Connecting clients"))
        return "\n".join(line for line in output.splitlines() if line.startswith("export "))

    def edit_example(self, name: str, replacements: dict[str, str] | None = None) -> None:
        """Sets the images in the copy of an example manifest."""
        path = Path("deploy/helm", name)
        text = manual.replace((ROOT / path).read_text(), replacements or {})
        text = re.sub(r"image: doldam:\S+", f"image: {self.image}", text)
        (self.directory / path).write_text(re.sub(r"image: busybox:\S+", f"image: {self.clients}", text))

    def wait_until_healthy(self, datanodes: int = 3, namenodes: int = 3, timeout: float = TIMEOUT) -> Any:
        """Waits until all pods are ready, all members vote, and all blocks are replicated. Returns the report."""
        expected = {"ready": [True] * (namenodes + datanodes + 2), "live": datanodes, "tolerated": namenodes // 2}
        no_problems = {"missing": 0, "corrupt": 0, "under_replicated": 0, "incomplete": False}
        seen: dict[str, object] = {}

        def check() -> Any:
            seen["ready"] = [is_ready(it) for it in self.pods().values()]
            if seen["ready"] != expected["ready"]:
                return None
            report = self.report()
            seen.update({key: report[key] for key in no_problems}, tolerated=report["group"]["failures_tolerated"])
            seen["live"] = sum(it["state"] == "live" for it in report["datanodes"])
            return report if seen == {**expected, **no_problems} else None

        try:
            return self.namespace.wait_until("the cluster is healthy", check, timeout)
        except TimeoutError as error:
            error.add_note(f"its last state was {seen}")
            raise

    def check_files(self, directory: str = "kept") -> None:
        """Checks that the original cluster has the same `directory` as the clients' pod."""
        assert self.report()["cluster_id"] == self.cluster_id
        self.sh(f"rm -rf copy; doldam get /{directory} copy; diff -qr {directory} copy; rm -r copy")

    def upgrade(self, values: str) -> None:
        """Changes these values, and waits for the rollout."""
        options = f"--reset-then-reuse-values --set {values} --wait --timeout 10m"
        self.run(f"helm upgrade doldam {CHART} {options}", timeout=620)

    def check_refused(self, values: str, error: str) -> None:
        """Checks that the first hook refuses these values with `error`, and that no setting, set or pod changes."""

        def state() -> object:
            objects = self.namespace.get("configmaps,statefulsets") | self.pods()
            return {name: (it["metadata"]["uid"], it.get("spec"), it.get("data")) for name, it in objects.items()}

        before = state()
        try:
            self.upgrade(values)
        except CommandFailed as failure:
            assert "doldam-prepare" in str(failure), failure
        else:
            raise AssertionError(f"{values} was accepted")
        log = self.namespace.kubectl("logs", "job/doldam-prepare")
        assert error in log, log
        assert state() == before

    def uninstall(self) -> None:
        """Saves the values, uninstalls the release, and waits until its servers have stopped."""
        # The latest revision may be a refused upgrade.
        history = json.loads(self.run("helm history doldam -o json"))
        (deployed,) = (it["revision"] for it in history if it["status"] == "deployed")
        self.run(f"helm get values doldam --revision {deployed} -o yaml >values.yaml", "helm uninstall doldam")
        self.namespace.wait_until("all servers have stopped", lambda: not self.pods())

    def reinstall(self) -> None:
        """Installs the release with the saved values."""
        self.run(f"helm install doldam {CHART} --values values.yaml --wait", timeout=320)
        self.wait_until_healthy()

    def _start_clients(self) -> None:
        self.namespace.start_pod("clients", self.clients)
        self._export(
            AWS_ENDPOINT_URL=f"{self.scheme}://doldam-s3.{self.namespace.name}.svc:8022",
            AWS_ACCESS_KEY_ID="doldam",
            AWS_SECRET_ACCESS_KEY="any",
            AWS_EC2_METADATA_DISABLED="true",
            AWS_REGION="us-east-1",
            AWS_MAX_ATTEMPTS="1",
            AWS_PAGER="",
            HADOOP_CONF_DIR="/work/conf",
        )
        if not self.secure:
            self._export(DOLDAM_NAMENODE=",".join(map(self.address, self.pods("namenode"))))
            self.sh("doldam admin hadoop-conf --output conf")
            return
        for name in ("admin.credentials", "ca.crt"):
            self.append(name, base64.b64decode(self.admin_secret()[name]).decode())
        self._export(
            DOLDAM_CREDENTIALS="/work/admin.credentials",
            AWS_CA_BUNDLE="/work/ca.crt",
            HADOOP_TOKEN_FILE_LOCATION="/work/conf/token",
        )
        self.sh("doldam admin key s3 >>profile; doldam admin security allow hadoop-tokens")
        self.sh("doldam admin hadoop-conf --with-token --output conf")

    def _export(self, **variables: str) -> None:
        self.append("profile", "".join(f"export {name}={shlex.quote(it)}\n" for name, it in variables.items()))


@contextmanager
def repeating(**steps: Callable[[int], object]) -> Iterator[None]:
    """Repeats each step in its own thread, and also runs it before and after the block. No round may fail."""
    done = threading.Event()
    failures: list[str] = []

    def repeat(name: str) -> int:
        rounds = 0
        while True:
            is_last = done.wait(1)
            rounds += 1
            try:
                steps[name](rounds)
            except (AssertionError, CommandFailed, TimeoutError) as error:
                failures.append(f"{name}, round {rounds}: {error}")
            if is_last:
                return rounds

    for step in steps.values():
        step(0)
    with ThreadPoolExecutor(len(steps)) as pool:
        loops = {name: pool.submit(repeat, name) for name in steps}
        try:
            yield
        finally:
            done.set()
    counts = {name: loop.result() for name, loop in loops.items()}
    print(f"rounds: {counts}")
    assert not failures, "\n".join([f"{len(failures)} rounds failed:", *failures[:10]])
    assert min(counts.values()) > 1, "a step did not run during the block"
