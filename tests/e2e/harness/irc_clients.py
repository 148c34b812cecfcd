"""
The IRC clients that people have, each on the machine of its node, in ``#room``.

All are typed to with the same commands, and tell what their user can read.
"""

import os
import shutil
import subprocess
import sys
from abc import ABC, abstractmethod
from pathlib import Path

from tests.e2e.harness.node import NodeProcess

NPM = Path(sys.prefix) / "irc-clients"


class IrcClientProcess(ABC):
    """Connects to port 6667 of *node*, with the name of that as its nick."""

    required_programs: tuple[str, ...]
    """Programs."""

    def __init__(self, node: NodeProcess) -> None:
        self.node = node
        self.nick = node.name
        self.home = node.lab.home / f"client-{node.name}"
        self.home.mkdir()
        self.start()

    @classmethod
    def is_installed(cls) -> bool:
        return all(map(shutil.which, cls.required_programs))

    @abstractmethod
    def start(self) -> None: ...

    @abstractmethod
    def type(self, line: str) -> None:
        """*line* and Enter."""

    @property
    @abstractmethod
    def text(self) -> str:
        """All that it has shown."""

    def close(self) -> None:
        with self._process:
            self._process.kill()

    def _spawn(self, *command: str) -> None:
        lab = self.node.lab
        with (self.home / "printed").open("ab") as output:
            there = (*lab.command_prefix(self.node.name), *command)
            self._process = lab.spawn(*there, output=output, stdin=subprocess.PIPE)

    def _read(self, pattern: str) -> str:
        paths = sorted(self.home.rglob(pattern))
        return "".join(path.read_text("utf-8", "replace") for path in paths)


class FifoClient(IrcClientProcess):
    """One that is typed to through named pipes."""

    def __init__(self, node: NodeProcess) -> None:
        self._fifos: list[int] = []
        super().__init__(node)

    def _write(self, fifo: Path, line: str) -> None:
        """It stays open: at its end the client opens it anew, and may lose a line."""
        self.node.lab.wait_for(fifo.is_fifo, f"{self.nick} takes commands")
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
            f"/server add gossip 127.0.0.1/6667 -notls -nicks={self.nick}",
            "/connect gossip",
        )
        self._spawn("weechat-headless", "-d", str(self.home), "-r", ";".join(commands))

    def type(self, line: str) -> None:
        is_for_room = line.startswith(("/topic", "/kick"))
        buffer = "gossip.#room" if is_for_room else "server.gossip"
        self._write(self.home / "in", f"irc.{buffer} *{line}")

    @property
    def text(self) -> str:
        return self._read("irc.*.weechatlog")


II_COMMANDS = {"/join": "/j", "/msg": "/j", "/nick": "/n", "/kick": "/KICK #room"}
"""What is in capitals it sends as it is."""


class Ii(FifoClient):
    """It is folders: what is written into `in` is sent, `out` has what came."""

    required_programs = ("ii",)

    def start(self) -> None:
        self._spawn("ii", "-s", "127.0.0.1", "-n", self.nick, "-i", str(self.home))

    def type(self, line: str) -> None:
        server = self.home / "127.0.0.1"
        match line.split(" "):
            case ["/connect"]:
                self.start()
            case ["/disconnect"]:
                self.close()  # without a word, as when it crashes
            case ["/msg", "#room", text]:
                self._write(server / "#room" / "in", text)
            case ["/topic", text]:
                self._write(server / "#room" / "in", f"/t {text}")
            case [command, *words]:
                typed = " ".join([II_COMMANDS.get(command, command.upper()), *words])
                self._write(server / "in", typed)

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
"""All is shown in one window, and nobody waits for a fast typist."""


class Irssi(IrcClientProcess):
    required_programs = ("irssi", "tmux")

    def start(self) -> None:
        (self.home / "config").write_text(IRSSI_SETTINGS, "ascii")
        there = self.node.lab.command_prefix(self.node.name)
        irssi = ("irssi", f"--home={self.home}", "-c", "127.0.0.1", "-n", self.nick)
        self._tmux("new-session", "-d", "-x", "250", "-y", "400", *there, *irssi)

    def _tmux(self, *words: str) -> str:
        own = ("-S", str(self.home / "tmux"), "-f", "/dev/null")
        return self.node.lab.run("tmux", *own, *words).stdout

    def type(self, line: str) -> None:
        line += " 127.0.0.1" * (line == "/connect")
        self._tmux("send-keys", "-l", f"{line}\r")

    @property
    def text(self) -> str:
        return self._tmux("capture-pane", "-p")

    def close(self) -> None:
        self._tmux("kill-server")


class Framework(IrcClientProcess):
    """irc-framework, of which bots and Kiwi are made."""

    required_programs = ("node",)

    @classmethod
    def is_installed(cls) -> bool:
        return super().is_installed() and (NPM / "installed").exists()

    def start(self) -> None:
        places = f"NODE_PATH={NPM}/node_modules", f"THELOUNGE_HOME={self.home}"
        script, which = Path(__file__).with_suffix(".js"), type(self).__name__.lower()
        self._spawn("env", *places, "node", str(script), which, self.nick)

    def type(self, line: str) -> None:
        assert self._process.stdin is not None
        os.write(self._process.stdin.fileno(), f"{line}\n".encode())

    @property
    def text(self) -> str:
        return self._read("printed")


class Lounge(Framework):
    """The Lounge."""


CLIENTS: tuple[type[IrcClientProcess], ...] = (Weechat, Irssi, Ii, Framework, Lounge)
