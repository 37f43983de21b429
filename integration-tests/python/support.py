"""Commands and child processes that use the cluster in the environment."""

import json
import multiprocessing
import os
import signal
import subprocess
import sys
import textwrap
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any

import pytest

MIB = 1 << 20
TIMEOUT = 240
START_METHODS = ("fork", "forkserver", "spawn")
PRELUDE = "import os, signal, sys, fsspec\nfs = fsspec.filesystem('doldam')\n"


def command(*arguments: str, stdin: bytes = b"") -> bytes:
    """Runs a `doldam` command, which must succeed, and returns its output."""
    return subprocess.check_output(["doldam", *arguments], input=stdin, timeout=TIMEOUT)


def record(*arguments: str) -> Any:
    """Returns the only JSON record of a command."""
    return json.loads(command("--json", *arguments))


@contextmanager
def fails(number: int, match: str | None = None) -> Iterator[None]:
    """Expects this error number, in the exception class that Python uses for it."""
    with pytest.raises(type(OSError(number, "")), match=match) as raised:
        yield
    assert raised.value.errno == number, raised.value


@contextmanager
def program(code: str) -> Iterator[subprocess.Popen[str]]:
    """Starts a Python program that has a file system `fs`. Afterwards, kills it and its children."""
    arguments = [sys.executable, "-uc", PRELUDE + textwrap.dedent(code)]
    pipe = subprocess.PIPE
    with subprocess.Popen(arguments, stdin=pipe, stdout=pipe, text=True, start_new_session=True) as process:
        try:
            yield process
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


def python(code: str, status: int = 0) -> str:
    """Runs such a program, checks its exit status, and returns its output."""
    with program(code) as process:
        output, _ = process.communicate(timeout=TIMEOUT)
        assert process.returncode == status, f"exit status {process.returncode}, after: {output}"
    return output


def in_child(work: Callable[..., object], *arguments: object, method: str = "fork") -> None:
    """Calls `work` in a child process, where it must not raise an exception."""
    context: Any = multiprocessing.get_context(method)
    child = context.Process(target=work, args=arguments)
    child.start()
    try:
        child.join(TIMEOUT)
        assert child.exitcode == 0, f"the child's exit status is {child.exitcode}"
    finally:
        child.kill()
        child.join()
