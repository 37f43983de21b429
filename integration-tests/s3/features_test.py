"""S3 together with the other features: quotas, snapshots, appends, renames and security."""

import dataclasses
import io
import json
import urllib.error
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from clients import content
from cluster import Cluster, wait_until
from quick_test import MIB, b3sum, code_of, fetch, keys_of, read
from s3_gateway import Gateway, User


class Upload:
    def __init__(self, s3, bucket, key, **options):
        self.s3, self.parts = s3, {}
        created = s3.create_multipart_upload(Bucket=bucket, Key=key, **options)
        self.name = {"Bucket": bucket, "Key": key, "UploadId": created["UploadId"]}

    def add(self, number, data):
        self.parts[number] = self.s3.upload_part(**self.name, PartNumber=number, Body=data)["ETag"]

    def complete(self, **options):
        parts = [{"PartNumber": number, "ETag": etag} for number, etag in sorted(self.parts.items())]
        return self.s3.complete_multipart_upload(**self.name, MultipartUpload={"Parts": parts}, **options)


@pytest.mark.parametrize(
    "lengths",
    [
        {3: 100, 1: 8 * MIB, 2: 8 * MIB},
        {2: 16 * MIB, 1: 16 * MIB},
        {1: 8 * MIB, 3: 8 * MIB, 7: 8 * MIB},
        {1: 16 * MIB, 2: 8 * MIB, 3: 16 * MIB, 4: 0},
        {1: 8 * MIB, 2: 5 * MIB + 1, 3: 8 * MIB},
        {1: 24 * MIB, 2: 9 * MIB},
        {2: 5 * MIB + 1, 3: 100, 1: 5 * MIB + 1},
        {3: 4 * MIB + 3, 1: 6_000_000, 2: 6_000_000},
        {1: 7_000_000, 2: 6_000_000, 3: 7_000_000, 4: 0},
        {1: 6_000_000, 2: 6_000_000, 4: 6_000_000},
        {5: 0},
    ],
    ids=str,
)
def test_parts_of_any_size_and_order(s3, bucket, cluster, lengths):
    upload, parts = Upload(s3, bucket, "key"), {it: content(length, str(it)) for it, length in lengths.items()}
    upload.add(min(parts), b"replaced")
    for number, data in parts.items():
        upload.add(number, data)
    assert keys_of(s3, bucket) == [] and cluster.records("ls", f"/{bucket}") == []
    assert upload.complete()["ETag"] == upload.complete()["ETag"]

    whole = b"".join(data for _, data in sorted(parts.items()))
    assert cluster.records("stat", f"/{bucket}/key")[0]["digest"] == b3sum(whole)
    cluster.run("append", "-", f"/{bucket}/key", stdin=b"more")
    assert read(s3, bucket, "key") == whole + b"more"
    cluster.run("fsck", f"/{bucket}")


def written(cluster: Cluster) -> int:
    counters = (Path(f"/proc/{it.process.pid}/io").read_text().split() for it in cluster.datanodes)
    return sum(int(it[it.index("write_bytes:") + 1]) for it in counters)


