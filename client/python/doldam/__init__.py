"""An fsspec file system for `doldam://` URLs. `doldam.testing` starts disposable clusters."""

from . import _native
from ._filesystem import DoldamFileSystem
from ._reader import DoldamReader
from ._writer import DoldamWriter

__all__ = ["DoldamFileSystem", "DoldamReader", "DoldamWriter"]
__version__: str = _native.VERSION
