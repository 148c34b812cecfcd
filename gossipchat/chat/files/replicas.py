"""
Make sure that two members besides the uploader store a copy of each file.

These copies, and the members that store them, are called *replicas*.

The uploader and the replicas all follow the same rule: a node that knows of fewer than
two replicas asks the next live members in the ranking (see ``rank_members``) to keep
the file. All nodes use the same ranking, so they ask the same members, and a lost
replica is replaced even after the uploader is gone. Surplus replicas, which a partition
can cause, are kept.
"""

from collections import deque
from math import inf

from msgspec import Struct, field

from gossipchat.base.backoff import backoff
from gossipchat.base.types import AuthorKey
from gossipchat.chat.files.channels import TransferChannels
from gossipchat.chat.files.events import REPLICA_COUNT, Effect, ReplicasChanged
from gossipchat.chat.files.members import MemberView, is_uploaded_here, rank_members
from gossipchat.chat.files.messages import CopyState, FileQuery, FileReport
from gossipchat.chat.files.reference import MAX_REPLICATED_BYTES, FileRef
from gossipchat.cluster.effects import Notify

HOUR = 3600.0

MAX_ABSENCE = 24 * HOUR
"""Seconds for which a replica can be unreachable before it is replaced."""

MAX_CANDIDATE_RANK = 6
"""Number of top-ranked members that may be asked to store a replica. Each is asked only
if those before it do not provide enough replicas."""

MAX_ACCEPTED_RANK = 8
"""A node stores a replica only if it is among this many top-ranked members for the
file, so that nobody can make every member store everything. This exceeds
``MAX_CANDIDATE_RANK`` to allow for member lists that differ."""

RESPONSE_PATIENCE = 30.0
"""Seconds to wait for a member to agree to store a replica before another member is
asked as well."""

FETCH_PATIENCE = 600.0
SLOWEST_FETCH = 20_000
"""The slowest expected download speed, in bytes per second. A member that has agreed to
store a replica gets ``FETCH_PATIENCE`` seconds, plus the download time at this
speed."""

REFUSAL_MEMORY = HOUR
"""Seconds for which a member that has refused a file is not asked again, unless
there is reason to think that it has made room."""

CONFIRMATION_INTERVAL = 12 * HOUR
"""Seconds after which a replica is asked whether it still has the file."""

FIRST_AUDIT_DELAY = 600.0
AUDIT_INTERVAL = HOUR
"""Seconds between checks of all files for replicas that are absent or unconfirmed."""

MIN_RETRY_DELAY = 1.0
MAX_RETRY_DELAY = 120.0

REVIEWS_PER_TICK = 16


class _Candidacy(Struct):
    requested_at: float
    has_agreed: bool = False
    has_refused: bool = False
    has_withdrawn: bool = False
    """Whether the member has given up its copy, and has not been asked again. Each
    change queues a review and two writes, so the member must not set their pace."""

    def expires_at(self, file: FileRef) -> float:
        if self.has_refused:
            return self.requested_at + REFUSAL_MEMORY
        if self.has_agreed:
            return self.requested_at + FETCH_PATIENCE + file.size / SLOWEST_FETCH
        return self.requested_at + RESPONSE_PATIENCE


class _Placement(Struct):
    replicas: dict[AuthorKey, float]
    """When each replica is next due to confirm that it has the file."""
    candidates: dict[AuthorKey, _Candidacy] = field(default_factory=dict)
    is_stalled: bool = False


