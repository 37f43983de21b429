#!/usr/bin/env python3
"""Count instructions, allocations and system calls per MiB and per file, and fail if they have grown.

    integration-tests/benches/guard/count.py [--update] [--binary FILE]

Unlike times, counts hardly depend on the machine's load. The servers' periodic timers would, so the workload pauses
them. Counts are compared with `expected.json`, within tolerances of several times the spread of ten runs.
Lower counts are reported; use `--update` to record them.

Each figure is the difference between two runs of different sizes, which excludes the startup cost. Needs valgrind
(callgrind for instructions, memcheck for allocations) and strace. Builds the `guard` benchmark unless given a binary.
"""
import argparse, json, os, re, subprocess, sys, tempfile

sys.dont_write_bytecode = True
HERE = os.path.dirname(os.path.abspath(__file__))
sys.path.append(os.path.dirname(HERE))

import document  # noqa: E402
import slow_paths  # noqa: E402

EXPECTED = os.path.join(HERE, "expected.json")
DOCS = os.path.normpath(os.path.join(HERE, "..", "..", "..", "docs", "development", "benchmarking.md"))
# Work, the two amounts, and what one of them is.
WORKS = [
    ("write", 32, 160, "MiB"),
    ("read", 32, 160, "MiB"),
    ("secured-read", 32, 160, "MiB"),
    ("names", 100, 400, "name"),
    ("small", 160, 800, "file"),
    ("hflush", 200, 1200, "flush"),
    ("hadoop-read", 16, 80, "MiB"),
    ("hadoop-names", 100, 400, "name"),
    ("hadoop-list", 100, 600, "listing"),
    ("s3-upload", 10, 50, "MiB"),
]
SHOWN = {
    "write": "Write 1 MiB with three replicas, not synced",
    "read": "Read and verify 1 MiB",
    "secured-read": "Read and verify 1 MiB on a secured cluster",
    "names": "Create, close, stat and delete an empty file",
    "small": "Write and read 4 KiB with three synced replicas, 16 files at a time",
    "hflush": "Hadoop client: write 1,000 bytes and `hflush`",
    "hadoop-read": "Hadoop client: read 1 MiB again",
    "hadoop-names": "Hadoop client: create, stat and delete a directory",
    "hadoop-list": "Hadoop client: list ten directories",
    "s3-upload": "S3: upload 1 MiB in parts of 5 MiB, with three synced replicas",
}
STRACES = 7
ALLOCATOR_CALLS = re.compile(r"^cfn=(?:malloc|calloc|realloc|posix_memalign)\ncalls=(\d+)", re.MULTILINE)
# How much more than expected is taken for a change: in parts of one. Threads meet differently in each run.
TOLERANCES = {"instructions": 0.10, "allocations": 0.15, "system calls": 0.35}
# Valgrind counts `rep movsb` once per byte, so the few copies for which glibc chooses it would outweigh all others, and
# their number varies from run to run. These settings make glibc copy and fill with vector instructions instead.
VECTOR_COPIES = "glibc.cpu.x86_rep_movsb_threshold=0x7fffffff:glibc.cpu.x86_rep_stosb_threshold=0x7fffffff"


def built():
    command = "cargo bench -p doldam-integration-tests --no-default-features --bench guard --no-run --message-format json"
    # Otherwise rustix asks the kernel for the address of the vDSO, which Valgrind has unmapped, and crashes.
    command += " --features rustix/use-libc-auxv"
    found = subprocess.run(command.split(), check=True, stdout=subprocess.PIPE, text=True).stdout
    messages = [json.loads(line) for line in found.splitlines() if line.startswith("{")]
    return next(m["executable"] for m in messages if m.get("target", {}).get("name") == "guard" and m.get("executable"))


def is_secured(command: list[str]) -> bool:
    """A secured startup makes a varying number of TLS handshakes, which cost as much as reading tens of MiB."""
    return "secured-read" in command


