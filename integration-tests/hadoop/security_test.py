"""`hadoop fs` against a secured cluster: swebhdfs:// with a token works, and plain protocols are refused."""

import os
import subprocess
import uuid

import pytest
from clients import content
from cluster import Cluster

DATA = content((5 << 20) // 2 + 77)


@pytest.fixture(scope="module")
def secured(binary, tmp_path_factory):
    with Cluster(binary, tmp_path_factory.mktemp("secured"), secure=True) as running:
        yield running


class User:
    """A new user with a home directory, an access key, a token file and a trust store."""

    def __init__(self, cluster, hadoop, directory):
        self.cluster, self.hadoop = cluster, hadoop
        self.name = f"ann-{uuid.uuid4().hex[:8]}"
        self.home = f"/{self.name}"
        self.url = f"swebhdfs://{cluster.http}{self.home}"
        self.token, self.directory = directory / "token", directory
        credentials, store = directory / "credentials", directory / "doldam.jks"
        cluster.run("admin", "key", "create", self.name, "--output", credentials)
        cluster.run("--credentials", credentials, "mkdir", self.home)
        cluster.run("--credentials", credentials, "admin", "hadoop-token", cluster.http, "--output", self.token)
        keytool = ["keytool", "-importcert", "-noprompt", "-alias", "doldam", "-file", credentials]
        subprocess.run([*keytool, "-keystore", store, "-storetype", "jks", "-storepass", "changeit"], check=True)
        settings = "".join(
            f"<property><name>ssl.client.truststore.{name}</name><value>{value}</value></property>"
            for name, value in (("location", store), ("password", "changeit"))
        )
        (directory / "ssl-client.xml").write_text(f"<configuration>{settings}</configuration>")

    def run(self, *arguments, stdin=b"", with_token=True):
        # The name that Hadoop claims must not count.
        environment = {**os.environ, "HADOOP_USER_NAME": "admin"}
        if with_token:
            environment["HADOOP_TOKEN_FILE_LOCATION"] = str(self.token)
        command = self.hadoop.java("org.apache.hadoop.fs.FsShell", *arguments, before=[self.directory])
        return subprocess.run(command, input=stdin, capture_output=True, env=environment, timeout=300)

    def succeeds(self, *arguments, **options):
        result = self.run(*arguments, **options)
        assert result.returncode == 0, result.stderr.decode()
        return result.stdout

    def fails(self, *arguments, **options):
        """Returns the shell's own message, without log lines and stack traces."""
        result = self.run(*arguments, **options)
        lines = result.stderr.decode().splitlines()
        messages = [line for line in lines if line.startswith(f"{arguments[0].lstrip('-')}: ")]
        assert result.returncode != 0 and messages, lines
        return "\n".join(messages)


@pytest.fixture
def user(secured, hadoop, tmp_path):
    return User(secured, hadoop, tmp_path)


def test_a_token_acts_as_its_user(secured, user):
    user.succeeds("-put", "-", f"{user.url}/file", stdin=DATA)
    user.succeeds("-appendToFile", "-", f"{user.url}/file", stdin=b"end")
    assert user.succeeds("-cat", f"{user.url}/file") == DATA + b"end"
    assert secured.run("cat", f"{user.home}/file") == DATA + b"end"
    _, _, owner, _, size, _, _, url = user.succeeds("-ls", user.url).decode().splitlines()[-1].split()
    assert (owner, int(size), url) == (user.name, len(DATA) + 3, f"{user.url}/file")


def test_a_private_file_of_another_user_is_refused(secured, user):
    secured.run("put", "-", f"{user.home}/private", stdin=b"secret")
    secured.run("chmod", "600", f"{user.home}/private")
    message = user.fails("-cat", f"{user.url}/private")
    assert "Permission denied" in message and user.name in message


def test_a_revoked_token_is_refused(secured, user):
    user.succeeds("-ls", user.url)
    secured.run("admin", "key", "revoke", user.name, "--all")
    assert "revoked" in user.fails("-ls", user.url)


def test_a_missing_token_is_refused(user):
    assert "doldam admin hadoop-token" in user.fails("-ls", user.url, with_token=False)


@pytest.mark.parametrize("scheme", ["hdfs", "webhdfs"])
def test_plain_protocols_are_refused(secured, user, scheme):
    url = secured.url if scheme == "hdfs" else f"webhdfs://{secured.http}"
    for with_token in (False, True):
        message = user.fails("-ls", f"{url}/", with_token=with_token)
        assert "secured" in message and "swebhdfs://" in message
