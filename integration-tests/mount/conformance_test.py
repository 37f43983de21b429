"""Two file system testers: fsx for the contents of a file, and pjdfstest for the POSIX calls."""

import re
from contextlib import suppress
from pathlib import Path
from subprocess import TimeoutExpired

import pytest
from mounts import ROOT

pytestmark = pytest.mark.needs("fs-testers")

# Besides reads, writes, their mapped forms and truncations, each of which has the weight 10.
MORE_OPERATIONS = "weights = { close_open = 3, fsync = 1, invalidate = 2, sendfile = 2, copy_file_range = 2 }"


@pytest.mark.parametrize("settings", ["", MORE_OPERATIONS], ids=["default", "reopening"])
@pytest.mark.parametrize("count", [500, pytest.param(100_000, marks=[pytest.mark.slow, pytest.mark.timeout(3600)])])
def test_fsx(installed, mount, count, settings):
    (mount.home / "fsx.toml").write_text(settings)
    mount.sh(f'for file in file ~/expected; do "$1" -f ~/fsx.toml -N {count} -S 1 -P ~ $file; done', installed / "fsx")
    # The page cache serves most reads of fsx, so also compare what the cluster has with a local run.
    assert mount.stored("file") == (mount.home / "expected").read_bytes()


@pytest.mark.parametrize("count", [500, pytest.param(100_000, marks=[pytest.mark.slow, pytest.mark.timeout(3600)])])
def test_fsx_with_small_blocks_snapshots_and_erasure_coding(installed, new_cluster, new_mount, count):
    cluster = new_cluster(racks=["/r1", "/r2", "/r3", "/r4"])
    mount = new_mount(cluster).start("--block-size", "256KiB")
    cluster.run("ec", "set", "rs-2-2", mount.remote, "--after", "0s", "--ignore-topology")
    (mount.home / "fsx.toml").write_text(f"flen = 800000\n{MORE_OPERATIONS}")
    command = [installed / "fsx", "-f", "fsx.toml", "-N", str(count), "-S", "2", "-P", "."]
    fsx, snapshots = mount.spawn([*command, "mnt/file"], stdout=None), {}
    while fsx.poll() is None:
        name = f"s{len(snapshots)}"
        cluster.run("snapshot", "create", mount.remote, name)
        has_file = cluster.records("ls", f"{mount.remote}/.snapshot/{name}")
        snapshots[name] = has_file and hash(mount.stored(f".snapshot/{name}/file"))
        with suppress(TimeoutExpired):
            fsx.wait(5)
    assert fsx.returncode == mount.spawn([*command, "expected"]).wait() == 0
    assert mount.stored("file") == (mount.home / "expected").read_bytes()
    for name, then in snapshots.items():
        assert not then or hash(mount.stored(f".snapshot/{name}/file")) == then, name


GROUPS = "chmod chown ftruncate mkdir open rename rmdir symlink truncate unlink utimensat".split()
SPECIAL_FILES = re.compile(r"fifo|socket|::(block|char)$")
CASES = 161
PASSES_MIN = 135

# The cases that must fail, by reason.
EXCEPTIONS = {
    "There are no hard links.": [
        "rename::preserve_metadata::regular",
        "rename::to_multiply_linked::regular",
        "unlink::unchanged_ctime_failed::regular",
        "unlink::update_ctime_success::regular",
    ],
    "A directory's link count is 1.": ["rename::updates_link_parent"],
    "The set-group-ID bit is not stored.": ["chmod::clear_isgid_bit"],
    "The mount's cluster user owns all new entries.": ["mkdir::uid_gid_eq_euid_egid", "open::uid_gid_eq_euid_egid"],
    "All local users have the permissions of the mount's cluster user, so the call is not refused.": [
        "chmod::failed_chmod_unchanged_ctime::dir",
        "chmod::failed_chmod_unchanged_ctime::regular",
        "rename::unchanged_ctime_failed::dir",
        "rename::unchanged_ctime_failed::regular",
        "rename::unchanged_ctime_failed::symlink",
        "truncate::unchanged_ctime_failed",
        "utimensat::nobody",
        "utimensat::utime_now_nobody",
        "utimensat::write_perm",
    ],
}


@pytest.mark.slow
@pytest.mark.timeout(1200)
def test_pjdfstest(installed, cluster, new_mount):
    # It runs as root, and switches to other users. One case writes 2 GiB.
    mount = new_mount(cluster, ROOT).start("--allow-other", "--replication", "1")
    command = [installed / "pjdfstest", "-c", Path(__file__).with_name("pjdfstest.toml"), "-p", mount.point]
    output = mount.sh('RUST_BACKTRACE=0 "$@" 2>&1 || true', *command, *(f"tests::{group}::" for group in GROUPS))
    results = re.findall(r"^(\S+) +(ok|FAILED)\n(\t.*)?", output, re.MULTILINE)
    results = [result for result in results if not SPECIAL_FILES.search(result[0])]
    assert len(results) == CASES, output
    failed = {name: message for name, result, message in results if result != "ok"}
    excepted = {name for names in EXCEPTIONS.values() for name in names}
    surprises = [f"{name} fails:{failed[name]}" for name in failed.keys() - excepted]
    surprises += [f"{name} passes: remove its exception" for name in excepted - failed.keys()]
    assert not surprises, "\n".join(sorted(surprises))
    assert CASES - len(failed) >= PASSES_MIN
