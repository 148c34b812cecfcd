"""
The team state machine, which keeps a node's roster and cluster key up to date.

- ``exchange`` finds the statements that a linked peer has and this node lacks.
- ``inbox`` queues them, and ``verification`` adds them to the roster in another thread.
- ``budgets`` limits what is stored.
- ``keys`` chooses the cluster key.

The design is explained in docs/explanation/teams.md.
"""

from collections import deque
from collections.abc import Callable, Iterable
from enum import Enum, auto

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from gossipchat.base.errors import DecodeError
from gossipchat.base.memory import KIB, MemoryUsage
from gossipchat.base.types import AuthorKey
from gossipchat.chat.team.roster.evaluation import TeamRoster
from gossipchat.chat.team.roster.events import RosterChanged
from gossipchat.chat.team.roster.statements import StatementId, Team, public_key_of
from gossipchat.chat.team.stored import StoredTeam, TeamRevision
from gossipchat.chat.team.sync import events
from gossipchat.chat.team.sync.budgets import DEFAULT_LIMITS, StatementLimits, fits
from gossipchat.chat.team.sync.events import AddStatementsRequest, Effect, Event
from gossipchat.chat.team.sync.exchange import Exchange, respond_to
from gossipchat.chat.team.sync.inbox import SMALL_BYTES, StatementInbox
from gossipchat.chat.team.sync.keys import ClusterKey, TeamKeys, fingerprint_of
from gossipchat.chat.team.sync.snapshot import RosterSnapshot
from gossipchat.chat.team.sync.verification import (
    ReceivedStatements,
    VerificationResult,
    VerificationTask,
    load_snapshot,
)
from gossipchat.cluster import effects as shared
from gossipchat.cluster.effects import (
    CloseLink,
    Count,
    PauseFetching,
    RequestCompleted,
    RequestRejected,
    SendOverLinks,
    StartTimer,
)
from gossipchat.cluster.wire import frames

SEND_INTERVAL = 0.02
"""Minimum seconds between rounds of sending keys, digests and statements to peers.
Changes in between are combined, so a peer cannot make this node send faster by sending
faster itself."""

BYTES_PER_INTERVAL = 64 * KIB
"""The bytes of queries and responses that are sent per ``SEND_INTERVAL``. A larger
response is followed by a longer pause."""

MIN_VERIFY_PAUSE = 0.05
"""Minimum seconds between two tasks that verify received statements. After a task that
took longer than this, the pause equals the task's duration, to leave the CPU to the
rest of the node."""

WRITE_INTERVAL = 0.25
"""Minimum seconds between writes of the team's state to disk, unless a locally signed
change or a write to the database is waiting."""

WRITE_RETRY_INTERVAL = 5.0
"""Seconds until a failed write is repeated."""

REMOVED_REASON = "removed"
"""The reason in the ``Close`` frame if either end of a link is not on the roster."""


class _Pause(Enum):
    """A rate-limited activity of the team state machine, and the key of its timer."""

    SENDING = auto()
    VERIFYING = auto()
    WRITING = auto()


