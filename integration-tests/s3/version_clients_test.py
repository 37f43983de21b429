"""Backup programs and other clients on buckets with versioning and object locks."""

import base64
import hashlib
import json
import os
import shutil
import subprocess
import tempfile
import time
import uuid
from datetime import UTC, datetime, timedelta
from xml.etree import ElementTree

import pytest
from clients import CACHE, content
from cluster import wait_until
from quick_test import MIB, code_of, keys_of, read
from versions_test import ENABLED, TOMORROW, contents, put

PROGRAMS, PGBACKREST = CACHE / "version-programs", CACHE / "pgbackrest/pgbackrest"
LATER = TOMORROW + timedelta(days=1)


@pytest.fixture
def run(gateway, ann, tmp_path):
    """Runs a program as Ann, and returns its output."""
    # Requests for any other host go to a proxy that refuses connections.
    proxy = f"http://{gateway.cluster.reserve_address()}"
    proxies = {"http_proxy": proxy, "https_proxy": proxy, "no_proxy": "127.0.0.1"}
    environment = gateway.environment(ann, tmp_path) | proxies | {name.upper(): it for name, it in proxies.items()}
    environment = {name: it for name, it in environment.items() if not name.startswith(("PG", "RESTIC_", "TF_"))}

    def run(*command, **variables):
        options = {"cwd": tmp_path, "env": environment | variables, "stdin": subprocess.DEVNULL}
        result = subprocess.run(command, **options, capture_output=True, text=True, timeout=600)
        assert result.returncode == 0, result.stdout[-3000:] + result.stderr[-6000:]
        return result.stdout

    return run


@pytest.fixture
def locking(s3):
    """A new bucket with object locks, but no default retention."""
    name = f"b-{uuid.uuid4().hex[:12]}"
    s3.create_bucket(Bucket=name, ObjectLockEnabledForBucket=True)
    return name


@pytest.fixture
def retaining(s3, locking):
    """A new bucket that locks every version for a day."""
    rule = {"Rule": {"DefaultRetention": {"Mode": "COMPLIANCE", "Days": 1}}}
    s3.put_object_lock_configuration(Bucket=locking, ObjectLockConfiguration=ENABLED | rule)
    return locking


def whole_second():
    """A whole second between two changes. The namenode shares this machine's clock."""
    second = int(time.time()) + 1
    wait_until("that second has ended", lambda: time.time() >= second + 1)
    return datetime.fromtimestamp(second, UTC)


def md5(data):
    return base64.b64encode(hashlib.md5(data).digest()).decode()


def listed(s3, bucket, kind):
    """The keys and ids of the bucket's "Versions" or "DeleteMarkers"."""
    pages = s3.get_paginator("list_object_versions").paginate(Bucket=bucket)
    return [{"Key": it["Key"], "VersionId": it["VersionId"]} for page in pages for it in page.get(kind, [])]


def attack(s3, bucket):
    """Overwrites and deletes every object, and then fails to delete any of the earlier versions."""
    versions = listed(s3, bucket, "Versions")
    for key in keys_of(s3, bucket):
        s3.put_object(Bucket=bucket, Key=key, Body=b"ransom")
        s3.delete_object(Bucket=bucket, Key=key)
    assert keys_of(s3, bucket) == []
    result = s3.delete_objects(Bucket=bucket, Delete={"Objects": versions}, BypassGovernanceRetention=True)
    assert [it["Code"] for it in result.get("Errors", [])] == ["AccessDenied"] * len(versions)


def test_restic_prunes_a_bucket_with_a_default_retention(run, gateway, ann, s3, retaining, tmp_path):
    def restic(*arguments):
        trust = ["--cacert", ann.credentials] if ann.credentials else []
        repository = ["--repo", f"s3:{gateway.url}/{retaining}", "--no-cache"]
        return run(PROGRAMS / "bin/restic", *repository, *trust, *arguments, RESTIC_PASSWORD="secret")

    kept = content(MIB, "kept")
    (tmp_path / "in").mkdir()
    (tmp_path / "in/kept").write_bytes(kept)
    (tmp_path / "in/dropped").write_bytes(content(MIB, "dropped"))
    restic("init")
    restic("backup", "in")
    first = {key: read(s3, retaining, key) for key in keys_of(s3, retaining)}
    (tmp_path / "in/dropped").unlink()
    restic("backup", "in")
    restic("forget", "--keep-last=1")
    restic("prune", "--max-unused=0")
    restic("check", "--read-data")
    restic("restore", "latest", "--target=out")
    assert {it.name: it.read_bytes() for it in (tmp_path / "out/in").iterdir()} == {"kept": kept}

    # restic only warns if it cannot delete a file.
    assert keys_of(s3, retaining, Prefix="locks/") == []
    removed = first.keys() - keys_of(s3, retaining)
    assert {key.split("/")[0] for key in removed} == {"data", "index", "snapshots"}
    attack(s3, retaining)
    versions, _ = contents(s3, retaining)
    assert {key: versions[key][-1] for key in first} == first


