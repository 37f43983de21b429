"""Runs `hadoop fs` commands through `programs/Shell.java`."""

import base64
import builtins
from pathlib import Path
from typing import Any

from clients import HERE, Hadoop, Worker
from conftest import Place


def start_worker(hadoop: Hadoop, directory: Path) -> Worker:
    """Returns a JVM that runs the commands. Use it in a `with` statement."""
    hadoop.compile([HERE / "programs/Shell.java"], directory)
    return Worker(hadoop.java("Shell", before=[directory]), directory)


class Shell:
    """Runs commands. A leading `@` in an argument stands for the URL of the test's directory."""

    def __init__(self, worker: Worker, place: Place, scheme: str) -> None:
        self.worker, self.place = worker, place
        self.url: str = getattr(place, scheme)

    def run(
        self, *arguments: object, stdin: builtins.bytes = b"", user: str | None = None
    ) -> tuple[int, builtins.bytes, str]:
        """Returns the exit code, standard output and standard error."""
        words = [self.url + word[1:] if word.startswith("@") else word for word in map(str, arguments)]
        fields = [stdin, *(word.encode() for word in (user or self.place.user, *words))]
        code, out, err = self.worker.call(" ".join(base64.b64encode(field).decode() for field in fields))
        return code, base64.b64decode(out), base64.b64decode(err).decode()

    def bytes(self, *arguments: object, **options: Any) -> builtins.bytes:
        """Returns the output of a command that must succeed."""
        code, out, err = self.run(*arguments, **options)
        assert code == 0, f"{arguments}: {err}"
        return out

    def __call__(self, *arguments: object, **options: Any) -> str:
        return self.bytes(*arguments, **options).decode().replace(self.url, "@").strip()

    def fails(self, *arguments: object, **options: Any) -> str:
        """Returns the error of a command that must fail."""
        code, _, err = self.run(*arguments, **options)
        assert code != 0, f"{arguments} succeeded"
        return err

    def put(self, target: str, data: builtins.bytes, *options: str) -> None:
        """Creates a file."""
        self(*options, "-put", "-", target, stdin=data)

    def names(self, *arguments: str) -> list[str]:
        """Returns the paths that `-ls` lists."""
        return self("-ls", "-C", *arguments).splitlines()

    def check(self, name: str, expected: builtins.bytes) -> None:
        """Asserts that both Hadoop's and Doldam's client read `expected`."""
        assert self.bytes("-cat", f"@/{name}") == expected
        self.place.check_natively(name, expected)
