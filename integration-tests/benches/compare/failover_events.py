"""The events of the failover mode. Each prepares a cluster, yields it with a fault to inject, and undoes the fault."""

# The modules shared with the full comparison have no annotations.
# mypy: allow-untyped-calls

import os
import shlex
import shutil
import signal
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager
from functools import partial
from pathlib import Path

import failover_tables as rows
import machine
from group import Cluster, Server
from network import Host, Network

MEMBERS = 3
SMALL_DISK = "28M"
SMALL_DISK_SETTINGS = '[namenode]\njournal_segment_bytes = "5MiB"\n'
LONG_PATH = f"/{'n' * 200}" * 15
"""Each change below this path adds 3 KB to the log."""

Trial = Iterator[tuple[Cluster, Callable[[], object]]]


def _mounting(host: Host, *mount: str) -> Host:
    """The same host, for commands that run with a private mount."""
    script = f'mount {shlex.join(mount)} && exec "$@"'
    return Host(host.ip, (*host.prefix, "unshare", "--mount", "sh", "-c", script, "sh"))


class Stage:
    """A group whose members, datanodes and clients have separate hosts. The datanodes know the members by name."""

    def __init__(self, program: str, home: str, cleanup: ExitStack) -> None:
        self.program, self.home, self.network = program, home, Network()
        cleanup.callback(self.network.stop)
        self.network.start(MEMBERS + 1)
        *self.members, self.datanodes = self.network.hosts
        self.clients = self.network.hub
        self.cluster = Cluster(program, home, self.clients)
        cleanup.callback(self.cluster.stop)
        self.resolve(self.members)
        names = ",".join(f"member{index}.test:{self.cluster.port}" for index in range(MEMBERS))
        with_names = _mounting(self.datanodes, "--bind", f"{home}/hosts", "/etc/hosts")
        self.cluster.start(self.members, with_names, ["--namenode", names])

    def resolve(self, hosts: Sequence[Host]) -> None:
        """Makes the members' names lead to these hosts."""
        lines = (f"{host.ip} member{index}.test\n" for index, host in enumerate(hosts))
        Path(self.home, "hosts").write_text("".join(lines))


@contextmanager
def no_fault(stage: Stage) -> Trial:
    """Nothing happens."""
    yield stage.cluster, lambda: None


@contextmanager
def handover(stage: Stage) -> Trial:
    """The administrator moves the leadership."""
    yield stage.cluster, lambda: stage.cluster.records("admin", "handover")


@contextmanager
def signalled(number: signal.Signals, datanodes: int, stage: Stage) -> Trial:
    """The leader and this many datanodes get a signal."""
    victims = [stage.cluster.leader(), *stage.cluster.datanodes[:datanodes]]

    def send() -> None:
        for victim in victims:
            victim.process.send_signal(number)

    yield stage.cluster, send
    for victim in victims:
        if number == signal.SIGSTOP:
            victim.process.send_signal(signal.SIGCONT)
        else:
            stage.cluster.restart(victim)


@contextmanager
def cut_off(stage: Stage) -> Trial:
    """All packets from and to the leader are dropped."""
    host = stage.cluster.leader().host
    yield stage.cluster, lambda: stage.network.disconnect(host)
    stage.network.reconnect(host)


@contextmanager
def cut_off_from(other: Callable[[Stage], Host], stage: Stage) -> Trial:
    """The leader's packets to one other host are dropped."""
    leader = stage.cluster.leader()
    yield stage.cluster, lambda: stage.network.block(leader.host, other(stage))
    stage.network.unblock(leader.host, other(stage))


@contextmanager
def wrong_names(stage: Stage) -> Trial:
    """The datanodes start while the names of the followers are exchanged. Later, one of those becomes the leader."""
    cluster = stage.cluster
    one, other = (it for it in cluster.namenodes if it is not cluster.leader())
    stage.resolve([{one.host: other.host, other.host: one.host}.get(host, host) for host in stage.members])
    for datanode in cluster.datanodes:
        datanode.process.terminate()
        cluster.restart(datanode)
    cluster.wait_until_healthy()
    stage.resolve(stage.members)
    yield cluster, lambda: cluster.records("admin", "handover", one.address)


def _restart(cluster: Cluster, server: Server, meanwhile: Callable[[], object]) -> None:
    server.process.kill()
    server.process.wait()
    meanwhile()
    cluster.restart(server)


@contextmanager
def flipped_bit(stage: Stage) -> Trial:
    """The leader is killed and restarted, with one bit of its identity flipped."""
    cluster, leader = stage.cluster, stage.cluster.leader()
    path = Path(cluster.namenode_dir(cluster.namenodes.index(leader)), "VERSION")
    flipped = path.read_bytes().replace(b"state member", b"state memcer")
    yield cluster, lambda: _restart(cluster, leader, lambda: path.write_bytes(flipped))


@contextmanager
def empty_disk(stage: Stage) -> Trial:
    """The first member leads, and is restarted without its directory."""
    cluster, first, directory = stage.cluster, stage.cluster.namenodes[0], stage.cluster.namenode_dir(0)
    cluster.records("admin", "handover", first.address)
    cluster.wait_until_healthy()
    yield cluster, lambda: _restart(cluster, first, lambda: os.rename(directory, f"{directory}.disk"))
    machine.wait_until("the empty namenode stops", lambda: first.process.poll() is not None)
    shutil.rmtree(directory)
    os.rename(f"{directory}.disk", directory)
    cluster.restart(first)


@contextmanager
def small_disks(stage: Stage) -> Trial:
    """In a second cluster, a follower is down. The others have written more log than their disks can hold."""
    cluster = Cluster(stage.program, f"{stage.home}/small-{time.monotonic_ns()}", stage.clients, port=9020)
    try:
        Path(cluster.env["DOLDAM_CONFIG"]).write_text(SMALL_DISK_SETTINGS)
        hosts = []
        for index, host in enumerate(stage.members):
            directory = cluster.namenode_dir(index)
            os.mkdir(directory)
            hosts.append(_mounting(host, "-t", "tmpfs", "-o", f"size={SMALL_DISK}", "none", directory))
        cluster.start(hosts, stage.datanodes)
        follower = next(it for it in cluster.namenodes if it is not cluster.leader())
        follower.process.kill()
        follower.process.wait()
        cluster.namenodes.remove(follower)
        cluster.records("mkdir", "-p", LONG_PATH)
        for _ in range(10):
            cluster.records("bench", "meta", "--path", LONG_PATH, "--clients", 2, "--ops", 120, "--entries", 1)
        yield cluster, lambda: None
    finally:
        cluster.stop()


EVENTS: dict[str, Callable[[Stage], AbstractContextManager[tuple[Cluster, Callable[[], object]]]]] = {
    rows.NO_FAULT: no_fault,
    rows.HANDOVER: handover,
    rows.TERMINATED: partial(signalled, signal.SIGTERM, 0),
    rows.KILLED: partial(signalled, signal.SIGKILL, 0),
    rows.FROZEN: partial(signalled, signal.SIGSTOP, 0),
    rows.CUT_OFF: cut_off,
    rows.NO_DATANODES: partial(cut_off_from, lambda stage: stage.datanodes),
    rows.NO_CLIENTS: partial(cut_off_from, lambda stage: stage.clients),
    rows.HOST_KILLED: partial(signalled, signal.SIGKILL, 1),
    rows.WRONG_NAMES: wrong_names,
    rows.FLIPPED_BIT: flipped_bit,
    rows.EMPTY_DISK: empty_disk,
    rows.SMALL_DISKS: small_disks,
}
