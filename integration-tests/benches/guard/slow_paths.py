"""Count the use of slow paths that hardly change the totals of instructions and system calls."""

import os
import re
import subprocess
import sys

SHARE_MAX = 0.01


def portable_md5(command: list[str], scratch: str) -> tuple[int, int]:
    """Return the MD5 instructions in portable code and in assembly, which the processor overlaps better."""
    out = os.path.join(scratch, "callgrind")

    def within(functions: str) -> int:
        run = ["valgrind", "--tool=callgrind", f"--callgrind-out-file={out}", f"--toggle-collect={functions}", *command]
        report = subprocess.run(run, check=True, stderr=subprocess.PIPE, text=True).stderr
        return int(re.findall(r"Collected : (\d+)", report)[0])

    portable = within("md5::compress::*")
    # The ETag of the whole upload always hashes a few bytes with it.
    if portable == 0:
        sys.exit(f"cannot count the portable MD5: its function was renamed, or {command[0]} has no symbols")
    return portable, within("*fast_md5::Md5*::update")


def pack_time_queries(command: list[str], scratch: str) -> tuple[int, int]:
    """Return the `stat` calls on packs with and without times. After the former, a sync also writes the inode."""
    out = os.path.join(scratch, "strace")
    subprocess.run(["strace", "-f", "-y", "-e", "trace=%%stat", "-o", out, *command], check=True)
    with open(out) as trace:
        calls = [line for line in trace if re.search(r'\.pack[>"]', line)]
    without_times = sum(", STATX_INO|STATX_SIZE, " in call for call in calls)
    return len(calls) - without_times, without_times


def overused(binary: str, scratch: str) -> list[str]:
    """Print the share of each slow path, and return those above the limit."""
    counts = {
        "MD5 instructions in portable code": portable_md5([binary, "s3-upload", "10"], scratch),
        "queries of a pack that ask for its times": pack_time_queries([binary, "small", "160"], scratch),
    }
    for what, (slow, fast) in counts.items():
        if slow + fast == 0:
            sys.exit(f"cannot count {what}: the workload took neither path, or {binary} has no symbols")
        print(f"{what}: {slow:,} of {slow + fast:,}")
    return [what for what, (slow, fast) in counts.items() if slow > SHARE_MAX * (slow + fast)]
