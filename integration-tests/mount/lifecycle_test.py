"""The ways in which a mount starts, fails to start and ends."""

import configparser
import os
import re
import socket
import time
from errno import EACCES, ENOTCONN, EROFS
from http.client import HTTPConnection
from pathlib import Path
from string import Template

import pytest
from clients import content
from mounts import MIB, ROOT, fails, mounted

DATA = content(3 * MIB)


def test_after_kill_9_closed_and_synced_files_are_complete(mount, program):
    closed = {f"closed-{size}": DATA[:size] for size in (0, 1, 70_000, len(DATA))}
    mount.put("staged", DATA)
    program.write(program(os.open, "staged", os.O_RDWR), b"uncommitted")
    unfinished = program.begin("unfinished", DATA)
    program(os.fsync, program.begin("synced", DATA))
    for name, data in closed.items():
        program.save(name, data)
    mount.process.kill()
    mount.process.wait()
    with fails(ENOTCONN):
        program(os.close, unfinished)

    # The program keeps the dead mount busy.
    reader = mount.start().program()
    assert mount.types() == ["fuse.doldam"]
    expected = {**closed, "staged": DATA, "synced": DATA}
    assert mount.stored_names() == sorted(expected)
    for name, data in expected.items():
        assert reader.load(name) == data, name


def test_sigterm_saves_open_files_and_unmounts(mount, program):
    mount.put("staged", DATA)
    program.write(program(os.open, "staged", os.O_RDWR), b"new")
    program.begin("streamed", DATA)
    program.begin("unlinked", DATA)
    program(os.unlink, "unlinked")
    mount.stop()
    assert mount.stored_names() == ["staged", "streamed"]
    assert mount.stored("staged") == b"new" + DATA[3:]
    assert mount.stored("streamed") == DATA


def test_sigterm_reports_a_file_that_it_cannot_save(mount, program):
    mount.put("file", DATA)
    program.write(program(os.open, "file", os.O_RDWR), b"ours")
    mount.put("file", b"theirs")
    mount.process.terminate()
    assert mount.process.wait() > 0
    assert f"{mount.remote}/file" in mount.log.read_text()
    assert not mount.types()
    assert mount.stored("file") == b"theirs"


def test_a_live_mount_is_not_replaced_and_ends_with_fusermount3(mount):
    assert "already mounted" in mount.refusal()
    mount.sh("echo text >file; cd; fusermount3 -u mnt")
    assert mount.process.wait() == 0
    assert mount.stored("file") == b"text\n"


def test_a_background_mount_keeps_its_log(cluster, new_mount):
    mount = new_mount(cluster)
    mount.sh('cd; "$@"', *mount.command("--background"))
    mount.put("file", DATA)
    cluster.run("quota", "set", mount.remote, "--space", "1KiB")
    with pytest.raises(OSError, match="quota"):
        mount.program().patch("file", len(DATA), b"x")
    assert f"{mount.remote}/file" in (mount.home / ".local/state/doldam/mount.log").read_text()


@pytest.mark.skipif([int(it) for it in re.findall(r"\d+", os.uname().release)] < [6, 18], reason="needs Linux 6.18")
def test_cached_names_are_limited(cluster, new_mount):
    with socket.create_server(("127.0.0.1", 0)) as probe:
        address = f"127.0.0.1:{probe.getsockname()[1]}"
    mount = new_mount(cluster).start("--memory", "32MiB", "--metrics-listen", address)
    mount.sh("mkdir {1..1000}")
    program = mount.program()
    program(os.chdir, "1")
    for index in range(20):
        cluster.run("snapshot", "create", mount.remote, f"s{index}")
    assert int(mount.sh("ls -l .snapshot/* | grep -c ^d")) == 20_000
    connection = HTTPConnection(address)
    while True:
        connection.request("GET", "/metrics")
        if int(re.findall(rb"\ndoldam_mount_inodes (\d+)", connection.getresponse().read())[0]) <= 16_384:
            break
        time.sleep(0.1)
    connection.close()
    assert program(os.getcwd) == f"{mount.point}/1"


