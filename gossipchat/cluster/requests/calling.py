"""
The caller's side of a request: where it goes, and when it may go elsewhere.

A call makes one *attempt* per target. A handler **may have begun** once an attempt is
fully written, unless the target then refuses it. Every rule follows from that:

- Until then, the call follows a failure or a leave to the next target. It also moves on
  after a refusal, unless it names a member or a key.
- After that, only a call with ``retry`` moves on. It keeps waiting for a target that
  has merely stopped responding, and takes the first reply.
- A call fails with ``RefusedError`` only if no attempt may have begun.
- A target that does not own a call's key turns it back. The call then starts over.
"""

from collections import defaultdict, deque
from collections.abc import Callable, Hashable
from enum import Enum, auto
from functools import lru_cache
from math import ceil, inf
from random import Random

from gossipchat.base.errors import (
    GossipChatError,
    RefusedError,
    RemoteError,
    RequestLostError,
    WaitTimeoutError,
    short_repr,
)
from gossipchat.base.types import AuthorKey, NodeName
from gossipchat.cluster.membership.events import Status
from gossipchat.cluster.membership.member_list import ListedMember, MemberList
from gossipchat.cluster.requests.candidates import Candidates
from gossipchat.cluster.requests.events import Call, CallResult, Tags
from gossipchat.cluster.requests.key_gate import KeyGate
from gossipchat.cluster.requests.messages import (
    MAX_EAGER_BYTES,
    MAX_INLINE_BYTES,
    MAX_REASON_BYTES,
    PART_BYTES,
    Cancel,
    Item,
    Proceed,
    ReplyPart,
    Request,
    RequestOutcome,
    RequestPart,
    RequestReply,
)
from gossipchat.cluster.requests.session import RequestSession
from gossipchat.cluster.transfers.events import PathObstacle
from gossipchat.cluster.transfers.machine import Transfers
from gossipchat.cluster.transfers.path import TransferPath
from gossipchat.cluster.wire.serf import encode_tags

MAX_REMAINING_SECONDS = 1e12
"""Longer timeouts travel as this one, so that they fit the field."""

MIN_REPEAT_DELAY = 0.005
MAX_REPEAT_DELAY = 0.2
"""Seconds before a call that was turned back is repeated, unless the member list
changes first. The delay doubles each time."""

OBSTACLES = {
    PathObstacle.UNREACHABLE: "cannot be reached",
    PathObstacle.DECLINED: (
        "closes new connections for requests: it may be out of file descriptors, or"
        " run gossipchat 1.0.0; see its status"
    ),
}


class _Stage(Enum):
    CONNECTING = auto()
    QUEUED = auto()
    ANNOUNCED = auto()
    """The target knows the size of a large request, and has to make room for it."""
    UPLOADING = auto()
    WRITTEN = auto()
    """The handler may have begun."""
    ENDED = auto()


class _Setback(Enum):
    """Why an attempt has ended without a reply."""

    REFUSED = auto()
    """The target cannot or will not run the handler."""
    GONE = auto()
    """The target has failed or is leaving, so its keys have another owner."""
    INTERRUPTED = auto()
    """The path has failed, but the target may still be working."""


class _PendingCall:
    __slots__ = (
        "attempts",
        "call",
        "deadline",
        "excluded",
        "interrupted",
        "leaving",
        "lost_at",
        "problem",
        "repeat_delay",
    )

    def __init__(self, call: Call, now: float) -> None:
        self.call = call
        self.deadline = now + call.timeout
        self.attempts: list[Attempt] = []
        self.excluded: set[NodeName] = set()
        """The members that are being asked, or are not to be asked again."""
        self.interrupted: set[NodeName] = set()
        self.leaving: tuple[NodeName, ...] = ()
        """The members that have said that they are draining."""
        self.repeat_delay = MIN_REPEAT_DELAY
        self.lost_at: NodeName | None = None
        """The last target that may have begun, and will not reply."""
        self.problem = ""
        """Why the last attempt has failed, or the last one that may have begun."""


