"""What programs on one mount and on two can rely on: locks, the page cache, timed commits and races."""

import fcntl
import os
import signal
import time
from contextlib import nullcontext
from errno import EACCES, EAGAIN, EEXIST, EIO, EPERM, ESTALE

import pytest
from clients import content
from cluster import wait_until
from mounts import CREATE, MIB, fails

DATA = content(3 * MIB)

COUNT = """
import fcntl, os, sys
lock, file = getattr(fcntl, sys.argv[1]), os.open("mnt/counter", os.O_RDWR)
for _ in range(int(sys.argv[2])):
    lock(file, fcntl.LOCK_EX)
    os.pwrite(file, b"%08d" % (int(os.pread(file, 8, 0)) + 1), 0)
    lock(file, fcntl.LOCK_UN)
"""

COUNT_MAPPED = """
import fcntl, mmap
file = open("mnt/counter", "r+b")
pages = mmap.mmap(file.fileno(), 0)
for _ in range(20):
    fcntl.lockf(file, fcntl.LOCK_EX)
    pages[0] += 1
    fcntl.lockf(file, fcntl.LOCK_UN)
"""

MAP = """
import mmap, sys
file = open("mnt/file", "r+b")
pages = mmap.mmap(file.fileno(), 0)
print(flush=True)
sys.stdin.readline()
pages[8192:8199] = b"changed"
print(flush=True)
sys.stdin.readline()
"""

OPEN_AT_ONCE = """
import multiprocessing, os, sys
context = multiprocessing.get_context("fork")
barrier = context.Barrier(5, timeout=60)
def read():
    for version in range(150):
        barrier.wait()
        with open("mnt/file", "rb", buffering=0) as file:
            if file.read(8) != b"%08d" % version:
                barrier.abort()
        barrier.wait()
for _ in range(4):
    context.Process(target=read, daemon=True).start()
for version in range(150):
    with open(sys.argv[1], "r+b", buffering=0) as file:
        file.write(b"%08d" % version)
        os.utime(file.fileno(), (1e9, 1e9))
    barrier.wait()
    barrier.wait()
"""

# Prints the errors that a local disk would not give. `kept` is only ever replaced.
RACE = """
import errno, multiprocessing, os, random
def use(path, mode):
    with open(path, mode) as file:
        file.read() if mode == "rb" else file.write(b"text")
def replace():
    use(f"new{os.getpid()}", "wb")
    os.rename(f"new{os.getpid()}", "kept")
CALLS = [
    ("create", lambda: use("name", "wb"), []),
    ("append", lambda: use("name", "ab"), []),
    ("exclusive", lambda: use("name", "xb"), [errno.EEXIST]),
    ("read", lambda: use("name", "rb"), [errno.ENOENT]),
    ("stat", lambda: os.stat("name"), [errno.ENOENT]),
    ("chmod", lambda: os.chmod("name", 0o640), [errno.ENOENT]),
    ("unlink", lambda: os.unlink("name"), [errno.ENOENT]),
    ("rename", lambda: os.rename("name", "other"), [errno.ENOENT]),
    ("replace", replace, []),
    ("read kept", lambda: use("kept", "rb"), []),
    ("append kept", lambda: use("kept", "ab"), []),
    ("chmod kept", lambda: os.chmod("kept", 0o640), []),
    ("truncate kept", lambda: os.truncate("kept", 2), []),
    ("mkdir", lambda: os.mkdir("dir"), [errno.EEXIST]),
    ("rmdir", lambda: os.rmdir("dir"), [errno.ENOENT, errno.ENOTEMPTY]),
    ("list", lambda: os.listdir("dir"), [errno.ENOENT]),
    ("create inside", lambda: use("dir/name", "wb"), [errno.ENOENT]),
    ("unlink inside", lambda: os.unlink("dir/name"), [errno.ENOENT]),
]
def race(seed):
    mixed = random.Random(seed).choices(CALLS, k=400)
    for name, call, allowed in mixed + 40 * CALLS[8 : 9 if seed < 2 else 13]:
        try:
            call()
        except OSError as error:
            if error.errno not in allowed:
                print(name, errno.errorcode[error.errno], flush=True)
replace()
with multiprocessing.get_context("fork").Pool(6) as pool:
    pool.map(race, range(6))
"""


