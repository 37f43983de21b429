"""A Doldam cluster with one or more namenodes, whose servers can be stopped and started individually."""

# The modules shared with the full comparison have no annotations.
# mypy: allow-untyped-calls

import json
import os
import subprocess
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import machine
from network import LOOPBACK, Host

DATANODES = 3


@dataclass
class Server:
    """A namenode or datanode process."""

    host: Host
    address: str
    command: list[str]
    process: subprocess.Popen[bytes]


class Cluster:
    """Servers with default settings in the directory `home`. Clients run on `host`.

    In a private network, each namenode has a host of its own and listens on `port`.
    """

    def __init__(self, program: str, home: str, host: Host = LOOPBACK, port: int = 8020) -> None:
        self.program, self.home, self.host, self.port = program, home, host, port
        self.hadoop_conf = f"{home}/hadoop-conf"
        self.namenodes: list[Server] = []
        self.datanodes: list[Server] = []
        machine.make_apart(home)
        config = os.path.join(home, "config.toml")
        open(config, "w").close()
        self.env = {name: value for name, value in os.environ.items() if not name.startswith("DOLDAM_")}
        self.env["DOLDAM_CONFIG"] = config
        # For servers in a private network. A baseline binary ignores the variable, and would refuse the option.
        self.env["DOLDAM_INSECURE"] = "true"

    def start(self, hosts: Sequence[Host], datanodes: Host = LOOPBACK, datanode_options: Sequence[str] = ()) -> None:
        """Starts a namenode on each host and three datanodes, and waits until all are in service."""
        self.add_namenode(hosts[0])
        self.wait_until_serving()
        for host in hosts[1:]:
            self.add_namenode(host)
        for index in range(DATANODES):
            arguments = ["datanode", "--dir", f"{self.home}/datanode{index}", *datanode_options]
            self.datanodes.append(self._serve(datanodes, self.port + 1 + index, *arguments))
        self.wait_until_healthy()
        if hosts[0] != LOOPBACK:
            self.records("admin", "hadoop-conf", "--output", self.hadoop_conf)

    def stop(self) -> None:
        """Kills all servers, including frozen ones."""
        for server in (*self.datanodes, *self.namenodes):
            server.process.kill()
            server.process.wait()

    def namenode_dir(self, index: int) -> str:
        """The directory of a namenode."""
        return f"{self.home}/namenode{index}"

    def add_namenode(self, host: Host, *options: str) -> Server:
        """Starts the first namenode, or one that joins it."""
        join = ["--join", self.namenodes[0].address] if self.namenodes else []
        directory = self.namenode_dir(len(self.namenodes))
        server = self._serve(host, self.port, "namenode", "--dir", directory, *join, *options)
        self.namenodes.append(server)
        self.env["DOLDAM_NAMENODE"] = ",".join(namenode.address for namenode in self.namenodes)
        return server

    def restart(self, server: Server) -> None:
        """Waits until a server has exited, and starts it again."""
        machine.wait_until(f"{server.address} exits", lambda: server.process.poll() is not None)
        server.process = self._spawn(server.address, server.command)

    def command(self, *arguments: object) -> list[str]:
        """A client command that prints JSON."""
        return [*self.host.prefix, self.program, "--quiet", "--json", *map(str, arguments)]

    def records(self, *arguments: object) -> list[Any]:
        """Runs a client command, which must succeed, and returns its records."""
        return [json.loads(line) for line in machine.run(self.command(*arguments), self.env).output.splitlines()]

    def poll(self, *arguments: object) -> list[Any]:
        """As `records`, but returns none if the command fails. Raises `Failed` if a server has exited."""
        for server in (*self.namenodes, *self.datanodes):
            if server.process.poll() is not None:
                with open(self._log(server.address), errors="replace") as log:
                    raise machine.Failed(f"the server at {server.address} exited: {log.read()[-2000:]}")
        try:
            return self.records(*arguments)
        except machine.Failed:
            return []

    def leader(self) -> Server:
        """The namenode that leads now."""
        leaders = [member["address"] for member in self.records("admin", "members") if member["role"] == "leader"]
        for namenode in self.namenodes:
            if namenode.address in leaders:
                return namenode
        raise machine.Failed("the group has no leader")

    def wait_until_serving(self) -> None:
        """Waits until a namenode responds."""
        machine.wait_until("the namenode responds", lambda: self.poll("stat", "/"))

    def wait_until_healthy(self) -> None:
        """Waits until every namenode votes and has caught up, and every datanode is live."""

        def has_all_voters() -> bool:
            members = self.poll("admin", "members")
            ready = [it for it in members if it["role"] != "learner" and it["health"] == "healthy" and it["lag"] == 0]
            return len(ready) == len(self.namenodes) and any(it["role"] == "leader" for it in ready)

        def has_all_datanodes() -> bool:
            nodes = [node for report in self.poll("admin", "report") for node in report["datanodes"]]
            return sum(node["state"] == "live" for node in nodes) == len(self.datanodes)

        # A baseline binary may lack `admin members`.
        if len(self.namenodes) > 1:
            machine.wait_until("all namenodes vote and have caught up", has_all_voters, pause=0.2)
        if self.datanodes:
            machine.wait_until("all datanodes are live", has_all_datanodes, pause=0.2)

    def _serve(self, host: Host, port: int, *arguments: str) -> Server:
        # In a private network, the port of a stopped server must not be in the range of outgoing connections.
        address = f"{host.ip}:{machine.free_port() if host == LOOPBACK else port}"
        command = [*host.prefix, self.program, *arguments, "--listen", address]
        return Server(host, address, command, self._spawn(address, command))

    def _log(self, address: str) -> str:
        return f"{self.home}/{address}.log"

    def _spawn(self, address: str, command: list[str]) -> subprocess.Popen[bytes]:
        with open(self._log(address), "ab") as log:
            return subprocess.Popen(
                command, env=self.env, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True
            )
