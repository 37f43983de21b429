"""The encrypted volumes of a secured release, and their key."""

import json

import pytest
from namespace import CommandFailed
from release import Release


def test_the_files_survive_the_loss_of_the_key_secret(release: Release) -> None:
    namespace = release.namespace

    def machine_key() -> str:
        return str(namespace.get("secrets", "!owner")["doldam-disk-key"].get("data", {}).get("disk.key", ""))

    status = release.run("kubectl exec doldam-namenode-0 -- /doldam admin security status --json")
    assert json.loads(status)["encryption"] == "complete"
    with pytest.raises(CommandFailed, match="cannot be turned off"):
        release.upgrade("encryption=false")
    # Running datanodes would wrap their keys with the new one.
    former, pods = machine_key(), list(release.pods("datanode"))
    namespace.kubectl("scale", "statefulset", "doldam-datanode-default", "--replicas=0")
    namespace.kubectl("wait", "pod", *pods, "--for=delete", "--timeout=180s")
    namespace.kubectl("patch", "secret", "doldam-disk-key", "--type=json", '--patch=[{"op":"remove","path":"/data"}]')
    namespace.wait_until("a new key is published", lambda: machine_key() not in ("", former))
    namespace.kubectl("scale", "statefulset", "doldam-datanode-default", f"--replicas={len(pods)}")
    release.wait_until_healthy()
    release.check_files()
    assert "asked the namenode for the recovery keys" in namespace.kubectl("logs", pods[0])
