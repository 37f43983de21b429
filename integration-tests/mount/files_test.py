"""What programs see of other clients, of limits and of the cluster's features."""

import fcntl
import os
import re
import resource
from contextlib import suppress
from errno import EACCES, EAGAIN, EBUSY, EDQUOT, ENOSPC, EPERM, EROFS, ESTALE
from pathlib import Path

import pytest
from clients import content
from cluster import wait_until
from mounts import CREATE, MIB, fails, mounted

DATA = content(3 * MIB)
open_and_secured = pytest.mark.parametrize("cluster", ["open", "secured"], indirect=True)


def test_open_sees_what_another_client_has_stored(mount, program):
    for data in (b"first", b"other", DATA, b""):
        mount.put("file", data)
        assert program.load("file") == data


def test_one_large_direct_write_is_stored_in_order(mount):
    data = content(24 * MIB)
    mount.put("source", data)
    mount.sh("dd if=source of=copy bs=24M iflag=fullblock oflag=direct")
    assert mount.stored("copy") == data


@open_and_secured
def test_random_writes_are_committed_together_and_keep_the_attributes(mount, program):
    mount.put("file", DATA, "--block-size", "1MiB")
    program(os.chmod, "file", 0o640)
    program(os.setxattr, "file", "user.origin", b"test")
    file = program(os.open, "file", os.O_RDWR)
    expected = bytearray(DATA)
    for offset in (2 * MIB - 2, MIB + 7):
        program(os.pwrite, file, b"patch", offset)
        expected[offset : offset + 5] = b"patch"
    assert program.read(file) == bytes(expected)
    assert mount.stored("file") == DATA
    program(os.close, file)
    assert mount.stored("file") == bytes(expected)
    mount.stop()
    assert mount.start().sh("stat -c %a file; getfattr --only-values -n user.origin file") == "640\ntest"


@pytest.mark.parametrize("change", ["replace", "append"])
@pytest.mark.parametrize("commit", [os.close, os.fsync])
def test_a_conflict_gives_estale_and_keeps_the_other_version(mount, program, change, commit):
    mount.put("file", DATA)
    file = program(os.open, "file", os.O_RDWR)
    program(os.pwrite, file, b"ours", MIB)
    if change == "replace":
        theirs = DATA[::-1]
        mount.put("file", theirs)
    else:
        theirs = DATA + b"theirs"
        mount.cluster.run("append", "-", f"{mount.remote}/file", stdin=b"theirs")
    with fails(ESTALE):
        program(commit, file)
    with suppress(OSError):
        program(os.close, file)
    assert mount.stored("file") == theirs
    assert program.load("file") == theirs


def test_a_reader_never_gets_a_mixture_of_two_versions(mount, program):
    old = content(40 * MIB)
    mount.put("file", old, "--block-size", "4MiB")
    file = program(os.open, "file", os.O_RDONLY)
    read = program(os.read, file, 4096)
    mount.put("file", old[::-1])
    assert program.load("file") == old[::-1]
    try:
        while piece := program(os.read, file, MIB):
            read += piece
    except OSError as error:
        assert error.errno == ESTALE
        old = old[: len(read)]
    assert read == old


def test_a_reader_gets_no_pages_that_another_reader_cached_after_a_rewrite(mount, program):
    mount.put("file", DATA)
    file = program(os.open, "file", os.O_RDONLY)
    assert program(os.read, file, 4096) == DATA[:4096]
    mount.cluster.run("truncate", "0", f"{mount.remote}/file")
    mount.cluster.run("append", "-", f"{mount.remote}/file", stdin=DATA[::-1])
    assert program.load("file") == DATA[::-1]
    with fails(ESTALE):
        program(os.read, file, 4096)


def test_an_outdated_mapping_cannot_write_through_a_newer_one(mount, program):
    mount.put("file", b"old")
    program(exec, "import mmap; a = open('file', 'r+b'); old = mmap.mmap(a.fileno(), 0)")
    mount.cluster.run("truncate", "0", f"{mount.remote}/file")
    mount.cluster.run("append", "-", f"{mount.remote}/file", stdin=b"new")
    program(exec, "b = open('file', 'r+b'); new = mmap.mmap(b.fileno(), 0); old[:1] = new[:1].upper()")
    with fails(ESTALE):
        program(exec, "old.flush()")
    assert mount.stored("file") == b"new"


