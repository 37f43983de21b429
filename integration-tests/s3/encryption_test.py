"""Clients that ask for server-side encryption, on an encrypted cluster and on a plain one."""

import subprocess
import uuid

import pytest
from clients import CACHE, HADOOP_35, content
from cluster import Cluster
from quick_test import MIB, code_of, keys_of, read
from s3_gateway import Gateway
from version_clients_test import PROGRAMS, TERRAFORM, use_local_provider

AWS = CACHE / "s3-programs/bin/aws"
REFUSAL = "does not encrypt all its disks"
LARGE = content(9 * MIB)
RESOURCES = """
resource "aws_s3_bucket" "it" {
  bucket = var.bucket
}

resource "aws_s3_bucket_server_side_encryption_configuration" "it" {
  bucket = aws_s3_bucket.it.id
  rule {
    apply_server_side_encryption_by_default { sse_algorithm = "AES256" }
  }
}
"""


@pytest.fixture(scope="module", params=["encrypted", "plain"])
def is_encrypted(request):
    return request.param == "encrypted"


@pytest.fixture(scope="module")
def gateway(is_encrypted, binary, tmp_path_factory):
    directory = tmp_path_factory.mktemp("cluster")
    settings = f"disk_key_file = '{directory}/system/disk.key'" if is_encrypted else ""
    with Cluster(binary, directory, secure=True, datanode_settings=settings) as cluster:
        if is_encrypted:
            cluster.run("admin", "security", "require-encryption")
        with Gateway(cluster) as running:
            yield running


@pytest.fixture
def attempt(is_encrypted, gateway, ann, tmp_path):
    """Runs a program as Ann. Checks that it succeeds on the encrypted cluster, and names the cause on the plain one."""
    # Requests for any other host go to a proxy that refuses connections.
    proxy = f"http://{gateway.cluster.reserve_address()}"
    proxies = {"HTTP_PROXY": proxy, "HTTPS_PROXY": proxy, "NO_PROXY": "127.0.0.1", "no_proxy": "127.0.0.1"}
    environment = gateway.environment(ann, tmp_path) | proxies | {"CHECKPOINT_DISABLE": "1"}
    environment = {name: it for name, it in environment.items() if not name.startswith("TF_")}
    (tmp_path / "large").write_bytes(LARGE)

    def attempt(*command):
        result = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=600)
        printed = " ".join((result.stdout + result.stderr).split())
        assert result.returncode == 0 if is_encrypted else result.returncode and REFUSAL in printed, printed[-6000:]

    return attempt


def test_aws_cli(attempt, is_encrypted, s3, bucket):
    attempt(AWS, "s3", "cp", "--sse", "AES256", "large", f"s3://{bucket}/large")
    assert keys_of(s3, bucket) == (["large"] if is_encrypted else [])
    if is_encrypted:
        attempt(AWS, "s3", "cp", "--sse", "AES256", f"s3://{bucket}/large", f"s3://{bucket}/copy")
        assert read(s3, bucket, "copy") == LARGE


def test_s3a(attempt, is_encrypted, gateway, ann, s3, bucket, tmp_path):
    subprocess.run(["openssl", "x509", "-in", ann.credentials, "-out", "ca.pem"], cwd=tmp_path, check=True)
    keytool = ["keytool", "-importcert", "-noprompt", "-file", "ca.pem", "-keystore", "trust", "-storepass", "public"]
    subprocess.run(keytool, cwd=tmp_path, check=True)
    trust = ["-Djavax.net.ssl.trustStore=trust", "-Djavax.net.ssl.trustStorePassword=public"]
    settings = [f"-Dfs.s3a.endpoint={gateway.url}", "-Dfs.s3a.encryption.algorithm=AES256", "-Dfs.s3a.retry.limit=0"]
    shell = ["org.apache.hadoop.fs.FsShell", *settings, "-put", "large", f"s3a://{bucket}/large"]
    commons = (CACHE / HADOOP_35.spark).glob("lib/python3*/site-packages/pyspark/jars/commons-*.jar")
    attempt(*HADOOP_35.java(*trust, *shell, before=[CACHE / "s3a/jars/*", *commons]))
    assert keys_of(s3, bucket) == (["large"] if is_encrypted else [])


def test_terraform(attempt, is_encrypted, tmp_path):
    (tmp_path / "main.tf").write_text(TERRAFORM[: TERRAFORM.index("resource ")] + RESOURCES)
    use_local_provider(tmp_path)
    options = ["-no-color", f"-var=bucket=b-{uuid.uuid4().hex[:12]}"]
    attempt(PROGRAMS / "bin/tofu", "apply", "-auto-approve", *options)
    if is_encrypted:
        attempt(PROGRAMS / "bin/tofu", "plan", "-detailed-exitcode", *options)
        attempt(PROGRAMS / "bin/tofu", "destroy", "-auto-approve", *options)


def test_responses_say_whether_an_object_is_encrypted(is_encrypted, s3, bucket):
    expected, name = "AES256" if is_encrypted else None, {"Bucket": bucket, "Key": "a"}
    for response in (s3.put_object(**name, Body=b"a"), s3.head_object(**name), s3.get_object(**name)):
        assert response.get("ServerSideEncryption") == expected
    if is_encrypted:
        s3.delete_bucket_encryption(Bucket=bucket)
        (rule,) = s3.get_bucket_encryption(Bucket=bucket)["ServerSideEncryptionConfiguration"]["Rules"]
        assert rule["ApplyServerSideEncryptionByDefault"] == {"SSEAlgorithm": "AES256"}
    else:
        assert code_of(s3.get_bucket_encryption, Bucket=bucket) == "ServerSideEncryptionConfigurationNotFoundError"


def test_other_keys_are_refused(s3, bucket):
    kms = {"ServerSideEncryption": "aws:kms"}
    named = {"ServerSideEncryption": "AES256", "SSEKMSKeyId": "key"}
    for options in (kms, named, {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": "k" * 32}):
        assert code_of(s3.put_object, Bucket=bucket, Key="a", Body=b"a", **options) == "NotImplemented"
    for default in ({"SSEAlgorithm": "aws:kms"}, {"SSEAlgorithm": "AES256", "KMSMasterKeyID": "key"}):
        rules = {"Rules": [{"ApplyServerSideEncryptionByDefault": default}]}
        put = s3.put_bucket_encryption
        assert code_of(put, Bucket=bucket, ServerSideEncryptionConfiguration=rules) == "NotImplemented"
    assert keys_of(s3, bucket) == []
