"""
Start real nodes the way a user would, each with its own data directory and address.

A :class:`Lab` owns everything it starts. Closing it kills its processes and removes its
temporary directory.
"""

import contextlib
import errno
import json
import os
import re
import shutil
import signal
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from random import SystemRandom
from typing import IO

from testbed.lab.forking import ForkedProcess, run_forked
from testbed.lab.lab_process import Process
from testbed.lab.measuring import coverage_variables, save_coverage
from testbed.lab.node import TWISTD_FOREGROUND, MemberProcess, NodeProcess
from testbed.lab.output import CommandResult
from testbed.lab.processes import BIN, command_line_of, find_program, is_running, tail
from testbed.lab.waiting import (
    COMMAND_TIMEOUT,
    DEFAULT_TIMEOUT,
    POLL_INTERVAL,
    T,
    pause,
    wait_until,
)
from testbed.network.cleanup import NAMESPACE_DIR
from testbed.network.namespaces import connect_in
from testbed.team_builder import TeamBuilder

TRACEBACK = re.compile(r"Traceback|Unhandled")
TRACEBACK_LINES = 30

NO_FRONTENDS = ("--irc", "none", "--web", "none")


CONNECT_TIMEOUT = 20.0
"""Seconds for which a connection from a test waits to connect or to read."""


