"""
Event handlers: commands that are run when members come and go, at user events, and to
answer queries. They get the environment and the input that a Serf agent gives them.

Scripts written for Serf rely on running one after the other, so they do. Only queries
wait apart, for each handler by itself: a long deployment does not keep them unanswered.
"""

import os
import re
from collections import deque
from typing import Any

from msgspec import Struct
from twisted.internet.defer import Deferred
from twisted.internet.protocol import ProcessProtocol
from twisted.logger import Logger

from gossipchat.errors import UsageError
from gossipchat.membership.events import Member, QueryReceived
from gossipchat.node.async_utils import deferred
from gossipchat.node.log_events import escape_unprintable
from gossipchat.node.member import (
    Change,
    ChangeKind,
    MemberReaped,
    RunningMember,
    UserEvent,
)
from gossipchat.node.settings import EventHandler

log = Logger()

MEMBER_EVENTS = {
    ChangeKind.JOINED: "member-join",
    ChangeKind.LEFT: "member-leave",
    ChangeKind.FAILED: "member-failed",
    ChangeKind.UPDATED: "member-update",
}

MAX_QUEUED_EVENTS, MAX_QUEUED_MEMBER_EVENTS = 1024, 16_384
"""User events, or queries for one handler, that wait; further ones are dropped. And the
same for news of members: the largest cluster is met in one moment."""
MAX_OUTPUT_BYTES = 8192
"""Of what a handler prints, the end is kept."""
SLOW_HANDLER_THRESHOLD = 60.0
"""Seconds after which a handler is named in the log. It is never ended: nobody knows
what it is in the middle of."""
OUTPUT_GRACE = 0.5
"""Seconds that output is waited for after a handler's end: what it has started in the
background may keep the pipe open for ever."""
WARNING_INTERVAL = 10.0
"""Seconds between warnings of one kind: others decide how often handlers run."""
NOT_INHERITED = ("NOTIFY_SOCKET", "WATCHDOG_", "SERF_TAG_", "GOSSIPCHAT_")
"""Variables that begin so are meant for the node."""


class HandlerEvent(Struct, frozen=True):
    """What handlers are run for."""

    kind: str
    input: bytes
    name: str = ""
    variables: tuple[tuple[str, str], ...] = ()
    query: QueryReceived | None = None

    @property
    def is_of_member(self) -> bool:
        return self.kind.startswith("member-")


