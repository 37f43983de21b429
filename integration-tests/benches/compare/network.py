"""Hosts on a private network, made of network namespaces. The machine's own network is never changed."""

# The modules shared with the full comparison have no annotations.
# mypy: allow-untyped-calls

import subprocess
from typing import NamedTuple

import machine


class Host(NamedTuple):
    """An IP address, and the prefix that runs a command there."""

    ip: str
    prefix: tuple[str, ...] = ()


LOOPBACK = Host("127.0.0.1")


class Network:
    """A bridge on the host `hub`, with further hosts attached to it. Needs root, util-linux and iproute2."""

    hub: Host

    def __init__(self) -> None:
        self.hosts: list[Host] = []
        self.holders: list[subprocess.Popen[bytes]] = []

    def start(self, hosts: int) -> None:
        """Creates the hub and this many other hosts."""
        self.hub = self._new_host()
        self._ip(self.hub, "link add switch type bridge")
        self._bring_up(self.hub, "switch")
        for index in range(hosts):
            host = self._new_host()
            self._ip(self.hub, f"link add port{index} type veth peer name wire netns {self.holders[-1].pid}")
            self._ip(self.hub, f"link set port{index} master switch up")
            self._bring_up(host, "wire")
            self.hosts.append(host)

    def stop(self) -> None:
        """Releases the namespaces. Each ends with its last process."""
        for holder in self.holders:
            holder.communicate()
        self.holders = []

    def disconnect(self, host: Host) -> None:
        """Silently drops all packets from and to a host. Its link stays up."""
        self._ip(self.hub, f"link set port{self.hosts.index(host)} nomaster")

    def reconnect(self, host: Host) -> None:
        """Undoes `disconnect`."""
        self._ip(self.hub, f"link set port{self.hosts.index(host)} master switch")

    def block(self, sender: Host, receiver: Host) -> None:
        """Drops all packets from one host to another, which notices nothing."""
        self._ip(sender, f"route add blackhole {receiver.ip}/32")

    def unblock(self, sender: Host, receiver: Host) -> None:
        """Undoes `block`."""
        self._ip(sender, f"route delete blackhole {receiver.ip}/32")

    def _new_host(self) -> Host:
        # The holder prints a line once it is in the new namespace, and exits when its input closes.
        command = ["unshare", "--net", "sh", "-c", "echo; exec cat"]
        holder = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=True)
        self.holders.append(holder)
        if not holder.stdout or not holder.stdout.readline():
            raise machine.Failed("cannot create a network namespace: run as root")
        return Host(f"10.26.0.{len(self.holders)}", ("nsenter", "--target", str(holder.pid), "--net"))

    def _bring_up(self, host: Host, device: str) -> None:
        for command in ("link set lo up", f"address add {host.ip}/24 dev {device}", f"link set {device} up"):
            self._ip(host, command)

    @staticmethod
    def _ip(host: Host, command: str) -> None:
        machine.run([*host.prefix, "ip", *command.split()])