class Lab:
    """
    A group of test processes with a private temporary directory and loopback address.

    Args:
        record_timing: Receives the time that each wait took.
        home: An empty directory to use, and to remove, instead of a new one.

    Attributes:
        forks_nodes: Whether nodes and their client commands are forked from an
            interpreter that has already imported their code, where that is possible.
            This saves up to a second each, but distorts a process's start time and
            memory, and hides what it imports.
        starts_sessions: Whether each spawned process gets a session of its own.
    """

    def __init__(
        self, record_timing: Callable[[str, float], None], *, home: Path | None = None
    ) -> None:
        # pytest's tmp_path can exceed the 107-byte limit on Unix socket paths.
        self.home = home or Path(tempfile.mkdtemp(prefix="gc-", dir="/tmp"))
        self.host = loopback_host()
        self.nodes: list[NodeProcess] = []
        self.record_timing = record_timing
        self.command_prefixes: dict[str, tuple[str, ...]] = {}
        """Arguments to prepend to a node's command, keyed by node name."""
        self.forks_nodes = False
        self.starts_sessions = True
        self._processes: list[Process] = []
        self._config_count = 0

    def connect_locally(self, name: str, port: int) -> socket.socket:
        """Open a TCP connection to a loopback port on the named node's host."""
        if namespace := self.namespace_of(name):
            return connect_in(namespace, port, CONNECT_TIMEOUT)
        return socket.create_connection(("127.0.0.1", port), CONNECT_TIMEOUT)

    def start(
        self, name: str, *options: str, seeds: Sequence[MemberProcess] = ()
    ) -> NodeProcess:
        """Start a node with the given seeds and wait until it is up."""
        node = self.launch(name, *options, seeds=seeds)
        node.wait_until_up()
        return node

    def launch(
        self, name: str, *options: str, seeds: Sequence[MemberProcess] = ()
    ) -> NodeProcess:
        """Start a node without waiting for it. Its data directory is named after it."""
        seed_options = [part for seed in seeds for part in ("--seed", seed.address)]
        node = NodeProcess(self, name, (*NO_FRONTENDS, *seed_options, *options))
        self.nodes.append(node)
        node.launch()
        return node

    def cluster(self, *names: str, options: Sequence[str] = ()) -> list[NodeProcess]:
        """
        Start nodes that join through the first one, and wait for them to converge.
        """
        first = self.start(names[0], *options)
        rest = [self.launch(name, *options, seeds=[first]) for name in names[1:]]
        for node in rest:
            node.wait_until_up()
        nodes = [first, *rest]
        self.wait_for_all_alive(nodes)
        return nodes

    def start_team(
        self, team: TeamBuilder, *names: str, options: Sequence[str] = ()
    ) -> list[NodeProcess]:
        """
        Start the named devices of a team (by default, all) and wait for them to
        converge.

        To start a device in another way, first call ``team.install`` with the directory
        ``lab.home / name``.
        """
        names = names or tuple(team.identities)
        for name in names:
            team.install(name, self.home / name)
        return self.cluster(*names, options=options)

    def host_of(self, name: str) -> str:
        """Return the IP address that the named node listens on."""
        return self.host

    def namespace_of(self, name: str) -> str | None:
        """Return the network namespace that the named node runs in, if it has one."""
        return None

    def command_prefix(self, name: str) -> tuple[str, ...]:
        """Return the arguments to prepend to a command for the named node's host."""
        namespace = self.namespace_of(name)
        netns_exec = ("ip", "netns", "exec", namespace) if namespace else ()
        return (*netns_exec, *self.command_prefixes.get(name, ()))

    def config_option(self, text: str) -> tuple[str, str]:
        """Write TOML settings to a file and return the ``--config`` option for it."""
        path = self.home / f"settings-{self._config_count}.toml"
        self._config_count += 1
        path.write_text(text, encoding="utf-8")
        return "--config", str(path)

    def no_rate_limit(self) -> tuple[str, str]:
        """Return a ``--config`` option that disables the message rate limit."""
        return self.config_option("chat.say_rate = 0")

    def install_key(self, key: str, *names: str) -> None:
        """Write a keyring for each named node to load the next time it starts."""
        for name in names:
            keyring = self.home / name / "keyring.json"
            keyring.parent.mkdir(mode=0o700, exist_ok=True)
            keyring.touch(mode=0o600)
            keyring.write_text(json.dumps([key]), encoding="ascii")

    def wait_for_member(
        self, nodes: Sequence[NodeProcess], name: str, **fields: str
    ) -> None:
        """
        Wait until every node lists the member as alive, with the given field values.
        """
        expected = {"status": "alive", **fields}.items()
        self.wait_for_each(
            nodes,
            lambda node: node.member(name).items() >= expected,
            f"{name} is alive",
        )

    def wait_for_all_alive(self, nodes: Sequence[NodeProcess]) -> None:
        """Wait until each of the nodes lists all of them as alive."""
        names = {node.name for node in nodes}
        self.wait_for_each(
            nodes,
            lambda node: node.names("alive") >= names,
            f"all {len(nodes)} nodes see each other as alive",
        )

    def wait_for_nicks(self, nodes: Sequence[NodeProcess], *nicks: str) -> None:
        """
        Wait until each node knows people by these nicks.

        Outside a team, a nick is in its person's feed. It can therefore arrive after
        their node is alive, and even after one of their messages.
        """
        self.wait_for_each(
            nodes,
            lambda node: {row["nick"] for row in node.stream("people")} >= set(nicks),
            "the nicks are known",
        )

    def wait_for_texts(self, nodes: Sequence[NodeProcess], *texts: str) -> None:
        """
        Wait until all nodes have the same lobby history, with exactly these texts.

        The order of ``texts`` does not matter.
        """
        expected = sorted(texts)

        def histories_match() -> bool:
            first, *others = (node.comparable_history() for node in nodes)
            by_id = {row["id"]: row["text"] for row in first}
            has_all = len(by_id) == len(first) and sorted(by_id.values()) == expected
            return has_all and all(other == first for other in others)

        self.wait_for(histories_match, "every node has each message once", timeout=100)

    def wait_for(
        self,
        condition: Callable[[], T | None],
        description: str = "",
        timeout: float = DEFAULT_TIMEOUT,
    ) -> T:
        """
        Poll ``condition`` until it returns a truthy value, and return that value.

        If a description is given, the time spent waiting is reported in the summary at
        the end of the test run.

        Raises:
            AssertionError: The condition was not met within ``timeout`` seconds.
        """
        started_at = time.monotonic()
        result = wait_until(condition, description or "the condition", timeout)
        if description:
            self.record_timing(description, time.monotonic() - started_at)
        return result

    def wait_for_each(
        self,
        items: Iterable[T],
        condition: Callable[[T], object],
        description: str = "",
        timeout: float = DEFAULT_TIMEOUT,
    ) -> None:
        """Wait until ``condition`` has been true at least once for every item."""
        pending = list(items)

        def all_done() -> bool:
            pending[:] = [item for item in pending if not condition(item)]
            return not pending

        self.wait_for(all_done, description, timeout)

    def assert_holds(
        self, condition: Callable[[], bool], description: str, seconds: float
    ) -> None:
        """Poll ``condition`` for ``seconds`` and assert that it is true every time."""
        deadline = time.monotonic() + seconds
        while time.monotonic() < deadline:
            assert condition(), f"no longer true: {description}"
            pause(POLL_INTERVAL * 5)

    def run(self, *command: str, stdin: str = "") -> CommandResult:
        """Run a command to completion and capture its output."""
        argv = [find_program(command[0]), *command[1:]]
        if self._can_fork(command):
            return run_forked(
                argv, stdin=stdin, directory=self.home, environment=self.environment()
            )
        result = subprocess.run(
            argv,
            input=stdin,
            capture_output=True,
            text=True,
            cwd=self.home,
            env=self.environment(),
            timeout=COMMAND_TIMEOUT,
            check=False,
        )
        return CommandResult(result.returncode, result.stdout, result.stderr)

    def run_client(self, *words: str, stdin: str = "") -> CommandResult:
        """Run ``gossipchat WORDS`` to completion and capture its output."""
        return self.run("gossipchat", *words, stdin=stdin)

    def spawn_client(self, *words: str, output: IO[bytes]) -> Process:
        """Start ``gossipchat WORDS`` like ``spawn``, but forked if the lab allows."""
        if not self.forks_nodes:
            return self.spawn("gossipchat", *words, output=output)
        return self._fork(("gossipchat", *words), output, namespace=None)

    def spawn(
        self, *command: str, output: IO[bytes] | int, stdin: int | None = None
    ) -> subprocess.Popen[bytes]:
        """Start a background process that writes stdout and stderr to ``output``."""
        process = subprocess.Popen(
            [find_program(command[0]), *command[1:]],
            stdin=subprocess.DEVNULL if stdin is None else stdin,
            stdout=output,
            stderr=subprocess.STDOUT,
            cwd=self.home,
            env=self.environment(),
            start_new_session=self.starts_sessions,
        )
        self._processes.append(process)
        return process

    def spawn_member(
        self, name: str, command: tuple[str, ...], output: IO[bytes]
    ) -> Process:
        """Start the named member's process on its host."""
        if self.command_prefixes.get(name) or not self._can_fork(command):
            return self.spawn(*self.command_prefix(name), *command, output=output)
        return self._fork(command, output, self.namespace_of(name))

    def _can_fork(self, command: tuple[str, ...]) -> bool:
        is_node = command[: len(TWISTD_FOREGROUND)] == TWISTD_FOREGROUND
        return self.forks_nodes and (is_node or command[0] == "gossipchat")

    def _fork(
        self, command: Sequence[str], output: IO[bytes], namespace: str | None
    ) -> ForkedProcess:
        with open(os.devnull, "rb") as no_input:
            process = ForkedProcess(
                [find_program(command[0]), *command[1:]],
                streams=(no_input, output, output),
                directory=self.home,
                environment=self.environment(),
                namespace=NAMESPACE_DIR / namespace if namespace else None,
            )
        self._processes.append(process)
        return process

    def environment(self) -> dict[str, str]:
        """
        Return environment variables that make the lab's directory the user's home.
        """
        return {
            "PATH": f"{BIN}:{os.environ.get('PATH', os.defpath)}",
            "HOME": str(self.home),
            "USER": "lab",
            "LOGNAME": "lab",
            "LANG": "C.UTF-8",
            "TERM": "dumb",
            "TMPDIR": str(self.home),
            **coverage_variables(),
        }

    def logs(self) -> str:
        """Return the last lines of every log, for the report of a failed test."""
        return "\n".join(
            f"--- {path.name} ---\n{tail(path)}"
            for path in sorted(self.home.glob("*.log"))
        )

    def tracebacks(self) -> list[str]:
        """
        Return an excerpt for each unhandled exception in the logs.

        Each excerpt includes the lines after the match, because the log files are
        deleted before anyone reads the test report.
        """
        excerpts = []
        for path in sorted(self.home.glob("*.log")):
            lines = path.read_text("utf-8", "replace").splitlines()
            for index, line in enumerate(lines):
                if TRACEBACK.search(line):
                    excerpt = "; ".join(lines[index : index + TRACEBACK_LINES])
                    excerpts.append(f"{path.name}: {excerpt}")
        return excerpts

    def signal_all(self, number: signal.Signals) -> None:
        """Signal every process that this lab started, without waiting for any."""
        for process in self._processes:
            process.send_signal(number)

    def close(self) -> None:
        """Kill the processes that this lab started and remove its directory."""
        save_coverage(self._processes)
        for process in self._processes:
            if process.poll() is None:
                process.kill()
                process.wait()
        for pidfile in self.home.glob("*.pid"):
            with contextlib.suppress(OSError, ValueError):  # it may have just exited
                pid = int(pidfile.read_text(encoding="ascii"))
                if is_running(pid) and str(self.home) in command_line_of(pid):
                    os.kill(pid, signal.SIGKILL)
        shutil.rmtree(self.home, ignore_errors=True)


RESERVATIONS: list[socket.socket] = []
"""Sockets that reserve this process's loopback addresses until it exits."""

RESERVATION_PORT = 7945
"""An otherwise unused port. The process that binds it owns that loopback address."""


def loopback_host() -> str:
    """
    Reserve an address in 127.0.0.0/8 that no other test on this host is using.

    With a private address, a node can restart on the same port, Serf agents can use
    their default ports, and tests can run in parallel.
    """
    rng = SystemRandom()
    while True:
        host = f"127.{rng.randint(1, 254)}.{rng.randint(0, 255)}.1"
        try:
            RESERVATIONS.append(socket.create_server((host, RESERVATION_PORT)))
        except OSError as exc:
            assert exc.errno == errno.EADDRINUSE, exc
            continue  # another test has reserved this address
        return host
