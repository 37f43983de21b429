"""Lays out the Python package in a directory for PYTHONPATH. A wheel would compile all dependencies again.

Usage: stage.py DIRECTORY BINARY [LIBRARY]
"""

import shutil
import sys
import tomllib
from pathlib import Path

SOURCE = Path(__file__).resolve().parents[2] / "client/python"
LIBRARY = "libdoldam_python.so"


def stage(directory: Path, binary: Path, library: Path | None = None) -> None:
    """Adds the package, the entry points that its wheel declares, and `bin/doldam`."""
    library = library or binary.with_name(LIBRARY)
    if not library.is_file():
        sys.exit(f"{library} does not exist; build it with `cargo build --workspace`, or pass --library")
    shutil.copytree(SOURCE / "doldam", directory / "doldam", ignore=shutil.ignore_patterns("*.so", "__pycache__"))
    shutil.copy(library, directory / "doldam/_native.abi3.so")
    (directory / "bin").mkdir()
    (directory / "bin/doldam").symlink_to(binary)
    lines = []
    for group, entries in tomllib.loads((SOURCE / "pyproject.toml").read_text())["project"]["entry-points"].items():
        lines += [f"[{group}]", *(f"{name} = {value}" for name, value in entries.items())]
    metadata = directory / "doldam-0.dist-info"
    metadata.mkdir()
    (metadata / "METADATA").write_text("Metadata-Version: 2.1\nName: doldam\nVersion: 0\n")
    (metadata / "entry_points.txt").write_text("\n".join(lines))


if __name__ == "__main__":
    stage(*(Path(argument).resolve() for argument in sys.argv[1:]))
