"""A minimal IRC client for tests against real nodes."""

from __future__ import annotations

import re
from base64 import b64encode

from testbed.lab.node import NodeProcess

WITH_GUESTS = ("--irc", "tcp:0", "--irc-guests")
"""The options of a node that admits clients without an account."""

PASSWORD = "a long password"

IRC_PORT_PATTERN = re.compile(r" irc=127\.\S*:(\d+)")


def irc_port(node: NodeProcess) -> int:
    """Read the node's IRC port from its startup line."""
    match = IRC_PORT_PATTERN.search(node.output())
    assert match is not None, f"no IRC port in the node's output: {node.output()}"
    return int(match[1])


class Irc:
    """A minimal IRC client. It sends ``extra_commands`` while registering."""

    def __init__(self, node: NodeProcess, nick: str, *extra_commands: str) -> None:
        self._lab = node.lab
        self.received: list[str] = []
        self._socket = node.lab.connect_locally(node.name, irc_port(node))
        self._lines = self._socket.makefile("r", encoding="utf-8", newline="\r\n")
        self._pings = 0
        self.send(
            "CAP LS",
            f"NICK {nick}",
            f"USER {nick} 0 * :{nick}",
            *extra_commands,
            "CAP END",
        )

    def wait_for(self, fragment: str, *poll_commands: str) -> None:
        """
        Wait for a line containing ``fragment``, sending ``poll_commands`` each time.
        """

        def has_arrived() -> bool:
            self.send(*poll_commands)
            return any(fragment in line for line in self.received)

        self._lab.wait_for(has_arrived, f"the client receives {fragment!r}")

    def quit(self) -> None:
        """Send QUIT and wait for the node to close the connection."""
        self._socket.sendall(b"QUIT\r\n")
        self.read_until_closed()

    def read_until_closed(self) -> str:
        """Wait for the node to close the connection, and return its last output."""
        remaining = self._lines.read()
        self.close()
        return remaining

    def send(self, *lines: str) -> list[str]:
        """Send lines, then use a PING to collect everything received up to its PONG."""
        self._pings += 1
        token = f"token{self._pings}"
        text = "".join(f"{line}\r\n" for line in (*lines, f"PING {token}"))
        self._socket.sendall(text.encode())
        received: list[str] = []
        for line in self._lines:
            if line.endswith(f"{token}\r\n"):
                self.received += received
                return received
            received.append(line.rstrip("\r\n"))
        raise AssertionError(f"the node closed the connection after sending {received}")

    def close(self) -> None:
        """Close the connection without sending QUIT."""
        self._lines.close()
        self._socket.close()


def sasl(account: str, password: str) -> tuple[str, ...]:
    """Return the commands that sign in with SASL PLAIN."""
    credentials = b64encode(f"\0{account}\0{password}".encode()).decode()
    return ("CAP REQ sasl", "AUTHENTICATE PLAIN", f"AUTHENTICATE {credentials}")


def add_account(node: NodeProcess, name: str) -> tuple[str, ...]:
    """Create an account with the CLI, and return the commands that sign in to it."""
    command = ("gossipchat", "account", "add", name, "--data", str(node.data_dir))
    result = node.lab.run(*command, stdin=f"{PASSWORD}\n")
    assert result.returncode == 0, result.stderr
    return sasl(name, PASSWORD)


def connect_as_owner(node: NodeProcess, *extra_commands: str) -> Irc:
    """Connect with the settings that the node shows to its owner."""
    settings = node.request("irc_settings", new_password=True)
    login = sasl(settings["username"], settings["password"])
    return Irc(node, settings["nick"], *login, *extra_commands)
