"""Transfers the small files of a `put`, `get` or `copy` concurrently."""

import posixpath
from collections.abc import Callable
from typing import NamedTuple

from fsspec.callbacks import DEFAULT_CALLBACK, Callback  # type: ignore[import-untyped]

from . import _native
from ._ending import transfer
from ._tree import Step

# A larger file has several blocks in flight itself, and reports its progress.
_SMALL_BYTES_MAX = 8 << 20


class Put(NamedTuple):
    local: str
    target: str
    overwrite: bool
    replication: int | None


class Copy(NamedTuple):
    source: str
    target: str
    replication: int | None


class Get(NamedTuple):
    source: str
    local: str


def run(
    client: _native.Client,
    steps: list[Step],
    alone: Callable[[Step, Callback], object],
    together: Callable[[Step], Put | Copy | Get] | None,
    callback: Callback = DEFAULT_CALLBACK,
) -> None:
    """Create the directories, transfer the small files `together`, and then each remaining one `alone`.

    A small file that the cluster refuses remains too, so `alone` decides what that means.
    """

    def run_alone(step: Step) -> None:
        with callback.branched(step.source, step.target) as child:
            alone(step, child)
        callback.relative_update(1)

    def note(indexes: list[int]) -> None:
        for step in (small[index] for index in indexes):
            del files[step.target]
            if callback is not DEFAULT_CALLBACK:
                with callback.branched(step.source, step.target) as child:
                    child.set_size(step.size)
                    child.relative_update(step.size)
                callback.relative_update(1)

    callback.set_size(len(steps))
    for step in steps:
        if step.is_directory:
            run_alone(step)
    files = {step.target: step for step in steps if not step.is_directory}
    small = [step for step in files.values() if step.size is not None and step.size <= _SMALL_BYTES_MAX]
    if together is not None and len(small) > 1:
        transfers = [(together(step), step.size or 0) for step in small]
        is_upload = isinstance(transfers[0][0], Put)
        with transfer(posixpath.commonpath([step.target for step in small]) if is_upload else None):
            client.transfer_many(transfers, note)
    for step in files.values():
        run_alone(step)
