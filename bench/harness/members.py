"""Start a gossipchat node, a Serf agent or a kinship member, and connect to it."""

import subprocess
import sys
from pathlib import Path

from bench.harness.connections import (
    Connection,
    KinshipConnection,
    NodeConnection,
    SerfConnection,
)
from bench.harness.systems import KINSHIP, SERF, System
from testbed.lab.serf import agent_command
from testbed.network.hosts import Host

GOSSIP_PORT = 7946
SERF_RPC_PORT = 7373
KINSHIP_SCRIPT = Path(__file__).with_name("kinship_member.py")

PROFILE = "lan"
"""The timing preset. All three systems have one with this name."""


class Member:
    """
    One member process on its own host.

    Args:
        host: The host that runs the process. The member takes the host's name.
        system: The program to run.
        work_dir: The directory for the member's data, settings and log.
        is_listener: Whether connections to the member also report message deliveries.
        settings: The contents of a TOML settings file. Only gossipchat uses it.
        is_in_team: Whether the caller puts a team's files in the data directory.
    """

    def __init__(
        self,
        host: Host,
        system: System,
        work_dir: Path,
        *,
        is_listener: bool = False,
        settings: str = "",
        is_in_team: bool = False,
    ) -> None:
        self.host = host
        self.system = system
        self.name = host.name
        self.is_listener = is_listener
        self.data_dir = work_dir / self.name
        self._work_dir = work_dir
        self._log_path = work_dir / f"{self.name}.log"
        self._settings = settings
        self._is_in_team = is_in_team
        self._process: subprocess.Popen[bytes] | None = None

    @property
    def address(self) -> str:
        """The ``HOST:PORT`` at which other members reach this one."""
        return f"{self.host.ip_address}:{GOSSIP_PORT}"

    @property
    def rpc_address(self) -> str:
        """The ``HOST:PORT`` of a Serf agent's RPC server, as seen from its host."""
        return f"{self.host.local_address}:{SERF_RPC_PORT}"

    def start(self, seed: str | None = None) -> None:
        """Start the process without waiting for it, optionally joining a seed."""
        if self.system == SERF:
            command = self._serf_command(seed)
        elif self.system == KINSHIP:
            command = self._kinship_command(seed)
        else:
            command = self._node_command(seed)
        with self._log_path.open("ab") as log:
            self._process = self.host.start(
                command, log, self._work_dir, with_pipes=self.system == KINSHIP
            )

    def connect(self) -> Connection | None:
        """
        Return a connection to the member, or None if it is still starting.

        Raises:
            RuntimeError: The process has exited.
        """
        assert self._process is not None
        if self._process.poll() is not None:
            log = self._log_path.read_text(errors="replace")
            raise RuntimeError(f"{self.name} exited unexpectedly: {log[-2000:]}")
        if self.system == KINSHIP:
            return KinshipConnection(self._process, follow_messages=self.is_listener)
        try:
            if self.system == SERF:
                sock = self.host.connect(SERF_RPC_PORT)
                return SerfConnection(sock, follow_messages=self.is_listener)
            return NodeConnection(self.data_dir, follow_messages=self.is_listener)
        except OSError:
            return None

    def _node_command(self, seed: str | None) -> list[str]:
        """Write the node's settings file, and return its command line."""
        command = [self.system.executable("gossipchat"), "node"]
        command += ["--name", self.name, "--data", str(self.data_dir)]
        command += ["--listen", f"{self.host.listen_address}:{GOSSIP_PORT}"]
        command += ["--profile", PROFILE]
        command += ["--irc", "none", "--web", "none"]
        if not self.system.has_chat:
            command.append("--no-chat")
        if not self._is_in_team:
            command.append("--open")
        if seed:
            command += ["--seed", seed]
        if self._settings:
            settings_path = self._work_dir / f"{self.name}.toml"
            settings_path.write_text(self._settings, encoding="utf-8")
            command += ["--config", str(settings_path)]
        return command

    def _serf_command(self, seed: str | None) -> list[str]:
        command = list(agent_command(self.name, self.address, self.rpc_address))
        command.append(f"-profile={PROFILE}")
        if seed:
            command += [f"-retry-join={seed}", "-retry-interval=1s"]
        return command

    def _kinship_command(self, seed: str | None) -> list[str]:
        command = [sys.executable, str(KINSHIP_SCRIPT), self.name, self.address]
        command += [PROFILE]
        if seed:
            command.append(seed)
        return command
