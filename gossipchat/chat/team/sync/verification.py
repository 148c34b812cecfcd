"""
Verify new statements and compute the resulting roster.

One statement can take 2,600 signature checks, and evaluation takes time in proportion
to the roster. The state machine therefore hands this work to the driver as a task,
which reads only immutable values and can run in any thread.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable

from msgspec import Struct

from gossipchat.base.errors import DecodeError
from gossipchat.base.types import AuthorKey
from gossipchat.chat.team.roster.evaluation import evaluate
from gossipchat.chat.team.roster.statements import (
    RosterStatement,
    Team,
    UnreadableStatementError,
    statement_signer,
)
from gossipchat.chat.team.sync.budgets import StatementLimits, evaluate_within
from gossipchat.chat.team.sync.snapshot import RosterSnapshot

MAX_ROUNDS = 8
"""Maximum number of times that one verification task recomputes the roster. Each round
can reveal the signers of the next lower rank, and valid input needs at most five."""


class ReceivedStatements(Struct, frozen=True, kw_only=True):
    """Unverified roster statements from one frame or one ``OfferStatementsRequest``."""

    statements: tuple[bytes, ...]
    peer: AuthorKey
    request_id: Hashable = None
    """The ID of the ``OfferStatementsRequest`` to complete, if there is one."""

    @property
    def is_offer(self) -> bool:
        """Whether the statements came over a link that has not been admitted yet."""
        return self.request_id is not None

    @property
    def size(self) -> int:
        """The total size of the statements in bytes."""
        return sum(map(len, self.statements))


class VerificationResult(Struct, frozen=True, kw_only=True):
    """The roster that results from verifying new statements, and what was rejected."""

    snapshot: RosterSnapshot
    added: tuple[RosterStatement, ...]
    """The statements that the snapshot has gained."""
    invalid: tuple[ReceivedStatements, ...]
    """The inputs that contained a malformed or forged statement."""
    dropped: int
    """The number of roster statements that were dropped because of the memory
    budgets."""
    unreadable_signers: frozenset[AuthorKey]
    """The signers of the statements that were skipped because they may come from a
    later version of gossipchat."""


class VerificationTask(Struct, frozen=True, kw_only=True):
    """A job that verifies statements and computes the new roster in a worker thread."""

    snapshot: RosterSnapshot
    limits: StatementLimits
    signed: tuple[RosterStatement, ...] = ()
    """Statements that this node has signed, which need no verification."""
    received: tuple[ReceivedStatements, ...] = ()

    def run(self) -> VerificationResult:
        """Verify the statements and compute the roster, skipping unknown signers."""
        snapshot = self.snapshot
        team = snapshot.roster.team
        valid = list(self.received)
        invalid = []
        verified: dict[bytes, RosterStatement] = {}
        unreadable: set[bytes] = set()
        new = list(self.signed)
        dropped = 0
        for _ in range(MAX_ROUNDS):
            for received in list(valid):
                try:
                    new += _verify_wanted(
                        snapshot, received.statements, verified, unreadable
                    )
                except DecodeError:
                    valid.remove(received)
                    invalid.append(received)
            if not new:
                break
            # Statements from earlier rounds are included, because a later statement may
            # have declared one of them valid.
            statements = [
                *self.snapshot.roster.retained.values(),
                *self.signed,
                *verified.values(),
            ]
            roster, dropped = evaluate_within(team, statements, self.limits)
            snapshot = RosterSnapshot(roster, self.limits)
            new = []

        if verified:
            snapshot = self._without_void_from_outsiders(snapshot)
        before = self.snapshot.roster.retained
        after = snapshot.roster.retained
        return VerificationResult(
            snapshot=snapshot,
            added=tuple(item for item in after.values() if item.id not in before),
            invalid=tuple(invalid),
            dropped=dropped,
            unreadable_signers=frozenset(map(statement_signer, unreadable)),
        )

    def _without_void_from_outsiders(self, snapshot: RosterSnapshot) -> RosterSnapshot:
        """
        Drop the new statements that do not count, unless a member delivered them.

        A removed device can sign anything, and must not have the team spread it. A
        member may have acted on such a statement, so we need it in order to refute it.
        """
        roster = snapshot.roster
        from_members = {
            encoded
            for received in self.received
            if received.peer in roster.devices
            for encoded in received.statements
        }
        kept = [
            item
            for item in roster.retained.values()
            if item.id in roster.counting
            or item.id in self.snapshot.roster.retained
            or item.encoded in from_members
        ]
        if len(kept) == len(roster.retained):
            return snapshot
        return RosterSnapshot(evaluate(roster.team, kept), self.limits)


def load_snapshot(
    team: Team, statements: Iterable[bytes], limits: StatementLimits
) -> RosterSnapshot:
    """
    Evaluate the statements that this node has saved, without verifying them again.

    Raises:
        DecodeError: A statement is malformed.
    """
    parsed = [RosterStatement.load(team, encoded) for encoded in statements]
    return RosterSnapshot(evaluate_within(team, parsed, limits).roster, limits)


def _verify_wanted(
    snapshot: RosterSnapshot,
    statements: Iterable[bytes],
    verified: dict[bytes, RosterStatement],
    unreadable: set[bytes],
) -> list[RosterStatement]:
    """
    Verify the new statements from known signers, and add them to ``verified``.

    A statement that may be from a later version is added to ``unreadable`` instead. It
    must not invalidate the others, which can include a removal.
    """
    new = {}
    for encoded in dict.fromkeys(statements):
        if encoded in verified or encoded in unreadable or not snapshot.wants(encoded):
            continue
        try:
            new[encoded] = RosterStatement.parse(snapshot.roster.team, encoded)
        except UnreadableStatementError:
            unreadable.add(encoded)
    verified.update(new)
    return list(new.values())
