"""
One real node, the user who asks it things, and what it shares with an agent.
"""

import re
import signal
import time
from abc import ABC, abstractmethod
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from gossipchat.client.connection import Client, connect
from tests.e2e.harness.in_process import run_in_process
from tests.e2e.harness.output import CommandResult, Follower, Row
from tests.e2e.harness.waiting import COMMAND_TIMEOUT, DEFAULT_TIMEOUT, wait_until

if TYPE_CHECKING:
    from tests.e2e.harness import Lab

UP_LINE = re.compile(r"^gossipchat up: (\S+) (\S+) api=(\S+)(.*)$", re.MULTILINE)

TWISTD_FOREGROUND = ("twistd", "-n", "--pidfile=", "gossipchat")


class MemberProcess(ABC):
    """A process that is a member of a cluster: a node, or an agent of Serf."""

    address: str
    """HOST:PORT; of a node as it said when it came up."""

    def __init__(self, lab: "Lab", name: str, log: str) -> None:
        self.lab, self.name, self.log = lab, name, lab.home / log
        self._log_start = 0

    @abstractmethod
    def command(self) -> tuple[str, ...]:
        """What a user types to start it."""

    @abstractmethod
    def is_up(self) -> bool: ...

    @abstractmethod
    def members(self) -> dict[str, str]:
        """The status of each, as seen from here."""

    def launch(self) -> None:
        """Start the process; it is up later."""
        with self.log.open("ab") as log:
            self._log_start = log.tell()
            command = (*self.lab.command_prefix(self.name), *self.command())
            self.process = self.lab.spawn(*command, output=log)

    def wait_until_up(self) -> None:
        wait_until(self.is_up, f"{self.name} is up", DEFAULT_TIMEOUT)

    def start(self) -> None:
        self.launch()
        self.wait_until_up()

    @property
    def pid(self) -> int:
        return self.process.pid

    @property
    def socket_address(self) -> tuple[str, int]:
        """Its address, for sockets."""
        host, _, port = self.address.rpartition(":")
        return host, int(port)

    def output(self) -> str:
        """All that this process has printed and logged."""
        with self.log.open("rb") as log:
            log.seek(self._log_start)
            return log.read().decode("utf-8", "replace")

    def signal(self, number: signal.Signals) -> None:
        self.process.send_signal(number)

    def kill(self) -> None:
        """kill -9: no time to say goodbye."""
        self.process.kill()
        self.process.wait()

    def freeze(self) -> None:
        """SIGSTOP: it runs no more, but its sockets stay."""
        self.signal(signal.SIGSTOP)

    def thaw(self) -> None:
        """SIGCONT."""
        self.signal(signal.SIGCONT)

    def stop(self) -> int:
        """SIGTERM; the exit status."""
        self.signal(signal.SIGTERM)
        return self.wait_for_exit()

    def wait_for_exit(self) -> int:
        """The exit status, as soon as there is one."""
        self.lab.wait_for(
            lambda: self.process.poll() is not None, f"{self.name} has ended"
        )
        return self.process.returncode

    def log_lines(self, pattern: str = "") -> list[str]:
        """The lines of its log, of all its starts, in which *pattern* is found."""
        text = self.log.read_text(encoding="utf-8", errors="replace")
        return [line for line in text.splitlines() if re.search(pattern, line)]

    def names(self, status: str) -> set[str]:
        return {name for name, has in self.members().items() if has == status}

    def status_of(self, name: str) -> str | None:
        return self.members().get(name)

    def wait_for_status(
        self, name: str, status: str, timeout: float = DEFAULT_TIMEOUT
    ) -> None:
        what = f"{self.name} sees {name} {status}"
        self.lab.wait_for(lambda: self.status_of(name) == status, what, timeout)