class Attempt:
    """A call's request to one target."""

    __slots__ = (
        "id",
        "is_fallback",
        "key",
        "name",
        "offset",
        "parts",
        "pending",
        "session",
        "stage",
        "was_stranded",
    )

    def __init__(
        self, number: int, pending: _PendingCall, name: NodeName, key: AuthorKey
    ) -> None:
        self.id = number
        self.pending = pending
        self.name = name
        self.key = key
        self.is_fallback = False
        self.was_stranded = False
        self.stage = _Stage.CONNECTING
        self.session: RequestSession | None = None
        self.offset = 0
        """The bytes sent so far, and then the bytes of the reply that are missing."""
        self.parts: list[bytes | memoryview] = []

    def take(self, now: float) -> Item | None:
        """Return the next item of the request."""
        call = self.pending.call
        payload = call.payload
        remaining = min(self.pending.deadline - now, MAX_REMAINING_SECONDS)
        if self.stage is _Stage.QUEUED and remaining > 0:
            tags = b"" if call.key is None else _encode_tags(call.tags)
            size = len(payload) + len(call.key or b"") + len(tags)
            is_inline = size <= MAX_INLINE_BYTES
            self.stage = _Stage.WRITTEN if is_inline else _Stage.ANNOUNCED
            is_eager = not is_inline and self._upload_eagerly()
            return Request(
                id=self.id,
                name=call.name,
                remaining_ms=ceil(remaining * 1000),
                size=len(payload),
                data=payload if is_inline else b"",
                key=call.key,
                tags=tags,
                is_fallback=self.is_fallback,
                is_eager=is_eager,
            )
        if self.stage is not _Stage.UPLOADING:
            return None
        start = self.offset
        self.offset += PART_BYTES
        if self.offset >= len(payload):
            self.stage = _Stage.WRITTEN
        return RequestPart(self.id, start, memoryview(payload)[start : self.offset])

    def upload(self, session: RequestSession) -> None:
        """Start sending the parts of the payload."""
        self.stage = _Stage.UPLOADING
        session.send_large(self)

    def _upload_eagerly(self) -> bool:
        session = self.session
        if not (session and session.path and session.path.takes_eager_requests):
            return False
        # After any setback, the target must first confirm that it has room.
        if self.pending.problem or len(self.pending.call.payload) > MAX_EAGER_BYTES:
            return False
        self.upload(session)
        return True


