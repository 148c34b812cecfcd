"""The command lines of the systems that benchmarks compare, and connections to them."""

import sys
from pathlib import Path

from bench.harness.connections import (
    Connection,
    KinshipConnection,
    NodeConnection,
    NodeEventConnection,
    SerfConnection,
)
from bench.harness.systems import KINSHIP, SERF, Access, System
from bench.harness.usage import Usage, read_usage
from testbed.lab import NO_FRONTENDS, Lab
from testbed.lab.lab_process import LabProcess
from testbed.lab.namespaces import NamespaceLab
from testbed.lab.serf import agent_command
from testbed.network.namespaces import NamespaceHost

GOSSIP_PORT = 7946
SERF_RPC_PORT = 7373
KINSHIP_SCRIPT = Path(__file__).with_name("kinship_member.py")

PROFILE = "lan"
"""The timing preset. All three systems have one with this name."""

CONNECT_INTERVAL = 0.05
"""Minimum seconds between two attempts to connect to a member that is starting."""


class Member(LabProcess):
    """
    A lab's process that runs Serf, kinship or any version of gossipchat.

    Unlike the tests' ``NodeProcess``, it does not use this checkout's API client.

    Args:
        lab: The lab that runs the process and gives it a host.
        name: The member's name.
        system: The program to run.
        is_listener: Whether connections to the member also report message deliveries.
        settings: The contents of a TOML settings file. Only gossipchat uses it.
    """

    def __init__(
        self,
        lab: Lab,
        name: str,
        system: System,
        *,
        is_listener: bool = False,
        settings: str = "",
    ) -> None:
        super().__init__(lab, name, f"{name}.log")
        self.system = system
        self.is_listener = is_listener
        self.data_dir = lab.home / name
        self.ip_address = lab.host_of(name)
        self.address = f"{self.ip_address}:{GOSSIP_PORT}"
        """The ``HOST:PORT`` at which other members reach this one."""
        self._has_namespace = isinstance(lab, NamespaceLab)
        self._kinship_socket = lab.home / f"{name}.sock"
        self._config_option = lab.config_option(settings) if settings else ()
        self._seed: str | None = None

    @property
    def host(self) -> NamespaceHost:
        """The member's network namespace. A member on loopback has none."""
        assert isinstance(self.lab, NamespaceLab), "namespaces are required"
        return self.lab.network_host(self.name)

    def command(self) -> tuple[str, ...]:
        """Return the command line that starts the member."""
        if self.system == SERF:
            return tuple(self._serf_command())
        if self.system == KINSHIP:
            return tuple(self._kinship_command())
        return tuple(self._node_command())

    def launch(self, seed: str | None = None) -> None:
        """Start the process without waiting for it, optionally joining a seed."""
        self._seed = seed
        super().launch()

    def connect(self) -> Connection | None:
        """
        Return a connection to the member, or None if it is still starting.

        Raises:
            RuntimeError: The process has exited.
        """
        self.check_running()
        follow = self.is_listener
        try:
            if self.system == SERF:
                sock = self.lab.connect_locally(self.name, SERF_RPC_PORT)
                sock.settimeout(None)  # With a timeout, even MSG_DONTWAIT would wait.
                return SerfConnection(sock, follow_messages=follow)
            if self.system == KINSHIP:
                return KinshipConnection(self._kinship_socket, follow_messages=follow)
            if self.system.sends_events:
                return NodeEventConnection(self.data_dir)
            return NodeConnection(self.data_dir, follow_messages=follow)
        except OSError:
            return None

    def usage(self) -> Usage:
        """Return the resources used so far. Traffic is not counted on loopback."""
        self.check_running()
        return read_usage(self.pid, with_traffic=self._has_namespace)

    def _node_command(self) -> list[str]:
        listen = self.host.listen_address if self._has_namespace else self.ip_address
        command = [self.system.executable("gossipchat"), "node"]
        command += ["--name", self.name, "--data", str(self.data_dir)]
        command += ["--listen", f"{listen}:{GOSSIP_PORT}"]
        command += ["--profile", PROFILE, *NO_FRONTENDS, *self._config_option]
        if not self.system.has_chat:
            command.append("--no-chat")
        if self.system.access is Access.OPEN:
            command.append("--open")
        if self._seed:
            command += ["--seed", self._seed]
        return command

    def _serf_command(self) -> list[str]:
        rpc_host = "127.0.0.1" if self._has_namespace else self.ip_address
        rpc_address = f"{rpc_host}:{SERF_RPC_PORT}"
        command = list(agent_command(self.name, self.address, rpc_address))
        command.append(f"-profile={PROFILE}")
        if self._seed:
            command += [f"-retry-join={self._seed}", "-retry-interval=1s"]
        return command

    def _kinship_command(self) -> list[str]:
        command = [sys.executable, str(KINSHIP_SCRIPT), str(self._kinship_socket)]
        command += [self.name, self.address, PROFILE]
        if self._seed:
            command.append(self._seed)
        return command
