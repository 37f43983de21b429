"""Versioning and object locks, through S3 and the other protocols."""

import json
from datetime import UTC, datetime, timedelta

import pytest
from clients import content
from cluster import Cluster, wait_until
from history_test import moment
from lifecycle_test import PAST, set_rules
from quick_test import MIB, code_of, keys_of, read
from s3_gateway import Gateway, User
from temporary_keys_test import assume

TOMORROW = (datetime.now(UTC) + timedelta(days=1)).replace(microsecond=0)
ENABLED = {"ObjectLockEnabled": "Enabled"}


@pytest.fixture
def versioned(s3, bucket):
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    return bucket


@pytest.fixture
def locking(s3, versioned):
    s3.put_object_lock_configuration(Bucket=versioned, ObjectLockConfiguration=ENABLED)
    return versioned


def put(s3, bucket, key, data, **options):
    return {"Bucket": bucket, "Key": key} | {
        "VersionId": s3.put_object(Bucket=bucket, Key=key, Body=data, **options)["VersionId"]
    }


def contents(s3, bucket):
    """The bytes of each key's versions, newest first, and the keys whose latest version is a delete marker."""
    found, deleted = {}, []
    for page in s3.get_paginator("list_object_versions").paginate(Bucket=bucket, MaxKeys=2):
        for it in page.get("Versions", []):
            version = s3.get_object(Bucket=bucket, Key=it["Key"], VersionId=it["VersionId"])
            assert (version["ETag"], version["LastModified"]) == (it["ETag"], it["LastModified"])
            found.setdefault(it["Key"], []).append(version["Body"].read())
        deleted += [it["Key"] for it in page.get("DeleteMarkers", []) if it["IsLatest"]]
    return found, deleted


def test_every_protocol_makes_versions(s3, versioned, cluster, ann):
    large = content(3 * MIB)
    first = put(s3, versioned, "d/k", large)
    cluster.run(*ann.options, "put", "-f", "-", f"/{versioned}/d/k", stdin=b"second")
    put(s3, versioned, "d/e/other", b"other")
    assert "replace it instead" in ann.run(cluster, "truncate", "1", f"/{versioned}/d/k").stderr
    before = moment()
    cluster.run(*ann.options, "rm", "-r", f"/{versioned}/d")
    assert contents(s3, versioned) == ({"d/e/other": [b"other"], "d/k": [b"second", large]}, ["d/e/other", "d/k"])
    assert cluster.run(*ann.options, "ls", f"/{versioned}") == b""
    assert cluster.run(*ann.options, "cat", f"/{versioned}/.snapshot/@v{first['VersionId']}/d/k") == large

    cluster.run(*ann.options, "history", "restore", f"/{versioned}", "--at", before)
    assert contents(s3, versioned) == ({"d/e/other": [b"other"] * 2, "d/k": [b"second", b"second", large]}, [])
    s3.copy_object(Bucket=versioned, Key="d/k", CopySource=first)
    assert read(s3, versioned, "d/k") == large


def test_a_delete_marker_hides_a_key_until_it_is_deleted(s3, versioned):
    name = {"Bucket": versioned, "Key": "d/k"}
    first = put(s3, versioned, "d/k", b"first", Tagging="a=b")
    marker = s3.delete_object(**name)
    assert marker["DeleteMarker"]
    with pytest.raises(s3.exceptions.NoSuchKey) as missing:
        s3.get_object(**name)
    headers = missing.value.response["ResponseMetadata"]["HTTPHeaders"]
    assert (headers["x-amz-delete-marker"], headers["x-amz-version-id"]) == ("true", marker["VersionId"])
    codes = {marker["VersionId"]: "MethodNotAllowed", "null": "NoSuchVersion", "7": "InvalidArgument"}
    for version, code in codes.items():
        assert code_of(s3.get_object, **name, VersionId=version) == code
    assert code_of(s3.delete_bucket, Bucket=versioned) == "BucketNotEmpty"
    s3.put_object_tagging(**first, Tagging={"TagSet": [{"Key": "c", "Value": "d"}]})
    s3.delete_object(**name, VersionId=marker["VersionId"])
    assert s3.get_object_tagging(**name)["TagSet"] == [{"Key": "c", "Value": "d"}]
    s3.delete_object(**first)
    s3.delete_bucket(Bucket=versioned)


def test_history_has_a_deleted_version_until_it_is_purged(s3, versioned, cluster, ann):
    first = put(s3, versioned, "k", b"first")
    put(s3, versioned, "k", b"second")
    s3.delete_object(**first)
    *_, row = cluster.records(*ann.options, "history", "ls", f"/{versioned}/k")
    assert cluster.run(*ann.options, "cat", row["version"]) == b"first"
    cluster.run("history", "purge", f"/{versioned}/k")
    assert ann.run(cluster, "cat", row["version"]).returncode != 0