def test_a_reader_survives_a_rename_by_another_client(mount, program):
    mount.put("file", DATA)
    file = program(os.open, "file", os.O_RDONLY)
    mount.cluster.run("mv", f"{mount.remote}/file", f"{mount.remote}/moved")
    assert program.read(file) == DATA


def test_an_unlinked_file_lasts_until_it_is_closed(mount, program):
    mount.put("file", DATA)
    file = program(os.open, "file", os.O_RDONLY)
    program(os.unlink, "file")
    assert program.read(file) == DATA
    program(os.close, file)
    wait_until("the file is deleted", lambda: not mount.stored_names())


def test_the_log_names_an_unlinked_file_that_remains_in_a_moved_directory(cluster, mount, program):
    program(os.mkdir, "old")
    mount.put("old/file", b"data")
    file = program(os.open, "old/file", os.O_RDONLY)
    program(os.unlink, "old/file")
    cluster.run("mv", f"{mount.remote}/old", f"{mount.remote}/new")
    [hidden] = cluster.records("ls", f"{mount.remote}/new")
    program(os.close, file)
    wait_until("the log names the file", lambda: Path(hidden["path"]).name in mount.log.read_text())


def test_truncate_applies_to_a_file_that_another_client_has_replaced(mount, program):
    program.save("file", b"old")
    mount.put("file", b"new")
    program(os.truncate, "file", 2)
    assert mount.stored("file") == b"ne"


def test_a_file_is_sized_written_and_renamed_while_open_without_staging(cluster, new_mount):
    mount = new_mount(cluster).start("--staging-limit", "1MiB")
    program = mount.program()
    file = program(os.open, "partial", CREATE)
    program(os.ftruncate, file, len(DATA))
    program.write(file, DATA)
    program(os.rename, "partial", "final")
    program(os.close, file)
    assert mount.stored_names() == ["final"]
    assert mount.stored("final") == DATA


def test_a_second_writer_gets_ebusy(mount, program, new_mount):
    file = program.begin("log", DATA)
    program(os.fsync, file)
    program.write(file, DATA)
    other = new_mount(mount.cluster)
    other.remote = mount.remote
    second = other.start().program()
    with fails(EBUSY):
        appended = second(os.open, "log", os.O_WRONLY | os.O_APPEND)
        second.write(appended, b"second")
        second(os.close, appended)
    program(os.close, file)
    assert mount.stored("log") == 2 * DATA


@pytest.mark.parametrize("lock", [fcntl.flock, fcntl.lockf])
def test_locks_exclude_other_programs(mount, program, lock):
    other = mount.program()
    held = program(os.open, "lock", CREATE)
    wanted = other(os.open, "lock", CREATE)
    program(lock, held, fcntl.LOCK_EX)
    with fails(EAGAIN):
        other(lock, wanted, fcntl.LOCK_EX | fcntl.LOCK_NB)
    program(os.close, held)
    other(lock, wanted, fcntl.LOCK_EX)


def test_pipes_are_refused(mount, program):
    program.save("file", b"")
    with fails(EPERM):
        program(os.mkfifo, "pipe")
    assert mount.stored_names() == ["file"]


@open_and_secured
def test_permissions_and_acls_apply(cluster, mount, program):
    for name in ("private", "shared"):
        cluster.run("--umask", "077", "put", "-", f"{mount.remote}/{name}", stdin=b"text")
    cluster.run("setfacl", "-m", f"user:{mount.user}:r--", f"{mount.remote}/shared")
    cluster.run("--umask", "077", "mkdir", f"{mount.remote}/closed")
    assert program.load("shared") == b"text"
    with fails(EACCES):
        program.load("private")
    with fails(EACCES):
        program.save("shared", b"other")
    with fails(EACCES):
        program(os.listdir, "closed")
    assert mount.stored("shared") == b"text"