class Calling:
    """
    The calls that this member has made.

    Args:
        members: The member list.
        transfers: The paths to other members.
        session_on: Returns the session on a path, or this member's own for None.
        counts: The counters to increment.
        rng: Chooses among equal targets.

    Attributes:
        results: The calls that have ended. The owner empties this.
        internal_results: Likewise, for the internal calls.
        next_deadline: No call times out, or is due to be repeated, before this.
        needs_flush: Whether a path has been asked for. The owner resets this.
    """

    def __init__(
        self,
        members: MemberList,
        transfers: Transfers,
        session_on: Callable[[TransferPath | None], RequestSession],
        counts: defaultdict[str, int],
        rng: Random,
    ) -> None:
        self.results: list[CallResult] = []
        self.internal_results: list[CallResult] = []
        self.next_deadline = inf
        self.needs_flush = False
        self.candidates = Candidates(members, transfers.blocked.lacks_helper, rng)
        self.gate = KeyGate(members, self.candidates)
        self._members = members
        self._transfers = transfers
        self._session_on = session_on
        self._counts = counts
        self._calls: dict[Hashable, _PendingCall] = {}
        self._untargeted: deque[_PendingCall] = deque()
        self._turned_back: dict[_PendingCall, float] = {}
        """When each of those calls is repeated."""
        self._connecting: dict[AuthorKey, dict[Attempt, None]] = {}
        self._attempts: dict[int, Attempt] = {}
        # A relay can deliver a reply to the next run of the member that asked for it.
        self._last_id = rng.getrandbits(62)

    def __len__(self) -> int:
        return len(self._calls)

    def sessions(self) -> set[RequestSession | None]:
        """Return the sessions on which a reply is awaited."""
        return {attempt.session for attempt in self._attempts.values()}

    def callers_of(self, number: int) -> tuple[str, ...]:
        """Return the handlers that wait for one of this member's own attempts."""
        attempt = self._attempts.get(number)
        return attempt.pending.call.callers if attempt else ()

    # --- Calls ------------------------------------------------------------------------

    def start(self, call: Call, now: float) -> None:
        """Begin a call. ``advance`` chooses its target."""
        pending = _PendingCall(call, now)
        self._calls[call.token] = pending
        self._untargeted.append(pending)
        self.next_deadline = min(self.next_deadline, pending.deadline)

    def cancel(self, token: Hashable) -> None:
        """End a call without a result."""
        pending = self._calls.get(token)
        if pending is not None:
            self._end_call(pending, "canceled")

    def advance(self, now: float) -> None:
        """Find a target for each call that has none, or end the call."""
        while self._untargeted:
            pending = self._untargeted.popleft()
            if self._calls.get(pending.call.token) is not pending:
                continue
            if now >= pending.deadline:
                self._time_out(pending, now)
            elif pending.attempts:
                self._look_elsewhere(pending, now)
            elif target := self._choose(pending, now):
                self._attempt(pending, target, now)
            else:
                if pending.problem and pending.call.member is None:
                    # The last target alone would look like the cause.
                    pending.problem += ", and there is no other member to ask"
                self._give_up(pending)

    def tick(self, now: float) -> None:
        """End the calls whose time is up, and keep trying for the others."""
        self.next_deadline = inf
        for pending in list(self._calls.values()):
            if now >= pending.deadline:
                self._time_out(pending, now)
            else:
                self.next_deadline = min(self.next_deadline, pending.deadline)
        for pending, due_at in list(self._turned_back.items()):
            if now >= due_at:
                del self._turned_back[pending]
                self._untargeted.append(pending)
            else:
                self.next_deadline = min(self.next_deadline, due_at)
        self.review(now)
        for key in list(self._connecting):
            self._connect(key, now)

    def review(self, now: float, names: set[NodeName] | None = None) -> None:
        """React to the status of the targets, or only of those with the given names."""
        if names:
            self._untargeted += self._turned_back
            self._turned_back.clear()
        for attempt in list(self._attempts.values()):
            if attempt.stage is _Stage.ENDED or not (
                names is None or attempt.name in names
            ):
                continue
            member = self._members.named(attempt.name)
            if attempt.key == self._members.local.key:
                continue  # It refuses by itself, and keeps working if it is renamed.
            if (
                member is None
                or member.key != attempt.key
                or member.status is Status.DEAD
            ):
                self._fail(attempt, _Setback.GONE, "has failed", now)
            elif attempt.stage is not _Stage.WRITTEN and self._is_leaving(
                member, attempt.pending.call
            ):
                self._fail(attempt, _Setback.GONE, "is leaving", now)
            elif attempt.stage is not _Stage.WRITTEN and self._has_detour(attempt):
                self._fail(attempt, _Setback.INTERRUPTED, "cannot be reached", now)
            elif not self._may_reply(attempt):
                self._untargeted.append(attempt.pending)

    def _has_detour(self, attempt: Attempt) -> bool:
        lacks_helper = self._transfers.blocked.lacks_helper(attempt.key)
        return self._is_stranded(attempt) and not lacks_helper

    def _is_stranded(self, attempt: Attempt) -> bool:
        path = attempt.session.path if attempt.session else None
        return path is not None and self._transfers.is_stranded(path)

    def _may_reply(self, attempt: Attempt) -> bool:
        member = self._members.named(attempt.name)
        if member is None or self._is_stranded(attempt):
            return False
        return self.candidates.is_responding(member)

    def _is_leaving(self, member: ListedMember, call: Call) -> bool:
        if call.is_internal:
            return member.status is Status.LEFT
        return self.candidates.is_leaving(member)

    def _choose(self, pending: _PendingCall, now: float) -> ListedMember | None:
        call = pending.call
        if call.member is None:
            excluded = pending.excluded
            return self.candidates.choose(call, now, excluded, pending.interrupted)
        member = self._members.named(NodeName(call.member))
        if member is None:
            pending.problem = f"there is no member named {short_repr(call.member)}"
        elif self._is_leaving(member, call):
            pending.problem = f"{member.name} is leaving or has left"
        elif not member.is_live:
            pending.problem = f"{member.name} has failed"
        elif member.name not in pending.excluded:
            return member
        return None

    def _look_elsewhere(self, pending: _PendingCall, now: float) -> None:
        """Add or move to a responding target, if none of the current ones responds."""
        call = pending.call
        unwritten = [
            each for each in pending.attempts if each.stage is not _Stage.WRITTEN
        ]
        is_free = call.key is None and len(unwritten) == len(pending.attempts)
        if call.member is not None or not (call.retry or is_free):
            return
        if any(map(self._may_reply, pending.attempts)):
            return
        for attempt in filter(self._is_stranded, pending.attempts):
            if not attempt.was_stranded:  # Its target gets one try on another path.
                attempt.was_stranded = True
                pending.excluded.discard(attempt.name)
        target = self._choose(pending, now)
        if target is not None and self.candidates.is_responding(target):
            for attempt in unwritten:
                self._end_attempt(attempt)
                pending.excluded.discard(attempt.name)
            self._attempt(pending, target, now)

    def _give_up(self, pending: _PendingCall) -> None:
        call = pending.call
        if pending.lost_at is not None:
            text = f"request {call.name!r} may have run, but {pending.problem}"
            self._finish(
                pending, "lost", RequestLostError(text, member=pending.lost_at)
            )
            return
        problem = pending.problem or self._describe_missing_candidates(call)
        text = f"request {call.name!r} was not run: {problem}"
        self._finish(pending, "refused", RefusedError(text))

    def _describe_missing_candidates(self, call: Call) -> str:
        which = f" with the tags {short_repr(dict(call.tags))}" if call.tags else ""
        if self.candidates.with_tags(call.tags):
            return (
                f"every live member{which} is a Serf agent, which cannot serve requests"
            )
        return f"there is no live member{which}"

    def _time_out(self, pending: _PendingCall, now: float) -> None:
        call = pending.call
        for attempt in pending.attempts:
            self.candidates.assume_busy(attempt.key, now)
        text = f"request {call.name!r} got no reply within {call.timeout:g} s"
        written = [
            each.name for each in pending.attempts if each.stage is _Stage.WRITTEN
        ]
        if written or pending.lost_at:
            text += (
                f"; it may have run on {written[-1] if written else pending.lost_at}"
            )
        elif pending.attempts:
            text += f"; it was not run, and was waiting for {pending.attempts[-1].name}"
        elif pending in self._turned_back:
            text += f"; it was not run, because {pending.problem}"
        else:
            text += "; it was not run"
        self._finish(pending, "timeout", WaitTimeoutError(text))

    def _finish(
        self,
        pending: _PendingCall,
        outcome: str,
        value: bytes | GossipChatError,
        member: NodeName | None = None,
    ) -> None:
        self._end_call(pending, outcome)
        results = self.internal_results if pending.call.is_internal else self.results
        results.append(CallResult(pending.call.token, value, member))

    def _end_call(self, pending: _PendingCall, outcome: str) -> None:
        del self._calls[pending.call.token]
        self._turned_back.pop(pending, None)
        if not pending.call.is_internal:
            self._counts[f"requests.sent.{outcome}"] += 1
        while pending.attempts:
            self._end_attempt(pending.attempts[-1])

    # --- Attempts ---------------------------------------------------------------------

    def _attempt(self, pending: _PendingCall, target: ListedMember, now: float) -> None:
        pending.excluded.add(target.name)
        local = self._members.local
        if target.key is None or (target.key == local.key and target is not local):
            what = "is a Serf agent" if target.key is None else "has this member's key"
            problem = f"{target.name} {what}, so it cannot serve requests"
            self._note_setback(pending, _Setback.REFUSED, problem)
            return
        self._last_id += 1
        attempt = Attempt(self._last_id, pending, target.name, target.key)
        attempt.is_fallback = self.candidates.is_fallback(
            pending.call, target, pending.leaving
        )
        pending.attempts.append(attempt)
        self._attempts[attempt.id] = attempt
        self.candidates.add_request(target.key)
        path = self._transfers.checked_path_to(target.key, now)
        if target is local or (path is not None and path.carries_requests):
            self._queue(attempt, self._session_on(path))
            return
        self._connecting.setdefault(target.key, {})[attempt] = None
        # A member that closes each new connection, because it has not heard of this
        # one yet, is dialed again only by the tick.
        if target.name not in pending.interrupted:
            self._connect(target.key, now)

    def _queue(self, attempt: Attempt, session: RequestSession) -> None:
        attempt.stage = _Stage.QUEUED
        attempt.session = session
        session.send_small(attempt)

    def _end_attempt(self, attempt: Attempt, *, is_answered: bool = False) -> None:
        if attempt.session is None:
            waiting = self._connecting[attempt.key]
            del waiting[attempt]
            if not waiting:
                del self._connecting[attempt.key]
        elif attempt.stage is not _Stage.QUEUED and not is_answered:
            attempt.session.send_notice(Cancel(attempt.id))
        attempt.stage = _Stage.ENDED
        attempt.parts.clear()
        attempt.pending.attempts.remove(attempt)
        del self._attempts[attempt.id]
        self.candidates.remove_request(attempt.key)

    def _fail(
        self,
        attempt: Attempt,
        setback: _Setback,
        problem: str,
        now: float,
        *,
        has_not_begun: bool = False,
    ) -> None:
        """End an attempt without a reply, and move on if the call's rules allow it."""
        if attempt.stage is _Stage.ENDED:
            return
        pending = attempt.pending
        may_have_begun = attempt.stage is _Stage.WRITTEN and not has_not_begun
        self._end_attempt(attempt, is_answered=has_not_begun)
        problem = f"{attempt.name} {problem}"
        if now >= pending.deadline:
            pending.lost_at = attempt.name if may_have_begun else pending.lost_at
            self._time_out(pending, now)
            return
        if may_have_begun:
            pending.lost_at = attempt.name
            pending.problem = problem
            if not pending.call.retry or pending.call.member is not None:
                self._give_up(pending)
                return
        if setback is _Setback.INTERRUPTED:
            pending.excluded.discard(attempt.name)
            if not has_not_begun:
                pending.interrupted.add(attempt.name)
        self._note_setback(pending, setback, problem)

    def _note_setback(
        self, pending: _PendingCall, setback: _Setback, problem: str
    ) -> None:
        call = pending.call
        if pending.lost_at is None:
            pending.problem = problem
        if setback is _Setback.REFUSED and call.key is not None and not call.retry:
            self._give_up(pending)
        else:
            self._untargeted.append(pending)

    # --- Paths ------------------------------------------------------------------------

    def _connect(self, key: AuthorKey, now: float) -> None:
        path = self._transfers.checked_path_to(key, now)
        if path is None:
            self._transfers.connect(key, now)
            self.needs_flush = True
        else:
            self.handle_usable_path(path, now)

    def handle_usable_path(self, path: TransferPath, now: float) -> None:
        """Send the attempts that were waiting for a path, if it carries requests."""
        if not path.is_open or path.carries_requests is None:
            return
        if path.peer not in self._connecting or self._transfers.is_stranded(path):
            return
        if path.carries_requests:
            session = self._session_on(path)
            for attempt in self._connecting.pop(path.peer):
                self._queue(attempt, session)
            return
        if path is not self._transfers.path_to(path.peer):
            return  # Another path may yet carry them.
        who = "runs" if path.relay is None else "or its relay runs"
        problem = f"{who} gossipchat 1.0.0, which cannot serve requests; upgrade it"
        self._refuse_waiting(path.peer, problem, now)

    def handle_missing_path(
        self, key: AuthorKey, obstacle: PathObstacle, now: float
    ) -> None:
        """Move on from a member that cannot be reached."""
        problem = OBSTACLES[obstacle]
        if obstacle is PathObstacle.UNREACHABLE and key in self._transfers.blocked:
            problem += " over TCP, although it answers pings"
        self._refuse_waiting(key, problem, now)

    def _refuse_waiting(self, key: AuthorKey, problem: str, now: float) -> None:
        self.candidates.avoid(key, now)
        for attempt in list(self._connecting.get(key, ())):
            self._fail(attempt, _Setback.REFUSED, problem, now)

    def handle_lost_path(
        self,
        path: TransferPath,
        session: RequestSession | None,
        now: float,
        *,
        was_idle: bool,
    ) -> None:
        """End the attempts on a path, and those that were waiting for its greeting."""
        if not was_idle:
            self.candidates.avoid(path.peer, now)
        attempts = list(self._connecting.get(path.peer, ()))
        if session is not None:
            attempts += [
                each for each in self._attempts.values() if each.session is session
            ]
        for attempt in attempts:
            problem = "lost its connection to this member"
            self._fail(
                attempt, _Setback.INTERRUPTED, problem, now, has_not_begun=was_idle
            )

    # --- Replies ----------------------------------------------------------------------

    def handle_item(
        self,
        session: RequestSession,
        item: Proceed | RequestReply | ReplyPart,
        now: float,
    ) -> None:
        """Handle a target's response to an attempt."""
        attempt = self._attempts.get(item.id)
        if attempt is None or attempt.session is not session:
            return
        if isinstance(item, Proceed):
            if attempt.stage is _Stage.ANNOUNCED:
                attempt.upload(session)
        elif isinstance(item, RequestReply) and item.outcome is not RequestOutcome.OK:
            self._handle_bad_news(attempt, item, now)
        elif attempt.stage is _Stage.WRITTEN:
            self._collect(attempt, item, now)

    def _collect(
        self, attempt: Attempt, item: RequestReply | ReplyPart, now: float
    ) -> None:
        parts = attempt.parts
        if isinstance(item, RequestReply):
            parts.clear()
            attempt.offset = item.size
        elif not parts or item.offset != len(parts) * PART_BYTES:
            attempt.offset = -1
        parts.append(item.data)
        attempt.offset -= len(item.data)
        if attempt.offset == 0:
            reply = b"".join(parts)
            self._end_attempt(attempt, is_answered=True)
            self._finish(attempt.pending, "ok", reply, attempt.name)
        elif attempt.offset < 0 or len(item.data) != PART_BYTES:
            # A relay's connection to the target was replaced between two parts.
            self._fail(attempt, _Setback.INTERRUPTED, "sent an incomplete reply", now)

    def _handle_bad_news(
        self, attempt: Attempt, reply: RequestReply, now: float
    ) -> None:
        pending = attempt.pending
        reason = reply.data[:MAX_REASON_BYTES].decode(errors="replace")
        if reply.outcome is RequestOutcome.FAILED:
            self._end_attempt(attempt, is_answered=True)
            text = f"request {pending.call.name!r} failed on {attempt.name}: {reason}"
            self._finish(pending, "failed", RemoteError(text, member=attempt.name))
        elif reply.outcome is RequestOutcome.EXPIRED:
            # After a stall, the target has to assume that the request has waited long.
            self._start_over(attempt, "could not start it in time", now)
        elif reply.outcome is RequestOutcome.NO_ROOM:
            self._start_over(attempt, "had no room for it", now)
        elif reply.outcome is RequestOutcome.TURNED_BACK:
            owner = NodeName(reply.data.decode(errors="surrogateescape"))
            self.gate.share(attempt.name, owner)
            self._start_over(attempt, "does not own its key by its own list", now)
        elif reply.outcome is RequestOutcome.LEAVING:
            pending.leaving += (attempt.name,)
            self._fail(attempt, _Setback.GONE, "is leaving", now, has_not_begun=True)
        elif reply.outcome is RequestOutcome.INTERRUPTED:
            self._fail(attempt, _Setback.GONE, "stopped its handler", now)
        elif pending.call.is_internal:
            self._end_attempt(attempt, is_answered=True)
            self._finish(pending, "refused", RefusedError(reason), attempt.name)
        else:
            problem = f"refused it: {reason}"
            self._fail(attempt, _Setback.REFUSED, problem, now, has_not_begun=True)

    def _start_over(self, attempt: Attempt, problem: str, now: float) -> None:
        """Plan to repeat a call whose target has turned it back, if time remains."""
        pending = attempt.pending
        self._end_attempt(attempt, is_answered=True)
        # A member that has left or failed may have a successor of the same name.
        pending.excluded = {each.name for each in pending.attempts}
        pending.leaving = ()
        if pending.lost_at is None:
            pending.problem = f"{attempt.name} {problem}"
        due_at = now + pending.repeat_delay
        pending.repeat_delay = min(2 * pending.repeat_delay, MAX_REPEAT_DELAY)
        self._turned_back[pending] = due_at
        self.next_deadline = min(self.next_deadline, due_at)


@lru_cache(maxsize=256)
def _encode_tags(tags: Tags) -> bytes:
    # They fit, because the target has them.
    return encode_tags(dict(tags)) if tags else b""
