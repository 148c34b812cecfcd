"""
Drive third-party IRC clients through a common interface.

Each client runs on the same host as its node. All of them accept the same slash
commands, and commands that imply a channel apply to ``#room``.
"""

import os
import shutil
import subprocess
import sys
from abc import ABC, abstractmethod
from pathlib import Path

from testbed.lab.node import NodeProcess

NPM = Path(sys.prefix) / "irc-clients"


class IrcClientProcess(ABC):
    """
    An IRC client that connects to a node on port 6667, as the node's owner.

    The owner is named after the node. Clients that support SASL use it, and the others
    use the server password.
    """

    required_programs: tuple[str, ...]
    """The executables that must be installed to run this client."""

    def __init__(self, node: NodeProcess) -> None:
        self.node = node
        self.nick = node.name
        self.home = node.lab.home / f"client-{node.name}"
        self.home.mkdir()
        node.request("nick", nick=self.nick)
        self.settings = node.request("irc_settings", new_password=True)
        self.start()

    @classmethod
    def is_installed(cls) -> bool:
        return all(map(shutil.which, cls.required_programs))

    @abstractmethod
    def start(self) -> None:
        """Start the client and connect it to the node."""

    @abstractmethod
    def type(self, line: str) -> None:
        """Enter a line as if the user had typed it."""

    @property
    @abstractmethod
    def text(self) -> str:
        """Everything that the client has displayed so far."""

    def close(self) -> None:
        with self._process:
            self._process.kill()

    def _spawn(self, *command: str) -> None:
        lab = self.node.lab
        with (self.home / "printed").open("ab") as output:
            full_command = (*lab.command_prefix(self.node.name), *command)
            self._process = lab.spawn(
                *full_command, output=output, stdin=subprocess.PIPE
            )

    def _suggested_commands(self, client_name: str) -> list[str]:
        """Return the setup commands that the node recommends for an IRC client."""
        section = self.settings["text"].partition(f"{client_name}:\n")[2]
        return list(section.partition("\n\n")[0].splitlines())

    def _read(self, pattern: str) -> str:
        paths = sorted(self.home.rglob(pattern))
        return "".join(path.read_text("utf-8", "replace") for path in paths)


class FifoClient(IrcClientProcess):
    """A client that reads its input from named pipes."""

    def __init__(self, node: NodeProcess) -> None:
        self._fifos: list[int] = []
        super().__init__(node)

    def _write(self, fifo: Path, line: str) -> None:
        """
        Write a line to a pipe and leave the pipe open.

        On EOF the client would reopen the pipe, and could lose a line while doing so.
        """
        self.node.lab.wait_for(fifo.is_fifo, f"{self.nick} accepts commands")
        self._fifos.append(os.open(fifo, os.O_RDWR))
        os.write(self._fifos[-1], f"{line}\n".encode())

    def close(self) -> None:
        super().close()
        while self._fifos:
            os.close(self._fifos.pop())


class Weechat(FifoClient):
    required_programs = ("weechat-headless",)

    def start(self) -> None:
        commands = (
            f"/set fifo.file.path {self.home}/in",
            "/set logger.file.flush_delay 0",
            "/set irc.server_default.anti_flood_prio_high 0",
            *self._suggested_commands("WeeChat"),
        )
        self._spawn("weechat-headless", "-d", str(self.home), "-r", ";".join(commands))

    def type(self, line: str) -> None:
        is_for_room = line.startswith("/topic")
        buffer = "gossip.#room" if is_for_room else "server.gossip"
        self._write(self.home / "in", f"irc.{buffer} *{line}")

    @property
    def text(self) -> str:
        return self._read("irc.*.weechatlog")

    def record_highlights(self) -> None:
        """Start collecting ``highlights``."""
        command = "/print -core ${tg_signal_data}"
        self.type(f'/trigger add log signal weechat_highlight "" "" "{command}"')
        self.node.lab.wait_for(lambda: 'Trigger "log"' in self.highlights, "a trigger")

    @property
    def highlights(self) -> str:
        """Text that includes the highlighted messages, and no other messages."""
        return self._read("core.*.weechatlog")