def test_a_backup_tool_extends_a_lock_that_a_superuser_cannot_break(s3, locking, cluster, ann):
    lock = {"ObjectLockMode": "COMPLIANCE", "ObjectLockRetainUntilDate": TOMORROW}
    version = put(s3, locking, "d/k", b"backup", **lock)
    assert lock.items() <= s3.head_object(**version).items()
    later = {"Mode": "COMPLIANCE", "RetainUntilDate": TOMORROW + timedelta(days=1)}
    s3.put_object_retention(**version, Retention=later)
    shorter = later | {"RetainUntilDate": TOMORROW}
    assert code_of(s3.put_object_retention, **version, Retention=shorter) == "AccessDenied"
    assert "compliance mode" in ann.run(cluster, "mv", f"/{locking}/d/k", f"/{locking}/k").stderr
    cluster.run("rm", "-r", "--skip-trash", f"/{locking}/d")
    cluster.run("history", "purge", f"/{locking}")
    assert code_of(s3.delete_object, **version, BypassGovernanceRetention=True) == "AccessDenied"
    assert s3.get_object_retention(**version)["Retention"] == later
    assert contents(s3, locking) == ({"d/k": [b"backup"]}, ["d/k"])


def test_creating_a_bucket_again_does_not_turn_its_locks_on(s3, versioned):
    put(s3, versioned, "k", b"data")
    assert code_of(s3.create_bucket, Bucket=versioned, ObjectLockEnabledForBucket=True) == "BucketAlreadyOwnedByYou"
    assert code_of(s3.get_object_lock_configuration, Bucket=versioned) == "ObjectLockConfigurationNotFoundError"


def test_a_concatenation_gets_the_default_retention(s3, versioned, cluster, ann):
    rule = {"Rule": {"DefaultRetention": {"Mode": "GOVERNANCE", "Days": 1}}}
    s3.put_object_lock_configuration(Bucket=versioned, ObjectLockConfiguration=ENABLED | rule)
    put(s3, versioned, "part", b"data")
    cluster.run(*ann.options, "touch", f"/{versioned}/all")
    cluster.run(*ann.options, "concat", f"/{versioned}/all", f"/{versioned}/part")
    assert s3.head_object(Bucket=versioned, Key="all")["ObjectLockMode"] == "GOVERNANCE"


def test_a_lock_is_stored_or_refused(s3, versioned):
    name = {"Bucket": versioned, "Key": "k", "ObjectLockMode": "COMPLIANCE"}
    assert code_of(s3.put_object, **name, ObjectLockRetainUntilDate=TOMORROW) == "InvalidRequest"
    s3.put_object_lock_configuration(Bucket=versioned, ObjectLockConfiguration=ENABLED)
    for call in (s3.put_object, s3.create_multipart_upload):
        assert code_of(call, **name) == "InvalidArgument"
        for days in (-2, 400):
            assert code_of(call, **name, ObjectLockRetainUntilDate=TOMORROW + timedelta(days)) == "InvalidArgument"
    assert keys_of(s3, versioned) == []


def test_temporary_keys_need_the_actions_for_versions(secured, gateway, s3, locking, ann):
    version = put(s3, locking, "k", b"data", ObjectLockMode="GOVERNANCE", ObjectLockRetainUntilDate=TOMORROW)

    def allowed(*actions):
        statement = {"Effect": "Allow", "Action": [f"s3:{it}" for it in actions], "Resource": "*"}
        return gateway.client(assume(gateway, ann, [statement]))

    plain = allowed("GetObject", "DeleteObject")
    assert code_of(plain.get_object, **version) == "AccessDenied"
    assert code_of(plain.get_object, Bucket=locking, Key=f".snapshot/@v{version['VersionId']}/k") == "AccessDenied"
    assert allowed("GetObjectVersion").get_object(**version)["Body"].read() == b"data"
    for client in (plain, allowed("DeleteObjectVersion")):
        assert code_of(client.delete_object, **version, BypassGovernanceRetention=True) == "AccessDenied"
    allowed("DeleteObjectVersion", "BypassGovernanceRetention").delete_object(**version, BypassGovernanceRetention=True)
    assert contents(s3, locking) == ({}, [])


