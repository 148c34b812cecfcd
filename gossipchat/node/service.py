"""
``gossipchat node``: a node, its faces and the process around them, start to end.

twistd forks between making and starting a service, so nothing is opened before the
start. It would log what goes wrong, and end with 143 on SIGTERM. What people and
scripts are promised is simpler: one sentence and exit status 1 when a start fails (as a
daemon too), one line when the node is up, a graceful end with status 0 on the first
signal, and an end at once on the second.
"""

import atexit
import gc
import os
import signal
import socket
import sys
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any

from twisted.application.service import IService, Service
from twisted.internet.defer import maybeDeferred
from twisted.internet.task import deferLater
from twisted.logger import ILogObserver, Logger

from gossipchat.errors import AddressUnavailableError, GossipChatError, UsageError
from gossipchat.net.addresses import resolve_local_addresses
from gossipchat.node.async_utils import deferred
from gossipchat.node.chat_node import ChatNode
from gossipchat.node.invites import ALL_INTERFACES, InviteManager
from gossipchat.node.log_events import LogOutput, log_details
from gossipchat.node.settings import NETWORK_FILE, NodeSettings
from gossipchat.types import Address

log = Logger()

CRASHED = "the node ends because of a mistake in gossipchat; what was said is on disk"
NETWORK_TIMEOUT = 60.0
"""Seconds that a start waits for this machine's own address."""
IDLE_TIMEOUT_VARIABLE = "GOSSIPCHAT_IDLE_TIMEOUT"
"""In the environment: after so many seconds without a user this node ends. A terminal
that starts a node says so, and waits for what becomes of the start."""


