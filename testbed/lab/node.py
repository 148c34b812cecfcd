"""Control and query a node process. The base class is shared with Serf agents."""

import re
import time
from abc import abstractmethod
from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING

from testbed.lab.api import JsonClient
from testbed.lab.in_process import run_in_process
from testbed.lab.lab_process import LabProcess
from testbed.lab.output import CommandResult, Follower, Row
from testbed.lab.waiting import COMMAND_TIMEOUT, DEFAULT_TIMEOUT, wait_until

if TYPE_CHECKING:
    from testbed.lab import Lab

UP_LINE = re.compile(r"^gossipchat up: (\S+) (\S+) api=(\S+)(.*)$", re.MULTILINE)

LOCAL_MESSAGE_FIELDS = (
    "n",
    "arrived",
    "late",
    "is_delayed",
    "changes",
    "is_own",
    "is_mention",
)
"""The fields of a message that differ from node to node."""

TWISTD_FOREGROUND = ("twistd", "-n", "--pidfile=", "gossipchat")


class MemberProcess(LabProcess):
    """A process that is a cluster member: either a gossipchat node or a Serf agent."""

    address: str
    """The member's HOST:PORT. For a node, this is read from its startup message."""

    @abstractmethod
    def is_up(self) -> bool:
        """Return whether the process has finished starting."""

    @abstractmethod
    def members(self) -> dict[str, str]:
        """Return the status of each member that this process knows, keyed by name."""

    def wait_until_up(self) -> None:
        wait_until(self.is_up, f"{self.name} is up", DEFAULT_TIMEOUT)

    def start(self) -> None:
        self.launch()
        self.wait_until_up()

    @property
    def socket_address(self) -> tuple[str, int]:
        """The member's address as a ``(host, port)`` tuple."""
        host, _, port = self.address.rpartition(":")
        return host, int(port)

    def names(self, status: str) -> set[str]:
        """Return the names of the members that have this status."""
        return {name for name, actual in self.members().items() if actual == status}

    def status_of(self, name: str) -> str | None:
        return self.members().get(name)

    def wait_for_status(
        self, name: str, status: str, timeout: float = DEFAULT_TIMEOUT
    ) -> None:
        description = f"{self.name} sees {name} as {status}"
        self.lab.wait_for(lambda: self.status_of(name) == status, description, timeout)


