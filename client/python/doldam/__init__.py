"""An fsspec file system for `doldam://` URLs. `doldam.testing` starts disposable clusters."""

from . import _cached, _mapper, _native
from ._editor import DoldamEditor
from ._filesystem import DoldamFileSystem
from ._history import Change, DoldamHistory, IncompleteRestoreError, Purged, Restored
from ._reader import DoldamReader
from ._writer import DoldamWriter

__all__ = [
    "Change",
    "DoldamEditor",
    "DoldamFileSystem",
    "DoldamHistory",
    "DoldamReader",
    "DoldamWriter",
    "IncompleteRestoreError",
    "Purged",
    "Restored",
]
__version__: str = _native.VERSION

_cached.install(DoldamFileSystem)
_mapper.install(DoldamFileSystem)
