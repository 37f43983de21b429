"""Servers are killed, frozen or damaged."""

import errno
import json
import signal
from pathlib import Path

import fsspec
import pytest
from clients import content
from cluster import wait_until
from doldam import DoldamFileSystem
from support import MIB, TIMEOUT, fails, in_child, program

pytestmark = pytest.mark.slow
DATA = content(12 * MIB)
WAITS = {
    "connect": ("namenodes", "fsspec.filesystem('doldam', timeout=3000).info('/')"),
    "info": ("namenodes", "fs.info('/file')"),
    "read": ("datanodes", "fs.open('/file').read()"),
    "batch": ("datanodes", "fs.cat(['/file'])"),
    "get": ("datanodes", "fs.get_file('/file', 'local')"),
    "put": ("datanodes", "fs.put_file('local', '/file')"),
    "write": ("datanodes", "with fs.open('/file', 'wb') as file: file.write(bytes(400 << 20))"),
    "close": ("datanodes", "with fs.open('/file', 'wb') as file: file.write(b'new')"),
}


def has_unread_request(server):
    port = f":{int(server.address.split(':')[1]):04X}"
    sockets = map(str.split, Path("/proc/net/tcp").read_text().splitlines())
    return any(it[1].endswith(port) and int(it[4].split(":")[1], 16) for it in sockets)


def replica_files(cluster):
    return set(cluster.directory.glob("datanode-*/blocks/*/*.data"))


@pytest.mark.parametrize("secure", [False, True], ids=["open", "secured"])
def test_a_read_and_a_write_survive_the_loss_of_a_datanode_and_of_the_leader(new_cluster, monkeypatch, secure):
    # With three datanodes, each is in every pipeline.
    cluster = new_cluster(namenodes=3, secure=secure)
    data = content(96 * MIB)
    cluster.run("defaults", "set", "/", "--block-size", "8MiB")
    cluster.run("put", "-", "/source", stdin=data)
    leader = cluster.leader()
    # The client must learn the other members from the one in the URL.
    monkeypatch.delenv("DOLDAM_NAMENODE")
    fs, _ = fsspec.url_to_fs(f"doldam://{leader.address}/")
    with fs.open("/source") as source, fs.open("/copy", "wb") as target:
        for victim in (cluster.datanodes[0], leader):
            target.write(source.read(11 * MIB))
            victim.kill()
        target.write(source.read())
    assert cluster.run("cat", "/copy") == data
    assert fs.cat(["/copy"])["/copy"] == data
    # A DataLoader starts new workers in each epoch.
    monkeypatch.setenv("DOLDAM_NAMENODE", cluster.addresses)
    in_child(lambda: fsspec.url_to_fs(f"doldam://{leader.address}/")[0].info("/copy"))


def test_without_datanodes_calls_fail_and_the_old_file_remains(new_cluster):
    cluster = new_cluster(racks=["/r1"])
    fs = DoldamFileSystem(timeout=2)
    fs.pipe_file("/file", b"old")
    file = fs.open("/file", "wb")
    file.write(DATA)
    cluster.datanodes[0].kill()
    for _ in range(2):
        with pytest.raises(OSError, match="datanode"):
            file.close()
    with fails(errno.EIO, "/file"):
        fs.cat_file("/file")
    cluster.datanodes[0].start()
    cluster.wait_until_healthy()
    assert fs.cat_file("/file") == b"old"


def test_safe_mode_refuses_writes(new_cluster):
    cluster = new_cluster(racks=["/r1"])
    fs = DoldamFileSystem()
    fs.pipe_file("/file", b"old")
    cluster.run("admin", "safe-mode", "enter")
    with fails(errno.EROFS, "safe mode"):
        fs.pipe_file("/file", DATA)
    assert fs.cat_file("/file") == b"old"


def test_a_flipped_bit_never_reaches_the_program(new_cluster, tmp_path):
    cluster = new_cluster(datanode_settings='scrub_bytes_per_sec = "1B"')
    fs = DoldamFileSystem()
    data = DATA[: 2 * MIB]
    local = tmp_path / "local"

    def read_into(path):
        buffer = bytearray(len(data))
        fs.open(path).readinto(buffer)
        return bytes(buffer)

    def read_range(path):
        return data[:MIB] + fs.cat_ranges([path], MIB, MIB + 1, on_error="raise")[0] + data[MIB + 1 :]

    def get(path):
        fs.get_file(path, local)
        return local.read_bytes()

    def damaged(path, count):
        cluster.run("put", "-", path, stdin=data)
        replicas = sorted(it for it in replica_files(cluster) if starts_with(it, data[:64]))
        assert len(replicas) == 3
        for replica in replicas[:count]:
            with replica.open("r+b") as file:
                file.seek(MIB)
                file.write(bytes([data[MIB] ^ 1]))
        return path

    # Each route gets new files, because the first reader reports the damage.
    for number, read in enumerate((fs.cat_file, lambda it: fs.cat([it])[it], read_into, read_range, get)):
        data = content(2 * MIB, f"recoverable {number}")
        assert read(damaged(f"/recoverable{number}", 2)) == data
        data = content(2 * MIB, f"lost {number}")
        lost = damaged(f"/lost{number}", 3)
        local.write_bytes(b"old")
        with fails(errno.EIO, lost):
            read(lost)
        assert local.read_bytes() == b"old"