class NodeProcess(MemberProcess):
    """A gossipchat node process, with helpers that run client commands against it."""

    def __init__(self, lab: "Lab", name: str, options: Sequence[str]) -> None:
        super().__init__(lab, name, f"{name}.log")
        self.program: tuple[str, ...] = TWISTD_FOREGROUND
        """The part of the command line that precedes the options."""
        self.options = tuple(options)
        self.data_dir = lab.home / name
        self.listen = f"{lab.host_of(name)}:0"

    def command(self) -> tuple[str, ...]:
        node_options = (
            "--name",
            self.name,
            "--data",
            str(self.data_dir),
            "--listen",
            self.listen,
        )
        return (*self.program, *node_options, *self.options)

    def restart(self) -> None:
        """Start the node again on the same address and wait until it is up."""
        self.listen = self.address
        self.start()

    def is_up(self) -> bool:
        """
        Return whether the node has printed its startup message.

        Raises:
            AssertionError: The process exited without printing the message.
        """
        exit_code = self.process.poll()
        if up := UP_LINE.search(self.output()):
            self.address = up[2]
        assert up or exit_code is None, (
            f"{self.name} exited with {exit_code}: {self.output()}"
        )
        return bool(up)

    def leave(self) -> None:
        self.request("leave")
        assert self.wait_for_exit() == 0

    def connect(self) -> JsonClient:
        """Connect to the node's API socket, which is cheaper than running commands."""
        return JsonClient(self.data_dir)

    def request(self, do: str, **fields: object) -> Row:
        """Send one API request on a new connection, and return its result."""
        with self.connect() as client:
            return client.request(do, **fields)

    def stream(self, do: str, **fields: object) -> list[Row]:
        """Send one API request on a new connection, and return all of its items."""
        with self.connect() as client:
            return list(client.stream(do, **fields))

    def run_cli(self, *words: str) -> CommandResult:
        """Run ``gossipchat WORDS`` against this node in a subprocess."""
        return self.lab.run_client(*words, "--data", str(self.data_dir))

    def run_in_process(self, *words: str) -> CommandResult:
        """Run ``gossipchat WORDS`` against this node without starting a subprocess."""
        return run_in_process(
            *words, "--data", str(self.data_dir), timeout=COMMAND_TIMEOUT
        )

    def run_json(self, *words: str) -> list[Row]:
        """
        Run ``gossipchat WORDS --json``, assert that it succeeds, and parse the output.
        """
        result = self.run_in_process(*words, "--json")
        assert result.returncode == 0, f"gossipchat {words}: {result}"
        return result.rows

    def say(self, text: str, room: str = "lobby") -> str:
        """Send a message and return its ID."""
        return str(self.request("say", room=room, text=text)["id"])

    def say_many(self, lines: Iterable[str], *words: str) -> list[Row]:
        """Pipe lines to ``gossipchat say WORDS -``, which sends each as a message."""
        command = (
            "say",
            *(words or ["lobby"]),
            "-",
            "--json",
            f"--data={self.data_dir}",
        )
        stdin = "".join(f"{line}\n" for line in lines)
        result = self.lab.run_client(*command, stdin=stdin)
        assert result.returncode == 0, result.stderr
        return result.rows

    def comparable_history(self) -> list[Row]:
        """Return the full lobby history, without the fields that differ by node."""
        rows = page = self.history()
        while len(page) == 1000:
            page = self.stream(
                "history", room="lobby", limit=1000, before=rows[0]["sort_key"]
            )
            rows = page + rows
        return [
            {key: row[key] for key in row if key not in LOCAL_MESSAGE_FIELDS}
            for row in rows
        ]

    def history(self, room: str = "lobby") -> list[Row]:
        """Return up to 1,000 of a room's latest messages, in history order."""
        return self.stream("history", room=room, limit=1000)

    def texts(self, room: str = "lobby") -> list[str]:
        return [row["text"] for row in self.history(room)]

    def ids(self, room: str = "lobby") -> list[str]:
        return [row["id"] for row in self.history(room)]

    def messages_by_arrival(self, room: str | None = None) -> list[Row]:
        """Return messages in the order in which they arrived at this node."""
        return self.stream("tail", room=room, since=0, unordered=True)

    def members(self) -> dict[str, str]:
        return {row["name"]: row["status"] for row in self.stream("members")}

    def status(self) -> Row:
        return self.request("status")

    def entries(self) -> int:
        return int(self.status()["entries"])

    def warning_codes(self) -> list[str]:
        """Return the codes of the node's warnings, the most important first."""
        return [warning["code"] for warning in self.status()["warnings"]]

    def links(self) -> int:
        return int(self.status()["links"])

    def counter(self, what: str) -> int:
        return int(self.status()["counts"].get(what, 0))

    def member(self, name: str) -> Row:
        """Return this node's record of a member, or an empty dict if it is unknown."""
        return next((row for row in self.stream("members") if row["name"] == name), {})

    def follow_members(self) -> Follower:
        """
        Follow membership changes.

        This waits until the current members have been listed, so that no later change
        is missed.
        """
        member_count = len(self.stream("members"))
        follower = self.follow("members")
        wait_until(
            lambda: len(follower.rows) >= member_count,
            "the current members are listed",
            DEFAULT_TIMEOUT,
        )
        return follower

    def follow(self, *words: str) -> Follower:
        """Start ``gossipchat WORDS --follow --json`` in the background."""
        path = self.lab.home / f"{self.name}-{words[0]}-{time.monotonic_ns()}.log"
        command = (*words, "--follow", "--json", "--data", str(self.data_dir))
        with path.open("wb") as output:
            self.lab.spawn_client(*command, output=output)
        return Follower(path)
