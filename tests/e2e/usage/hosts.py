"""Hosts on which the tests run commands as a user would, with no hidden options."""

import os
import shlex
import signal
from contextlib import closing, suppress

from testbed.lab import (
    NO_FRONTENDS,
    TRACEBACK,
    CommandResult,
    NodeProcess,
    Row,
    is_running,
)
from testbed.lab.namespaces import NamespaceLab
from testbed.lab.terminal import PtyProcess


class Host:
    """A user's shell on a host that has its own network, home and /etc/hosts."""

    def __init__(self, lab: NamespaceLab, name: str) -> None:
        self.lab = lab
        self.name = name
        self.ip = lab.host_of(name)
        self.home = lab.home / f"home-{name}"
        self.home.mkdir()
        self.data_dir = self.home / ".local/share/gossipchat"
        self.hosts_file = self.home / "hosts"
        self.hosts_file.write_text("127.0.0.1 localhost\n")

    def run(self, command: str) -> CommandResult:
        """Run a shell command in the home directory."""
        return self.lab.run(*self._shell(command))

    def terminal(self, command: str) -> closing[PtyProcess]:
        """Start a shell command on a terminal."""
        return closing(PtyProcess(self.lab, *self._shell(f"exec {command}")))

    def _shell(self, command: str) -> tuple[str, ...]:
        home = shlex.quote(str(self.home))
        setup = f"cd {home} && mount --bind hosts /etc/hosts && export HOME={home}"
        prefix = self.lab.command_prefix(self.name)
        return (*prefix, "unshare", "--mount", "sh", "-c", f"{setup} && {command}")

    def check(self, command: str) -> CommandResult:
        """Run a shell command that must succeed."""
        result = self.run(command)
        assert result.returncode == 0, result
        return result

    def start(self, *seeds: str) -> CommandResult:
        """Start a daemon with nothing but ``--seed`` options."""
        options = "".join(f" --seed {seed}" for seed in seeds)
        return self.check(f"twistd gossipchat{options}")

    def stop(self) -> None:
        pid = int((self.home / "twistd.pid").read_text())
        self.check("gossipchat stop")
        self.lab.wait_for(lambda: not is_running(pid), "the daemon has exited")

    def status(self) -> Row:
        return self._ask("status")[0]

    def alive_addresses(self) -> set[str]:
        members = self._ask("members")
        return {member["address"] for member in members if member["status"] == "alive"}

    def _ask(self, command: str) -> list[Row]:
        """Run a command without a shell, which is cheap enough for polling."""
        result = self.lab.run_client(command, "--json", f"--data={self.data_dir}")
        assert result.returncode == 0, result
        return result.rows

    def wait_until_healthy_with(self, *addresses: str) -> None:
        """Wait until exactly these members are alive and the node is healthy."""
        self.lab.wait_for(
            lambda: (
                self.alive_addresses() == set(addresses) and self.status()["healthy"]
            ),
            "the node is healthy",
        )

    def add_second_network(self, ip: str) -> None:
        """Add a default route through a network on which there are no members."""
        self.check("ip link add wan0 type veth peer name wan1")
        self.check(f"ip address add {ip}/24 dev wan0")
        self.check("ip link set wan0 up && ip link set wan1 up")
        self.check("ip route add default dev wan0")

    def close(self) -> None:
        """Kill this host's daemons, and fail if any of them logged a traceback."""
        for pid_file in self.home.glob("*.pid"):
            with suppress(OSError, ValueError):
                os.kill(int(pid_file.read_text()), signal.SIGKILL)
        for log_file in self.home.glob("*.log"):
            log = log_file.read_text()
            assert not TRACEBACK.search(log), log


class _NodeWithoutListen(NodeProcess):
    def command(self) -> tuple[str, ...]:
        identity = ("--name", self.name, "--data", str(self.data_dir))
        return (*self.program, *identity, *self.options)


def start_seeded_daemon(lab: NamespaceLab, name: str, *options: str) -> NodeProcess:
    """Start the README's daemon on the named host, with the host "one" as its seed."""
    seed = ("--seed", f"{lab.host_of('one')}:7946")
    node = _NodeWithoutListen(lab, name, (*NO_FRONTENDS, *seed, *options))
    lab.nodes.append(node)
    node.start()
    if name != "one":
        node.wait_for_status("one", "alive")
    return node
