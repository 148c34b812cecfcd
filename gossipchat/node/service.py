"""
``gossipchat node``: a member, its faces and the process around them, start to end.

Everything that can fail at a start is done before the reactor runs and raises
one sentence; nothing is opened or bound before the service starts, because
twistd forks in between. What a member itself opens and closes is in ``member``.
"""

from __future__ import annotations

import gc
import os
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import fields, replace
from typing import TYPE_CHECKING, Any, cast

from twisted.application.service import IService, Service
from twisted.internet.defer import Deferred, maybeDeferred
from twisted.logger import ILogObserver, Logger

from gossipchat import __version__
from gossipchat.errors import GossipChatError, NoAddress, UsageError
from gossipchat.net.addresses import find_own
from gossipchat.net.transport import wall_ms
from gossipchat.node.api import IChatNode, Member
from gossipchat.node.chat_node import ChatNode, MemberNode
from gossipchat.node.data_dir import NETWORK, SOCKET
from gossipchat.node.invitations import EVERYWHERE, Invitations
from gossipchat.node.log_events import log_details
from gossipchat.node.log_output import LogOutput
from gossipchat.node.member import RunningMember
from gossipchat.node.process import (
    Launch,
    end_badly,
    end_on_signals,
    end_unused,
    feed_watchdog,
    has_terminal,
    notify_systemd,
    say_up,
    start_again,
)
from gossipchat.node.settings import NodeSettings
from gossipchat.node.user_files import UserFiles
from gossipchat.types import Address

if TYPE_CHECKING:
    from gossipchat.node.handlers import EventHandlers

log = Logger()

NETWORK_WITHIN = 60.0
"""Seconds that a start waits for this machine's own address."""

NETWORK_CHECK = 0.5

FaceMaker = Callable[[IChatNode], IService]


