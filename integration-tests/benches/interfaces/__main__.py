"""Times each operation through each interface, and divides that by the time of `put` for the same files.

It starts an open cluster with three datanodes. The Python rows need libdoldam_python.so beside the binary.
"""

import argparse
import itertools
import re
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from statistics import median

sys.dont_write_bytecode = True
sys.path += [str(Path(__file__).resolve().parents[2] / name) for name in ("benches", "hadoop", "python")]

import document  # type: ignore[import-not-found]  # noqa: E402
import shapes  # noqa: E402
from compare import machine  # type: ignore[import-not-found]  # noqa: E402
from rows import ROWS, Case, Row  # noqa: E402
from servers import BUCKET, Servers  # noqa: E402

PUT = "`put`"


def timed(row: Row, case: Case) -> float:
    steps = row(case)
    next(steps)
    started = time.monotonic()
    next(steps)
    seconds = time.monotonic() - started
    next(steps, None)
    return seconds


def measure(options: argparse.Namespace, shape: str, names: list[str]) -> Iterator[tuple[str, float]]:
    """Runs the rows once, on a new cluster and a new tree."""
    with ExitStack() as stack:
        work = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="interfaces-")))
        local = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="interfaces-", dir=options.local)))
        servers = Servers(stack, options.binary.resolve(), work)
        shapes.write(shapes.SHAPES[shape], options.files, local / "tree")
        servers.doldam("put", local / "tree", f"/{BUCKET}/tree")
        for number, name in enumerate(names):
            case = Case(servers, local / "tree", f"/{BUCKET}/tree", local / str(number), f"/{BUCKET}/{number}")
            seconds = timed(ROWS[name], case)
            print(f"{shape}, {name}: {seconds:.2f} s", file=sys.stderr, flush=True)
            servers.run("rm", "-rf", case.local_target)
            yield name, seconds


def main() -> None:
    parser = argparse.ArgumentParser(prog="interfaces", description=__doc__)
    parser.add_argument("binary", type=Path, help="The doldam binary.")
    parser.add_argument("--shapes", nargs="+", choices=shapes.SHAPES, default=list(shapes.SHAPES))
    parser.add_argument("--only", type=re.compile, default="", metavar="REGEX", help="Run only the matching rows.")
    parser.add_argument("--files", type=int, default=10_000, help="The size of each input, in small files.")
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument("--local", default="/dev/shm", metavar="DIR", help="Keep the local files here.")
    parser.add_argument("--docs", metavar="FILE", help="Also write the table into this document.")
    options = parser.parse_args()
    if options.docs:
        document.check(options.docs, "interfaces")
    names = [name for name in ROWS if name != PUT and options.only.search(name)]
    seconds = defaultdict(list)
    for _, shape in itertools.product(range(options.runs), options.shapes):
        # `put` runs three times, because every ratio depends on it.
        half = len(names) // 2
        for name, took in measure(options, shape, [PUT, *names[:half], PUT, *names[half:], PUT]):
            seconds[name, shape].append(took)
    put = {shape: median(seconds[PUT, shape]) for shape in options.shapes}
    version = machine.run([options.binary.resolve(), "--version"]).output.strip()
    lines = [
        f"Measured with {version} on {machine.processor()}. Figures are medians of {options.runs} runs.\n",
        f"| Time ÷ `put`, `--files {options.files}` | {' | '.join(put).title()} |\n|---|{'---:|' * len(put)}",
        f"| `put` (s) | {' | '.join(f'{took:.2f}' for took in put.values())} |",
        *(f"| {name} | {' | '.join(f'{median(seconds[name, it]) / put[it]:.2f}' for it in put)} |" for name in names),
    ]
    print(table := "\n".join(lines))
    if options.docs:
        document.renew(options.docs, "interfaces", table)


if __name__ == "__main__":
    main()
