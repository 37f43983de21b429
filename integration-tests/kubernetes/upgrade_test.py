"""Upgrades, scaling and evictions."""

import json
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import manual
import pytest
from images import find_loader, server_image
from namespace import CommandFailed, is_ready
from release import Release, repeating

# The uploads are slow, so that servers stop in the middle of some. The AWS CLI uploads in two parts.
SLOWLY = "{ head -c 300000 $file; sleep $pause; tail -c +300001 $file; }"
DOLDAM = f"pause=3; {SLOWLY} | doldam put --block-size 256KiB - /$file; doldam cat /$file | cmp - $file"
HADOOP = f"pause=10; {SLOWLY} | hadoop fs -put - hdfs://doldam/$file; hadoop fs -cat hdfs://doldam/$file | cmp - $file"
# Unlike `s3 cp`, `get-object` does not repeat an interrupted download.
AWS = """AWS_CONFIG_FILE=slow.conf aws s3 cp --only-show-errors $file s3://$file
aws s3api get-object --bucket loops --key ${file#*/} object; cmp object $file"""


@contextmanager
def clients_running(release: Release) -> Iterator[None]:
    """All three clients write and read files during the block, and at most one datanode is unavailable."""

    def client(name: str, size: int, script: str) -> Callable[[int], object]:
        return lambda number: release.sh(f"file=loops/{name}-{number}; head -c {size} /dev/urandom >$file; {script}")

    def count_datanodes(_: int) -> None:
        ready = [name for name, pod in release.pods("datanode").items() if is_ready(pod)]
        assert len(ready) >= 2

    settings = "[default]\ns3 =\n max_bandwidth = 1MB/s\n preferred_transfer_client = classic\n"
    release.append("slow.conf", settings)
    release.sh("mkdir loops; doldam mkdir /loops")
    with repeating(
        doldam=client("doldam", 600_000, DOLDAM),
        hadoop=client("hadoop", 600_000, HADOOP),
        aws=client("aws", 9_000_000, AWS),
        datanodes=count_datanodes,
    ):
        yield
        release.wait_until_healthy()
    release.check_files("loops")
    release.check_files()
    release.sh("rm -r loops; doldam rm -r --skip-trash /loops; doldam history purge /loops")


def test_a_new_image_replaces_every_pod_and_fails_no_request(release: Release, binary: Path) -> None:
    image = server_image(binary)
    image.files[Path("/upgraded")] = ""
    name = image.load(find_loader())
    before = release.uids()
    secret = release.admin_secret()
    with clients_running(release):
        release.run(*manual.commands("Upgrading", {"TAG": name.split(":")[1]}), timeout=900)
    assert not release.uids() & before
    assert {it["image"] for pod in release.pods().values() for it in pod["spec"]["containers"]} == {name}
    assert release.admin_secret() == secret


@pytest.mark.modes("open")
def test_a_new_setting_replaces_datanodes_one_at_a_time_across_racks(release: Release) -> None:
    before = release.uids()
    others = release.uids("namenode", "s3")
    with clients_running(release):
        release.upgrade("datanodes.settings.streams_max=100")
    assert release.uids() & before == others


def scale(release: Release, count: int, values: str = "") -> None:
    release.run(*manual.commands("Scaling", {r"replicas=\d+": f"replicas={count}{values}"}), timeout=320)


def test_scaling_from_six_datanodes_to_three_never_shows_a_missing_block(release: Release) -> None:
    def check_report(_: int) -> None:
        assert release.report()["missing"] == 0

    scale(release, 6)
    release.wait_until_healthy(datanodes=6)
    # Without decommissioning, about half of the blocks with one replica would be lost.
    release.sh("mkdir scaled; doldam mkdir /scaled")
    for factor in (1, 3):
        put = f"doldam put --client-host elsewhere --block-size 64KiB --replication {factor}"
        release.sh(f"cp -r kept scaled/{factor}; {put} scaled/{factor} /scaled/")
    release.namespace.wait_until(
        "all datanodes have replicas", lambda: all(it["replicas"] for it in release.report()["datanodes"])
    )
    with repeating(report=check_report, read=lambda _: release.check_files("scaled")):
        scale(release, 3)
        report = release.wait_until_healthy()
    assert len(report["datanodes"]) == 3, "the removed datanodes are forgotten"
    assert len(release.namespace.get("pvc", "app.kubernetes.io/component=datanode")) == 6
    release.sh("doldam fsck /; doldam rm -r --skip-trash /scaled; doldam history purge /scaled")
    release.check_files()


def test_a_removed_datanode_returns_on_its_claim_and_a_rollback_decommissions_it(release: Release) -> None:
    scale(release, 4)
    try:
        assert "draining" not in {it["mode"] for it in release.wait_until_healthy(datanodes=4)["datanodes"]}
        release.sh("cp -r kept single; doldam put --block-size 64KiB --replication 1 single /single")
    finally:
        release.run("helm rollback doldam", timeout=320)
    assert len(release.wait_until_healthy()["datanodes"]) == 3
    release.check_files("single")
    release.sh("doldam rm -r --skip-trash /single; doldam history purge /single")


def test_scaling_to_two_datanodes_is_refused_before_any_pod_stops(release: Release) -> None:
    before = release.uids()
    with pytest.raises(CommandFailed, match="2 datanodes cannot store 3 replicas"):
        scale(release, 2)
    try:
        # The template accepts this, but the existing files still need three datanodes.
        with pytest.raises(CommandFailed, match="doldam-prepare"):
            scale(release, 2, ",namenodes.settings.default_replication=2")
        assert "cannot scale down" in release.namespace.kubectl("logs", "job/doldam-prepare")
        assert "draining" not in {it["mode"] for it in release.report()["datanodes"]}
    finally:
        scale(release, 3)
    assert release.uids() == before


@pytest.mark.parametrize(
    "setting", ["namenodes.settings.dead_aftr=2m", "datanodes.settings.streams_max=0", "s3.settings.read_only=ture"]
)
def test_an_invalid_setting_is_refused_before_any_pod_can_read_it(release: Release, setting: str) -> None:
    release.check_refused(setting, setting.split("=")[0].split(".")[-1])


@pytest.mark.modes("secured", "open")
@pytest.mark.parametrize("role", ["namenode", "datanode"])
def test_a_second_eviction_is_refused(release: Release, role: str) -> None:
    namespace = release.namespace

    def evict(pod: str) -> str:
        eviction = json.dumps({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}})
        path = f"/api/v1/namespaces/{namespace.name}/pods/{pod}/eviction"
        return namespace.kubectl("create", "--raw", path, "--filename=-", stdin=eviction)

    def set_finalizers(pod: str, *names: str) -> None:
        namespace.kubectl("patch", "pod", pod, "--type=merge", "-p", json.dumps({"metadata": {"finalizers": names}}))

    # In the open release, the first two datanodes are in different racks.
    first, second, _ = sorted(release.pods(role))
    # The finalizer keeps the first pod from being replaced before the second request.
    set_finalizers(first, "doldam.test/hold")
    try:
        namespace.wait_until("the first eviction is allowed", lambda: evict(first), timeout=30)
        with pytest.raises(CommandFailed, match="disruption budget"):
            evict(second)
    finally:
        set_finalizers(first)
    release.wait_until_healthy()
    release.check_files()