class ReplicaPlanner:
    """
    Track which members have backup copies (replicas) of files, and request more.

    This covers the files that this node has uploaded and those for which it stores a
    replica.

    Args:
        members: The member list.
        channels: The transfer connections to other members.
        effects: The list to which effects are appended.
    """

    def __init__(
        self, members: MemberView, channels: TransferChannels, effects: list[Effect]
    ) -> None:
        self._members = members
        self._channels = channels
        self._effects = effects
        self._placements: dict[FileRef, _Placement] = {}
        self._short: dict[FileRef, None] = {}
        self._to_review: deque[FileRef] = deque()
        self._retries = 0
        self._retry_at = inf
        self._audit_at = inf
        self._room_made_at = -inf
        """When members may last have gained room, which voids earlier refusals."""

    @property
    def due_at(self) -> float:
        """The time at which ``tick`` next has to be called."""
        return -inf if self._to_review else min(self._retry_at, self._audit_at)

    def add(self, file: FileRef, replicas: tuple[AuthorKey, ...], now: float) -> None:
        """Start tracking a file's replicas, given the members known to have one."""
        if file in self._placements or file.size > MAX_REPLICATED_BYTES:
            return
        self._audit_at = min(self._audit_at, now + FIRST_AUDIT_DELAY)
        # Known replicas are left to the audit. If a file that lacks one asked the other
        # at once, a team with only two nodes online would list its files at each start.
        self._placements[file] = _Placement(dict.fromkeys(replicas, self._audit_at))
        if self._shortfall(file):
            self._to_review.appendleft(file)

    def remove(self, file: FileRef, *, is_evicted: bool, now: float) -> None:
        """
        Stop maintaining a file's replicas.

        If only this node has dropped the file, its uploader and its replicas are
        notified.
        """
        placement = self._placements.pop(file, None)
        self._short.pop(file, None)
        if not is_evicted:
            # The other members delete the file too, which makes room on them.
            self.retry_soon(now)
            return
        if placement is None:
            return
        uploader = self._members.node_of(file.uploader)
        for peer in filter(self._members.is_live, (uploader, *placement.replicas)):
            self._channels.send(peer, FileReport(file, CopyState.REFUSED), now)

    def retry_soon(self, now: float) -> None:
        """
        Ask again soon for the missing replicas, even the members that have refused.

        This is useful when a member has come online, perhaps with a higher quota.
        """
        self._room_made_at = now
        self._schedule_retry(now)

    def audit_now(self) -> None:
        """
        Check on the next tick that every file still has enough replicas.

        This is needed when a device has been removed from the team.
        """
        if self._placements:
            self._audit_at = -inf

    def handle_report(self, peer: AuthorKey, report: FileReport, now: float) -> None:
        """
        Update a file's replicas from a member's report on whether it has the file.

        The report is ignored unless the member is a replica or was asked to become one.
        """
        file = report.file
        placement = self._placements.get(file)
        if placement is None:
            return
        was_replica = peer in placement.replicas
        if not was_replica and peer not in placement.candidates:
            return
        if report.copy_state is CopyState.PERSISTENT:
            if not was_replica and placement.candidates[peer].has_withdrawn:
                return
            placement.candidates.pop(peer, None)
            placement.replicas[peer] = now + CONFIRMATION_INTERVAL
            if not was_replica:
                self._handle_new_replica(file, now)
            return

        candidacy = placement.candidates.setdefault(peer, _Candidacy(requested_at=now))
        is_new_refusal = (
            report.copy_state is CopyState.REFUSED and not candidacy.has_refused
        )
        candidacy.has_refused |= is_new_refusal
        candidacy.has_agreed |= report.copy_state is CopyState.FETCHING
        if was_replica:
            candidacy.has_withdrawn = True
            del placement.replicas[peer]
            self._notify(file)
        if is_new_refusal or was_replica:
            self._short[file] = None
            self._schedule_retry(now)

    def tick(self, now: float) -> None:
        """
        Check the replica counts of a few files, and ask members for missing copies.
        """
        if not self._to_review and now >= self._audit_at:
            self._audit_at = now + AUDIT_INTERVAL if self._placements else inf
            self._to_review.extend(self._placements)
        elif not self._to_review and now >= self._retry_at:
            self._retry_at = inf
            self._retries += 1
            self._to_review.extend(self._short)
        for _ in range(min(REVIEWS_PER_TICK, len(self._to_review))):
            file = self._to_review.popleft()
            if file in self._placements:
                self._review(file, now)

    def _schedule_retry(self, now: float) -> None:
        self._retries = 0
        if self._short:
            self._retry_at = min(self._retry_at, now + MIN_RETRY_DELAY)

    def _handle_new_replica(self, file: FileRef, now: float) -> None:
        placement = self._placements[file]
        placement.is_stalled = False
        self._notify(file)
        is_another_expected = any(
            not candidacy.has_refused and now < candidacy.expires_at(file)
            for candidacy in placement.candidates.values()
        )
        if self._shortfall(file) and not is_another_expected:
            self._to_review.append(file)

    def _review(self, file: FileRef, now: float) -> None:
        placement = self._placements[file]
        for peer, due_at in list(placement.replicas.items()):
            if self._members.absence_of(peer, now) >= MAX_ABSENCE:
                del placement.replicas[peer]
                self._notify(file)
            elif now >= due_at and self._members.is_live(peer):
                self._channels.send(peer, FileQuery(file), now)
        if not self._shortfall(file):
            self._short.pop(file, None)
            placement.candidates.clear()
            return
        if file not in self._short:
            self._short[file] = None
            self._retries = 0
        delay = backoff(self._retries, MIN_RETRY_DELAY, MAX_RETRY_DELAY)
        self._retry_at = min(self._retry_at, now + delay)
        is_stalled = self._ask_candidates(file, placement, now) == 0
        if is_stalled != placement.is_stalled:
            placement.is_stalled = is_stalled
            self._notify(file)

    def _ask_candidates(self, file: FileRef, placement: _Placement, now: float) -> int:
        """Ask members to store a replica, and return how many are expected to do so."""
        ranked = rank_members(self._members, file, MAX_CANDIDATE_RANK)
        placement.candidates = {
            peer: candidacy
            for peer, candidacy in placement.candidates.items()
            if peer in ranked and not self._is_outdated_refusal(file, candidacy, now)
        }
        expected = 0
        for peer in ranked:
            if expected == self._shortfall(file):
                break
            if peer in placement.replicas:
                continue
            candidacy = placement.candidates.setdefault(
                peer, _Candidacy(requested_at=now)
            )
            if candidacy.has_refused:
                continue
            # An overdue member is still asked, but is no longer counted on.
            self._channels.send(peer, FileQuery(file, as_replica=True), now)
            candidacy.has_withdrawn = False
            if now < candidacy.expires_at(file):
                expected += 1
        return expected

    def _is_outdated_refusal(
        self, file: FileRef, candidacy: _Candidacy, now: float
    ) -> bool:
        may_have_room = candidacy.requested_at < self._room_made_at
        has_expired = now >= candidacy.expires_at(file)
        return candidacy.has_refused and (may_have_room or has_expired)

    def _shortfall(self, file: FileRef) -> int:
        is_local_replica = not is_uploaded_here(self._members, file)
        count = len(self._placements[file].replicas) + is_local_replica
        return max(0, REPLICA_COUNT - count)

    def _notify(self, file: FileRef) -> None:
        placement = self._placements[file]
        change = ReplicasChanged(file, tuple(placement.replicas), placement.is_stalled)
        self._effects.append(Notify(change))