@pytest.mark.parametrize("part_bytes", [50 * MIB, 15 * MIB, 5 * MIB, 5 * MIB + 1, 10_000_000])
def test_equal_parts_of_any_size_are_written_about_once(s3, bucket, cluster: Cluster, part_bytes: int) -> None:
    data = content(part_bytes * 29 // 10)
    upload = Upload(s3, bucket, "key")
    before = written(cluster)

    def add(number: int) -> None:
        upload.add(number, data[(number - 1) * part_bytes : number * part_bytes])

    add(2)
    with ThreadPoolExecutor() as pool:
        list(pool.map(add, (3, 1)))
    upload.complete()
    assert 1 <= (written(cluster) - before) / (3 * len(data)) <= 1.2
    assert read(s3, bucket, "key") == data


@pytest.mark.parametrize("options, copies", [((), 1), (("--copy-parts",), 2)])
def test_aligned_parts_are_written_once(cluster, ann, bucket, options, copies):
    with Gateway(cluster, *options) as gateway:
        before, data = written(cluster), content(128 * MIB)
        gateway.client(ann).upload_fileobj(io.BytesIO(data), bucket, "key")
        assert copies <= (written(cluster) - before) / (3 * len(data)) <= 1.05 * copies


@pytest.mark.parametrize("algorithm", ["CRC32", "SHA1", "SHA256"])
def test_checksums_are_stored(s3, bucket, algorithm):
    for data in (b"small", content(9 * MIB)):
        s3.upload_fileobj(io.BytesIO(data), bucket, "key", {"ChecksumAlgorithm": algorithm})
        response = s3.get_object(Bucket=bucket, Key="key", ChecksumMode="ENABLED")
        assert response[f"Checksum{algorithm}"] and response["Body"].read() == data


def test_a_change_of_the_file_changes_its_etag(s3, bucket, cluster):
    etag = s3.put_object(Bucket=bucket, Key="a", Body=b"one", Tagging="k=v")["ETag"]
    cluster.run("mv", f"/{bucket}/a", f"/{bucket}/b")
    assert read(s3, bucket, "b", IfMatch=etag) == b"one"
    assert s3.get_object_tagging(Bucket=bucket, Key="b")["TagSet"] == [{"Key": "k", "Value": "v"}]
    cluster.run("append", "-", f"/{bucket}/b", stdin=b" two")
    # boto3 would compare the bytes with a checksum that is out of date.
    assert read(s3, bucket, "b", ChecksumMode="ENABLED") == b"one two"
    for call in (s3.get_object, s3.put_object, s3.delete_object):
        assert code_of(call, Bucket=bucket, Key="b", IfMatch=etag) == "PreconditionFailed"


def test_snapshots_keep_objects(s3, bucket, cluster):
    s3.put_object(Bucket=bucket, Key="d/e/key", Body=b"old", Metadata={"version": "1"})
    upload = Upload(s3, bucket, "d/e/key")
    upload.add(1, content(8 * MIB))
    cluster.run("snapshot", "create", f"/{bucket}", "before")
    upload.complete()
    cluster.run("snapshot", "create", f"/{bucket}", "after")
    s3.delete_object(Bucket=bucket, Key="d/e/key")
    assert keys_of(s3, bucket) == []

    old = s3.get_object(Bucket=bucket, Key=".snapshot/before/d/e/key")
    assert (old["Body"].read(), old["Metadata"]) == (b"old", {"version": "1"})
    assert code_of(s3.delete_object, Bucket=bucket, Key=".snapshot/before/d/e/key") == "AccessDenied"
    cluster.run("snapshot", "delete", f"/{bucket}", "before")
    assert cluster.run("cat", f"/{bucket}/.snapshot/after/d/e/key") == content(8 * MIB)
    assert code_of(s3.delete_bucket, Bucket=bucket) == "AccessDenied"


@pytest.mark.parametrize(
    "part_bytes, first", [(8 * MIB, 1), (7 * MIB + 1, 1), (7 * MIB + 1, 40)], ids=["moved", "joined", "copied"]
)
def test_a_quota_counts_an_upload_once(s3, bucket, cluster, part_bytes, first):
    # A copy of the parts is charged whenever it commits a batch of blocks, so it needs many.
    cluster.run("defaults", "set", "--block-size", "256KiB", f"/{bucket}")
    cluster.run("quota", "set", "--space", f"{3 * 20}MiB", f"/{bucket}")
    upload = Upload(s3, bucket, "key")
    for number in (first, first + 1):
        upload.add(number, content(part_bytes))
    assert code_of(upload.add, number=3, data=content(part_bytes)) == "QuotaExceeded"
    upload.complete()
    assert code_of(s3.put_object, Bucket=bucket, Key="more", Body=content(part_bytes)) == "QuotaExceeded"
    s3.delete_object(Bucket=bucket, Key="key")
    s3.put_object(Bucket=bucket, Key="more", Body=content(19 * MIB))


def test_abandoned_uploads_expire(binary, tmp_path):
    with Cluster(binary, tmp_path, namenode_settings='upload_keep = "5s"') as cluster, Gateway(cluster) as gateway:
        s3 = gateway.client(User.of(cluster, "ann"))
        s3.create_bucket(Bucket="bucket")
        upload = Upload(s3, "bucket", "key")
        upload.add(1, content(8 * MIB))
        wait_until("the upload expires", lambda: "Uploads" not in s3.list_multipart_uploads(Bucket="bucket"))
        assert code_of(upload.complete) == "NoSuchUpload"
        wait_until("its blocks are deleted", lambda: cluster.records("admin", "report")[0]["blocks"] == 0)


def test_calls_are_audited_and_counted(gateway, s3, bucket, cluster):
    s3.put_object(Bucket=bucket, Key="key", Body=b"data")
    s3.delete_object(Bucket=bucket, Key="key")

    def audited():
        lines = cluster.namenodes[0].audit_log.read_text().splitlines()
        found = [json.loads(it) for it in lines if f"/{bucket}/key" in it]
        return found if len(found) >= 2 else None

    assert {it["user"] for it in wait_until("both calls are audited", audited)} == {"ann"}
    metrics = urllib.request.urlopen(f"http://{gateway.metrics}/metrics").read().decode()
    assert 'doldam_s3_requests_total{operation="DeleteObject",status="204"}' in metrics


@pytest.mark.usefixtures("secured")
class TestSecurity:
    def test_wrong_keys_are_refused(self, gateway, ann, bucket, cluster):
        bob = User.of(cluster, "bob")
        for change, code in [
            ({"secret": bob.secret}, "SignatureDoesNotMatch"),
            ({"key_id": "ann"}, "InvalidAccessKeyId"),
        ]:
            assert code_of(gateway.client(dataclasses.replace(ann, **change)).list_buckets) == code
        for url in (gateway.url, gateway.url.replace("https", "http")):
            with pytest.raises(urllib.error.HTTPError, match="403"):
                fetch(ann, f"{url}/{bucket}")

    @pytest.mark.parametrize("version", [None, "s3v4"])
    def test_a_presigned_url_allows_one_request(self, gateway, ann, bucket, version):
        s3 = gateway.client(ann, signature_version=version)
        s3.put_object(Bucket=bucket, Key="secret", Body=b"secret")
        name = {"Bucket": bucket, "Key": "inbox"}
        put, expired = (s3.generate_presigned_url("put_object", name, seconds) for seconds in (3600, -1))
        for url, headers in [
            (put, {"x-amz-copy-source": f"/{bucket}/secret"}),
            (put.replace("inbox", "secret"), {}),
            (expired, {}),
        ]:
            with pytest.raises(urllib.error.HTTPError, match="40[03]"):
                fetch(ann, url, b"", headers)
        assert (keys_of(s3, bucket), read(s3, bucket, "secret")) == (["secret"], b"secret")

    def test_a_revocation_applies_to_the_next_request(self, gateway, cluster):
        eve = User.of(cluster, "eve")
        s3 = gateway.client(eve)
        s3.create_bucket(Bucket="eve")
        s3.put_object(Bucket="eve", Key="key", Body=b"data")
        url = s3.generate_presigned_url("get_object", {"Bucket": "eve", "Key": "key"})
        assert fetch(eve, url) == b"data"
        cluster.run("admin", "key", "revoke", "eve", "--all")
        assert code_of(s3.get_object, Bucket="eve", Key="key") == "InvalidAccessKeyId"
        with pytest.raises(urllib.error.HTTPError, match="403"):
            fetch(eve, url)
        files = [it for it in cluster.directory.rglob("*") if it.is_file() and "datanode" not in str(it)]
        assert [it for it in files if eve.secret.encode() in it.read_bytes()] == []
