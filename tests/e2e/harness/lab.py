"""
Real nodes, started as a user starts them, with folders and addresses of their own.

A :class:`Lab` owns what it starts: its processes end with it, its folder goes.
Nothing here sleeps: whoever waits, waits for a condition, with a deadline.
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

from tests.e2e.harness.node import MemberProcess, NodeProcess
from tests.e2e.harness.output import CommandResult
from tests.e2e.harness.processes import (
    BIN,
    command_line_of,
    find_program,
    is_running,
    tail,
)
from tests.e2e.harness.waiting import (
    COMMAND_TIMEOUT,
    DEFAULT_TIMEOUT,
    POLL_INTERVAL,
    T,
    pause,
    wait_until,
)

TRACEBACK = re.compile(r"Traceback|Unhandled")
TRACEBACK_LINES = 30

NO_FRONTENDS = ("--irc", "none", "--web", "none")


class Lab:
    """A folder in /tmp, a loopback host of its own, and the nodes that live there."""

    def __init__(self, record_timing: Callable[[str, float], None]) -> None:
        # Not pytest's tmp_path: a socket's path may have 107 bytes.
        self.home = Path(tempfile.mkdtemp(prefix="gc-", dir="/tmp"))
        self.host = loopback_host()
        self.nodes: list[NodeProcess] = []
        self.record_timing = record_timing
        self.command_prefixes: dict[str, tuple[str, ...]] = {}
        """What stands before the command of a node, by name."""
        self._processes: list[subprocess.Popen[bytes]] = []
        self._settings = 0

    def start(
        self, name: str, *options: str, seeds: Sequence[MemberProcess] = ()
    ) -> NodeProcess:
        """A node named *name*, up, that knows *seeds*."""
        node = self.launch(name, *options, seeds=seeds)
        node.wait_until_up()
        return node

    def launch(
        self, name: str, *options: str, seeds: Sequence[MemberProcess] = ()
    ) -> NodeProcess:
        """A node that is being started; its folder is called *name* too."""
        given = [part for seed in seeds for part in ("--seed", seed.address)]
        node = NodeProcess(self, name, (*NO_FRONTENDS, *given, *options))
        self.nodes.append(node)
        node.launch()
        return node

    def cluster(self, *names: str, options: Sequence[str] = ()) -> list[NodeProcess]:
        """Nodes that all know each other: the first is everyone's seed."""
        first = self.start(names[0], *options)
        rest = [self.launch(name, *options, seeds=[first]) for name in names[1:]]
        for node in rest:
            node.wait_until_up()
        nodes = [first, *rest]
        self.wait_for_all_alive(nodes)
        return nodes

    def host_of(self, name: str) -> str:
        """The address that the node *name* listens on."""
        return self.host

    def command_prefix(self, name: str) -> tuple[str, ...]:
        """What stands before the command that starts the node *name*."""
        return self.command_prefixes.get(name, ())

    def config_option(self, text: str) -> tuple[str, str]:
        """The option that gives a node these settings, in TOML."""
        path = self.home / f"settings-{self._settings}.toml"
        self._settings += 1
        path.write_text(text, encoding="utf-8")
        return "--config", str(path)

    def no_rate_limit(self) -> tuple[str, str]:
        """The option with which users may speak as fast as they can."""
        return self.config_option("chat.say_rate = 0")

    def install_key(self, key: str, *names: str) -> None:
        """These nodes find *key* in their folders at their next start."""
        for name in names:
            ring = self.home / name / "keyring.json"
            ring.parent.mkdir(mode=0o700, exist_ok=True)
            ring.touch(mode=0o600)
            ring.write_text(json.dumps([key]), encoding="ascii")

    def wait_for_member(
        self, nodes: Sequence[NodeProcess], name: str, **fields: str
    ) -> None:
        """Until each of *nodes* lists *name* as alive, with these *fields*."""
        wanted = {"status": "alive", **fields}.items()
        self.wait_for_each(
            nodes, lambda node: node.member(name).items() >= wanted, f"{name} is there"
        )

    def wait_for_all_alive(self, nodes: Sequence[NodeProcess]) -> None:
        """Until each of *nodes* lists all of *nodes* as alive."""
        names = {node.name for node in nodes}
        self.wait_for_each(
            nodes,
            lambda node: node.names("alive") >= names,
            f"all {len(nodes)} list all as alive",
        )

    def wait_for_texts(self, nodes: Sequence[NodeProcess], *texts: str) -> None:
        """Until all tell one history, which has just these *texts*, in any order."""
        wanted = sorted(texts)

        def agree() -> bool:
            first, *others = (node.comparable_history() for node in nodes)
            by_id = {row["id"]: row["text"] for row in first}
            has_all = len(by_id) == len(first) and sorted(by_id.values()) == wanted
            return has_all and all(other == first for other in others)

        self.wait_for(agree, "all have all, once", 100)

    def wait_for(
        self,
        condition: Callable[[], T | None],
        description: str = "",
        timeout: float = DEFAULT_TIMEOUT,
    ) -> T:
        """
        What *condition* gives, as soon as that is true; AssertionError after *deadline*
        seconds. If *what* names it, it is among the figures at the end of the run.
        """
        began = time.monotonic()
        result = wait_until(condition, description or "the condition", timeout)
        if description:
            self.record_timing(description, time.monotonic() - began)
        return result

    def wait_for_each(
        self,
        items: Iterable[T],
        condition: Callable[[T], object],
        description: str = "",
        timeout: float = DEFAULT_TIMEOUT,
    ) -> None:
        """Until *condition* has been true of each of *several*."""
        left = list(items)

        def none_left() -> bool:
            left[:] = [one for one in left if not condition(one)]
            return not left

        self.wait_for(none_left, description, timeout)

    def assert_holds(
        self, condition: Callable[[], bool], description: str, seconds: float
    ) -> None:
        """*condition* holds at every look for *seconds*."""
        ends = time.monotonic() + seconds
        while time.monotonic() < ends:
            assert condition(), f"{description}: no longer"
            pause(POLL_INTERVAL * 5)

    def run(self, *command: str, stdin: str | None = None) -> CommandResult:
        """*command* to its end, with *text* as its standard input."""
        done = subprocess.run(
            [find_program(command[0]), *command[1:]],
            input=stdin if stdin is not None else "",
            capture_output=True,
            text=True,
            cwd=self.home,
            env=self.environment(),
            timeout=COMMAND_TIMEOUT,
            check=False,
        )
        return CommandResult(done.returncode, done.stdout, done.stderr)

    def spawn(
        self, *command: str, output: IO[bytes] | int, stdin: int | None = None
    ) -> subprocess.Popen[bytes]:
        """*command* beside us; both its outputs go to *output*."""
        process = subprocess.Popen(
            [find_program(command[0]), *command[1:]],
            stdin=subprocess.DEVNULL if stdin is None else stdin,
            stdout=output,
            stderr=subprocess.STDOUT,
            cwd=self.home,
            env=self.environment(),
            start_new_session=True,
        )
        self._processes.append(process)
        return process

    def environment(self) -> dict[str, str]:
        """A user who has never been here, in this Python environment."""
        here = {"PATH": f"{BIN}:{os.environ.get('PATH', os.defpath)}"}
        user = {"HOME": str(self.home), "USER": "lab", "LOGNAME": "lab"}
        rest = {"LANG": "C.UTF-8", "TERM": "dumb", "TMPDIR": str(self.home)}
        return here | user | rest

    def logs(self) -> str:
        """The ends of all logs, for whoever reads why a test failed."""
        return "\n".join(
            f"--- {path.name} ---\n{tail(path)}"
            for path in sorted(self.home.glob("*.log"))
        )

    def tracebacks(self) -> list[str]:
        """
        Where any log speaks of an exception nobody handled: that line, and those that
        follow, since the log is gone when somebody reads of it.
        """
        return [
            f"{path.name}: {'; '.join(lines[number : number + TRACEBACK_LINES])}"
            for path in sorted(self.home.glob("*.log"))
            for lines in [path.read_text("utf-8", "replace").splitlines()]
            for number, line in enumerate(lines)
            if TRACEBACK.search(line)
        ]

    def close(self) -> None:
        """End what was started here, and only that; remove the folder."""
        for process in self._processes:
            if process.poll() is None:
                process.kill()
                process.wait()
        for pidfile in self.home.glob("*.pid"):
            with contextlib.suppress(OSError, ValueError):  # it ends as we look
                pid = int(pidfile.read_text(encoding="ascii"))
                if is_running(pid) and str(self.home) in command_line_of(pid):
                    os.kill(pid, signal.SIGKILL)
        shutil.rmtree(self.home, ignore_errors=True)


RESERVATIONS: list[socket.socket] = []
"""What keeps the addresses of this process for it, until it ends."""

RESERVATION_PORT = 7945
"""Nobody else's: whoever listens there has the whole address."""


def loopback_host() -> str:
    """
    An address in 127/8 that no other test of this machine has: so a node can come
    back to its port, agents can have theirs, and tests run beside each other.
    """
    chance = SystemRandom()
    while True:
        host = f"127.{chance.randint(1, 254)}.{chance.randint(0, 255)}.1"
        try:
            RESERVATIONS.append(socket.create_server((host, RESERVATION_PORT)))
        except OSError as problem:
            assert problem.errno == errno.EADDRINUSE, problem
            continue  # another test was there first
        return host
