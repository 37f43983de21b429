"""A seeded sequence of ACL commands gives the same output, and the same access, as on HDFS.

To record `acl_recorded.txt` again, set DOLDAM_RECORD=1 and use `--reference` with an HDFS that checks permissions and
maps users to the groups below. DOLDAM_ACL_STEPS and DOLDAM_ACL_RECORDED select a longer sequence and another file.
"""

import os
import random
import re
from pathlib import Path

import pytest
from clients import HADOOP_35, HERE
from cluster import Cluster
from shell import Shell, start_worker

GROUPS = {"red": ["ann", "bob"], "blue": ["bob"], "green": ["eve"]}
RECORDED = Path(os.environ.get("DOLDAM_ACL_RECORDED", HERE / "acl_recorded.txt"))
STEPS = int(os.environ.get("DOLDAM_ACL_STEPS", 150))
DIRECTORIES = ["@/d", "@/d/d"]
PATHS = [*DIRECTORIES, "@/d/f", "@/d/d/f"]
NAMES = ["user:", "user:bob", "user:eve", "group:", "group:red", "group:blue", "group:green", "mask:", "other:"]


@pytest.fixture(scope="module")
def cluster(binary, tmp_path_factory):
    settings = "\n".join(f"groups.{group} = {users}" for group, users in GROUPS.items())
    with Cluster(binary, tmp_path_factory.mktemp("cluster"), namenode_settings=settings) as running:
        yield running


def entries(chance, with_rights, names=()):
    scopes = chance.choice([[""], [""], ["default:"], ["", "default:"]])
    chosen = [*names, *chance.sample([name for name in NAMES if name not in names], chance.randint(1, 3))]
    rights = ["rwx", "rwx", "r-x", "r-x", "rw-", "r--", "-wx", "--x", "---"]
    return ",".join(f"{s}{name}{':' + chance.choice(rights) if with_rights else ''}" for s in scopes for name in chosen)


def command(chance, path):
    umask = ["-D", f"fs.permissions.umask-mode={chance.choice(['022', '077', '002'])}"]
    create = [*umask, "-mkdir", "-p"] if path in DIRECTORIES else [*umask, "-put", "-f", "-"]
    choices = [
        *[["-setfacl", "-m", entries(chance, True)]] * 4,
        ["-setfacl", "-R", "-m", entries(chance, True)],
        *[["-setfacl", "-x", entries(chance, False)]] * 2,
        ["-setfacl", "--set", entries(chance, True, ["user:", "group:", "other:"])],
        ["-setfacl", "--set", entries(chance, True)],
        ["-setfacl", chance.choice(["-b", "-k"])],
        ["-chmod", chance.choice(["750", "775", "1777", "711", "g-w"])],
        ["-chown", chance.choice(["bob", "ann", ":blue", ":red"])],
        *[create] * 3,
        ["-rm", "-r", "-skipTrash"],
    ]
    return chance.choice(choices) + [path]


def describe(fs, path):
    """The path's `ls` mode, its ACL, and what each user may do with it."""
    code, out, _ = fs.run("-getfacl", path)
    if code != 0:
        return "missing"
    access = [fs("access", path, user=user) for user in ("ann", "bob", "eve")]
    acl = [re.sub(r"\s+", "", line) for line in out.decode().splitlines()[1:] if line]
    return " ".join([fs("-ls", "-d", path).split()[0], *acl, *access]).replace(f":{fs.place.user} ", ":SUPERUSER ")


def transcript(fs):
    chance = random.Random(1)
    fs("-mkdir", "-p", "@")
    fs("-chown", "ann:red", "@")
    fs("-chmod", "755", "@")
    for _ in range(STEPS):
        path, user = chance.choice(PATHS), chance.choice(["ann", "ann", None, None, None, "bob"])
        arguments = command(chance, path)
        if fs.run("-test", "-e", path)[0] != 0:
            fs.run("-mkdir", "-p", path if path in DIRECTORIES else path.removesuffix("/f"), user="ann")
            fs.run("-touchz", path, user="ann")
        _, _, error = fs.run(*arguments, user=user)
        # Only messages about the ACL itself have a fixed text.
        outcome = " ".join(re.findall(r"Invalid ACL: [^:.\n]*", error)[:1]) or ("refused" if error else "ok")
        yield f"{user or 'SUPERUSER'} {' '.join(arguments)}: {outcome}"
        yield f"    {describe(fs, path)}"


@pytest.mark.parametrize("scheme", ["hdfs", "webhdfs"])
def test_random_commands_match_hdfs(place, scheme, tmp_path):
    with start_worker(HADOOP_35, tmp_path) as worker:
        found = list(transcript(Shell(worker, place, scheme)))
    if os.environ.get("DOLDAM_RECORD") and not place.cluster and scheme == "hdfs":
        RECORDED.write_text("\n".join(found) + "\n")
    expected = RECORDED.read_text().splitlines()
    for step, (line, wanted) in enumerate(zip(found, expected, strict=True)):
        assert line == wanted, "\n".join(["after:", *found[max(step - 4, 0) : step]])