def test_pgbackrest_restores_from_a_deleted_repository(secured, run, gateway, ann, s3, retaining, tmp_path):
    # PostgreSQL refuses to run as root. In a user namespace it has another id, and can still read root's files.
    user = ["unshare", "--map-user=65534", "--map-group=65534"] if os.geteuid() == 0 else []
    data, settings = tmp_path / "data", tmp_path / "pgbackrest.conf"
    pgbackrest = [*user, PGBACKREST, f"--config={settings}", "--stanza=main"]
    pg_ctl = [*user, PROGRAMS / "bin/pg_ctl", f"--pgdata={data}", f"--log={tmp_path}/postgres.log", "--timeout=300"]
    digest = "SELECT count(*), md5(string_agg(value, ',' ORDER BY value)) FROM notes"

    def sql(statement):
        return run(PROGRAMS / "bin/psql", "-AtX", f"--host={sockets}", "--username=postgres", "--command", statement)

    def add_rows():
        sql("INSERT INTO notes SELECT gen_random_uuid() FROM generate_series(1, 1000)")

    # The path of a socket must be short.
    with tempfile.TemporaryDirectory() as sockets:
        settings.write_text(f"""
            [global]
            repo1-type=s3
            repo1-s3-endpoint={gateway.url}
            repo1-s3-uri-style=path
            repo1-s3-region=us-east-1
            repo1-s3-bucket={retaining}
            repo1-s3-key={ann.key_id}
            repo1-s3-key-secret={ann.secret}
            repo1-storage-ca-file={ann.credentials}
            repo1-path=/repository
            repo1-bundle=y
            repo1-retention-full=1
            compress-type=lz4
            start-fast=y
            lock-path={tmp_path}/locks
            spool-path={tmp_path}/spool
            log-level-file=off
            [main]
            pg1-path={data}
            pg1-socket-path={sockets}
            pg1-user=postgres
        """)
        run(*user, PROGRAMS / "bin/initdb", "--no-sync", "--username=postgres", "--wal-segsize=1", data)
        with (data / "postgresql.conf").open("a") as file:
            file.write(f"""
                listen_addresses = ''
                unix_socket_directories = '{sockets}'
                fsync = off
                hot_standby = off
                archive_mode = on
                archive_command = '{PGBACKREST} --config={settings} --stanza=main archive-push %p'
            """)
        try:
            run(*pg_ctl, "start")
            run(*pgbackrest, "stanza-create")
            sql("CREATE TABLE notes (value text)")
            # The second backup expires the first.
            for _ in range(2):
                add_rows()
                run(*pgbackrest, "backup", "--type=full")
            # These rows are only in the archived log.
            add_rows()
            run(*pgbackrest, "check")
            expected = sql(digest)
            run(*pg_ctl, "stop")

            target = f"--repo-target-time={whole_second():%F %T+00}"
            attack(s3, retaining)
            shutil.rmtree(data)
            with pytest.raises(AssertionError, match="backup.info"):
                run(*pgbackrest, "restore")
            (stanza,) = json.loads(run(*pgbackrest, "info", "--output=json", "--repo=1", target))
            assert len(stanza["backup"]) == 1
            run(*pgbackrest, "restore", "--archive-mode=off", "--repo=1", target)
            run(*pg_ctl, "start")
            wait_until("recovery has ended", lambda: "ready" in (data / "postmaster.pid").read_text().split())
            assert sql(digest) == expected
        finally:
            if (data / "postmaster.pid").exists():
                run(*pg_ctl, "stop", "--mode=immediate")


TERRAFORM = """
terraform {
  required_providers {
    aws = { source = "registry.terraform.io/hashicorp/aws" }
  }
}

variable "bucket" {}

provider "aws" {
  region                      = "us-east-1"
  s3_use_path_style           = true
  skip_credentials_validation = true
  skip_requesting_account_id  = true
  max_retries                 = 1
}

resource "aws_s3_bucket" "it" {
  bucket              = var.bucket
  object_lock_enabled = true
  force_destroy       = true
}

resource "aws_s3_bucket_versioning" "it" {
  bucket = aws_s3_bucket.it.id
  versioning_configuration { status = "Enabled" }
}

resource "aws_s3_bucket_object_lock_configuration" "it" {
  bucket = aws_s3_bucket_versioning.it.bucket
  rule {
    default_retention {
      mode = "GOVERNANCE"
      days = 1
    }
  }
}

resource "aws_s3_bucket_lifecycle_configuration" "it" {
  bucket = aws_s3_bucket_versioning.it.bucket
  rule {
    id     = "old"
    status = "Enabled"
    filter {}
    expiration { expired_object_delete_marker = true }
    noncurrent_version_expiration {
      noncurrent_days           = 30
      newer_noncurrent_versions = 2
    }
  }
}

resource "aws_s3_bucket" "unlocked" {
  bucket        = "${var.bucket}-unlocked"
  force_destroy = true
}

resource "aws_s3_bucket_versioning" "unlocked" {
  bucket = aws_s3_bucket.unlocked.id
  versioning_configuration { status = "Enabled" }
}
"""


