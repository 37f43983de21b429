"""What the operating system tells of processes and folders, and commands that are measured by it."""

import os
import re
import shutil
import signal
import socket
import subprocess
import tempfile
import threading
import time
from dataclasses import dataclass

TICKS = os.sysconf("SC_CLK_TCK")
COMMAND_SECONDS = 900


class Failed(Exception):
    """A command or a server did not do what was asked of it; the message is for people."""


@dataclass(frozen=True)
class Ran:
    """A command that ended well."""

    seconds: float
    cpu_seconds: float
    """Of the command and of what it waited for, not of servers."""
    peak_mib: float
    """The most it had resident, if that was watched."""
    output: str
    read_bytes: int
    """Read from storage instead of the page cache."""


def run(command, env=None, discard=False, watch=False):
    """Runs a command to its end, in a session of its own so that all of it can be ended.

    `discard` throws its output away, `watch` looks at its memory again and again.
    """
    with tempfile.TemporaryFile() as output, tempfile.TemporaryFile() as errors:
        out = subprocess.DEVNULL if discard else output
        start = time.monotonic()
        process = subprocess.Popen(
            command, env=env, stdin=subprocess.DEVNULL, stdout=out, stderr=errors, start_new_session=True
        )
        limit = threading.Timer(COMMAND_SECONDS, os.killpg, (process.pid, signal.SIGKILL))
        limit.start()
        watcher = Watcher(process.pid) if watch else None
        try:
            _, status, usage = os.wait4(process.pid, 0)
            seconds = time.monotonic() - start
            process.returncode = os.waitstatus_to_exitcode(status)
        except BaseException:
            os.killpg(process.pid, signal.SIGKILL)
            process.wait()
            raise
        finally:
            limit.cancel()
            peak = watcher.end() if watcher else 0
        if process.returncode:
            errors.seek(0)
            said = errors.read().decode(errors="replace")[-2000:]
            raise Failed(f"{' '.join(map(str, command))} ended with {process.returncode}: {said}")
        output.seek(0)
        printed = output.read().decode(errors="replace")
    return Ran(seconds, usage.ru_utime + usage.ru_stime, peak, printed, usage.ru_inblock * 512)


class Watcher:
    """Looks at the peak memory of a process until it is gone.

    What the system tells of it after its end counts what it had before it became this program, too.
    """

    def __init__(self, pid):
        self.pid, self.peak, self.ended = pid, 0, threading.Event()
        self.thread = threading.Thread(target=self._watch)
        self.thread.start()

    def _watch(self):
        while not self.ended.wait(0.02):
            try:
                self.peak = max(self.peak, peak_mib([self.pid]))
            except (OSError, TypeError):
                pass  # Gone, or about to be.

    def end(self):
        """The most memory that was seen."""
        self.ended.set()
        self.thread.join()
        return self.peak


def cpu_seconds(pids):
    """CPU seconds that these processes have taken so far, without their children."""
    total = 0
    for pid in pids:
        try:
            with open(f"/proc/{pid}/stat") as stat:
                # Behind the name, which may hold anything but ends with the last parenthesis.
                fields = stat.read().rsplit(")", 1)[1].split()
        except OSError:
            raise Failed(f"a server, process {pid}, is gone") from None
        total += (int(fields[11]) + int(fields[12])) / TICKS
    return total


def peak_mib(pids):
    """The most memory that any of these processes ever had resident."""
    peaks = [0]
    for pid in pids:
        with open(f"/proc/{pid}/status") as status:
            peaks.append(int(re.search(r"VmHWM:\s+(\d+)", status.read())[1]) / 1024)
    return max(peaks)


def _busy_ticks():
    with open("/proc/stat") as stat:
        fields = stat.readline().split()
    return sum(int(fields[index]) for index in (1, 2, 3, 6, 7, 8))


class Quiet:
    """Waits for a quiet machine, and counts how often there was none."""

    def __init__(self, seconds):
        self.seconds = seconds
        self.waits = self.in_vain = 0

    def settle(self):
        """Writes back what is dirty, then waits until the machine is nearly idle, but not for ever."""
        os.sync()
        self.waits += 1
        deadline = time.monotonic() + self.seconds
        while time.monotonic() < deadline:
            before = _busy_ticks()
            time.sleep(0.5)
            if _busy_ticks() - before < 0.1 * 0.5 * os.cpu_count() * TICKS:
                return
        self.in_vain += 1


def disk_bytes(folders):
    """Bytes that the files below these folders take on the disk."""
    total = 0
    for folder in folders:
        for parent, _, names in os.walk(folder):
            for name in names:
                try:
                    total += os.lstat(os.path.join(parent, name)).st_blocks * 512
                except OSError:
                    pass  # Deleted since.
    return total


def wait_until(what, is_true, seconds=60, pause=0.05):
    """Asks again and again; raises `Failed` if it never becomes true."""
    deadline = time.monotonic() + seconds
    while not is_true():
        if time.monotonic() > deadline:
            raise Failed(f"timed out after {seconds} s waiting until {what}")
        time.sleep(pause)


def is_answered(address):
    """Whether somebody listens on `HOST:PORT`."""
    host, port = address.split(":")
    with socket.socket() as probe:
        return probe.connect_ex((host, int(port))) == 0


def free_bytes(folder):
    """Bytes that fit the disk of a folder: where that is memory, no more than there is."""
    disk = os.statvfs(folder)
    free = disk.f_bavail * disk.f_frsize
    if file_system(folder) != IN_MEMORY:
        return free
    with open("/proc/meminfo") as info:
        return min(free, int(re.search(r"MemAvailable:\s+(\d+)", info.read())[1]) << 10)


def free_port():
    """A port of the loopback address that nobody listens on."""
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return probe.getsockname()[1]


WITHOUT_JOURNAL = "ext4 without a journal"
IN_MEMORY = "tmpfs"


def file_system(path):
    """The type of the file system that holds a path."""
    best = ("", "unknown", "")
    with open("/proc/self/mounts") as mounts:
        for line in mounts:
            device, point, kind = line.split()[:3]
            inside = point == "/" or (os.path.realpath(path) + "/").startswith(point + "/")
            if inside and len(point) >= len(best[0]):
                best = (point, kind, device)
    _, kind, device = best
    try:
        with open(f"/sys/fs/ext4/{os.path.basename(os.path.realpath(device))}/journal_task") as task:
            return WITHOUT_JOURNAL if task.read().strip() == "<none>" else kind
    except OSError:
        return kind  # Not ext4, or it does not say.


def make_apart(folder):
    """Makes a folder whose own folders lie far apart on an ext4 disk, as if each had a disk of its own.

    Data servers on one disk would else pay for the files that others deleted: see `Fallow`.
    """
    os.makedirs(folder)
    if shutil.which("chattr"):
        # Other file systems have no such attribute.
        subprocess.run(["chattr", "+T", folder], stderr=subprocess.DEVNULL, check=False)


def processor() -> str:
    """The number of cores, and their model."""
    with open("/proc/cpuinfo") as info:
        model = re.search(r"model name\s*:\s*(.*)", info.read())
    return f"{os.cpu_count()} cores ({model[1].strip() if model else os.uname().machine})"


def description(work):
    """This machine in one line."""
    memory = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / (1 << 30)
    return f"{processor()}, {memory:.0f} GiB, {file_system(work)}, Linux {os.uname().release}"
