"""Backups that leave the cluster, and a restore from them."""

import json

import manual
import pytest
from namespace import CommandFailed
from release import Release


def test_a_cut_off_transfer_never_looks_like_a_backup(release: Release) -> None:
    with pytest.raises(CommandFailed, match="standard input is DAMAGED"):
        release.run(*manual.commands("Backups", {"admin backup -": "admin backup - | head -c -1"}))
    assert [it.name for it in release.directory.glob("saved*")] == ["saved.partial"]
    release.run("rm -r saved.partial")


def test_a_saved_backup_restores_a_release_without_namenode_volumes_and_secrets(release: Release) -> None:
    namespace = release.namespace
    (leader,) = (name for name, it in release.members().items() if it["role"] == "leader")
    secret = release.admin_secret()
    release.run(*manual.commands("Backups"))
    release.run("mv saved-* saved")
    release.sh("doldam put kept/19 /later")

    release.run(*manual.commands("1. Remove the namenodes"))
    namespace.kubectl("delete", "secret", "doldam-admin")
    release.run(*manual.commands("2. Restore the Secrets, if they are lost"))
    release.edit_example("restore.yaml")
    assert "doldam-datanode" in release.run(*manual.commands("3. Restore a backup"))
    from_datanodes, from_file = manual.commands("3. Restore a backup", block=1)

    # The other two sources are restored beside the claim, because each real restore uses up three volumes.
    release.edit_example("read-backups.yaml", {"doldam-namenode-0": leader})
    *listing, fetch, delete = manual.commands("Fetching an hourly backup")
    newest = max(it for it in release.run(*listing).split() if it.endswith(".backup"))
    release.run(fetch.replace("NAME.backup", newest), delete)
    from_claim = from_file.replace("saved/metadata.backup", "hourly.backup")
    for index, command in enumerate((from_datanodes, from_claim)):
        restored = release.run(manual.replace(command, {"/data/namenode": f"/tmp/{index} --json"}))
        assert json.loads(restored)["cluster_id"] == release.cluster_id

    with pytest.raises(CommandFailed, match="is damaged"):
        release.run("head -c -1 saved/metadata.backup >cut", manual.replace(from_file, {r"saved/\S+": "cut"}))
    release.run(from_file)
    release.run(*manual.commands("4. Start the namenodes"), timeout=420)
    release.wait_until_healthy()
    assert release.admin_secret() == secret
    release.check_files()
    release.sh("! doldam test -e /later")
    release.sh("aws s3 cp s3://kept/19 - | cmp - kept/19")

    smaller = "datanodes.racks.default.replicas=2,namenodes.settings.default_replication=2"
    release.check_refused(smaller, "confirm-restore")
    release.run(*manual.commands("Backups"))
    (values,) = release.directory.glob("saved-*/values.yaml")
    assert values.read_text() == (release.directory / "saved/values.yaml").read_text()
    assert "will be deleted" in release.run(*manual.commands("4. Start the namenodes", block=1))
    release.check_files()
