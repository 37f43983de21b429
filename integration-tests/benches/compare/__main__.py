"""Doldam, the limits of this machine, and the peers that are installed, measured in one run.

    python3 integration-tests/benches/compare [MODE] [--peers DIR] [--baseline FILE] [--docs docs/benchmarks.md]

MODE is an option such as --large-files; the default is --production.
docs/development/benchmarking.md has the command for each.

The large-file, high-availability, failover and Hadoop modes take about ten minutes each, the security mode five, and
the full comparison more than an hour. All print their figures as Markdown tables, and build any program that is not
passed as an option.

DIR contains the directories `hdfs` (scripts `up`, `cli`, `down`) and `seaweedfs` (`up`, `put`, `get`, `down`), which
start and stop a cluster with three data servers. A peer that fails to start is reported and skipped.

All servers run on this machine. The systems take turns in each round, so that changes in its speed affect them
equally. For a smoke test, pass --runs 1 --bytes 64MiB --stream-bytes 128MiB.
"""

import argparse
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass

# Nothing of this is worth keeping beside the sources.
sys.dont_write_bytecode = True
HERE = os.path.dirname(os.path.abspath(__file__))
sys.path.append(os.path.dirname(HERE))

import availability  # noqa: E402
import baseline  # noqa: E402
import document  # noqa: E402
import elsewhere  # noqa: E402
import encryption  # noqa: E402
import erasure  # noqa: E402
import excerpt  # noqa: E402
import failover  # noqa: E402
import hadoop  # noqa: E402
import large  # noqa: E402
import large_rows  # noqa: E402
import machine  # noqa: E402
import mount  # noqa: E402
import production  # noqa: E402
import python  # noqa: E402
import report  # noqa: E402
import s3  # noqa: E402
import security  # noqa: E402
import small  # noqa: E402
import tables as published  # noqa: E402
from doldam import Doldam  # noqa: E402
from figures import Figures  # noqa: E402
from hdfs import Hdfs  # noqa: E402
from limits import Limits  # noqa: E402
from modes import MODES  # noqa: E402
from seaweedfs import Seaweedfs  # noqa: E402

PARTS = ["large", "prototypes", "long-lived", "pread", "meta", "small", "memory"]
PARTS_IN_MEMORY = PARTS[:3]
"""Those that a disk can hold up."""
S3_SYSTEMS = ["doldam", "seaweedfs", "minio", "baseline"]
FULL_BYTES = 512 << 20
COPIES_MAX = 16
"""Copies of the large file that lie about at once, those included that were deleted and are not gone yet."""
REPOSITORY = os.path.dirname(os.path.dirname(os.path.dirname(HERE)))
SCALE = os.path.join(REPOSITORY, "docs/benchmarks/scale-files.json")
SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


@dataclass(frozen=True)
class Programs:
    """What is run besides the peers."""

    doldam: str
    limits: str | None
    http_load: str | None
    version: str
    """Of Doldam, and the commit it was built from."""


@dataclass(frozen=True)
class Place:
    """Where data is kept, what is done there, and where the figures go."""

    name: str
    """Of its tables in the document."""
    folder: str
    parts: list[str]
    json: str | None
    elsewhere: dict
    """Figures to compare with that are not measured there."""
    table: Callable[[Figures], list[published.Table]] | None
    """Makes the tables for the document, if they are published."""
    in_full: Callable[[Figures], str] | None = None
    """Formats the figures for the terminal, except in the full comparison."""