def starts_with(replica, prefix):
    try:
        return replica.read_bytes().startswith(prefix)
    except FileNotFoundError:  # A corrupt replica of an earlier file was just replaced.
        return False


def test_erasure_coded_files_are_appended_to_and_read_without_a_datanode(new_cluster):
    cluster = new_cluster(racks=["/r1", "/r2", "/r3", "/r4"])
    fs = DoldamFileSystem()
    data = DATA[: 4 * MIB]
    fs.mkdir("/cold")
    cluster.run("defaults", "set", "/cold", "--block-size", "2MiB")
    fs.pipe({"/cold/file": data, "/cold/appended": data})
    with fs.open("/cold/file") as earlier:
        cluster.run("ec", "set", "rs-2-2", "/cold", "--after", "0s", "--ignore-topology", "--wait")
        wait_until("only data and parity blocks remain", lambda: len(replica_files(cluster)) == 8)
        assert earlier.read() == data
    with fs.open("/cold/appended", "ab") as file:
        file.write(b"end")
    assert cluster.run("cat", "/cold/appended") == data + b"end"
    (status,) = cluster.records("stat", "--blocks", "/cold/file")
    (replica,) = status["blocks"][0]["replicas"]
    cluster.datanode(replica["address"]).kill()
    assert fs.cat_file("/cold/file") == data
    assert fs.cat_ranges(["/cold/file"] * 2, [5, -5], [9, None]) == [data[5:9], data[-5:]]


@pytest.mark.parametrize("name", WAITS)
def test_a_wait_releases_the_gil_and_ends_with_ctrl_c(new_cluster, name, tmp_path, monkeypatch):
    role, call = WAITS[name]
    cluster = new_cluster(racks=["/r1"])
    cluster.run("put", "-", "/file", stdin=b"old")
    monkeypatch.chdir(tmp_path)
    Path("local").write_bytes(DATA)
    (server,) = getattr(cluster, role)
    code = f"""
        import threading
        signal.signal(signal.SIGINT, signal.default_int_handler)  # A background job starts with it ignored.
        fs = fsspec.filesystem("doldam", timeout=3600)
        print(fs.size("/file"))
        input()
        threading.Thread(target=lambda: print(input())).start()
        try:
            {call}
        except KeyboardInterrupt as error:
            print("interrupted after", error.__context__)
        input()
        print(fs.read_text("/file"))
    """
    with program(code) as process:
        assert process.stdout.readline() == "3\n"
        if role == "namenodes":
            cluster.datanodes[0].kill()  # Its heartbeat would look like the program's request.
        server.freeze()
        print(file=process.stdin, flush=True)
        wait_until("the program waits for the server", lambda: has_unread_request(server))
        print("another thread runs", file=process.stdin, flush=True)
        assert process.stdout.readline() == "another thread runs\n"
        process.send_signal(signal.SIGINT)
        assert process.stdout.readline() == "interrupted after None\n"
        server.thaw()
        if role == "namenodes":
            cluster.datanodes[0].start()
            cluster.wait_until_healthy()
        assert process.communicate("\n", TIMEOUT)[0] == "old\n"
        assert process.returncode == 0
    assert cluster.run("cat", "/file") == b"old"
    assert Path("local").read_bytes() == DATA


def test_reading_a_sample_takes_one_namenode_call(new_cluster):
    cluster = new_cluster(racks=["/r1"])
    fs = DoldamFileSystem()
    fs.pipe(dict.fromkeys(("/single", "/batch", "/ranges"), DATA[:4096]))
    fs.mkdir("/begin")
    fs.cat_file("/single", -10)
    fs.cat(["/batch"])
    fs.cat_ranges(["/ranges"] * 50, range(50), None, on_error="raise")
    fs.mkdir("/end")
    log = cluster.namenodes[0].audit_log
    wait_until("the calls are logged", lambda: "/end" in log.read_text())
    paths = [path for line in log.read_text().splitlines() for path in json.loads(line).get("paths", [])]
    assert paths[paths.index("/begin") + 1 : paths.index("/end")] == ["/single", "/batch", "/ranges"]