def test_read_only(cluster, new_mount):
    mount = new_mount(cluster).start("--read-only")
    mount.put("file", DATA)
    program = mount.program()
    with fails(EROFS):
        program(os.unlink, "file")
    assert program.load("file") == DATA


def test_other_local_users_need_allow_other(cluster, new_mount):
    mount = new_mount(cluster, ROOT).start()
    mount.put("file", b"text")
    other = new_mount(cluster).program()
    with fails(EACCES):
        other.load(f"{mount.point}/file")
    mount.stop()
    mount.start("--allow-other")
    assert other.load(f"{mount.point}/file") == b"text"
    assert "--allow-other" in mount.log.read_text()


def test_a_missing_fusermount3_is_named(cluster, new_mount):
    mount = new_mount(cluster)
    mount.environment["PATH"] = str(mount.home)
    assert "fusermount3" in mount.refusal()


def test_a_missing_device_is_named(cluster, new_mount):
    mount = new_mount(cluster)
    with mounted(Path("/dev"), "-t", "tmpfs", "tmpfs"):
        Path(os.devnull).touch()
        assert "/dev/fuse" in mount.refusal()


def test_a_device_that_only_root_can_open_is_named(cluster, new_mount, device):
    device.chmod(0o600)
    try:
        assert "/dev/fuse" in new_mount(cluster).refusal()
    finally:
        device.chmod(0o666)


@pytest.mark.parametrize("cluster", ["open", "secured"], indirect=True)
def test_fstab(cluster, new_mount):
    mount = new_mount(cluster, ROOT)
    helpers, sbin = mount.home / "sbin", Path("/sbin").resolve()
    helpers.mkdir()
    (helpers / "mount.doldam").symlink_to(cluster.binary)
    option = f"credentials={mount.home}/ann.credentials" if cluster.secure else f"namenode={cluster.addresses}"
    options = f"defaults,_netdev,nofail,{option},log_file={mount.log}"
    (mount.home / "fstab").write_text(f":{mount.remote} {mount.point} doldam {options} 0 0\n")
    with mounted(sbin, "-t", "overlay", "-o", f"lowerdir={helpers}:{sbin}", "overlay"):
        # The second command must recognise the mount of the first.
        mount.sh("cd; mount -n -T fstab ~/mnt; echo text >mnt/file; mount -n -T fstab --all")
    assert mount.types() == ["fuse.doldam"]
    mount.sh("cd; umount -n mnt")
    assert mount.stored("file") == b"text\n"


@pytest.mark.parametrize("cluster", ["open", "secured"], indirect=True)
def test_the_command_of_the_systemd_unit(cluster, new_mount):
    """Stands in for systemd: sets the variables of the environment file, awaits the notification and sends SIGTERM."""
    unit = configparser.ConfigParser(interpolation=None, strict=False)
    unit.read(Path(__file__).parents[2] / "deploy/systemd/doldam-mount@.service")
    service = unit["Service"]
    assert service["Type"] == "notify"
    assert not [key for key in service if key.startswith(("private", "protect"))], "these would hide the mount"
    mount = new_mount(cluster, ROOT)
    mount.environment |= {"REMOTE": mount.remote, "MOUNTPOINT": str(mount.point), "DOLDAM_NAMENODE": cluster.addresses}
    if cluster.secure:
        mount.environment["DOLDAM_CREDENTIALS"] = f"{mount.home}/ann.credentials"
    arguments = [Template(word).substitute(mount.environment) for word in service["ExecStart"].split()[1:]]
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as notifications:
        notifications.bind(f"{mount.home}/notify")
        mount.environment["NOTIFY_SOCKET"] = notifications.getsockname()
        mount.process = mount.spawn([cluster.binary, *arguments], cwd="/")
        assert b"READY=1" in notifications.recv(4096).splitlines()
    assert mount.types() == ["fuse.doldam"]
    mount.sh("echo text >file")
    mount.stop()
    assert mount.stored("file") == b"text\n"
