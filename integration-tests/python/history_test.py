"""What Python deletes or overwrites comes back."""

from datetime import UTC, datetime, timedelta

import pytest
from doldam import DoldamFileSystem


def contents(fs, root):
    return {path: fs.cat_file(path) for path in fs.find(root)}


def mark_time(fs, root):
    """Returns a time between the earlier changes and the next."""
    fs.pipe_file(f"{root}/marker", b"")
    fs.rm_file(f"{root}/marker")
    marker = fs.history.ls(f"{root}/marker")[0]
    while datetime.now(UTC) <= marker.time + timedelta(milliseconds=2):
        pass
    return marker.time + timedelta(milliseconds=1)


def test_a_restore_brings_back_what_was_deleted_replaced_and_appended_to(fs, root):
    fs.pipe({f"{root}/{name}": name.encode() for name in ("replaced", "appended", "tree/deleted")})
    before = contents(fs, root)
    time = mark_time(fs, root)
    fs.pipe({f"{root}/replaced": b"other", f"{root}/new": b"new"})
    with fs.open(f"{root}/appended", "ab") as file:
        file.write(b"more")
    fs.rm(f"{root}/tree", recursive=True)

    changes = {change.path: change for change in fs.history.ls(root, recursive=True)}
    assert changes[f"{root}/appended"].change == "rewritten"
    assert fs.cat_file(changes[f"{root}/replaced"].version) == b"replaced"
    result = fs.history.restore(root, time)
    assert result.removed == [f"{root}/new"]
    assert contents(fs, root) == before


def test_a_restore_warns_if_a_copy_gets_another_owner(new_cluster):
    new_cluster()
    fs = DoldamFileSystem()
    fs.pipe({"/in/file": b"data", "/out/other": b""})
    for path, mode in (("/in", 0o777), ("/out", 0o755), ("/in/file", 0o644)):
        fs.chmod(path, mode)
    time = mark_time(fs, "/in")
    fs.mv("/in/file", "/out/file")
    with pytest.warns(UserWarning, match="owner, group or quotas of 1 "):
        DoldamFileSystem(user="bob").history.restore("/in", time)
    assert fs.cat_file("/in/file") == b"data"


def test_a_wrong_time_is_refused(fs, root):
    with pytest.raises(ValueError, match="no time zone"):
        fs.history.restore(root, datetime(2027, 1, 4))  # noqa: DTZ001
    with pytest.raises(OSError, match="too early"):
        fs.history.restore(root, timedelta(days=30))