def second(mount, new_mount):
    other = new_mount(mount.cluster)
    other.remote = mount.remote
    return other.start()


def step(process):
    process.stdin.write(b"\n")
    process.stdin.flush()
    return process.stdout.readline()


def mapping(mount):
    mount.put("file", DATA[:65536])
    process = mount.spawn(["python3", "-Ic", MAP], stdin=-1)
    assert process.stdout.readline()
    return process


@pytest.mark.parametrize("kind", ["flock", "lockf"])
@pytest.mark.parametrize("count", [100, pytest.param(5000, marks=[pytest.mark.slow, pytest.mark.timeout(1800)])])
def test_two_mounts_count_under_a_lock_through_a_failover(new_cluster, new_mount, kind, count):
    cluster = new_cluster(namenodes=3)
    mount = new_mount(cluster).start()
    mount.put("counter", b"0" * 8)
    counters = [it.spawn(["python3", "-Ic", COUNT, kind, str(count)]) for it in (mount, second(mount, new_mount))]
    wait_until("they have begun", lambda: counted(mount))
    cluster.leader().kill()
    assert [it.wait() for it in counters] == [0, 0]
    assert counted(mount) == 2 * count


def counted(mount):
    try:
        return int(mount.stored("counter"))
    except RuntimeError:  # The file has changed during the read.
        return 0


def test_a_holder_that_was_paused_beyond_its_lease_cannot_commit(new_cluster, new_mount):
    mount = new_mount(new_cluster(namenode_settings='lease_soft = "2s"')).start()
    mount.put("file", b"old")
    holder, waiter = mount.program(), second(mount, new_mount).program()
    held, wanted = holder(os.open, "file", os.O_RDWR), waiter(os.open, "file", os.O_RDWR)
    holder(fcntl.flock, held, fcntl.LOCK_EX)
    with fails(EAGAIN):
        waiter(fcntl.flock, wanted, fcntl.LOCK_EX | fcntl.LOCK_NB)
    mount.process.send_signal(signal.SIGSTOP)
    waiter(fcntl.flock, wanted, fcntl.LOCK_EX)
    mount.process.send_signal(signal.SIGCONT)
    with fails(ESTALE, EIO):
        holder.write(held, b"bad")
        holder(os.fsync, held)
    assert mount.stored("file") == b"old"


def test_a_signal_ends_the_wait_for_a_lock_and_a_reader_releases_its_lock(mount, program, new_mount):
    mount.put("file", b"")
    held = program(os.open, "file", os.O_RDONLY)
    program(fcntl.lockf, held, fcntl.LOCK_SH)
    other = second(mount, new_mount)
    wait = "import fcntl, signal; signal.signal(14, lambda *_: exit()); signal.alarm(1); "
    other.sh('python3 -Ic "$1"', wait + "fcntl.lockf(open('file', 'w'), fcntl.LOCK_EX); exit(1)")
    program(os.close, program(os.dup, held))
    other.sh('python3 -Ic "$1"', "import fcntl; fcntl.lockf(open('file', 'w'), fcntl.LOCK_EX | fcntl.LOCK_NB)")


def test_an_open_log_is_saved(mount, program):
    file = program.begin("log", b"first\n")
    wait_until("another client sees it", lambda: mount.stored_names() and mount.stored("log") == b"first\n")
    assert program(os.listdir) == ["log"]
    program.write(file, b"second\n")
    wait_until("it sees more", lambda: mount.stored("log") == b"first\nsecond\n")
    program(os.pwrite, file, b"F", 0)
    program(os.close, file)
    assert mount.stored("log") == b"First\nsecond\n"


def test_a_timed_save_waits_for_the_end_of_safe_mode(new_cluster, new_mount):
    cluster = new_cluster(racks=["/r1"])
    mount = new_mount(cluster).start("--timeout", "1s")
    program = mount.program()
    file = program.begin("log", b"text")
    cluster.run("admin", "safe-mode", "enter")
    # Nothing shows that the save was put off, so the outage must outlast its period and the timeout.
    program(time.sleep, 9)
    cluster.run("admin", "safe-mode", "leave")
    program(os.close, file)
    assert mount.stored("log") == b"text"