def use_local_provider(home):
    # An override needs no `init`, which would contact a registry.
    (provider,) = PROGRAMS.glob("plugins/*/hashicorp/aws/*/*")
    override = f'"registry.terraform.io/hashicorp/aws" = "{provider}"'
    (home / ".tofurc").write_text(f"provider_installation {{\n dev_overrides {{\n {override}\n }}\n}}\n")


# On one cluster only, because the provider polls a new lifecycle rule for about a minute.
def test_opentofu_creates_and_destroys_buckets_with_versions(secured, run, s3, tmp_path):
    name = f"b-{uuid.uuid4().hex[:12]}"
    buckets = {name, f"{name}-unlocked"}
    (tmp_path / "main.tf").write_text(TERRAFORM)
    use_local_provider(tmp_path)

    def tofu(*arguments):
        run(PROGRAMS / "bin/tofu", *arguments, "-no-color", f"-var=bucket={name}", CHECKPOINT_DISABLE="1")

    tofu("apply", "-auto-approve")
    (rule,) = s3.get_bucket_lifecycle_configuration(Bucket=name)["Rules"]
    assert rule["NoncurrentVersionExpiration"] == {"NoncurrentDays": 30, "NewerNoncurrentVersions": 2}
    # This fails if a setting reads back differently.
    tofu("plan", "-detailed-exitcode")

    for bucket in buckets:
        for key in ("a b+c", "d/deleted", "d/e/replaced", "d/e/replaced", "empty/"):
            s3.put_object(Bucket=bucket, Key=key, Body=b"" if key.endswith("/") else b"data")
        for key in ("d/deleted", "never/written"):
            assert s3.delete_object(Bucket=bucket, Key=key).get("DeleteMarker")
    assert code_of(s3.delete_object, **put(s3, name, "retained", b"data")) == "AccessDenied"
    # After the provider lifts a legal hold, it does not bypass a retention.
    held = put(s3, name, "held", b"data", ObjectLockLegalHoldStatus="ON")
    s3.put_object_retention(**held, Retention={}, BypassGovernanceRetention=True)
    # This tries to suspend versioning, and accepts a refusal only if it has Amazon's exact message.
    tofu("destroy", "-auto-approve")
    assert not buckets & {it["Name"] for it in s3.list_buckets()["Buckets"]}


def versions_at(s3, bucket, moment, **arguments):
    """Chooses a version of each key as Kopia's `--point-in-time` does: the first one listed that is old enough."""
    bodies, chosen = [], {}

    def keep(http_response, **_):
        bodies.append(http_response.content)

    # boto3 separates versions from delete markers, but Kopia depends on their order in the response.
    s3.meta.events.register("after-call.s3.ListObjectVersions", keep)
    list(s3.get_paginator("list_object_versions").paginate(Bucket=bucket, MaxKeys=4, **arguments))
    s3.meta.events.unregister("after-call.s3.ListObjectVersions", keep)
    for entry in (it for body in bodies for it in ElementTree.fromstring(body)):
        if (modified := entry.findtext("{*}LastModified")) and datetime.fromisoformat(modified) <= moment:
            chosen.setdefault(entry.findtext("{*}Key"), entry)
    return {key: it.findtext("{*}VersionId") for key, it in chosen.items() if not it.tag.endswith("DeleteMarker")}