def test_the_sweep_adds_delete_markers_and_removes_lone_ones(binary, tmp_path):
    settings = 'lifecycle_interval = "1s"'
    with Cluster(binary, tmp_path, namenode_settings=settings) as cluster, Gateway(cluster) as gateway:
        s3 = gateway.client(User.of(cluster, "ann"))
        s3.create_bucket(Bucket="logs", ObjectLockEnabledForBucket=True)
        put(s3, "logs", "old/k", b"data")
        s3.delete_object(Bucket="logs", Key="lone")
        noncurrent = {"NoncurrentDays": 1, "NewerNoncurrentVersions": 3}
        common = {"Status": "Enabled", "NoncurrentVersionExpiration": noncurrent}
        rules = [
            common | {"ID": "a", "Filter": {"Prefix": "old/"}, "Expiration": PAST},
            common | {"ID": "b", "Filter": {"Prefix": ""}, "Expiration": {"ExpiredObjectDeleteMarker": True}},
        ]
        set_rules(s3, "logs", rules)
        assert s3.get_bucket_lifecycle_configuration(Bucket="logs")["Rules"] == rules
        wait_until("the sweep has run", lambda: contents(s3, "logs") == ({"old/k": [b"data"]}, ["old/k"]))


def test_the_cli_sets_the_expiry_of_versions_and_keeps_it_when_other_ages_change(cluster, ann, s3, versioned):
    def rule_after(*options):
        cluster.run(*ann.options, "lifecycle", "set", f"/{versioned}", *options)
        (rule,) = s3.get_bucket_lifecycle_configuration(Bucket=versioned)["Rules"]
        return rule["NoncurrentVersionExpiration"], rule["Expiration"]

    markers = {"ExpiredObjectDeleteMarker": True}
    set_rules(s3, versioned, [{"ID": "a", "Status": "Enabled", "Filter": {"Prefix": ""}, "Expiration": markers}])
    noncurrent = {"NoncurrentDays": 90, "NewerNoncurrentVersions": 3}
    assert rule_after("--expire-versions-after", "90d", "--keep-versions", "3") == (noncurrent, markers)
    assert rule_after("--abort-uploads-after", "1d") == (noncurrent, markers)
    assert rule_after("--expire-after", "30d") == (noncurrent, {"Days": 30})
    assert "except the newest 3" in cluster.run("lifecycle", "ls", f"/{versioned}").decode()


def test_a_restore_into_a_default_retention_keeps_headers_tags_and_owner(cluster, s3, locking):
    default = {"Rule": {"DefaultRetention": {"Mode": "GOVERNANCE", "Days": 1}}}
    s3.put_object_lock_configuration(Bucket=locking, ObjectLockConfiguration=ENABLED | default)
    for key in ("deleted", "replaced", "relabelled"):
        put(s3, locking, key, b"page", ContentType="text/html", Metadata={"m": "1"}, Tagging="t=1")
    before = moment()
    s3.delete_object(Bucket=locking, Key="deleted")
    put(s3, locking, "replaced", b"ransom")
    put(s3, locking, "relabelled", b"page")
    cluster.run("history", "restore", f"/{locking}", "--at", before)
    restored = contents(s3, locking)
    for key in ("deleted", "replaced", "relabelled"):
        got = s3.get_object(Bucket=locking, Key=key)
        assert (got["Body"].read(), got["ContentType"], got["Metadata"]) == (b"page", "text/html", {"m": "1"})
        assert s3.get_object_tagging(Bucket=locking, Key=key)["TagSet"] == [{"Key": "t", "Value": "1"}]
        assert json.loads(cluster.run("--json", "stat", f"/{locking}/{key}"))["owner"] == "ann"
    cluster.run("history", "restore", f"/{locking}", "--at", before)
    assert contents(s3, locking) == restored


def test_a_batch_deletes_nothing_for_an_empty_version_id(s3, versioned):
    put(s3, versioned, "k", b"data")
    result = s3.delete_objects(Bucket=versioned, Delete={"Objects": [{"Key": "k", "VersionId": ""}]})
    assert [error["Code"] for error in result["Errors"]] == ["InvalidArgument"]
    assert contents(s3, versioned) == ({"k": [b"data"]}, [])


def test_the_cli_refuses_an_expiry_of_versions_that_would_do_nothing_or_lose_a_rule(cluster, ann, s3, versioned):
    put(s3, versioned, "sub/k", b"data")
    with pytest.raises(RuntimeError, match="is not a bucket with versioning"):
        cluster.run(*ann.options, "lifecycle", "set", f"/{versioned}/sub", "--expire-versions-after", "1d")
    common = {"Status": "Enabled", "Filter": {"Prefix": ""}}
    expiries = {"a": {"NoncurrentDays": 1, "NewerNoncurrentVersions": 10}, "b": {"NoncurrentDays": 90}}
    rules = [common | {"ID": name, "NoncurrentVersionExpiration": expiry} for name, expiry in expiries.items()]
    set_rules(s3, versioned, rules)
    with pytest.raises(RuntimeError, match="cannot be merged"):
        cluster.run(*ann.options, "lifecycle", "set", f"/{versioned}", "--abort-uploads-after", "1d")
    assert s3.get_bucket_lifecycle_configuration(Bucket=versioned)["Rules"] == rules