def profile(command: list[str], scratch: str) -> str:
    """Return callgrind's output. It includes the shutdown, which finishes some work, unless the cluster is secured."""
    out = os.path.join(tempfile.mkdtemp(dir=scratch), "callgrind")
    run = ["valgrind", "--tool=callgrind", f"--callgrind-out-file={out}", "--compress-strings=no"]
    if is_secured(command):
        run.append("--dump-before=guard::workload_boundary*")
        out += ".2"
    env = {**os.environ, "GLIBC_TUNABLES": VECTOR_COPIES}
    subprocess.run([*run, *command], check=True, env=env, stderr=subprocess.PIPE)
    if not os.path.exists(out):
        sys.exit(f"cannot find workload_boundary: it was renamed, or {command[0]} has no symbols")
    with open(out) as text:
        return text.read()


def instructions(command: list[str], scratch: str) -> int:
    return int(re.findall(r"^totals: (\d+)", profile(command, scratch), re.MULTILINE)[0])


def allocations(command, scratch):
    if is_secured(command):  # memcheck cannot leave out the startup.
        calls = ALLOCATOR_CALLS.findall(profile(command, scratch))
        return sum(map(int, calls)) or sys.exit("cannot count allocations: callgrind names no call of malloc")
    run = ["valgrind", "--tool=memcheck", "--leak-check=no", "--undef-value-errors=no", *command]
    done = subprocess.run(run, check=True, stderr=subprocess.PIPE, text=True)
    return int(re.search(r"total heap usage: ([\d,]+) allocs", done.stderr)[1].replace(",", ""))


def system_calls(command, scratch):
    """The least of several runs: how much a stream gives at once depends on when who looks, so others need more."""
    out = os.path.join(scratch, "strace")

    def once():
        subprocess.run(["strace", "-f", "-c", "-o", out, *command], check=True)
        return int(next(line.split()[3] for line in open(out) if line.rstrip().endswith("total")))

    return min(once() for _ in range(STRACES))


TOOLS = {"instructions": instructions, "allocations": allocations, "system calls": system_calls}


def counts(binary):
    found = {}
    with tempfile.TemporaryDirectory() as scratch:
        for work, few, many, unit in WORKS:
            for what, count in TOOLS.items():
                less, more = (count([binary, work, str(amount)], scratch) for amount in (few, many))
                found[f"{work}: {what} per {unit}"] = round((more - less) / (many - few), 2)
    return found


def table(counted):
    """What stands in the documents."""
    yield "| Operation | " + " | ".join(map(str.capitalize, TOOLS)) + " |"
    yield "|---|" + "---:|" * len(TOOLS)
    for work, _, _, unit in WORKS:
        values = [counted[f"{work}: {what} per {unit}"] for what in TOOLS]
        shown = [f"{value / 1e6:.1f} million" if value >= 1e6 else f"{value:,.0f}" for value in values]
        yield f"| {SHOWN[work]} | " + " | ".join(shown) + " |"


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", help="use this build of the `guard` benchmark")
    parser.add_argument("--update", action="store_true", help="record the counts in expected.json and the docs")
    options = parser.parse_args()
    binary = options.binary or built()
    with tempfile.TemporaryDirectory() as scratch:
        dearer = slow_paths.overused(binary, scratch)
    found = counts(binary)
    if options.update:
        with open(EXPECTED, "w") as out:
            json.dump(found, out, indent=2)
            out.write("\n")
        document.renew(DOCS, "guard", "\n".join(table(found)))
    expected = json.load(open(EXPECTED))
    print("| Measure | Counted | Expected | Ratio |\n|---|---:|---:|---:|")
    for what, value in found.items():
        tolerance = TOLERANCES[re.search(r": (.*) per ", what)[1]]
        ratio = value / expected[what]
        note = " **higher**" if ratio > 1 + tolerance else " lower" if ratio < 1 - tolerance else ""
        dearer += [what] if ratio > 1 + tolerance else []
        print(f"| {what} | {value:,.2f} | {expected[what]:,.2f} | {ratio:.2f}{note} |")
    if dearer:
        sys.exit(f"higher than expected: {'; '.join(dearer)}")


if __name__ == "__main__":
    main()
