"""Responses have every field that HDFS 3.5 fills, including those that only clients other than Java read.

To record `fields_recorded.txt` again, set DOLDAM_RECORD=1 and use `--reference`.
"""

import os
import re
import socket
import struct

from clients import HADOOP_35, HERE
from shell import Shell, start_worker

RECORDED = HERE / "fields_recorded.txt"
PROTOCOL = "org.apache.hadoop.hdfs.protocol.ClientProtocol"
# The fields that may be empty in Doldam.
DATANODE = r"(getDatanode\w+ 1(.1)?|\w+ [\d.]*3)"
MAY_BE_EMPTY = [
    rf"{DATANODE}.1.5",  # Datanodes do not serve WebHDFS.
    rf"{DATANODE}.7",  # An idle datanode has no active streams.
    r"\w+ [\d.]*3.1[78]",  # Block locations omit the datanode's version, and its count of blocks can lag.
    r"getStoragePolicy 1.5(.1)?",  # There is no archival storage to fall back to.
    r"getSnapshotListing 1.1.1.14",  # The number of a snapshot's entries is absent, which means unknown.
    r"listOpenFiles 1.4",  # Leases do not record the writer's host.
]


def varint(number):
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def encode(fields):
    """Encodes a Protocol Buffers message from a dictionary of field numbers."""
    out = b""
    for number, value in fields.items():
        if isinstance(value, int):
            out += varint(number << 3) + varint(value)
        else:
            data = encode(value) if isinstance(value, dict) else value.encode()
            out += varint(number << 3 | 2) + varint(len(data)) + data
    return out


def take_varint(data):
    end = next(index for index, byte in enumerate([*data, 0]) if byte < 128) + 1
    if end > len(data):
        raise ValueError("truncated")
    return sum((byte & 127) << 7 * index for index, byte in enumerate(data[:end])), data[end:]


def take_bytes(data):
    length, data = take_varint(data)
    if length > len(data):
        raise ValueError("truncated")
    return data[:length], data[length:]


def filled(data):
    """Returns the paths, such as `1.2`, of the fields of a message that are neither zero nor empty."""
    paths = set()
    while data:
        key, data = take_varint(data)
        if key < 8 or key & 7 not in (0, 2):
            raise ValueError("not a message")
        value, data = take_varint(data) if key & 7 == 0 else take_bytes(data)
        if value:
            paths.add(str(key >> 3))
        if isinstance(value, bytes) and not value.decode(errors="replace").isprintable():
            try:
                paths |= {f"{key >> 3}.{path}" for path in filled(value)}
            except ValueError:
                pass
    return paths


def call(place, method, request):
    def frame(*messages):
        body = b"".join(varint(len(data)) + data for data in map(encode, messages))
        return struct.pack(">I", len(body)) + body

    client = os.urandom(8).hex()
    host, port = place.rpc.split(":")
    with socket.create_connection((host, int(port)), timeout=60) as connection:
        # The call ids -3 and 0 are in zigzag encoding.
        hello = frame({1: 2, 2: 0, 3: 5, 4: client}, {2: {1: place.user}, 3: PROTOCOL})
        request = frame({1: 2, 2: 0, 3: 0, 4: client}, {1: method, 2: PROTOCOL, 3: 1}, request)
        connection.sendall(b"hrpc\x09\x00\x00" + hello + request)
        with connection.makefile("rb") as responses:
            header, rest = take_bytes(responses.read(struct.unpack(">I", responses.read(4))[0]))
    assert "2" not in filled(header), f"{method}: {header[:400]}"
    return take_bytes(rest)[0]


def requests(directory):
    file, new = f"{directory}/file", f"{directory}/new"
    return {
        "getServerDefaults": {},
        "getFsStats": {},
        "getDatanodeReport": {1: 2},
        "getDatanodeStorageReport": {1: 2},
        "getFileInfo": {1: file},
        "getFileInfo/directory": {1: directory},
        "getLocatedFileInfo": {1: file},
        "getBlockLocations": {1: file, 2: 0, 3: 100},
        "getListing": {1: directory, 2: "", 3: 1},
        "getContentSummary": {1: directory},
        "getQuotaUsage": {1: directory},
        "getAclStatus": {1: file},
        "getXAttrs": {1: file},
        "getStoragePolicy": {1: file},
        "getSnapshotListing": {1: directory},
        "getSnapshottableDirListing": {},
        "getSnapshotDiffReport": {1: directory, 2: "s", 3: ""},
        "create": {1: new, 2: {1: 0o644}, 3: "writer", 4: 1, 5: 1, 6: 3, 7: 1 << 20, 8: 2},
        "addBlock": {1: new, 2: "writer"},
        "listOpenFiles": {1: 0, 2: 1, 3: directory},
        "append": {1: file, 2: "writer"},
    }


def test_responses_have_the_fields_of_hdfs(place, tmp_path):
    with start_worker(HADOOP_35, tmp_path) as worker:
        fs = Shell(worker, place, "hdfs")
        fs.put("@/file", b"data")
        fs("dfsadmin", "-allowSnapshot", place.hdfs)
        fs("dfsadmin", "-setQuota", 100, place.hdfs)
        fs("-createSnapshot", "@", "s")
        fs("-setfacl", "-m", "user:ann:r--", "@/file")
        fs("-setfattr", "-n", "user.a", "-v", "b", "@/file")
    found = {name: filled(call(place, name.split("/")[0], request)) for name, request in requests(place.path).items()}
    if os.environ.get("DOLDAM_RECORD") and not place.cluster:
        RECORDED.write_text("".join(f"{name} {' '.join(sorted(paths))}\n" for name, paths in found.items()))
    recorded = (line.split() for line in RECORDED.read_text().splitlines())
    empty = [f"{name} {path}" for name, *paths in recorded for path in paths if path not in found[name]]
    assert [field for field in empty if not re.fullmatch("|".join(MAY_BE_EMPTY), field)] == []
