"""Clients in pods: users, Services, the mount sidecar, and memory under load."""

from collections.abc import Iterator

import manual
import pytest
from namespace import CommandFailed, Namespace, containers
from release import Release


def test_a_client_without_credentials_is_refused(release: Release) -> None:
    with pytest.raises(CommandFailed, match="secured"):
        release.sh(f"unset DOLDAM_CREDENTIALS; doldam --namenode {release.address('doldam-namenode-0')} ls /")


def test_the_manuals_user_reaches_s3_under_every_name_of_the_service(release: Release) -> None:
    release.append("ann.keys", release.ann)
    release.append("ann.credentials", (release.directory / "ann.credentials").read_text())
    labels = ["doldam-s3", release.namespace.name, "svc", "cluster.local"]
    for count in range(1, 5):
        options = f"--endpoint-url https://{'.'.join(labels[:count])}:8022 --ca-bundle ann.credentials"
        release.sh(f". ./ann.keys; aws {options} s3 cp kept/{count} s3://reports/{count}")
        release.sh(f"doldam cat /reports/{count} | cmp - kept/{count}")
    assert release.sh("doldam dfs -stat %u /reports/1") == "ann\n"


def test_hadoop_starts_while_a_member_has_no_dns_entry(release: Release) -> None:
    follower = min(name for name, it in release.members().items() if it["role"] != "leader")
    release.sh(f"cp -r conf absent; sed -i s/{follower}/doldam-namenode-9/ absent/hdfs-site.xml")
    release.sh("HADOOP_CONF_DIR=absent hadoop fs -cat hdfs://doldam/kept/19 | cmp - kept/19")


@pytest.mark.modes("open")
def test_webhdfs_works_through_its_service(release: Release) -> None:
    release.sh(f"hadoop fs -cat webhdfs://doldam-http.{release.namespace.name}.svc:8021/kept/19 | cmp - kept/19")


@pytest.fixture
def privileged() -> Iterator[Namespace]:
    with Namespace("privileged") as namespace:
        namespace.wait_until("pods can be created", lambda: namespace.get("serviceaccounts"))
        yield namespace


def test_the_mount_sidecar_stores_a_file_and_unmounts(release: Release, privileged: Namespace) -> None:
    assert release.ann
    release.edit_example("mount-sidecar.yaml")
    manual.run(privileged, release.directory, *manual.commands("Mounting"))
    pod = privileged.wait_for_success("doldam-mount-example")
    assert {it["state"]["terminated"]["exitCode"] for it in containers(pod)} == {0}
    assert privileged.kubectl("logs", "doldam-mount-example", "--container=app") == "hello\n"
    assert release.sh("doldam cat /reports/hello.txt") == "hello\n"
    privileged.kubectl("delete", "pod", "doldam-mount-example")


def upload_64_files(release: Release, command: str) -> None:
    """Together, the files exceed the memory limit of a gateway or a datanode."""
    before = release.uids()
    release.sh("mkdir load; head -c $((17 << 20)) /dev/urandom >load/0; for n in $(seq 63); do ln load/0 load/$n; done")
    try:
        release.sh(f"doldam mkdir /load; {command}", timeout=400)
        digests = [line.split()[0] for line in release.sh("doldam checksum '/load/*'").splitlines()]
        assert digests == [digests[0]] * 64
        release.sh("doldam cat /load/0 | cmp - load/0")
    finally:
        release.sh("rm -r load; doldam rm -rf --skip-trash /load; doldam history purge /load")
    release.wait_until_healthy()
    assert release.uids() == before


@pytest.mark.modes("secured", "open")
def test_64_concurrent_s3_uploads_fit_the_memory_limits(release: Release) -> None:
    settings = "max_concurrent_requests = 64\n multipart_threshold = 1GB\n preferred_transfer_client = classic"
    release.append("load.conf", f"[default]\ns3 =\n {settings}\n")
    # One gateway gets all uploads, unless its certificate requires the Service's name.
    address = next(iter(release.pods("s3").values()))["status"]["podIP"]
    endpoint = "" if release.secure else f"--endpoint-url http://{address}:8022"
    # A gateway may protect its memory with SlowDown, so this client retries as usual.
    aws = f"AWS_CONFIG_FILE=load.conf AWS_MAX_ATTEMPTS=3 aws {endpoint}"
    upload_64_files(release, f"{aws} s3 cp --only-show-errors --recursive load s3://load")


def test_64_concurrent_native_uploads_fit_the_memory_limits(release: Release) -> None:
    # Starting 64 processes can occupy a small machine for longer than the default timeout.
    start = 'for file in load/*; do doldam --timeout 2m put --quiet $file /load/ & pids="$pids $!"; done'
    upload_64_files(release, f"{start}; for pid in $pids; do wait $pid; done")