def test_a_lock_commits_mapped_pages_and_refreshes_only_its_own_process(mount, program, new_mount):
    mount.put("counter", bytes(8))
    unlocked = program(os.open, "counter", os.O_RDWR)
    assert program(os.read, unlocked, 1) == bytes(1)
    counters = [it.spawn(["python3", "-Ic", COUNT_MAPPED]) for it in (second(mount, new_mount) for _ in range(2))]
    assert [it.wait() for it in counters] == [0, 0]
    assert mount.stored("counter")[0] == 40
    mount.sh("flock counter true")
    with fails(ESTALE):
        program(os.pwrite, unlocked, b"x", 0)


def test_a_lock_follows_a_file_that_another_client_has_renamed(mount, program):
    mount.put("file", b"old")
    file = program(os.open, "file", os.O_RDONLY)
    assert program(os.pread, file, 3, 0) == b"old"
    mount.cluster.run("mv", f"{mount.remote}/file", f"{mount.remote}/moved")
    mount.cluster.run("append", "-", f"{mount.remote}/moved", stdin=b"er")
    program(fcntl.flock, file, fcntl.LOCK_SH)
    assert program(os.pread, file, 5, 0) == b"older"


def test_git_clones_a_repository_on_the_same_mount(mount):
    commit = "git -C a -c user.name=ann -c user.email=ann@example.com commit -q --allow-empty -m first"
    mount.sh(f"git init -q a; {commit}; git clone -q a b; git -C b fsck")


def test_stopping_saves_mapped_pages(mount):
    step(mapping(mount))
    mount.stop()
    assert mount.stored("file") == DATA[:8192] + b"changed" + DATA[8199:65536]


def test_refused_mapped_pages_leave_the_cache_and_fail_the_mount(mount, program):
    process = mapping(mount)
    mount.cluster.run("append", "-", f"{mount.remote}/file", stdin=b"more")
    assert program.load("file") == DATA[:65536] + b"more"
    step(process)
    step(process)
    process.wait()
    assert program.load("file") == mount.stored("file") == DATA[:65536] + b"more"
    mount.process.terminate()
    assert mount.process.wait() == 3


def test_concurrent_opens_see_the_latest_commit(mount, new_mount):
    mount.put("file", DATA[:4096])
    path = second(mount, new_mount).point / "file"
    assert mount.spawn(["python3", "-Ic", OPEN_AT_ONCE, path]).wait() == 0


def test_programs_that_race_on_a_name_get_only_local_errors(mount):
    assert mount.sh('python3 -Ic "$1" | sort | uniq -c', RACE) == ""


def test_link_publishes_an_independent_copy(mount, program, new_mount):
    program.save("first", DATA)
    program(os.chmod, "first", 0o604)
    program(os.link, "first", "commit")
    with fails(EEXIST):
        program(os.link, "first", "commit")
    program.patch("first", 0, b"other")
    mount.sh("cp commit copy")
    assert mount.stored("commit") == mount.stored("copy") == DATA
    assert program(os.stat, "commit").st_mode & 0o777 == 0o604
    refusing = new_mount(mount.cluster).start("--no-link").program()
    refusing(os.close, refusing(os.open, "file", CREATE))
    with fails(EPERM):
        refusing(os.link, "file", "link")


@pytest.mark.parametrize("cluster", ["open", "secured"], indirect=True)
def test_a_write_only_file_is_appended_to(cluster, mount, program):
    mount.sh("echo first >own; chmod 200 own; echo second >>own")
    assert mount.stored("own") == b"first\nsecond\n"
    cluster.run("put", "-", f"{mount.remote}/log", stdin=b"first\n")
    cluster.run("chmod", "622", f"{mount.remote}/log")
    file = program(os.open, "log", os.O_WRONLY | os.O_APPEND)
    # An append reveals the file's last bytes, which a secured cluster refuses.
    with fails(EACCES) if cluster.secure else nullcontext():
        program.write(file, b"second\n")
        program(os.close, file)
    assert mount.stored("log") == (b"first\n" if cluster.secure else b"first\nsecond\n")
