"""What was deleted, replaced, renamed or rewritten, and the ways to get it back."""

import warnings
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from typing import NamedTuple

from . import _native
from ._connection import Path

When = datetime | timedelta

_EPOCH = datetime.fromtimestamp(0, UTC)
_MILLISECOND = timedelta(milliseconds=1)


class Change(NamedTuple):
    """A change in history. The entry that had `path` can be read at `version`, as it was just before."""

    path: str
    version: str
    time: datetime
    user: str
    change: str
    is_directory: bool
    size: int


class Restored(NamedTuple):
    """The paths that came back, and the newer ones that moved to history."""

    restored: list[str]
    removed: list[str]


class Purged(NamedTuple):
    """The number of purged changes, and paths at which a purged entry still exists."""

    changes: int
    remaining: list[str]


class IncompleteRestoreError(OSError):
    """Some paths were not restored. `skipped` has the reason for each, and `result` says what was done."""

    skipped: dict[str, str]
    result: Restored


def _time(when: When) -> tuple[bool, int]:
    if isinstance(when, timedelta):
        if when <= timedelta(0):
            raise ValueError(f"{when!r} is not a positive time before now")
        return True, when // _MILLISECOND
    if not isinstance(when, datetime):
        raise TypeError(f"expected a datetime or a timedelta, not {when!r}")
    if when.utcoffset() is None:
        raise ValueError(f"{when} has no time zone; use datetime.UTC or .astimezone()")
    return False, max((when - _EPOCH) // _MILLISECOND, 0)


class DoldamHistory:
    """The history of a cluster. A time is a `datetime` with a time zone, or a `timedelta` before now."""

    def __init__(self, client: Callable[[], _native.Client], path: Callable[[Path], str]) -> None:
        self._client = client
        self._path = path

    def ls(
        self, path: Path, *, recursive: bool = False, since: When | None = None, by: str | None = None
    ) -> list[Change]:
        """List the changes of `path` and its entries, oldest first."""
        start = None if since is None else _time(since)
        found = self._client().history().changes(self._path(path), recursive, start, by)
        return [
            Change(name, version, _EPOCH + time_ms * _MILLISECOND, user, change, is_directory, size)
            for name, version, time_ms, user, change, is_directory, size in found
        ]

    def restore(self, path: Path, at: When, *, dry_run: bool = False) -> Restored:
        """Make the tree at `path` what it was at the time `at`. Newer entries move to history."""
        return self._restore(path, at, None, dry_run)

    def undo(self, path: Path, *, by: str, since: When, dry_run: bool = False) -> Restored:
        """Undo what the user `by` has deleted, changed and created at and below `path`."""
        return self._restore(path, since, by, dry_run)

    def purge(self, path: Path) -> Purged:
        """Permanently delete all earlier versions at and below `path`. It needs a superuser's own key."""
        return Purged(*self._client().history().purge(self._path(path)))

    def _restore(self, path: Path, when: When, by: str | None, dry_run: bool) -> Restored:
        history = self._client().history()
        restored, removed, skipped, has_gaps, unowned = history.restore(self._path(path), _time(when), by, dry_run)
        if has_gaps:
            warnings.warn("history has given up entries since that time; some may be missing", stacklevel=3)
        if unowned:
            warnings.warn(f"only a superuser can restore the owner, group or quotas of {unowned} paths", stacklevel=3)
        result = Restored(restored, removed)
        if skipped:
            error = IncompleteRestoreError(f"not restored: {len(skipped)} of the paths; the first: {skipped[0][1]}")
            error.skipped, error.result = dict(skipped), result
            raise error
        return result
