"""Two file system testers: fsx for the contents of a file, and pjdfstest for the POSIX calls."""

import re
from pathlib import Path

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
