"""Servers are killed, frozen or damaged while programs use the mount."""

import os
import signal
from errno import EIO, ENOSPC
from pathlib import Path

import pytest
from clients import content
from cluster import wait_until
from mounts import MIB, fails

DATA = content(12 * MIB)
FOUR_RACKS = ("/r1", "/r2", "/r3", "/r4")


def has_unread_request(server):
    port = f":{int(server.address.split(':')[1]):04X}"
    sockets = map(str.split, Path("/proc/net/tcp").read_text().splitlines())
    return any(it[1].endswith(port) and int(it[4].split(":")[1], 16) for it in sockets)


def replica_files(datanode):
    return list(datanode.directory.glob("blocks/*/*.data"))


@pytest.mark.parametrize("secure", [False, pytest.param(True, marks=pytest.mark.slow)], ids=["open", "secured"])
def test_a_copy_survives_the_loss_of_a_datanode_and_of_the_leader(new_cluster, new_mount, secure):
    # With three datanodes, each is in every pipeline.
    cluster = new_cluster(namenodes=3, secure=secure)
    mount = new_mount(cluster).start("--block-size", "8MiB")
    data = content(48 * MIB)
    mount.put("source", data, "--block-size", "4MiB")
    mount.put("staged", b"before")
    program = mount.program()
    staged = program(os.open, "staged", os.O_RDWR)
    program.write(staged, b"B")
    source = program(os.open, "source", os.O_RDONLY)
    target = program.begin("copy", b"")
    for victim in (cluster.datanodes[0], cluster.leader()):
        program.write(target, program(os.read, source, 11 * MIB))
        victim.kill()
    program.write(target, program.read(source))
    program(os.close, target)
    program(os.close, staged)
    assert mount.stored("copy") == data
    assert mount.stored("staged") == b"Before"


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_data_that_no_datanode_has_stored_is_never_acknowledged(new_cluster, new_mount):
    cluster = new_cluster(racks=["/r1"])
    program = new_mount(cluster).start("--timeout", "2s").program()
    file = program.begin("file", DATA[:1000])
    cluster.datanodes[0].kill()
    for call in (os.fsync, os.fsync, os.close):
        with fails(EIO, ENOSPC):
            program(call, file)


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL], ids=lambda it: it.name)
@pytest.mark.parametrize("role", ["namenodes", "datanodes"])
def test_a_waiting_program_can_be_interrupted(new_cluster, new_mount, role, number):
    cluster = new_cluster(racks=["/r1"])
    mount = new_mount(cluster).start("--timeout", "10m")
    mount.put("file", DATA[:MIB])
    (server,) = getattr(cluster, role)
    server.freeze()
    reader = mount.spawn(["cksum", mount.point / "file"])

    def is_waiting():
        return Path(f"/proc/{reader.pid}/stat").read_text().split()[2] in "SD"

    wait_until("the reader waits for the server", lambda: has_unread_request(server) and is_waiting())
    reader.send_signal(number)
    assert reader.wait() == -number
    server.thaw()
    assert mount.program().load("file") == DATA[:MIB]


def test_a_rename_does_not_wait_for_a_stalled_append(new_cluster, new_mount):
    cluster = new_cluster(racks=["/r1"])
    mount = new_mount(cluster).start("--timeout", "10m")
    mount.sh("mkdir before; echo a >before/file")
    (datanode,) = cluster.datanodes
    datanode.freeze()
    writer = mount.spawn(["sh", "-c", "/bin/echo b >>mnt/before/file"])
    wait_until("the writer waits for the datanode", lambda: has_unread_request(datanode))
    assert mount.sh("mv before after; ls") == "after\n"
    datanode.thaw()
    assert writer.wait() == 0
    assert mount.stored("after/file") == b"a\nb\n"


def test_too_few_replicas_are_logged_or_refused(cluster, new_mount):
    with fails(EIO, ENOSPC):
        new_mount(cluster).start("--replication", "4", "--min-replication", "4").program().save("file", b"x")
    mount = new_mount(cluster).start("--replication", "4")
    mount.program().save("file", b"x")
    mount.stop()
    assert "fewer replicas than requested" in mount.log.read_text()


def test_a_flipped_bit_never_reaches_a_program(new_cluster, new_mount):
    cluster = new_cluster(datanode_settings='scrub_bytes_per_sec = "1B"')
    mount = new_mount(cluster).start()
    program = mount.program()
    known = set()
    for name, damaged in (("recoverable", 2), ("lost", 3)):
        mount.put(name, DATA)
        replicas = {file for datanode in cluster.datanodes for file in replica_files(datanode)} - known
        known |= replicas
        assert len(replicas) == 3
        for replica in sorted(replicas)[:damaged]:
            with replica.open("r+b") as file:
                file.seek(5 * MIB)
                file.write(bytes([DATA[5 * MIB] ^ 1]))
    assert program.load("recoverable") == DATA
    read = b""
    with fails(EIO):
        file = program(os.open, "lost", os.O_RDONLY)
        while piece := program(os.read, file, MIB):
            read += piece
    assert read == DATA[: len(read)]
    # A commit must not give the damaged bytes a new checksum.
    with fails(EIO):
        program.patch("lost", 5 * MIB + 9, b"text")


def test_erasure_coded_files_are_changed_and_read_without_a_datanode(new_cluster, new_mount):
    cluster = new_cluster(racks=FOUR_RACKS)
    mount = new_mount(cluster).start()
    program = mount.program()
    data = DATA[: 4 * MIB]
    for name in ("open", "patched", "appended", "degraded"):
        mount.put(name, data, "--block-size", "2MiB")
    file = program(os.open, "open", os.O_RDONLY)
    cluster.run("ec", "set", "rs-2-2", mount.remote, "--after", "0s", "--ignore-topology", "--wait")
    wait_until("the replicas are deleted", lambda: all(len(replica_files(it)) == 4 for it in cluster.datanodes))
    assert program.read(file) == data
    program.patch("patched", 3 * MIB, b"!")
    assert mount.stored("patched") == data[: 3 * MIB] + b"!" + data[3 * MIB + 1 :]
    mount.sh("printf end >>appended")
    assert mount.stored("appended") == data + b"end"
    (status,) = cluster.records("stat", "--blocks", f"{mount.remote}/degraded")
    cluster.datanode(status["blocks"][0]["replicas"][0]["address"]).kill()
    assert program.load("degraded") == data
