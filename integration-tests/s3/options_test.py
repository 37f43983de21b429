"""The gateway's options, the limits per user, and the encodings that few clients use."""

import hashlib
import hmac
import http.client
import socket
import ssl
from contextlib import ExitStack, closing

import pytest
from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from clients import content
from cluster import wait_until
from features_test import Upload
from quick_test import MIB, code_of, keys_of, read
from s3_gateway import Gateway, User


def connect(gateway, user):
    if not user.credentials:
        return http.client.HTTPConnection(gateway.address, timeout=60)
    context = ssl.create_default_context(cafile=user.credentials)
    return http.client.HTTPSConnection(gateway.address, timeout=60, context=context)


class Signer(S3SigV4Auth):
    """Signs a request whose body is sent separately."""

    def __init__(self, user, payload="UNSIGNED-PAYLOAD"):
        super().__init__(Credentials(user.key_id, user.secret), "s3", "us-east-1")
        self.payload = lambda _: payload

    def signed(self, method, host, path, headers=()):
        request = AWSRequest(method, f"http://{host}{path}", {"Host": host, **dict(headers)})
        self.add_auth(request)
        return request


def send(gateway, user, request, body=None):
    with closing(connect(gateway, user)) as connection:
        connection.request(request.method, "/" + request.url.split("/", 3)[3], body, dict(request.headers))
        response = connection.getresponse()
        return response.status, response.read()


def test_a_read_only_gateway_refuses_every_change(cluster, ann, s3, bucket):
    s3.put_object(Bucket=bucket, Key="key", Body=b"data")
    with Gateway(cluster, "--read-only") as gateway:
        reader, name = gateway.client(ann), {"Bucket": bucket, "Key": "key"}
        for call, arguments in [
            (reader.put_object, name),
            (reader.delete_object, name),
            (reader.delete_objects, {"Bucket": bucket, "Delete": {"Objects": [{"Key": "key"}]}}),
            (reader.copy_object, {**name, "Key": "copy", "CopySource": name}),
            (reader.put_object_tagging, {**name, "Tagging": {"TagSet": []}}),
            (reader.create_multipart_upload, name),
            (reader.create_bucket, {"Bucket": "refused"}),
        ]:
            assert code_of(call, **arguments) == "AccessDenied"
        assert (keys_of(reader, bucket), read(reader, bucket, "key")) == (["key"], b"data")


def test_a_root_and_a_domain_select_the_bucket(cluster, ann, s3, bucket):
    s3.put_object(Bucket=bucket, Key="inner/d/key", Body=b"data")
    with Gateway(cluster, "--root", f"/{bucket}", "--domain", "s3.example.com") as gateway:

        def get(host, path):
            return send(gateway, ann, Signer(ann).signed("GET", host, path))

        assert [it["Name"] for it in gateway.client(ann).list_buckets()["Buckets"]] == ["inner"]
        assert get("inner.s3.example.com", "/d/key") == (200, b"data")
        assert get("INNER.s3.example.com:8022", "/d/key") == (200, b"data")
        assert get("s3.example.com", "/inner/d/key") == (200, b"data")
        assert get("other.s3.example.com", "/inner/d/key")[0] == 404
        assert get("inner.s3.example.org", "/d/key")[0] == (400 if cluster.secure else 403)


@pytest.mark.parametrize("part_bytes", [8 * MIB, 5 * MIB])
def test_a_user_quota_covers_objects_and_parts(gateway, cluster, part_bytes):
    name = f"user-{part_bytes}"
    s3 = gateway.client(User.of(cluster, name))
    s3.create_bucket(Bucket=name)
    cluster.run("quota", "set", "--owner", name, "--space", f"{3 * 22}MiB")
    upload = Upload(s3, name, "key")
    for number in (1, 2):
        upload.add(number, content(part_bytes))
    assert code_of(s3.put_object, Bucket=name, Key="more", Body=content(13 * MIB)) == "QuotaExceeded"
    upload.complete()
    assert code_of(s3.put_object, Bucket=name, Key="more", Body=content(13 * MIB)) == "QuotaExceeded"
    s3.delete_object(Bucket=name, Key="key")
    abandoned = Upload(s3, name, "key")
    abandoned.add(1, content(16 * MIB))
    s3.abort_multipart_upload(**abandoned.name)
    wait_until("the space is free", lambda: try_put(s3, name, content(21 * MIB)))


def try_put(s3, bucket, data):
    try:
        return s3.put_object(Bucket=bucket, Key="more", Body=data)
    except s3.exceptions.ClientError as error:
        assert error.response["Error"]["Code"] == "QuotaExceeded"


def test_one_user_cannot_take_the_share_of_another(gateway, cluster, ann, bucket):
    headers = {"Content-Length": str(4 * MIB), "Expect": "100-continue", "Content-MD5": "A" * 22 + "=="}

    def begin(stack, user):
        """Announces an XML body of the largest size, and returns the first status."""
        request = Signer(user).signed("POST", gateway.address, f"/{bucket}?delete", headers)
        connection = stack.enter_context(closing(connect(gateway, user)))
        connection.putrequest("POST", f"/{bucket}?delete", skip_host=True)
        for name, value in request.headers.items():
            connection.putheader(name, value)
        connection.endheaders()
        stack.callback(connection.sock.shutdown, socket.SHUT_RDWR)
        return connection.sock.recv(12)[-3:]

    with ExitStack() as stack:
        statuses = [begin(stack, ann) for _ in range(4)]
        assert (statuses[0], statuses[-1]) == (b"100", b"503")
        assert begin(stack, User.of(cluster, "bob")) == b"100"


@pytest.mark.parametrize("damage", [None, "byte", "order", "end"])
def test_signed_chunks_are_verified(gateway, ann, s3, bucket, damage):
    if damage in ("byte", "order") and not ann.credentials:
        pytest.skip("an open cluster verifies no signature")
    s3.put_object(Bucket=bucket, Key="key", Body=b"old")
    pieces = [content(65536, "1"), content(65536, "2"), b"end", b""]
    signer = Signer(ann, "STREAMING-AWS4-HMAC-SHA256-PAYLOAD")
    headers = {"Content-Encoding": "aws-chunked", "x-amz-decoded-content-length": str(len(b"".join(pieces)))}
    request = signer.signed("PUT", gateway.address, f"/{bucket}/key", headers)
    key, scope = f"AWS4{ann.secret}".encode(), signer.credential_scope(request)
    for part in scope.split("/"):
        key = hmac.digest(key, part.encode(), "sha256")
    signature, chunks = request.headers["Authorization"][-64:], []
    for piece in pieces:
        hashes = [hashlib.sha256(it).hexdigest() for it in (b"", piece)]
        text = "\n".join(["AWS4-HMAC-SHA256-PAYLOAD", request.context["timestamp"], scope, signature, *hashes])
        signature = hmac.digest(key, text.encode(), "sha256").hex()
        chunks.append(b"%x;chunk-signature=%s\r\n%s\r\n" % (len(piece), signature.encode(), piece))
    damaged = {
        "byte": [*chunks[:2], chunks[2].replace(b"\nend", b"\nEND"), chunks[3]],
        "order": [chunks[1], chunks[0], *chunks[2:]],
        "end": chunks[:3],
    }
    status, _ = send(gateway, ann, request, b"".join(damaged.get(damage, chunks)))
    assert status == {None: 200, "end": 400}.get(damage, 403)
    assert read(s3, bucket, "key") == (b"old" if damage else b"".join(pieces))