class NodeService(Service):
    """
    The node that *settings* describe.

    Args:
        faces: makes them when the node is there; they are stopped before it.
        reread: gives the settings as they are written now; raises UsageError.
        twistd: its own options, which say where the log goes; None: standard output.
    """

    def __init__(
        self,
        settings: NodeSettings,
        reactor: Any,
        faces: Callable[[ChatNode], Iterable[IService]],
        reread: Callable[[], NodeSettings],
        twistd: Mapping[str, Any] | None,
    ) -> None:
        self._reactor = reactor
        self._make_faces = faces
        self._reread = reread
        self._twistd = twistd or {}
        self._launch = StartupReporter()
        self._faces: list[IService] = []
        self._is_ending = False
        self._run_handlers: Callable[[object], None] | None = None
        self.node = ChatNode(settings, reactor, self._happened, self._crashed)
        self.node.log = LogOutput(reactor, settings.log_level, settings.log_format)

    # --- start --------------------------------------------------------------

    def setServiceParent(self, parent: Any) -> None:  # noqa: N802
        """twistd logs to the observer that its application, *parent*, has."""
        super().setServiceParent(parent)  # type: ignore[no-untyped-call]
        try:
            self.node.log.open(self._twistd)
        except OSError as problem:
            why = f"can't log to {problem.filename}: {problem.strerror}; see --logfile"
            raise self._launch.failed(why) from None
        parent.setComponent(ILogObserver, self.node.log)

    def startService(self) -> None:
        """Open all that a node needs; ends the process with a sentence if it can't."""
        super().startService()  # type: ignore[no-untyped-call]
        try:
            self._open()
        except GossipChatError as problem:
            raise self._launch.failed(str(problem)) from None
        self._reactor.callWhenRunning(self._up)

    def _open(self) -> None:
        node, settings = self.node, self.node.settings
        settings.require_key()
        host, port = settings.listen
        was_invited = host == ALL_INTERFACES and os.path.exists(
            settings.data / NETWORK_FILE
        )
        if was_invited and settings.advertise is None:
            # Often a laptop, whose user wants to read and write on a train, too.
            node.open(Address(host, port), None, allow_offline=True)
        else:
            node.open(*self._find_addresses())
        node.invites = InviteManager(
            settings, self._reread, node.keyring, node.members, self._restart
        )
        # a moment later, so that whoever asked it to leave gets the answer
        node.left.wait().addCallback(lambda _: self._reactor.callLater(0.05, self._end))
        for face in self._make_faces(node):
            face.startService()
            self._faces.append(face)

    def _find_addresses(self) -> tuple[Address, Address | None]:
        """
        What to listen on, and to tell others if that is set. When a machine boots, its
        network may come after the node; who waits for the start is told at once.
        """
        settings, until = self.node.settings, time.monotonic() + NETWORK_TIMEOUT
        is_told = False
        while True:
            try:
                return resolve_local_addresses(settings.listen, settings.advertise)
            except AddressUnavailableError as why:
                if self._launch.is_watched or time.monotonic() > until:
                    raise
                if not is_told:
                    is_told = True
                    log.warn("waiting for the network: {why}", why=str(why))
                    notify_systemd(f"STATUS=waiting for the network: {why}")
            time.sleep(0.5)

    def _up(self) -> None:
        node, reread = self.node, None if _has_terminal() else self._read_settings_again
        install_signal_handlers(self._reactor, self._end, reread)
        if (seconds := os.environ.get(IDLE_TIMEOUT_VARIABLE, "")).isdecimal():
            idle = wait_until_idle(self._reactor, node.sessions, int(seconds))
            idle.addCallback(lambda _: self._end())
        node.start()
        places = "api={} irc={irc} web={web}".format(
            node.settings.socket, **node.frontends
        )
        print_bare(1, f"gossipchat up: {node.name} {node.address} {places}")
        self._launch.report("")
        notify_systemd(f"READY=1\nSTATUS={places}")
        usec, own = os.environ.get("WATCHDOG_USEC", ""), str(os.getpid())
        if usec.isdecimal() and int(usec) and os.getenv("WATCHDOG_PID", own) == own:
            self._feed_watchdog(int(usec) / 1e6 / 3)
        # what is there now stays: looking through it all would take 40 ms each time
        gc.freeze()

    # --- life ---------------------------------------------------------------

    def _feed_watchdog(self, every: float) -> None:
        notify_systemd("WATCHDOG=1")
        self._reactor.callLater(every, self._feed_watchdog, every)

    def _happened(self, happening: object) -> None:
        log_details(happening, self.node.peer.name_of)
        if self._run_handlers is None and self.node.settings.event_handlers:
            from gossipchat.node.event_handlers import EventHandlers

            self._run_handlers = EventHandlers(self._reactor, self.node).handle_event
        if self._run_handlers is not None:
            self._run_handlers(happening)

    @deferred
    async def _read_settings_again(self) -> None:
        """Take over tags, handlers and log level, and name what else has changed."""
        node, old = self.node, self.node.settings
        try:
            new = self._reread()
        except UsageError as mistake:
            log.error("the settings stay as they are: {what}", what=str(mistake))
            return
        node.log.level, handlers = new.log_level, new.event_handlers
        node.settings = replace(old, event_handlers=handlers, log_level=new.log_level)
        try:
            await node.set_tags(new.tags, sorted(old.tags.keys() - new.tags.keys()))
            node.settings = replace(node.settings, tags=new.tags)
            log.info("the settings were read again")
        except UsageError as mistake:
            log.error("the tags stay: {why}", why=str(mistake))
        now = vars(node.settings) | {"tags": new.tags}
        if later := [name for name, value in vars(new).items() if value != now[name]]:
            log.warn("{names} will change at the next start", names=", ".join(later))

    # --- end ----------------------------------------------------------------

    @deferred
    async def stopService(self) -> None:
        """Leave if we have not yet, then close all; fires when all is closed."""
        super().stopService()  # type: ignore[no-untyped-call]
        self._is_ending = True
        await self.node.driver.settled()
        await self.node.leave()
        # no more are begun; nor is one waited for, which may have asked for this end
        self.node.settings = replace(self.node.settings, event_handlers=())
        for face in reversed(self._faces):
            with log.failuresHandled("a face could not be closed"):
                await maybeDeferred(face.stopService)
        await self.node.close()

    def _end(self) -> None:
        """End the process; the reactor calls ``stopService`` first."""
        if not self._is_ending:
            self._is_ending = True
            self._reactor.callLater(0, self._reactor.stop)

    def _restart(self) -> None:
        """Leave, then begin anew as the same process, for those who watch it."""
        atexit.register(os.execv, sys.executable, [sys.executable, *sys.orig_argv[1:]])
        self.node.leave()

    def _crashed(self) -> None:
        log.critical(CRASHED)
        self._reactor.addSystemEventTrigger("after", "shutdown", _end_badly, CRASHED)
        self._end()


