"""The everyday calls of boto3, with default settings. The gate runs this file."""

import hashlib
import io
import ssl
import subprocess
import urllib.request

import pytest
import urllib3
from botocore.exceptions import ClientError
from clients import content
from s3_gateway import User

MIB = 1 << 20


def code_of(call, **arguments):
    with pytest.raises(ClientError) as refusal:
        call(**arguments)
    return refusal.value.response["Error"]["Code"]


def keys_of(s3, bucket, **arguments):
    pages = s3.get_paginator("list_objects_v2").paginate(Bucket=bucket, **arguments)
    return [it["Key"] for page in pages for it in page.get("Contents", [])]


def read(s3, bucket, key, **arguments):
    return s3.get_object(Bucket=bucket, Key=key, **arguments)["Body"].read()


def fetch(user, url, data=None, headers=()):
    context = ssl.create_default_context(cafile=user.credentials)
    request = urllib.request.Request(url, data, dict(headers), method="GET" if data is None else "PUT")
    if data is not None:
        request.add_header("Content-Type", "")
    with urllib.request.urlopen(request, context=context) as response:
        return response.read()


def request(user, method, url, **arguments):
    """Sends one request without adding a signature. `user` only supplies the certificate authority."""
    with urllib3.PoolManager(ca_certs=user.credentials, retries=False, timeout=60) as pool:
        return pool.request(method, url, **arguments)


def post(user, form, data, changed=(), **arguments):
    fields = {**form["fields"], **dict(changed), "file": ("photo.jpg", data)}
    return request(user, "POST", form["url"], fields=fields, **arguments)


def temporary(cluster, user, *options):
    (keys,) = cluster.records(*user.options, "admin", "key", "s3", *options)
    return User(user.name, keys["access_key_id"], keys["secret_access_key"], user.credentials, keys["session_token"])


def b3sum(data):
    return subprocess.run(["b3sum", "--no-names"], input=data, capture_output=True, check=True).stdout.decode().strip()


def test_objects_are_files(s3, bucket, cluster):
    data, key = content(100_000), "dir/한글 a+b&c%20.txt"
    stored = s3.put_object(Bucket=bucket, Key=key, Body=data, ContentType="text/plain", Metadata={"color": "blue"})
    assert stored["ETag"] == f'"{hashlib.md5(data).hexdigest()}"'
    assert cluster.run("cat", f"/{bucket}/{key}") == data
    (file,) = cluster.records("stat", f"/{bucket}/{key}")
    assert (file["owner"], file["digest"], file["replication"]) == ("ann", b3sum(data), 3)

    s3.copy_object(Bucket=bucket, Key="dir-copy", CopySource={"Bucket": bucket, "Key": key})
    copy = s3.head_object(Bucket=bucket, Key="dir-copy")
    assert (copy["ETag"], copy["ContentType"], copy["Metadata"]) == (stored["ETag"], "text/plain", {"color": "blue"})
    cluster.run("put", "-", f"/{bucket}/dir0", stdin=data)
    assert read(s3, bucket, "dir0", Range="bytes=5-9") == data[5:10]
    assert keys_of(s3, bucket, PaginationConfig={"PageSize": 1}) == ["dir-copy", key, "dir0"]

    assert code_of(s3.put_object, Bucket=bucket, Key=key, IfNoneMatch="*") == "PreconditionFailed"
    assert code_of(s3.put_object, Bucket=bucket, Key="dir0/below") == "InvalidBucketState"
    assert code_of(s3.delete_bucket, Bucket=bucket) == "BucketNotEmpty"
    s3.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": it} for it in keys_of(s3, bucket)]})
    s3.delete_bucket(Bucket=bucket)
    assert code_of(s3.get_object, Bucket=bucket, Key=key) == "NoSuchBucket"


def test_multipart_upload(s3, bucket, cluster):
    data, downloaded = content(17 * MIB), io.BytesIO()
    s3.upload_fileobj(io.BytesIO(data), bucket, "large")
    s3.download_fileobj(bucket, "large", downloaded)
    assert downloaded.getvalue() == data
    assert s3.head_object(Bucket=bucket, Key="large")["ETag"].endswith('-3"')
    assert cluster.records("stat", f"/{bucket}/large")[0]["digest"] == b3sum(data)


@pytest.mark.parametrize("version", [None, "s3v4"])
def test_presigned_urls(gateway, ann, bucket, version):
    s3, name = gateway.client(ann, signature_version=version), {"Bucket": bucket, "Key": "a b"}
    fetch(ann, s3.generate_presigned_url("put_object", name), b"hello")
    assert fetch(ann, s3.generate_presigned_url("get_object", name)) == b"hello"


def test_permissions_apply(gateway, s3, bucket, cluster):
    s3.put_object(Bucket=bucket, Key="private", Body=b"secret", ACL="private")
    bob = gateway.client(User.of(cluster, "bob"))
    for call in (bob.get_object, bob.put_object, bob.delete_object):
        assert code_of(call, Bucket=bucket, Key="private") == "AccessDenied"
    cluster.run("setfacl", "-m", "user:bob:r--", f"/{bucket}/private")
    assert read(bob, bucket, "private") == b"secret"


def test_features_for_applications(gateway, ann, s3, bucket, cluster):
    rule = {"AllowedOrigins": ["*"], "AllowedMethods": ["POST"]}
    s3.put_bucket_cors(Bucket=bucket, CORSConfiguration={"CORSRules": [rule]})
    posted = post(ann, s3.generate_presigned_post(bucket, "in/key"), b"data", headers={"Origin": "https://app.example"})
    assert (posted.status, posted.headers.get("Access-Control-Allow-Origin")) == (204, "*")
    assert s3.get_object_acl(Bucket=bucket, Key="in/key")["Owner"]["ID"] == "ann"
    cluster.run("lifecycle", "set", f"/{bucket}", "--expire-after", "30d")
    assert s3.get_bucket_lifecycle_configuration(Bucket=bucket)["Rules"][0]["Expiration"] == {"Days": 30}
    if cluster.secure:
        reader = gateway.client(temporary(cluster, ann, "--prefix", f"/{bucket}/in/", "--read-only"))
        assert read(reader, bucket, "in/key") == b"data"
        assert code_of(reader.delete_object, Bucket=bucket, Key="in/key") == "AccessDenied"
        cluster.run("public", "allow", f"/{bucket}")
    assert fetch(ann, f"{gateway.url}/{bucket}/in/key") == b"data"


def test_a_locked_version_outlasts_the_deletion_of_its_key(s3, bucket):
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    s3.put_object_lock_configuration(Bucket=bucket, ObjectLockConfiguration={"ObjectLockEnabled": "Enabled"})
    name = {"Bucket": bucket, "Key": "d/k"}
    version = name | {"VersionId": s3.put_object(**name, Body=b"data", ObjectLockLegalHoldStatus="ON")["VersionId"]}
    assert s3.delete_object(**name)["DeleteMarker"]
    assert code_of(s3.delete_object, **version) == "AccessDenied"
    assert [it["VersionId"] for it in s3.list_object_versions(Bucket=bucket)["Versions"]] == [version["VersionId"]]
    assert s3.get_object(**version)["Body"].read() == b"data"