class TeamMachine:
    """
    One device's side of the team protocol, without any I/O.

    Received statements take effect as soon as they are verified, so that a failing disk
    cannot delay a removal. The next database commit, however, waits until the
    statements are on disk (see ``StageTeam``). Statements that this node signs are
    written to disk first.

    Args:
        identity: The device's private key.
        stored: The state that was persisted by earlier runs.
        random_bytes: Returns the given number of secret random bytes.
        limits: The budgets for statements. All nodes of a team must use the same ones.

    Attributes:
        device: This device's public key.
        person: The person whom this device belongs to.
        write_error: Why the latest write failed, or None if it succeeded.

    Raises:
        DecodeError: A stored statement is malformed, or a stored key is invalid.
    """

    def __init__(
        self,
        identity: Ed25519PrivateKey,
        stored: StoredTeam,
        random_bytes: Callable[[int], bytes],
        limits: StatementLimits = DEFAULT_LIMITS,
    ) -> None:
        self.device = public_key_of(identity)
        self.person = stored.person
        self.write_error: str | None = None
        self._recovery_public_key = stored.recovery_public_key
        self._limits = limits
        team = Team.from_recovery_key(stored.recovery_public_key)
        self._snapshot = load_snapshot(team, stored.statements, limits)
        self._arrivals = dict(stored.arrivals)
        stored_keys = [ClusterKey.parse(team, encoded) for encoded in stored.keys]
        self._keys = TeamKeys(identity, self.roster, stored_keys, random_bytes)
        self._keyring = events.UseKeys(self._keys.ring)
        self._key_timers: set[float] = set()

        self._exchanges: dict[AuthorKey, Exchange] = {}
        self._inbox = StatementInbox()
        self._paused: set[_Pause] = set()
        self._overflows = 0
        self._unreadable_signers: frozenset[AuthorKey] = frozenset()

        self._task: VerificationTask | None = None
        self._task_started_at = 0.0
        # The first request is the one that is being verified or written. No other task
        # starts until it is finished, because its result would then be out of date.
        self._requests: deque[AddStatementsRequest] = deque()
        self._uncommitted: VerificationResult | None = None

        self._last_revision = 0
        self._is_writing = False
        self._is_committing = False
        self._is_dirty = self._keys.chosen not in (None, *stored_keys)

    def handle(self, event: Event, now: float) -> list[Effect]:
        """Handle an event and return its effects."""
        return [
            *self._dispatch(event, now),
            *self._update_keyring(now),
            *self._start_task(now),
            *self._start_write(),
            *self._send(),
            *self._resume_fetching(),
        ]

    # --- Queries ----------------------------------------------------------------------

    @property
    def roster(self) -> TeamRoster:
        """The current roster."""
        return self._snapshot.roster

    @property
    def digest(self) -> bytes:
        """A hash of the stored roster statements, for comparison with other nodes."""
        return self._snapshot.digest

    @property
    def is_nearly_full(self) -> bool:
        """Whether the roster is approaching one of its limits."""
        return self._snapshot.is_nearly_full

    @property
    def is_removed(self) -> bool:
        """
        Whether this device has been removed from the team.

        This can become false again, if a later statement invalidates the removal.
        """
        return self.device not in self.roster.devices

    @property
    def unreadable_signers(self) -> frozenset[AuthorKey]:
        """
        The keys that have signed a roster statement that this version cannot read.

        Only the recovery key and current devices are included, so a removed device
        cannot make the roster appear out of date.
        """
        roster = self.roster
        return frozenset(
            key
            for key in self._unreadable_signers
            if key in roster.devices or key in roster.team.root_keys
        )

    @property
    def keys(self) -> tuple[bytes, ...]:
        """The contents of the node's keyring, starting with the key that encrypts."""
        return self._keys.ring

    @property
    def key_fingerprint(self) -> str:
        """A short hash of the cluster key in use, which is safe to display and log."""
        return fingerprint_of(self._keys.in_use)

    def evidence_for(
        self, device: AuthorKey, disputed: Iterable[AuthorKey] = ()
    ) -> tuple[bytes, ...]:
        """
        Return the roster statements that prove a device's membership or its removal.
        """
        return self._snapshot.evidence_for(device, disputed)

    def arrival_of(self, statement: StatementId) -> int | None:
        """Return when a statement arrived, in Unix milliseconds, if that is known."""
        return self._arrivals.get(statement)

    def is_shared(self, statement: StatementId) -> bool:
        """Return whether any linked peer is known to store a roster statement too."""
        digests = (exchange.digest for exchange in self._exchanges.values())
        return statement in self.roster.retained and self._snapshot.digest in digests

    def shares_key_with(self, peer: AuthorKey) -> bool:
        """Return whether a linked peer has chosen the key that this node uses."""
        exchange = self._exchanges.get(peer)
        if exchange is None or exchange.key is None:
            return False
        return exchange.key.secret == self._keys.in_use

    def stored(self) -> StoredTeam:
        """Return the team state to persist so that this device can restart."""
        return self._stored_with(self._snapshot)

    def memory_usage(self) -> list[MemoryUsage]:
        """Return the memory that roster statements use, totaled over all budgets."""
        usage = MemoryUsage(
            name="roster",
            used=self._snapshot.size,
            limit=sum(self._limits.values()),
            overflows=self._overflows,
        )
        return [usage]

    # --- Events -----------------------------------------------------------------------

    def _dispatch(self, event: Event, now: float) -> list[Effect]:
        match event:
            case shared.LinkMade(peer):
                self._exchanges[peer] = Exchange()
                # The roster decides what an entry means, and who is sent the keys in
                # it, so the peer's statements have to come before its logs.
                pause = PauseFetching(peer=peer, is_paused=True)
                return [pause, *self._close_links_off_roster()]
            case shared.LinkLost(peer):
                self._exchanges.pop(peer, None)
            case events.TeamFrameReceived() if event.peer in self._exchanges:
                return self._receive_frame(event.peer, event.frame, now)
            case events.AddStatementsRequest():
                return self._add(event)
            case events.OfferStatementsRequest():
                return self._receive_offer(event)
            case events.StatementsVerified(result, wall_ms):
                self._record_arrivals(result, wall_ms)
                return self._finish_task(result, now)
            case events.TeamPersisted(error):
                return self._finish_write(error, now)
            case shared.TimerFired(_Pause() as pause):
                self._paused.discard(pause)
            case shared.TimerFired(float(deadline)):
                self._key_timers.discard(deadline)
                self._keys.advance(max(now, deadline))
        return []

    def _receive_frame(
        self, peer: AuthorKey, frame: frames.TeamFrame, now: float
    ) -> list[Effect]:
        exchange = self._exchanges[peer]
        match frame:
            case frames.RosterDigest():
                exchange.digest = frame.digest
                exchange.buckets = frame.buckets
            case frames.RosterQuery():
                exchange.query = frame
            case frames.RosterStatements():
                return self._receive_statements(peer, frame)
            case frames.SignedKey():
                try:
                    exchange.key = ClusterKey.parse(self.roster.team, frame.encoded)
                except DecodeError:
                    return [Count("dropped.invalid_key"), *self._close(peer, "error")]
                self._choose_key([exchange.key], now)
        return []

    def _receive_statements(
        self, peer: AuthorKey, frame: frames.RosterStatements
    ) -> list[Effect]:
        exchange = self._exchanges[peer]
        is_response = frame.through is not None and exchange.is_awaiting_response
        received = ReceivedStatements(statements=frame.statements, peer=peer)
        is_accepted = True
        if self._may_be_useful(received):
            is_accepted = self._inbox.add_from_peer(received, self.roster.devices[peer])
        if is_response:
            exchange.finish_query(frame.through if is_accepted else None)
        # Flooded statements that are dropped here are found again by the digests.
        return [] if is_accepted else [Count("dropped.statements_busy")]

    def _receive_offer(self, offer: events.OfferStatementsRequest) -> list[Effect]:
        received = ReceivedStatements(
            statements=offer.statements, peer=offer.peer, request_id=offer.request_id
        )
        if not self._may_be_useful(received):
            return [RequestCompleted(offer.request_id, None)]
        if self._inbox.add_offer(received):
            return []
        reason = "too many roster statements are waiting to be verified"
        return [
            Count("dropped.statements_busy"),
            RequestRejected(offer.request_id, reason),
        ]

    def _resume_fetching(self) -> list[Effect]:
        """Let replication use the new links on which the roster has caught up."""
        effects: list[Effect] = []
        for peer, exchange in self._exchanges.items():
            if exchange.is_new and exchange.is_caught_up(
                self._snapshot, is_verifying=self._is_busy_with(peer)
            ):
                exchange.is_new = False
                effects.append(PauseFetching(peer=peer, is_paused=False))
        return effects

    def _may_be_useful(self, received: ReceivedStatements) -> bool:
        return any(map(self._snapshot.wants, received.statements))

    def _add(self, request: AddStatementsRequest) -> list[Effect]:
        if not request.statements:
            return [RequestCompleted(request.request_id, None)]
        self._requests.append(request)
        return []

    # --- Changing the roster ----------------------------------------------------------

    def _start_task(self, now: float) -> list[Effect]:
        if self._task is not None or self._uncommitted is not None:
            return []
        if self._requests:
            self._task = VerificationTask(
                snapshot=self._snapshot,
                limits=self._limits,
                signed=self._requests[0].statements,
            )
        elif self._inbox and _Pause.VERIFYING not in self._paused:
            self._task = VerificationTask(
                snapshot=self._snapshot,
                limits=self._limits,
                received=self._inbox.take(),
            )
        else:
            return []
        self._task_started_at = now
        return [events.VerifyStatements(self._task)]

    def _record_arrivals(self, result: VerificationResult, wall_ms: int) -> None:
        if not result.added:
            return
        # A new table, because revisions that wait to be written share the old one.
        retained = self.roster.retained
        known = {key: time for key, time in self._arrivals.items() if key in retained}
        self._arrivals = known | {item.id: wall_ms for item in result.added}

    def _finish_task(self, result: VerificationResult, now: float) -> list[Effect]:
        task = self._task
        if task is None:
            return []
        self._task = None
        if task.signed:
            return self._prepare_commit(result)

        self._overflows += result.dropped
        effects: list[Effect] = []
        for received in result.invalid:
            effects.append(Count("dropped.invalid_statement"))
            if received.peer in self._exchanges:
                effects += self._close(received.peer, "error")
        if result.snapshot.digest != self._snapshot.digest:
            self._is_dirty = True
            adopted = self._adopt(result, now)
            # This comes first, because the new roster can cause writes to the database.
            effects.append(events.StageTeam(self._next_revision(self._snapshot)))
            effects += adopted
        if result.unreadable_signers:
            effects.append(Count("dropped.unreadable_statement"))
            # Former devices are dropped here, which limits the size of the set.
            known = self.unreadable_signers
            self._unreadable_signers = known | result.unreadable_signers
        effects += [
            RequestCompleted(received.request_id, None)
            for received in task.received
            if received.is_offer
        ]
        pause = max(MIN_VERIFY_PAUSE, now - self._task_started_at)
        return effects + self._pause(_Pause.VERIFYING, pause)

    def _prepare_commit(self, result: VerificationResult) -> list[Effect]:
        if fits(self._requests[0].statements, self.roster, result.snapshot.roster):
            self._uncommitted = result
            return []
        reason = (
            "the roster has no room for this change, or this device has lost the"
            " authority to make it; ask someone with a higher role"
        )
        return [RequestRejected(self._requests.popleft().request_id, reason)]

    def _adopt(self, result: VerificationResult, now: float) -> list[Effect]:
        """Make a new roster the current one."""
        previous = self.roster
        self._snapshot = result.snapshot
        effects: list[Effect] = [Count("roster.changes")]

        # The peers fetch the other statements, along with the proof that they are void.
        counting = self.roster.counting
        added = tuple(item.encoded for item in result.added if item.id in counting)
        if added and sum(map(len, added)) <= SMALL_BYTES:
            # The peers fetch anything larger when they see the new digest.
            staying = tuple(
                peer for peer in self._exchanges if peer in self.roster.devices
            )
            if staying:
                flood = frames.RosterStatements(statements=added)
                effects.append(SendOverLinks(flood, to=staying))

        # Cluster keys are sent only to the peers in ``_exchanges``, so removed peers
        # must be dropped before a new key is chosen.
        effects += self._close_links_off_roster()
        offered = [exchange.key for exchange in self._exchanges.values()]
        self._choose_key([key for key in offered if key is not None], now)
        return [*effects, RosterChanged(roster=self.roster, previous=previous)]

    def _close_links_off_roster(self) -> list[Effect]:
        """
        Close the links to removed devices, after sending each the proof of removal.
        """
        effects: list[Effect] = []
        for peer in list(self._exchanges):
            if peer in self.roster.devices and not self.is_removed:
                continue
            evidence = self.evidence_for(self.device if self.is_removed else peer)
            if evidence and sum(map(len, evidence)) <= frames.MAX_STATEMENT_FRAME_BYTES:
                farewell = frames.RosterStatements(statements=evidence)
                effects.append(SendOverLinks(farewell, to=(peer,)))
            effects += self._close(peer, REMOVED_REASON)
        return effects

    def _close(self, peer: AuthorKey, reason: str) -> list[Effect]:
        del self._exchanges[peer]
        return [CloseLink(peer=peer, reason=reason)]

    # --- Keys -------------------------------------------------------------------------

    def _choose_key(self, offered: list[ClusterKey], now: float) -> None:
        previous = self._keys.chosen
        self._keys.choose(self.roster, offered, now)
        self._is_dirty |= self._keys.chosen != previous

    def _update_keyring(self, now: float) -> list[Effect]:
        effects: list[Effect] = []
        previous = self._keyring
        self._keyring = events.UseKeys(self._keys.ring, retired=self._keys.outdated)
        if self._keyring != previous:
            effects.append(self._keyring)
        if self._keys.in_use != previous.keys[0] and not self.is_removed:
            effects.append(Count("keys.rotated"))

        deadline = self._keys.next_deadline
        if deadline is not None and all(deadline < due for due in self._key_timers):
            self._key_timers.add(deadline)
            effects.append(StartTimer(key=deadline, delay=max(0.0, deadline - now)))
        return effects

    # --- Writing ----------------------------------------------------------------------

    def _start_write(self) -> list[Effect]:
        if self._is_writing:
            return []
        if self._uncommitted is not None:
            self._is_committing = True
            snapshot = self._uncommitted.snapshot
        elif self._is_dirty and _Pause.WRITING not in self._paused:
            snapshot = self._snapshot
        else:
            return []
        self._is_writing = True
        self._is_dirty = False
        return [events.PersistTeam(self._next_revision(snapshot))]

    def _finish_write(self, error: str | None, now: float) -> list[Effect]:
        self._is_writing = False
        self.write_error = error
        if error is None:
            effects = self._pause(_Pause.WRITING, WRITE_INTERVAL)
        else:
            self._is_dirty = True
            effects = self._pause(_Pause.WRITING, WRITE_RETRY_INTERVAL)
            effects.append(Count("roster.write_failures"))
        if not self._is_committing or self._uncommitted is None:
            return effects

        result = self._uncommitted
        request = self._requests.popleft()
        self._uncommitted = None
        self._is_committing = False
        if error is not None:
            return [*effects, RequestRejected(request.request_id, error)]
        if result.snapshot.digest != self._snapshot.digest:
            effects += self._adopt(result, now)
        return [*effects, RequestCompleted(request.request_id, None)]

    def _next_revision(self, snapshot: RosterSnapshot) -> TeamRevision:
        self._last_revision += 1
        stored = self._stored_with(snapshot)
        return TeamRevision(number=self._last_revision, stored=stored)

    def _stored_with(self, snapshot: RosterSnapshot) -> StoredTeam:
        chosen = self._keys.chosen
        return StoredTeam(
            recovery_public_key=self._recovery_public_key,
            person=self.person,
            statements=snapshot.encoded,
            keys=(chosen.encoded,) if chosen else (),
            arrivals=self._arrivals,
        )

    # --- Sending ----------------------------------------------------------------------

    def _send(self) -> list[Effect]:
        """
        Send pending keys, digests and statements to each peer, subject to a rate limit.
        """
        if _Pause.SENDING in self._paused:
            return []
        effects: list[Effect] = []
        allowance = BYTES_PER_INTERVAL
        for peer, exchange in list(self._exchanges.items()):
            outgoing = exchange.announcements(self._snapshot, self._keys.chosen)
            if allowance > 0:
                transfers, size = self._next_transfers(peer, exchange)
                outgoing += transfers
                allowance -= size
                if transfers:
                    # The other peers go first in the next round.
                    self._exchanges[peer] = self._exchanges.pop(peer)
            effects += [SendOverLinks(frame, to=(peer,)) for frame in outgoing]
        if effects:
            intervals = max(1.0, 1 - allowance / BYTES_PER_INTERVAL)
            effects += self._pause(_Pause.SENDING, intervals * SEND_INTERVAL)
        return effects

    def _next_transfers(
        self, peer: AuthorKey, exchange: Exchange
    ) -> tuple[list[frames.TeamFrame], int]:
        """
        Return a peer's pending response and query frames, and their size in bytes.
        """
        transfers: list[frames.TeamFrame] = []
        size = 0
        if exchange.query is not None:
            response = respond_to(exchange.query, self._snapshot)
            size += len(exchange.query.held) + sum(map(len, response.statements))
            exchange.query = None
            transfers.append(response)
        if not self._is_busy_with(peer):
            query = exchange.next_query(self._snapshot)
            if query is not None:
                size += len(query.held)
                transfers.append(query)
        return transfers, size

    def _is_busy_with(self, peer: AuthorKey) -> bool:
        in_progress = self._task.received if self._task else ()
        is_in_task = any(received.peer == peer for received in in_progress)
        return is_in_task or self._inbox.is_busy_with(peer, self.roster.devices[peer])

    def _pause(self, activity: _Pause, seconds: float) -> list[Effect]:
        if activity in self._paused:
            return []
        self._paused.add(activity)
        return [StartTimer(key=activity, delay=seconds)]