def test_quotas_give_edquot(cluster, new_mount):
    mount = new_mount(cluster).start("--block-size", "1MiB")
    program = mount.program()
    program.save("kept", DATA)
    cluster.run("quota", "set", "--space", "15MiB", "--names", "5", mount.remote)
    with fails(EDQUOT):
        program.save("large", 2 * DATA)
    with fails(EDQUOT):
        for number in range(6):
            program(os.mkdir, str(number))
    assert program.load("kept") == DATA
    program(os.unlink, "kept")


def test_safe_mode_gives_erofs(cluster, mount, program):
    mount.put("file", DATA)
    cluster.run("admin", "safe-mode", "enter")
    try:
        with fails(EROFS):
            program.save("new", b"text")
        with fails(EROFS):
            program(os.unlink, "file")
        with fails(EROFS):
            program.patch("file", 0, b"text")
        assert program.load("file") == DATA
    finally:
        cluster.run("admin", "safe-mode", "leave")
    program.save("later", b"text")
    assert mount.stored("file") == DATA


def test_random_writes_beyond_the_staging_limit_are_committed_early(cluster, new_mount):
    mount = new_mount(cluster).start("--staging-limit", "1MiB")
    program = mount.program()
    program.save("large", DATA)
    file = program(os.open, "large", os.O_RDWR)
    program.write(file, DATA[::-1])
    assert mount.stored("large")[:MIB] == DATA[::-1][:MIB]
    program(os.close, file)
    assert mount.stored("large") == DATA[::-1]


def test_a_full_staging_disk_gives_enospc_and_keeps_the_file(cluster, new_mount):
    mount = new_mount(cluster)
    (mount.home / "staging").mkdir()
    with mounted(mount.home / "staging", "-t", "tmpfs", "-o", "size=1m,mode=1777", "tmpfs") as staging:
        program = mount.start("--staging-dir", staging).program()
        program.save("large", DATA)
        with fails(ENOSPC):
            program.write(program(os.open, "large", os.O_RDWR), DATA[::-1])
        assert mount.stored("large") == DATA
        program.save("small", b"before")
        program.patch("small", 0, b"B")
        assert mount.stored("small") == b"Before"


def test_a_snapshot_keeps_the_old_contents_and_is_read_only(cluster, mount, program):
    program.save("file", DATA)
    program(os.symlink, "file", "link")
    cluster.run("snapshot", "create", mount.remote, "old")
    program.patch("file", 0, b"new")
    program(os.unlink, "link")
    assert program.load(".snapshot/old/link") == DATA
    assert program.load("file") == b"new" + DATA[3:]
    with fails(EROFS):
        program.patch(".snapshot/old/file", 0, b"bad")
    assert mount.stored(".snapshot/old/file") == DATA
    assert mount.stored("file") == b"new" + DATA[3:]


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_memory_stays_within_the_budget_with_1000_open_files(cluster, new_mount):
    budget_mib, piece = 256, MIB // 2
    mount = new_mount(cluster).start("--memory", f"{budget_mib}MiB", "--replication", "1", "--block-size", "4MiB")
    program = mount.program()
    program(resource.setrlimit, resource.RLIMIT_NOFILE, (2000, 2000))

    def peak_mib():
        return int(re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{mount.process.pid}/status").read_text())[1]) >> 10

    program.save("warm-up", b"text")
    # Writers cannot use the eighth of the budget that is kept for reads. That leaves room for the state of open files.
    limit = peak_mib() + budget_mib
    files = [program.begin(str(number), DATA[number : number + piece]) for number in range(1000)]
    for number, file in enumerate(files):
        program.write(file, DATA[number + piece : number + 2 * piece])
    for file in files:
        program(os.close, file)
    assert peak_mib() < limit

    files = [program(os.open, str(number), os.O_RDONLY) for number in range(1000)]
    for file in files:
        program(os.posix_fadvise, file, 0, 0, os.POSIX_FADV_DONTNEED)
    for offset in range(0, MIB, MIB // 8):
        for start, file in enumerate(files, offset):
            assert program(os.read, file, MIB // 8) == DATA[start : start + MIB // 8]
    assert peak_mib() < limit
    cluster.run("rm", "-r", "--skip-trash", mount.remote)
