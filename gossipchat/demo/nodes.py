"""
The nodes of a demo: their processes and folders, and the wall between them.

Whatever becomes of the demo, nothing of it stays. Its nodes are killed with it by the
kernel, and a helper in a session of its own removes their folder. That one reads a pipe
which the demo and all nodes hold open, and into which nobody writes: when it ends, the
last of them has.
"""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import sys
from collections.abc import Iterable, Sequence
from contextlib import suppress
from enum import Enum
from pathlib import Path
from random import SystemRandom

from gossipchat.errors import RefusedError

NAMES = ("anna", "bert", "clara", "dora", "emil", "fritz", "gerd", "hanna", "ida")
FEWEST, MOST = 3, len(NAMES)

SEEDS = 2
"""Nodes that each other one joins by: one of them may be the one that is killed."""

FIRST_PORT = 7946

HELPER = """
home=$(mktemp -d "${TMPDIR:-/tmp}/gossipchat-demo-XXXXXX") || exit
echo "$home"
cat
rm -rf -- "$home"
"""


class ProcessState(Enum):
    """How the process of a node is."""

    RUNS = "runs"
    FROZEN = "frozen"
    ENDED = "ended"


class DemoNode:
    """One node: a process like that of `gossipchat node`, and its folder."""

    def __init__(self, name: str, host: str, port: int, home: Path) -> None:
        self.name = name
        self.host = host
        self.address = f"{host}:{port}"
        self.data = home / name
        self.side = 0
        """Of the wall: nodes on different sides hear nothing of each other."""
        self.frozen = False
        self.process: subprocess.Popen[bytes] | None = None
        self._log = home / f"{name}.log"
        self._log_begins = 0

    @property
    def state(self) -> ProcessState:
        """As it is now, even if somebody else has ended the process."""
        if self.process is None or self.process.poll() is not None:
            return ProcessState.ENDED
        return ProcessState.FROZEN if self.frozen else ProcessState.RUNS

    @property
    def runs(self) -> bool:
        return self.state is ProcessState.RUNS

    def start(self, seeds: Iterable[DemoNode], lifeline: int) -> None:
        """Begin the process; *lifeline* is a descriptor that it shall hold open."""
        options = ["--name", self.name, "--nick", self.name, "--data", str(self.data)]
        options += ["--listen", self.address, "--profile", "local"]
        options += ["--irc", "none"]
        for seed in seeds:
            options += ["--seed", seed.address]
        program = [sys.executable, "-P", "-m", "gossipchat.demo.walled"]
        with self._log.open("ab") as log:
            self._log_begins = log.tell()
            self.process = subprocess.Popen(  # noqa: S603
                [*program, self.host, str(os.getpid()), *options],
                stdin=subprocess.PIPE,
                stdout=log,
                stderr=subprocess.STDOUT,
                start_new_session=True,
                pass_fds=[lifeline],
            )
        self.frozen = False

    @property
    def is_up(self) -> bool:
        """Whether it has said so since it was started."""
        return any(line.startswith("gossipchat up:") for line in self._log_lines())

    def last_words(self) -> str:
        """Why it has ended, as it says, if it could."""
        said = (line for line in reversed(self._log_lines()) if line)
        return next(said, "somebody has killed it")

    def _log_lines(self) -> list[str]:
        with self._log.open("rb") as log:
            log.seek(self._log_begins)
            return log.read().decode("utf-8", "replace").splitlines()

    def send(self, number: signal.Signals) -> None:
        """Send that signal to the process; one that has ended gets none."""
        if self.process is not None:
            self.process.send_signal(number)

    def hear_nothing_from(self, others: Iterable[DemoNode]) -> None:
        """From now on, and from all but them again."""
        if self.process is not None and self.process.stdin is not None:
            hosts = " ".join(other.host for other in others)
            with suppress(BrokenPipeError):  # it has ended
                os.write(self.process.stdin.fileno(), f"{hosts}\n".encode("ascii"))


class DemoCluster:
    """
    *count* nodes, each with an address of its own on loopback; none is started yet.

    *keep*: a folder for what they have on disk, which stays. Raises Refused with a
    sentence when it can't be used.
    """

    def __init__(self, count: int, keep: Path | None = None) -> None:
        ours, self._lifeline = os.pipe()
        self._helper: subprocess.Popen[str] | None = None
        if keep is None:
            self._helper = subprocess.Popen(  # noqa: S603
                ["/bin/sh", "-c", HELPER],
                stdin=ours,
                stdout=subprocess.PIPE,
                start_new_session=True,
                text=True,
            )
            said = self._helper.stdout
            made = said.readline().rstrip("\n") if said else ""
            if not made:
                raise RefusedError("no folder can be made: choose one with --keep DIR")
            self.home = Path(made)
        else:
            self.home = empty_folder(keep)
        os.close(ours)
        chance = SystemRandom()
        net = f"127.{chance.randint(1, 254)}.{chance.randint(0, 255)}"
        port = free_port()
        self.nodes = [
            DemoNode(name, f"{net}.{number}", port, self.home)
            for number, name in enumerate(NAMES[:count], 1)
        ]

    def start(self, node: DemoNode) -> None:
        """Begin its process, with what it has on disk if it ran before."""
        others = [other for other in self.nodes if other is not node]
        node.start(others[:SEEDS], self._lifeline)
        self._stand(node)

    def kill(self, node: DemoNode) -> None:
        """End its process at once (`kill -9`)."""
        node.send(signal.SIGKILL)
        if node.process is not None:
            node.process.wait()

    def freeze(self, node: DemoNode, frozen: bool = True) -> None:
        """Have its process stand still, or go on."""
        node.send(signal.SIGSTOP if frozen else signal.SIGCONT)
        node.frozen = frozen

    def cut(self, *sides: Sequence[DemoNode]) -> None:
        """Put up a wall between *sides*; one side: take it down."""
        for number, side in enumerate(sides):
            for node in side:
                node.side = number
        for node in self.nodes:
            self._stand(node)

    def _stand(self, node: DemoNode) -> None:
        node.hear_nothing_from(other for other in self.nodes if other.side != node.side)

    def end(self) -> None:
        """Kill all that runs, frozen ones too; their folder is gone when it returns."""
        for node in self.nodes:
            self.kill(node)
        os.close(self._lifeline)
        if self._helper is not None:
            self._helper.wait()


def empty_folder(path: Path) -> Path:
    """*path*, made if it was not there. Raises Refused unless it is empty."""
    try:
        path.mkdir(mode=0o700, parents=True, exist_ok=True)
        if any(path.iterdir()):
            raise RefusedError(f"{path} is not empty: choose another with --keep DIR")
    except OSError as problem:
        raise RefusedError(
            f"can't use {path}: {problem.strerror}; choose another with --keep DIR"
        ) from None
    return path


def free_port() -> int:
    """A port that nobody has on any address: one number looks good on a screen."""
    for port in range(FIRST_PORT, FIRST_PORT + 1000):
        with (
            socket.socket(socket.AF_INET, socket.SOCK_STREAM) as tcp,
            socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as udp,
        ):
            try:
                tcp.bind(("", port))
                udp.bind(("", port))
            except OSError:
                continue
            return port
    raise RefusedError(f"no port is free from {FIRST_PORT} on")