II_COMMANDS = {"/join": "/j", "/msg": "/j", "/nick": "/n"}
"""The ii equivalents of common commands. ii sends uppercase commands as raw IRC."""


class Ii(FifoClient):
    """
    The ii client, which reads commands from ``in`` pipes and writes to ``out`` files.
    """

    required_programs = ("ii",)

    def start(self) -> None:
        password = f"IIPASS={self.settings['server_password']}"
        options = ("-s", "127.0.0.1", "-n", self.nick, "-k", "IIPASS")
        self._spawn("env", password, "ii", *options, "-i", str(self.home))

    def type(self, line: str) -> None:
        server = self.home / "127.0.0.1"
        match line.split(" "):
            case ["/connect"]:
                self.start()
            case ["/disconnect"]:
                self.close()  # no QUIT is sent, as in a crash
            case ["/msg", room, text] if room.startswith(("#", "&")):
                self._write(server / room / "in", text)
            case ["/quote", *words]:
                self._write(server / "in", "/" + " ".join(words))
            case ["/topic", text]:
                self._write(server / "#room" / "in", f"/t {text}")
            case [command, *words]:
                ii_command = " ".join(
                    [II_COMMANDS.get(command, command.upper()), *words]
                )
                self._write(server / "in", ii_command)

    @property
    def text(self) -> str:
        return self._read("out")


IRSSI_SETTINGS = """settings = {
  "irc/core" = { cmd_queue_speed = "0"; };
  "fe-common/core" = {
    autocreate_windows = "no"; autocreate_own_query = "no";
    autocreate_query_level = "NONE"; use_status_window = "no";
  };
  "fe-text" = { paste_detect_time = "0"; };
};"""
"""Show all output in one window, and disable flood control and paste detection."""


class Irssi(IrcClientProcess):
    required_programs = ("irssi", "tmux")

    def start(self) -> None:
        (self.home / "config").write_text(IRSSI_SETTINGS, "ascii")
        prefix = self.node.lab.command_prefix(self.node.name)
        irssi = ("irssi", f"--home={self.home}")
        self._tmux("new-session", "-d", "-x", "250", "-y", "900", *prefix, *irssi)
        self.node.lab.wait_for(lambda: "Irssi" in self.text, "Irssi has started")
        for command in self._suggested_commands("Irssi"):
            self.type(command)

    def _tmux(self, *words: str) -> str:
        options = ("-S", str(self.home / "tmux"), "-f", "/dev/null")
        return self.node.lab.run("tmux", *options, *words).stdout

    def type(self, line: str) -> None:
        if line == "/connect":
            line += " gossip"
        self._tmux("send-keys", "-l", f"{line}\r")

    @property
    def text(self) -> str:
        return self._tmux("capture-pane", "-p")

    def record_highlights(self) -> None:
        """Start collecting ``highlights``."""
        self.type(f"/log open {self.home}/highlights HILIGHTS")
        self.node.lab.wait_for(lambda: self.highlights, "the log is open")

    @property
    def highlights(self) -> str:
        """Text that includes the highlighted messages, and no other messages."""
        return self._read("highlights")

    def close(self) -> None:
        self._tmux("kill-server")


class Framework(IrcClientProcess):
    """
    An IRC client built on irc-framework, the library behind Kiwi IRC and many bots.
    """

    required_programs = ("node",)

    @classmethod
    def is_installed(cls) -> bool:
        return super().is_installed() and (NPM / "installed").exists()

    def start(self) -> None:
        variables = f"NODE_PATH={NPM}/node_modules", f"THELOUNGE_HOME={self.home}"
        script = Path(__file__).with_suffix(".js")
        client_name = type(self).__name__.lower()
        self._spawn(
            "env",
            *variables,
            "node",
            str(script),
            client_name,
            self.nick,
            self.settings["password"],
        )

    def type(self, line: str) -> None:
        assert self._process.stdin is not None
        os.write(self._process.stdin.fileno(), f"{line}\n".encode())

    @property
    def text(self) -> str:
        return self._read("printed")


class Lounge(Framework):
    """The Lounge, a web-based IRC client."""


CLIENTS: tuple[type[IrcClientProcess], ...] = (Weechat, Irssi, Ii, Framework, Lounge)