class StartupReporter:
    """
    Tells whoever started twistd how the start went; it is made before twistd forks.
    The parent of a daemon waits for its word, prints a failure, and exits with 1.
    """

    def __init__(self) -> None:
        self.is_watched = _has_terminal() or IDLE_TIMEOUT_VARIABLE in os.environ
        """Somebody waits for what becomes of the start."""
        self._parent: int | None = os.getpid()
        self._pipe: tuple[int, int] | None = None
        os.register_at_fork(before=self._before_fork, after_in_parent=self._wait)

    def failed(self, why: str) -> SystemExit:
        """The start failed; *why* is the last line that its starter reads. Raise it."""
        self.report(why)
        return SystemExit(1)

    def report(self, failure: str) -> None:
        """Once. Empty: the node is up."""
        self._parent = None  # who forks from now on is not twistd
        if self._pipe is not None:
            print_bare(self._pipe[1], failure)
            os.close(self._pipe[1])
        elif failure:
            print_bare(2, failure)

    def _before_fork(self) -> None:
        if os.getpid() == self._parent:
            self._pipe = os.pipe()

    def _wait(self) -> None:
        if os.getpid() == self._parent and self._pipe is not None:
            os.close(self._pipe[1])
            with open(self._pipe[0], "rb") as daemon:
                report = daemon.read().decode(errors="surrogateescape")
            if report != "\n":
                _end_badly(report.rstrip("\n") or "the node ended while it started")


def install_signal_handlers(
    reactor: Any, leave: Callable[[], None], reread: Callable[[], object] | None = None
) -> None:
    """
    Call *leave* on the first SIGTERM, SIGINT or SIGHUP, end at once on the second.

    With *reread* that is called on SIGHUP, each time. Without, a SIGHUP that is
    ignored, as under ``nohup``, stays so. Call it while the reactor runs: Twisted
    installs its own when it starts.
    """
    signals = 0

    def on_signal(number: int, frame: object) -> None:
        nonlocal signals
        signals += 1
        if signals > 1:
            os._exit(128 + number)
        reactor.callFromThread(leave)

    signal.signal(signal.SIGTERM, on_signal)
    signal.signal(signal.SIGINT, on_signal)
    if reread is not None:
        signal.signal(signal.SIGHUP, lambda *_: reactor.callFromThread(reread))
    elif signal.getsignal(signal.SIGHUP) is not signal.SIG_IGN:
        signal.signal(signal.SIGHUP, on_signal)  # its terminal is gone


@deferred
async def wait_until_idle(
    reactor: Any, sessions: Sequence[object], seconds: int
) -> None:
    """Fires when there have been no *sessions* for so many *seconds*."""
    idle = 0
    while idle < max(1, seconds):
        await deferLater(reactor, 1)
        idle = 0 if sessions else idle + 1


def notify_systemd(text: str) -> None:
    """Tell systemd *text* (sd_notify(3)), if it has started this process."""
    if not (where := os.environ.get("NOTIFY_SOCKET")):
        return
    address = "\0" + where[1:] if where.startswith("@") else where
    with suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.sendto(text.encode(errors="replace"), socket.MSG_DONTWAIT, address)


def print_bare(descriptor: int, line: str) -> None:
    """Past twistd's log, and with paths as they are, even those that are no UTF-8."""
    sys.stdout.flush()
    with suppress(OSError):  # a closed pipe must not stop a node
        os.write(descriptor, line.encode(errors="surrogateescape") + b"\n")


def _end_badly(why: str) -> None:
    print_bare(2, why)
    os._exit(1)


def _has_terminal() -> bool:
    """Whether somebody has started this process by hand."""
    with suppress(OSError):
        os.close(os.open("/dev/tty", os.O_RDONLY | os.O_NOCTTY))
        return True
    return False