class NodeService(Service):
    """
    The node that *settings* describe.

    Args:
        faces: each is made when the node is there, started with it and stopped before
            it. ``options.makeService`` says which there are.
        reread: gives the settings as they are written now; raises UsageError.
        twistd: its own options, which say where the log goes; None: standard output.
    """

    def __init__(
        self,
        settings: NodeSettings,
        reactor: Any,
        faces: Sequence[FaceMaker] = (),
        reread: Callable[[], NodeSettings] | None = None,
        twistd: Mapping[str, Any] | None = None,
    ) -> None:
        self._settings = settings
        self._reread = reread or (lambda: settings)
        self._reactor = reactor
        self._face_makers = faces
        self._launch = Launch()
        self._faces: list[IService] = []
        self._ending = False
        self._handlers: EventHandlers | None = None
        self._twistd = twistd or {}
        self._log = LogOutput(reactor, settings.log_level, settings.log_format)

    # --- start --------------------------------------------------------------

    def setServiceParent(self, parent: Any) -> None:  # noqa: N802
        """twistd logs to the observer that its application, *parent*, has."""
        super().setServiceParent(parent)  # type: ignore[no-untyped-call]
        try:
            self._log.open(self._twistd)
        except OSError as problem:
            why = f"can't log to {problem.filename}: {problem.strerror}; see --logfile"
            raise self._launch.failed(why) from None
        parent.setComponent(ILogObserver, self._log)

    def startService(self) -> None:
        """Open all that a node needs; ends the process with a sentence if it can't."""
        super().startService()  # type: ignore[no-untyped-call]
        self._launch.started()
        try:
            self._open()
        except GossipChatError as problem:
            raise self._launch.failed(str(problem)) from None
        self._reactor.callWhenRunning(self._up)

    def _open(self) -> None:
        settings = self._settings
        settings.require_key()
        self._member = RunningMember(
            settings, self._reactor, self._happened, self._crashed
        )
        host, port = settings.listen
        was_invited = host == EVERYWHERE and (settings.data / NETWORK).exists()
        if was_invited and settings.advertise is None:
            # Often a laptop, whose user wants to read and write on a train, too.
            self._member.open(Address(host, port), None, may_be_offline=True)
        else:
            self._member.open(*self._find_addresses())
        member = self._member
        known = (self._reactor, member.peer, member.driver)
        ends = (self._leave_for_good, wall_ms)
        self._user = UserFiles(
            settings.nick, settings.data, self._reactor, member.newest
        )
        self.node = (
            MemberNode(*known, settings.nick, *ends)
            if settings.no_chat
            else ChatNode(*known, member.store, self._user, *ends)
        )
        self.node.entrance = Invitations(
            settings,
            self._reread,
            member.keyring,
            self.node.members,
            self._restart,
        )
        self.node.join_any = lambda seeds: Deferred.fromCoroutine(
            member.join_any(seeds)
        )
        self.node.log, self.node.info = self._log, self._info
        self._use_handlers()
        for make in self._face_makers:
            face = make(cast(IChatNode, self.node))
            face.startService()
            self._faces.append(face)

    def _find_addresses(self) -> tuple[Address, Address | None]:
        """
        What to listen on, and to tell others if that is set. When a machine boots, its
        network may come after the node; who waits for the start is told at once.
        """
        settings, until = self._settings, time.monotonic() + NETWORK_WITHIN
        is_told = self._launch.is_watched
        while True:
            try:
                return find_own(settings.listen, settings.advertise)
            except NoAddress as why:
                if self._launch.is_watched or time.monotonic() > until:
                    raise
                if not is_told:
                    is_told = True
                    log.warn("waiting for the network: {why}", why=str(why))
                    notify_systemd(f"STATUS=waiting for the network: {why}")
            time.sleep(NETWORK_CHECK)

    def _up(self) -> None:
        reread = None if has_terminal() else self._read_settings_again
        end_on_signals(self._reactor, self._end, reread)
        end_unused(self._reactor, lambda: self.node.is_used, self._end)
        self._member.start()
        name, where = self.node.name, self._member.address
        others = {"api": self._settings.data / SOCKET, **self.node.faces}
        others.pop("socket", None)
        others.pop("metrics", None)  # the line keeps its form; `status` has it
        places = " ".join(f"{face}={place}" for face, place in sorted(others.items()))
        say_up(f"gossipchat up: {name} {where} {places}")
        self._launch.succeeded()
        notify_systemd("READY=1", f"STATUS={places}")
        feed_watchdog(self._reactor)
        # what is there now stays: looking through it all would take 40 ms each time
        gc.freeze()

    # --- life ---------------------------------------------------------------

    def _use_handlers(self, known: Sequence[Member] = ()) -> None:
        """Run those of the settings from now on. Who is *known* has joined before."""
        wanted, data = self._settings.event_handlers, self._settings.data
        if wanted and self._handlers is None:
            from gossipchat.node.handlers import EventHandlers

            feed = self._member.driver.feed
            self._handlers = EventHandlers(self._reactor, self.node, data, feed, known)
        if self._handlers is not None:
            self._handlers.handlers = wanted

    def _info(self) -> dict[str, Any]:
        settings, member = self._settings, self._member
        us = self.node.member_named(self.node.name)
        return {
            "agent": {
                "name": self.node.name,
                "address": str(member.address),
                "version": __version__,
                "data": str(settings.data),
                "chat": not settings.no_chat,
                "profile": settings.profile,
                "log_level": settings.log_level,
            },
            "event_handlers": list(map(str, settings.event_handlers)),
            "runtime": {
                "os": sys.platform,
                "arch": os.uname().machine,
                "version": f"python{sys.version.split()[0]}",
                "pid": os.getpid(),
            },
            "serf": {
                "encrypted": member.keyring is not None,
                **member.peer.membership.stats(),
            },
            "tags": us.tags if us else {},
        }

    def _read_settings_again(self) -> None:
        """Take over tags, handlers and log level, and name what else has changed."""
        old = self._settings
        try:
            new = self._reread()
        except UsageError as mistake:
            log.error("the settings stay as they are: {what}", what=str(mistake))
            return
        self._settings = replace(
            old, event_handlers=new.event_handlers, log_level=new.log_level
        )
        self._log.level = new.log_level
        self._use_handlers(self.node.members())

        def taken(tags: object) -> None:
            self._settings = replace(self._settings, tags=new.tags)
            log.info("the settings were read again")

        dropped = sorted(old.tags.keys() - new.tags.keys())
        self.node.set_tags(new.tags, dropped).addCallbacks(
            taken,
            lambda why: log.error("the tags stay: {why}", why=why.getErrorMessage()),
        )
        later = [
            one.name
            for one in fields(new)
            if one.name != "tags"
            and getattr(new, one.name) != getattr(self._settings, one.name)
        ]
        if later:
            log.warn("{names} will change at the next start", names=", ".join(later))

    def _happened(self, happening: object) -> None:
        self.node.happened(happening)
        log_details(happening, self._member.peer.name_of)
        if self._handlers is not None:
            self._handlers.happened(happening)

    def _crashed(self) -> None:
        self._fail(
            "the node ends because of a mistake in gossipchat; what was said is on disk"
        )

    def _fail(self, why: str) -> None:
        """End the process with exit status 1, and *why* as its last line."""
        log.critical("{why}", why=why)
        self._reactor.addSystemEventTrigger("after", "shutdown", end_badly, why)
        self._end()

    # --- end ----------------------------------------------------------------

    def stopService(self) -> Deferred[None]:
        """Leave if we have not yet, then close all; fires when all is closed."""
        super().stopService()  # type: ignore[no-untyped-call]
        return Deferred.fromCoroutine(self._close())

    def _end(self) -> None:
        """End the process; the reactor calls ``stopService`` first."""
        if not self._ending:
            self._ending = True
            self._reactor.callLater(0, self._reactor.stop)

    def _leave_for_good(self) -> Deferred[None]:
        left = self._member.leave()
        # a moment later, so that whoever asked gets the answer
        left.addCallback(lambda _: self._reactor.callLater(0.05, self._end))
        return left.addCallback(lambda _: None)

    def _restart(self) -> None:
        """End as if asked to leave, then begin anew."""
        start_again()
        self._leave_for_good()

    async def _close(self) -> None:
        self._ending = True
        await self._member.driver.settled()
        await self._member.leave()
        if self._handlers is not None:
            self._handlers.handlers = ()  # one that runs may have asked for this end
        for face in reversed(self._faces):
            try:
                await maybeDeferred(face.stopService)
            except Exception:  # its folder may be gone; the rest shall be closed
                log.failure("a face could not be closed")
        self._user.read_marks.close()
        await self._member.close()