class Bench:
    """What all parts share: options, the folder for data, the large file, and what was measured."""

    def __init__(self, options, programs, place):
        self.options, self.programs, self.place = options, programs, place
        self.figures = Figures(programs.version, place.elsewhere)
        if options.resume and os.path.exists(place.json):
            self.figures.load(place.json)
            self.figures.about = []
        # A smoke test must end soon, also beside others, and its figures say nothing.
        self.quiet = machine.Quiet((5 if place.in_full else 20) if self.is_full() else 1)
        self.left_out = []
        """Peers, and why."""
        self.warnings = []
        """Sentences about runs that were discarded or are doubtful."""
        self.streamed = None
        """Bytes that memory was measured with."""
        self.work = tempfile.mkdtemp(prefix="compare-", dir=place.folder)
        self.source = self.path("source")

    def path(self, name):
        """A path in the folder for data."""
        return os.path.join(self.work, name)

    def is_full(self):
        """Whether this is more than a smoke test."""
        return self.options.bytes >= FULL_BYTES

    def count(self, full):
        """How many of something to do: fewer in a smoke test."""
        return full if self.is_full() else max(1, full // 10)

    def room_to_stream(self):
        """Bytes to measure memory with: as many as wanted, if there is room."""
        return room_to_stream(self.work, self.options)

    def write_source(self):
        """Random bytes, which no system can fold, in the page cache and on the disk."""
        with open(self.source, "wb") as out:
            for _ in range(self.options.bytes >> 20):
                out.write(os.urandom(1 << 20))
            os.fsync(out.fileno())


def room_to_stream(folder, options):
    """Bytes that fit a folder as three replicas and the file that is got back, at most those that are wanted."""
    fit = (machine.free_bytes(folder) - 2 * options.bytes) // 4
    return min(options.stream_bytes, max(1, fit >> 20) << 20)


def check_room(place, options):
    """Fails if large files do not fit, and tells if fewer bytes do than memory is to be measured with."""
    copies = COPIES_MAX // 2 if options.high_availability or options.failover or options.security else COPIES_MAX
    if options.erasure or options.mount or options.python or options.encryption:
        copies = 8
    free, needed = machine.free_bytes(place.folder), copies * options.bytes
    if free < needed:
        raise machine.Failed(f"{place.folder} has room for {free >> 20:,} MiB, and {needed >> 20:,} are needed")
    fit = room_to_stream(place.folder, options)
    if "memory" in place.parts and not options.large_files and fit < options.stream_bytes:
        wanted = f"{options.stream_bytes >> 20:,} MiB"
        told = f"memory will be measured with {fit >> 20:,} MiB: {place.folder} has no room for {wanted} four times"
        print(told, file=sys.stderr, flush=True)


@dataclass(frozen=True)
class Step:
    """One piece of work of each round."""

    part: str
    name: str
    work: Callable[[], None]
    warms_up: bool = True
    """Whether it does itself what it measures once before; else the round that is not counted does."""


def steps(limits, doldam, old, hdfs, seaweedfs):
    """What is done in each round, in this order.

    A system that deleted many files waits before it creates many again (see `system.Fallow`). So its small files come
    twice, each time behind one half of the other work.
    """
    yield Step("large", "limits, large file", limits.large)
    yield Step("prototypes", "limits, prototypes", limits.prototypes)
    yield Step("large", "Doldam, large file", doldam.large)
    if hdfs:
        yield Step("large", "HDFS, large file", hdfs.large)
    if seaweedfs:
        yield Step("large", "SeaweedFS, large file", seaweedfs.large)
    yield Step("small", "Doldam, small files, 1 writer", lambda: doldam.small(1), warms_up=False)
    if hdfs:
        yield Step("small", "HDFS, small files, 1 writer", lambda: hdfs.small(1))
    yield Step("long-lived", "Doldam, long-lived client", doldam.long_lived)
    if hdfs:
        yield Step("long-lived", "HDFS, long-lived client", hdfs.long_lived)
    yield Step("pread", "Doldam, random reads", doldam.pread)
    if old:
        yield Step("pread", "baseline, random reads", old.pread)
    if hdfs:
        yield Step("pread", "HDFS, random reads", hdfs.pread)
    yield Step("meta", "Doldam, metadata", doldam.meta, warms_up=False)
    if old:
        yield Step("meta", "baseline, metadata", old.meta, warms_up=False)
    if hdfs:
        yield Step("meta", "HDFS, metadata", hdfs.meta)
    if seaweedfs:
        yield Step("meta", "SeaweedFS, small files and metadata", seaweedfs.http, warms_up=False)
    yield Step("small", "Doldam, small files, 16 writers", lambda: doldam.small(16), warms_up=False)
    if hdfs:
        yield Step("small", "HDFS, small files, 16 writers", lambda: hdfs.small(16))


def started_peer(kind, bench, started):
    """A peer that runs now, or None if it is not there or does not start."""
    if not bench.options.peers or not os.path.isdir(os.path.join(bench.options.peers, kind.name.lower())):
        return None
    peer = kind(bench)
    started.append(peer)  # Also if it does not come up, so that what did is ended.
    try:
        peer.start()
    except (machine.Failed, OSError) as failed:
        started.remove(peer)
        peer.stop()
        bench.left_out.append(kind.name)
        print(f"{kind.name} does not start and is left out: {failed}", file=sys.stderr, flush=True)
        return None
    return peer


def measure(bench, started):
    """Starts what there is, does all rounds, and fills the figures."""
    options, place = bench.options, bench.place
    limits, doldam = Limits(bench), Doldam(bench)
    started.append(doldam)
    doldam.start()
    old = Doldam(bench, large_rows.BASELINE, options.baseline) if options.baseline else None
    if old:
        started.append(old)
        old.start()
    peers = [started_peer(kind, bench, started) for kind in (Hdfs, Seaweedfs)]
    bench.write_source()
    wanted = [step for step in steps(limits, doldam, old, *peers) if step.part in place.parts]
    for number in (0, *range(bench.figures.rounds + 1, options.runs + 1)):
        bench.figures.recording = number > 0
        for step in wanted:
            if number == 0 and step.warms_up:
                continue
            began = time.monotonic()
            step.work()
            took = time.monotonic() - began
            print(f"round {number} of {options.runs}: {step.name}: {took:.0f} s", file=sys.stderr, flush=True)
        bench.figures.rounds = number or bench.figures.rounds
        if place.json:
            bench.figures.save(place.json)
    if "memory" in place.parts:
        doldam.memory()
        for system in started:
            if system is not old:
                system.peaks()


def measure_large_files(bench: Bench, started: list) -> None:
    """Starts the selected systems, and runs the large-file mode."""
    options = bench.options
    builds = {"doldam": (large_rows.DOLDAM, bench.programs.doldam), "baseline": (large_rows.BASELINE, options.baseline)}
    for system, (name, program) in builds.items():
        if system in options.systems:
            started.append(Doldam(bench, name, program))
            started[-1].start()
    if {"put", "cold"} & set(options.only):
        for kind, systems in ((Hdfs, {"hdfs", "hdfs-client"}), (Seaweedfs, {"seaweedfs"})):
            if systems & set(options.systems):
                started_peer(kind, bench, started)
    large.LargeFiles(bench, started).measure()


def measure_mode(bench: Bench, started: list) -> None:
    """Runs one of `MODES`. If it fails or is interrupted, prints the results so far."""
    runs = {
        "large-files": lambda: measure_large_files(bench, started),
        "high-availability": lambda: availability.measure(bench, lambda: started_peer(Hdfs, bench, started)),
        "small-files": lambda: small.SmallFiles(bench, started).measure(),
        "failover": lambda: failover.measure(bench),
        "hadoop": lambda: hadoop.Hadoop(bench, started).measure(),
        "production": lambda: production.Production(bench, started).measure(),
        "s3": lambda: s3.S3(bench, started).measure(),
        "mount": lambda: mount.Mounts(bench, started).measure(),
        "python": lambda: python.Python(bench, started).measure(),
        "erasure": lambda: erasure.Erasure(bench, started).measure(),
        "encryption": lambda: encryption.Encryption(bench, started).measure(),
        "security": lambda: security.Security(bench, started).measure(),
    }
    mode = MODES[bench.place.name]
    try:
        runs[bench.place.name]()
    except (machine.Failed, KeyboardInterrupt):
        if mode.has_figures(bench.figures):
            print(f"Incomplete results:{mode.in_full(bench.figures)}", flush=True)
        raise
    bench.figures.rounds = bench.options.runs


def built(options):
    """Builds what was not given."""

    def cargo(*arguments):
        command = ["cargo", *arguments, "--message-format=json-render-diagnostics"]
        done = subprocess.run(command, cwd=REPOSITORY, stdout=subprocess.PIPE, check=False)
        if done.returncode:
            raise machine.Failed(f"{' '.join(command)} failed")
        made = [json.loads(line).get("executable") for line in done.stdout.splitlines()]
        return [path for path in made if path][-1]

    tests = ["-p", "doldam-integration-tests", "--no-default-features"]
    library = ["-p", "doldam", "-p", "doldam-python", "--lib"] if options.python and not options.library else []
    doldam = os.path.abspath(options.doldam or cargo("build", "--release", *library, "--bin", "doldam"))
    commit = None if options.doldam else built_commit()
    limits = http_load = None
    is_full_comparison = mode_name(options) == "compare"
    if is_full_comparison or ("limit" in options.systems and "put" in options.only):
        limits = os.path.abspath(options.limits or cargo("bench", "--no-run", *tests, "--bench", "limits"))
    if is_full_comparison or options.s3 or (options.small_files and "seaweedfs" in options.systems):
        http_load = os.path.abspath(options.http_load or cargo("build", "--release", *tests, "--example", "http_load"))
    version = machine.run([doldam, "--version"]).output.strip()
    return Programs(doldam, limits, http_load, f"{version} (commit {commit})" if commit else version)


def built_commit():
    """The commit of this tree, or None if it does not say."""

    def git(*arguments):
        return subprocess.run(["git", *arguments], cwd=REPOSITORY, capture_output=True, text=True, check=True).stdout

    try:
        commit = git("describe", "--always").strip()
        # They change while figures are taken, and are in no program.
        no_documents = ":(top,exclude)docs"
        changed = git("status", "--porcelain", "--untracked-files=no", "--", no_documents)
    except (OSError, subprocess.CalledProcessError):
        return None
    return f"{commit}-dirty" if changed else commit


def byte_count(text):
    """Bytes, such as 64MiB."""
    found = re.fullmatch(r"(\d+)(MiB|GiB)", text)
    if not found or text.startswith("0"):
        raise argparse.ArgumentTypeError(f"{text!r} is no size such as 64MiB or 1GiB")
    return int(found[1]) << {"MiB": 20, "GiB": 30}[found[2]]


def names(text: str) -> list[str]:
    """Splits a comma-separated list."""
    return text.split(",")


def available_systems(options: argparse.Namespace) -> dict[str, str | None]:
    """Each system of the large-file or Hadoop mode, with the option that it still needs, if any."""
    needs = dict.fromkeys(hadoop.SYSTEMS if options.hadoop else S3_SYSTEMS if options.s3 else large.SYSTEMS)
    if options.erasure or options.production:
        needs = dict.fromkeys(("doldam", "hdfs", "baseline"))
    peers = {"hdfs": "hdfs", "hdfs-client": "hdfs", "hdfs-sync": "hdfs", "seaweedfs": "seaweedfs"}
    if options.mount:
        needs, peers = dict.fromkeys(mount.SYSTEMS), mount.PEERS
    for system, peer in peers.items():
        if system in needs and not (options.peers and os.path.isdir(os.path.join(options.peers, peer))):
            needs[system] = f"--peers with a directory `{peer}`"
    if not options.baseline:
        needs["baseline"] = "--baseline"
    return needs


def mode_name(options: argparse.Namespace) -> str:
    """The name of the mode's option, tables and JSON file."""
    return next((name for name in MODES if getattr(options, name.replace("-", "_"))), "compare")


def check_mode(parser: argparse.ArgumentParser, options: argparse.Namespace) -> None:
    """Refuses the options of the other mode, and fills in this mode's defaults."""
    is_large, is_group = options.large_files, options.high_availability
    if mode_name(options) in MODES:
        mode = f"--{mode_name(options)}"
        unused = ("systems", "peers") if options.security or options.encryption or options.failover else ()
        unused += ("systems", "peers", "baseline") if options.python else ("library",)
        unused += () if options.small_files or options.s3 else ("http_load",)
        for name in ("also_in_memory", "resume", "systems" if is_group else "namespace", *unused):
            if getattr(options, name):
                parser.error(f"--{name.replace('_', '-')} conflicts with {mode}")
    else:
        for name in ("systems", "namespace"):
            if getattr(options, name):
                mode = "--high-availability" if name == "namespace" else "--large-files"
                parser.error(f"--{name.replace('_', '-')} needs {mode}")
    if options.production != bool(options.kdc) and not options.from_json:
        parser.error("--production, the default mode, and --kdc need each other")
    if options.peers and not os.path.isdir(options.peers):
        parser.error(f"--peers: {options.peers} is not a directory")
    for name in ("doldam", "limits", "baseline", "http_load", "kdc"):
        path = getattr(options, name)
        if path and not (os.path.isfile(path) and os.access(path, os.X_OK)):
            parser.error(f"--{name.replace('_', '-')}: {path} is not an executable file")
    parts, needs = large.PARTS if is_large else availability.PARTS if is_group else PARTS, available_systems(options)
    if options.hadoop:
        parts = hadoop.PARTS
        options.only = options.only or [part for part in parts if part != "native" or options.baseline]
    modules = {it.__name__: it for it in (production, security, encryption, s3, mount, python, erasure, failover)}
    modules["small-files"] = small
    if module := modules.get(mode_name(options)):
        parts = module.PARTS
    options.only = options.only or parts
    if "catch-up" in options.only and is_group and not options.from_json:
        if not options.namespace or not os.path.isfile(os.path.join(options.namespace, "VERSION")):
            parser.error("catch-up needs --namespace with a namenode's directory; see docs/development/benchmarking.md")
    options.systems = options.systems or [system for system, need in needs.items() if not need]
    for option, chosen, known in (("--only", options.only, parts), ("--systems", options.systems, list(needs))):
        for name in set(chosen) - set(known):
            parser.error(f"{option}: invalid name {name!r}; choose from {', '.join(known)}")
    for system in options.systems:
        if needs[system]:
            parser.error(f"--systems {system} needs {needs[system]}")
    if options.runs is None:
        options.runs = 5 if mode_name(options) == "compare" else 3
    if options.baseline_name and not options.baseline:
        parser.error("--baseline-name needs --baseline")
    if options.baseline:
        options.baseline = os.path.abspath(options.baseline)
        options.baseline_name = options.baseline_name or machine.run([options.baseline, "--version"]).output.strip()


def arguments():
    """The command line."""
    parser = argparse.ArgumentParser(
        prog="compare", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    modes = parser.add_mutually_exclusive_group()
    modes.add_argument("--production", action="store_true", help="compare secured groups with Kerberos (default)")
    modes.add_argument("--full", action="store_true", help="run the full comparison of open clusters")
    modes.add_argument("--large-files", action="store_true", help="run the large-file mode")
    modes.add_argument("--small-files", action="store_true", help="compare small files with SeaweedFS")
    modes.add_argument("--high-availability", action="store_true", help="run the high-availability mode")
    modes.add_argument("--failover", action="store_true", help="measure the pauses that faults cause, as root")
    modes.add_argument("--hadoop", action="store_true", help="run Hadoop's Java client against Doldam and HDFS")
    modes.add_argument("--s3", action="store_true", help="compare the S3 gateway with SeaweedFS and MinIO")
    modes.add_argument("--mount", action="store_true", help="compare the mount with the CLI and with other mounts")
    modes.add_argument("--python", action="store_true", help="compare the Python package with s3fs and hdfs-native")
    modes.add_argument("--erasure", action="store_true", help="compare erasure coding with that of HDFS")
    modes.add_argument("--security", action="store_true", help="compare a secured cluster with an open one")
    modes.add_argument("--encryption", action="store_true", help="compare encrypted data directories with plain ones")
    parser.add_argument("--peers", metavar="DIR", help="find the scripts of the peers in this directory")
    parser.add_argument("--kdc", metavar="FILE", help="start and stop the KDC of --production with this script")
    parser.add_argument("--runs", type=int, metavar="COUNT", help="run this many rounds (default: 3; --full: 5)")
    parser.add_argument(
        "--bytes", type=byte_count, default="1GiB", metavar="SIZE", help="use a file of this size (default: 1GiB)"
    )
    parser.add_argument(
        "--stream-bytes",
        type=byte_count,
        default="10GiB",
        metavar="SIZE",
        help="stream this much while measuring memory (default: 10GiB)",
    )
    parser.add_argument(
        "--only",
        action="extend",
        type=names,
        metavar="PARTS",
        help=f"run only these parts, separated by commas: {', '.join(PARTS)}; large files: {', '.join(large.PARTS)}; "
        f"high availability: {', '.join(availability.PARTS)}; Hadoop: {', '.join(hadoop.PARTS)}; "
        f"production: {', '.join(production.PARTS)}; "
        f"failover: {', '.join(failover.PARTS)}; security: {', '.join(security.PARTS)}; "
        f"encryption: {', '.join(encryption.PARTS)}; "
        f"mount: {', '.join(mount.PARTS)}; Python: {', '.join(python.PARTS)}; "
        f"small files: {', '.join(small.PARTS)}; S3: {', '.join(s3.PARTS)}; erasure: {', '.join(erasure.PARTS)}",
    )
    parser.add_argument(
        "--work", metavar="DIR", default=tempfile.gettempdir(), help="keep all data here (default: %(default)s)"
    )
    parser.add_argument("--docs", metavar="FILE", help="also write the published table into this document")
    parser.add_argument(
        "--json",
        metavar="FILE",
        help="also save all figures here after each round (default with --docs NAME.md: NAME/compare.json, "
        "or NAME/MODE.json, such as NAME/large-files.json)",
    )
    parser.add_argument("--from-json", action="store_true", help="format the saved figures instead of measuring")
    parser.add_argument("--doldam", metavar="FILE", help="use this binary instead of building it")
    parser.add_argument("--library", metavar="FILE", help="use this libdoldam_python.so (default: beside the binary)")
    parser.add_argument("--limits", metavar="FILE", help="use this build of the benchmark `limits`")
    group = parser.add_argument_group("options of the large-file, Hadoop, S3 and mount modes")
    group.add_argument(
        "--systems",
        action="extend",
        type=names,
        metavar="NAMES",
        help=f"measure only these systems, separated by commas: {', '.join(large.SYSTEMS)}; "
        f"Hadoop: {', '.join(hadoop.SYSTEMS)}; S3: {', '.join(S3_SYSTEMS)}; mount: {', '.join(mount.SYSTEMS)}",
    )
    group = parser.add_argument_group("options of the high-availability mode")
    group.add_argument("--namespace", metavar="DIR", help="let new members catch up on a copy of this namenode")
    group = parser.add_argument_group("comparison with another build, in any mode but --python and --encryption")
    group.add_argument("--baseline", metavar="FILE", help="compare with this other Doldam binary")
    group.add_argument("--baseline-name", metavar="TEXT", help="describe the baseline so (default: its version)")
    group = parser.add_argument_group("options of the full comparison")
    group.add_argument(
        "--also-in-memory",
        metavar="DIR",
        help=f"repeat the parts {', '.join(PARTS_IN_MEMORY)} in this tmpfs directory, such as /dev/shm",
    )
    group.add_argument("--resume", action="store_true", help="skip the rounds that the file of --json already has")
    group.add_argument("--http-load", metavar="FILE", help="use this build of the example `http_load`")
    options = parser.parse_args()
    options.production |= mode_name(options) == "compare" and not options.full
    check_mode(parser, options)
    if options.runs < 1:
        parser.error("--runs: at least 1")
    if options.docs and not options.json:
        options.json = os.path.join(os.path.splitext(options.docs)[0], f"{mode_name(options)}.json")
    if options.from_json and not options.json:
        parser.error("--from-json needs --json or --docs")
    if options.resume and not options.json:
        parser.error("--resume: --json says where the rounds are")
    if options.also_in_memory and machine.file_system(options.also_in_memory) != machine.IN_MEMORY:
        parser.error(f"--also-in-memory: {options.also_in_memory} is in no tmpfs")
    return options


def places(options):
    """The disk, and memory if that is wanted."""
    if mode := MODES.get(mode_name(options)):
        yield Place(mode_name(options), options.work, options.only, options.json, {}, mode.published, mode.in_full)
        return
    others = elsewhere.figures(SCALE)
    yield Place("compare", options.work, options.only, options.json, others, published.small_operations)
    parts = [part for part in PARTS_IN_MEMORY if part in options.only]
    if options.also_in_memory and parts:
        json_file = options.json and "-in-memory".join(os.path.splitext(options.json))
        yield Place("compare-in-memory", options.also_in_memory, parts, json_file, {}, None)


def end(bench, started):
    """Ends all servers and deletes all data; nothing may interrupt it."""
    for number in SIGNALS:
        signal.signal(number, signal.SIG_IGN)
    for system in reversed(started):
        system.stop()
    shutil.rmtree(bench.work, ignore_errors=True)


def tables(options, programs, place):
    """Measures in one place, and leaves nothing behind there."""
    # In each case all is ended; whoever starts this in the background may have interrupts ignored.
    for number in SIGNALS:
        signal.signal(number, signal.default_int_handler)
    bench, started = Bench(options, programs, place), []
    try:
        (measure_mode if place.name in MODES else measure)(bench, started)
        bench.figures.about = report.about(bench)
        if place.json:
            bench.figures.save(place.json)
        text = place.in_full(bench.figures) if place.in_full else report.markdown(bench)
        return text + baseline.comparison(place.name, bench.figures)
    finally:
        end(bench, started)


def publish(options: argparse.Namespace, place: Place) -> Figures:
    """Reads the saved figures, and writes their table into the document of --docs, if any."""
    figures = Figures.of_finished_run(place.json)
    for name, mode in MODES.items():
        has_figures = mode.has_figures(figures)
        if has_figures != (name == place.name):
            raise machine.Failed(f"{place.json} is from a run {'with' if has_figures else 'without'} --{name}")
    if options.docs:
        current = baseline.removed(figures)
        document.renew(options.docs, place.name, excerpt.for_docs(place.name, current, place.table(current)))
    return figures


def main():
    """Measures and prints; what would be in the way after hours is looked for first."""
    options = arguments()
    wanted = list(places(options))
    if options.from_json:
        place = wanted[0]
        figures = publish(options, place)
        text = place.in_full(figures) if place.in_full else published.write(figures, place.table(figures))
        print(text + baseline.comparison(place.name, figures))
        return
    for place in wanted:
        check_room(place, options)
        if options.docs and place.table:
            document.check(options.docs, place.name)
        if place.json:
            os.makedirs(os.path.dirname(os.path.abspath(place.json)), exist_ok=True)
    programs = built(options)
    for place in wanted:
        print(tables(options, programs, place), flush=True)
        if options.docs and place.table:
            publish(options, place)


if __name__ == "__main__":
    try:
        main()
    except machine.Failed as failed:
        sys.exit(f"compare: {failed}")
    except KeyboardInterrupt:
        sys.exit("compare: interrupted")
