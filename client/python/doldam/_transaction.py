"""fsspec's transactions."""

import os
from types import TracebackType

from fsspec.transaction import Transaction  # type: ignore[import-untyped]


class DoldamTransaction(Transaction):  # type: ignore[misc]
    """Completes its files one after another, and none unless all were closed successfully."""

    pid: int | None = None

    def start(self) -> None:
        if self.files and self.fs._is_deferring():  # fsspec would forget these files.
            raise RuntimeError("a transaction is already in progress, and transactions cannot be nested")
        self.pid = os.getpid()
        super().start()

    def complete(self, commit: bool = True) -> None:
        try:
            if commit:
                for file in self.files:
                    file._check_intact()
                    if not file.closed:
                        raise ValueError(f"{file.path} is still open; close it before the transaction ends")
                for file in self.files:
                    file.commit()
        finally:
            if self.fs is not None:
                super().complete(commit=False)

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        try:
            if error is not None:
                for file in self.files:
                    file._fail(error)
        finally:
            super().__exit__(kind, error, traceback)