class EventHandlers:
    """Runs the handlers that the settings of *node* have when an event's turn comes."""

    def __init__(self, reactor: Any, node: RunningMember) -> None:
        self._reactor = reactor
        self._node = node
        self._queues: dict[EventHandler | None, deque[HandlerEvent]] = {}
        """Queries by their handler, all else under None; there while worked on."""
        self._warned: dict[tuple[str, str], float] = {}

    def handle_event(self, happening: object) -> None:
        match happening:
            case Change(ChangeKind.LEFT, member) if member.name == self._node.name:
                pass  # an agent ends before it runs anything for its own leaving
            case Change(news, member):
                self._put(HandlerEvent(MEMBER_EVENTS[news], _member_line(member)))
            case MemberReaped(member):
                self._put(HandlerEvent("member-reap", _member_line(member)))
            case UserEvent(ltime, event, payload):
                told = ("USER_EVENT", event), ("USER_LTIME", str(ltime))
                self._put(HandlerEvent("user", _ended(payload), event, told))
            case QueryReceived((ltime, _), query, payload):
                told = ("QUERY_NAME", query), ("QUERY_LTIME", str(ltime))
                asked = HandlerEvent("query", _ended(payload), query, told, happening)
                for handler in self._wanting(asked):
                    self._put(asked, handler)

    def _put(self, event: HandlerEvent, only: EventHandler | None = None) -> None:
        if not self._wanting(event):
            return
        if only not in self._queues:
            self._queues[only] = deque()
            self._reactor.callLater(0, self._work, only)
        queue = self._queues[only]
        if len(queue) < (
            MAX_QUEUED_MEMBER_EVENTS if event.is_of_member else MAX_QUEUED_EVENTS
        ):
            queue.append(event)
        else:
            self._warn(f"{event.kind} events", "are dropped", "handlers are too slow")

    def _wanting(self, event: HandlerEvent) -> list[EventHandler]:
        handlers = self._node.settings.event_handlers
        return [one for one in handlers if one.wants(event.kind, event.name)]

    @deferred
    async def _work(self, only: EventHandler | None) -> None:
        queue = self._queues[only]
        try:
            while queue:
                event = queue.popleft()
                inputs = [event.input]
                while event.is_of_member and queue and queue[0].kind == event.kind:
                    inputs.append(queue.popleft().input)
                for handler in self._wanting(event):
                    if only in (None, handler):
                        await self._run(handler.command, event, b"".join(inputs))
        finally:
            del self._queues[only]

    async def _run(self, command: str, event: HandlerEvent, given: bytes) -> None:
        who = f"the handler {command!r}"
        process = HandlerProcess(self._reactor, given)
        # one pipe for both outputs, so that their order is kept
        words = ["/bin/sh", "-c", f"exec 2>&1; {command}"]
        try:
            self._reactor.spawnProcess(process, words[0], words, self._variables(event))
        except OSError as problem:
            self._warn(who, "can't be started", str(problem))
            return
        waits = f"{SLOW_HANDLER_THRESHOLD:.0f} s by now, and later events wait for it"
        slow = self._reactor.callLater(
            SLOW_HANDLER_THRESHOLD, self._warn, who, "takes long", waits
        )
        failure = await process.ended
        if slow.active():
            slow.cancel()
        output = process.output.decode(errors="replace").strip()
        log.debug("{who} ran for {kind}: {out!r}", who=who, kind=event.kind, out=output)
        if failure:
            last = output.rpartition("\n")[2][-200:] or "no output"
            self._warn(who, "failed", f"{failure} at {event.kind}: {last}")
        elif (came := event.query) and process.output:
            try:
                self._node.respond(came, process.output)
            except UsageError as why:
                self._warn(who, "printed too much", str(why))
            if self._reactor.seconds() > came.deadline:
                over = f"the query {came.name!r} was over"
                self._warn(who, "answered too late", over)

    def _variables(self, event: HandlerEvent) -> dict[bytes, bytes]:
        tags = self._node.tags
        told = {
            "EVENT": event.kind,
            "SELF_NAME": self._node.name,
            "SELF_ROLE": tags.get("role", ""),
            **{"TAG_" + re.sub("[^A-Z0-9]", "_", k.upper()): tags[k] for k in tags},
            **dict(event.variables),
        }
        variables = {
            **{k: v for k, v in os.environ.items() if not k.startswith(NOT_INHERITED)},
            **{f"{by}_{k}": told[k] for by in ("SERF", "GOSSIPCHAT") for k in told},
            # so that `gossipchat` in a handler asks this node
            "GOSSIPCHAT_DATA": str(self._node.settings.data),
        }
        # no variable can hold a NUL; left out, "de\0ploy" would pass for "deploy"
        return {_bytes(k): _bytes(v.replace("\0", "\\0")) for k, v in variables.items()}

    def _warn(self, who: str, what: str, why: str) -> None:
        now = self._reactor.seconds()
        if now >= self._warned.get((who, what), now):
            self._warned[who, what] = now + WARNING_INTERVAL
            log.warn("{text}", text=escape_unprintable(f"{who} {what}: {why}"))


class HandlerProcess(ProcessProtocol):
    """One run of a handler, which reads what is *given*."""

    transport: Any

    def __init__(self, reactor: Any, given: bytes) -> None:
        self._reactor = reactor
        self._given = given
        self.output = b""
        self.ended: Deferred[str] = Deferred()
        """Fires with how it has failed; empty: it has not."""

    def connectionMade(self) -> None:
        self.transport.write(self._given)
        self.transport.closeStdin()

    def childDataReceived(self, childFD: int, data: bytes) -> None:  # noqa: N802, N803
        self.output = (self.output + data)[-MAX_OUTPUT_BYTES:]

    def processExited(self, reason: Any) -> None:  # noqa: N802
        self._reactor.callLater(OUTPUT_GRACE, self.processEnded, reason)

    def processEnded(self, reason: Any) -> None:  # noqa: N802
        if not self.ended.called:
            status, signal = reason.value.exitCode, reason.value.signal
            how = f"signal {signal}" if signal else f"exit status {status}"
            self.ended.callback("" if status == 0 else how)


def _member_line(member: Member) -> bytes:
    """Name, address, role and tags, with tabs between them."""
    tags = ",".join(f"{key}={value}" for key, value in sorted(member.tags.items()))
    fields = member.name, member.address.host, member.tags.get("role", ""), tags
    escaped = (one.replace("\t", "\\t").replace("\n", "\\n") for one in fields)
    return _bytes("\t".join(escaped) + "\n")


def _ended(payload: bytes) -> bytes:
    """With a newline at its end, without which the shell's `read` fails."""
    return payload.removesuffix(b"\n") + b"\n" if payload else b""


def _bytes(text: str) -> bytes:
    return text.encode("utf-8", "surrogateescape")