def test_the_calls_of_kopia_read_a_deleted_repository_at_a_point_in_time(s3, locking, cluster, ann):
    blobs = {"kopia.repository": b"first", "p01": content(MIB), "p012": b"pack", "q01": b"list", "xn0_01": b"index"}

    def put_blob(key, data):
        lock = {"ObjectLockMode": "COMPLIANCE", "ObjectLockRetainUntilDate": TOMORROW}
        put(s3, locking, key, data, ContentType="application/x-kopia", ContentMD5=md5(data), **lock)

    for key, data in blobs.items():
        put_blob(key, data)
    blobs["kopia.repository"] = b"second"
    put_blob("kopia.repository", b"second")
    # Maintenance deletes unused blobs, and extends the locks of the others without naming their versions.
    del blobs["p012"]
    s3.delete_object(Bucket=locking, Key="p012")
    moment = whole_second()
    for key in keys_of(s3, locking):
        s3.put_object_retention(Bucket=locking, Key=key, Retention={"Mode": "COMPLIANCE", "RetainUntilDate": LATER})
    # Neither a longer lock nor a new modification time may move a version past that moment.
    cluster.run(*ann.options, "touch", f"/{locking}/q01")
    put_blob("xn0_02", b"later")
    attack(s3, locking)

    assert s3.get_bucket_versioning(Bucket=locking)["Status"] == "Enabled"
    chosen = versions_at(s3, locking, moment)
    assert chosen.keys() == blobs.keys()
    for key, data in blobs.items():
        assert versions_at(s3, locking, moment, Prefix=key, Delimiter="/") == {key: chosen[key]}
        assert read(s3, locking, key, VersionId=chosen[key]) == data
        assert read(s3, locking, key, VersionId=chosen[key], Range="bytes=1-3") == data[1:4]
        assert s3.head_object(Bucket=locking, Key=key, VersionId=chosen[key])["ObjectLockRetainUntilDate"] == LATER


def test_the_calls_of_veeam_extend_locks_and_delete_versions_in_batches(s3, locking):
    def put_block(name, **lock):
        data = content(10_000, name)
        version = put(s3, locking, f"Veeam/Backup/{{job}}/blocks/{name}.blk", data, ContentMD5=md5(data), **lock)
        return {"Key": version["Key"], "VersionId": version["VersionId"]}

    assert s3.get_bucket_versioning(Bucket=locking)["Status"] == "Enabled"
    # Veeam refuses a bucket with a default retention.
    assert s3.get_object_lock_configuration(Bucket=locking)["ObjectLockConfiguration"] == ENABLED
    lock = {"ObjectLockMode": "COMPLIANCE", "ObjectLockRetainUntilDate": TOMORROW}
    locked = [put_block(f"{number}", **lock) for number in range(5)]
    # These replace some locked versions, and stand for blocks whose locks have ended.
    unlocked = [put_block(f"{number}") for number in range(3, 10)]
    extended = {"Mode": "COMPLIANCE", "RetainUntilDate": LATER}
    for version in locked:
        assert s3.get_object_retention(Bucket=locking, **version)["Retention"]["RetainUntilDate"] == TOMORROW
        # A retry must also succeed.
        for _ in range(2):
            s3.put_object_retention(Bucket=locking, **version, Retention=extended)
        assert s3.get_object_retention(Bucket=locking, **version)["Retention"] == extended

    for _ in range(2):
        result = s3.delete_objects(Bucket=locking, Delete={"Objects": locked + unlocked})
        assert sorted(it["VersionId"] for it in result["Deleted"]) == sorted(it["VersionId"] for it in unlocked)
        refused = {(it["Key"], it["VersionId"]): it["Code"] for it in result["Errors"]}
        assert refused == {(it["Key"], it["VersionId"]): "AccessDenied" for it in locked}
    assert (listed(s3, locking, "Versions"), listed(s3, locking, "DeleteMarkers")) == (locked, [])
    for number, version in enumerate(locked):
        assert read(s3, locking, version["Key"]) == content(10_000, f"{number}")


def test_the_calls_of_iceberg_recover_deleted_files(s3, bucket):
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    files = {"t/data/day=2026-01-01 00%3A00/0.parquet": content(6 * MIB), "t/metadata/1.avro": b"manifest"}
    data_file, manifest = files
    s3.put_object(Bucket=bucket, Key=manifest, Body=b"stale")
    s3.put_object(Bucket=bucket, Key=manifest, Body=files[manifest])
    upload = {"Bucket": bucket, "Key": data_file}
    upload["UploadId"] = s3.create_multipart_upload(**upload)["UploadId"]
    parts = [
        {"PartNumber": number, "ETag": s3.upload_part(**upload, PartNumber=number, Body=part)["ETag"]}
        for number, part in enumerate((files[data_file][: 5 * MIB], files[data_file][5 * MIB :]), 1)
    ]
    s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})
    s3.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": key} for key in files]})
    assert keys_of(s3, bucket) == []

    # S3FileIO.recoverFile copies the version with the latest time to its own key.
    for key, data in files.items():
        versions = s3.list_object_versions(Bucket=bucket, Prefix=key)["Versions"]
        latest = max(versions, key=lambda it: it["LastModified"])["VersionId"]
        copy = s3.copy_object(Bucket=bucket, Key=key, CopySource={"Bucket": bucket, "Key": key, "VersionId": latest})
        assert copy["CopySourceVersionId"] == latest != copy["VersionId"]
        assert read(s3, bucket, key) == data