class NodeProcess(MemberProcess):
    """One node: its process, its folder, and the user who asks it things."""

    def __init__(self, lab: "Lab", name: str, options: Sequence[str]) -> None:
        super().__init__(lab, name, f"{name}.log")
        self.options = tuple(options)
        self.data_dir = lab.home / name
        self.listen = f"{lab.host_of(name)}:0"

    def command(self) -> tuple[str, ...]:
        own = (
            "--name",
            self.name,
            "--data",
            str(self.data_dir),
            "--listen",
            self.listen,
        )
        return (*TWISTD_FOREGROUND, *own, *self.options)

    def restart(self) -> None:
        """Start again with the same folder, at the same address; wait until up."""
        self.listen = self.address
        self.start()

    def is_up(self) -> bool:
        """Whether it has said so; AssertionError when the process ended without."""
        ended = self.process.poll()
        if up := UP_LINE.search(self.output()):
            self.address = up[2]
        assert up or ended is None, f"{self.name} ended with {ended}: {self.output()}"
        return bool(up)

    def leave(self) -> None:
        assert self.run_cli("leave").returncode == 0
        assert self.wait_for_exit() == 0

    def connect(self) -> Client:
        """A connection to api.sock, cheaper than a command for each question."""
        return connect(self.data_dir)

    def run_cli(self, *words: str) -> CommandResult:
        """`gossipchat WORDS` about this node."""
        return self.lab.run("gossipchat", *words, "--data", str(self.data_dir))

    def run_in_process(self, *words: str) -> CommandResult:
        """The same in this process: most of what a command takes is its start."""
        return run_in_process(
            *words, "--data", str(self.data_dir), timeout=COMMAND_TIMEOUT
        )

    def run_json(self, *words: str) -> list[Row]:
        """`gossipchat WORDS --json` about this node, which must succeed."""
        ran = self.run_in_process(*words, "--json")
        assert ran.returncode == 0, f"gossipchat {words}: {ran}"
        return ran.rows

    def say(self, text: str, room: str = "lobby") -> str:
        """Say *text*; the message's id."""
        return str(self.run_json("say", room, text)[0]["id"])

    def say_many(self, lines: Iterable[str], *words: str) -> list[Row]:
        """`gossipchat say WORDS -`, as fast as the node takes *lines*."""
        say = (
            "gossipchat",
            "say",
            *(words or ["lobby"]),
            "-",
            "--json",
            f"--data={self.data_dir}",
        )
        ran = self.lab.run(*say, stdin="".join(f"{line}\n" for line in lines))
        assert ran.returncode == 0, ran.stderr
        return ran.rows

    def comparable_history(self) -> list[Row]:
        """All pages of the lobby, without what each node sees in its own way."""
        rows = page = self.history()
        while len(page) == 1000:
            page = self.run_json(
                "history", "lobby", "--limit=1000", "--before", rows[0]["id"]
            )
            rows = page + rows
        return [row | dict.fromkeys(("n", "arrived", "late")) for row in rows]

    def history(self, room: str = "lobby") -> list[Row]:
        """All that carries text, in the one order."""
        return self.run_json("history", room, "--limit", "1000")

    def texts(self, room: str = "lobby") -> list[str]:
        return [row["text"] for row in self.history(room)]

    def ids(self, room: str = "lobby") -> list[str]:
        return [row["id"] for row in self.history(room)]

    def messages_by_arrival(self, *room: str) -> list[Row]:
        """All that was shown here, in order of arrival."""
        return self.run_json("tail", *room, "--since", "0")

    def members(self) -> dict[str, str]:
        return {row["name"]: row["status"] for row in self.run_json("members")}

    def status(self) -> Row:
        return self.run_json("status")[0]

    def entries(self) -> int:
        return int(self.status()["entries"])

    def links(self) -> int:
        return int(self.status()["links"])

    def counter(self, what: str) -> int:
        return int(self.status()["counts"].get(what, 0))

    def member(self, name: str) -> Row:
        """One member as seen from here; empty when unknown."""
        return next(
            (row for row in self.run_json("members") if row["name"] == name), {}
        )

    def follow_members(self) -> Follower:
        """Returns when it has listed those that are known, and so misses no change."""
        known, seen = len(self.run_json("members")), self.follow("members")
        wait_until(
            lambda: len(seen.rows) >= known, "members are followed", DEFAULT_TIMEOUT
        )
        return seen

    def follow(self, *words: str) -> Follower:
        """`gossipchat WORDS --follow --json` beside us."""
        path = self.lab.home / f"{self.name}-{words[0]}-{time.monotonic_ns()}.log"
        line = (
            "gossipchat",
            *words,
            "--follow",
            "--json",
            "--data",
            str(self.data_dir),
        )
        with path.open("wb") as output:
            self.lab.spawn(*line, output=output)
        return Follower(path)

    def memory(self) -> int:
        """Resident bytes of the process."""
        status = Path(f"/proc/{self.pid}/status").read_text(encoding="ascii")
        kilobytes = re.search(r"^VmRSS:\s+(\d+) kB", status, re.MULTILINE)
        assert kilobytes is not None
        return int(kilobytes[1]) * 1024
