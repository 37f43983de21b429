"""A mapping whose keys are never patterns, and which hides no errors."""

from collections.abc import Iterable
from typing import Any

from fsspec.mapping import FSMap  # type: ignore[import-untyped]


class Mapper(FSMap):  # type: ignore[misc]
    def __getitem__(self, key: str, default: Any = None) -> Any:
        try:
            return self.fs.cat_file(self._key_to_str(key))
        except self.missing_exceptions as error:
            if default is None:
                raise KeyError(key) from error
            return default

    def getitems(self, keys: Iterable[str], on_error: str = "raise") -> dict[str, Any]:
        keys = list(keys)
        found = {}
        for key, value in zip(keys, self.fs.cat_ranges(list(map(self._key_to_str, keys)), None, None), strict=True):
            value = KeyError(key) if isinstance(value, self.missing_exceptions) else value
            if isinstance(value, bytes) or on_error == "return":
                found[key] = value
            elif on_error == "raise" or not isinstance(value, KeyError):
                raise value
        return found

    def __delitem__(self, key: str) -> None:
        try:
            self.fs.rm_file(self._key_to_str(key))
        except self.missing_exceptions as error:
            raise KeyError(key) from error

    def delitems(self, keys: Iterable[str]) -> None:
        self.fs._delete([self.fs._strip_protocol(self._key_to_str(key)) for key in keys], False)

    def clear(self) -> None:
        """Delete the entries. The directory stays, with its permissions."""
        self.fs.makedirs(self.root, exist_ok=True)
        self.fs._delete(self.fs.ls(self.root, detail=False), True)


def install(file_system: type) -> None:
    """Make `FSMap` return a `Mapper` for this file system, which `fsspec.get_mapper` does not ask for one."""

    def new(cls: type, root: object = None, fs: object = None, *arguments: Any, **options: Any) -> Any:
        return object.__new__(Mapper if cls is FSMap and isinstance(fs, file_system) else cls)

    FSMap.__new__ = new
