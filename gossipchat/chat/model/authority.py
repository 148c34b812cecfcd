"""
Decide whether an action counts.

An *action* changes one of a room's ``rules``. Hiding a message in a public room, or
restricting the room, takes one of a team's admins. Such an action names the
*appointment* that authorizes it, which is the admin's grant in the roster. The end of
an appointment lists cutoffs (see ``log.chains``), and later actions do not count.

A verdict depends only on the roster and on which entries are stored, not on their
timestamps or, once a feed has no gaps, on their order of arrival. When either changes,
storage judges the affected actions again.

In a private room, a message's key names the appointment, and decrypting voids the
actions that lack one.
"""

from collections.abc import Callable, Sequence
from enum import IntEnum
from functools import cache
from typing import Protocol

from gossipchat.base.types import EntryId, FeedId
from gossipchat.chat.model.bodies import (
    AdminAction,
    Join,
    Replacing,
    RosterNotice,
    Written,
)
from gossipchat.chat.model.conversation import PrivateRoom, PublicRoom, Room
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.team.roster.admins import Admins, Appointment
from gossipchat.cluster.log.chains import (
    Anchor,
    ChainTrace,
    TipsByDevice,
    anchors_by_feed,
    trace_chains,
)
from gossipchat.cluster.log.feed import Feed


class ActionVerdict(IntEnum):
    """Whether an action counts. The values are stored, and are positive if it does."""

    SUSPENDED = -2
    """A rule change that has outlived its batch and stopped counting. It could not be
    fetched again, so it is stored in case the rest of a roster change restores it."""
    WAITING = -1
    """The action is unproven and did not count before, so it waits for its proof. An
    admin could otherwise leave a gap in advance, and fill it after the cutoff."""
    VOID = 0
    COUNTS = 1
    UNPROVEN = 2
    """The action precedes a cutoff, but the hash chain between them has a gap. As after
    a removal, it goes on counting unless the missing entries show it to be a fork."""

    @property
    def counts(self) -> bool:
        """Whether the action currently has an effect."""
        return self > ActionVerdict.VOID


class StoredLog(Protocol):
    """The stored entries that verdicts depend on."""

    def signed_feed(self, feed: FeedId) -> FeedId:
        """Return the ID that a feed was signed with. A branch has a different ID."""

    def branches(self, signed: FeedId) -> Sequence[Feed]:
        """Return a feed, along with its branches if it has forked."""

    def tip(self, feed: FeedId, last: int) -> bytes | None:
        """Return the hash of the batch that ends at an entry, if it is stored."""


class Judge:
    """
    Judge actions against one state of the roster and the log.

    Args:
        admins: The team's admins, or None outside a team.
        is_discarded: Returns whether the removal of its device has discarded an entry.
        log: The stored entries. Create a new judge after they have changed.
    """

    def __init__(
        self,
        admins: Admins | None,
        is_discarded: Callable[[EntryId], bool],
        log: StoredLog,
    ) -> None:
        self._admins = admins
        self._is_discarded = is_discarded
        self._log = log
        self._trace = cache(self._trace_chains)

    def verdict(self, action: ChatMessage) -> ActionVerdict:
        """Return whether an action counts."""
        body = action.body
        room = action.conversation
        if self._is_discarded(action.id) or action.rule is None:
            return ActionVerdict.VOID
        if not isinstance(body, AdminAction) or isinstance(room, PrivateRoom):
            return ActionVerdict.COUNTS
        if self._admins is None or body.authority is None:
            return ActionVerdict.VOID
        appointment = self._admins.get(body.authority)
        return self._verdict_under(appointment, action)

    def _verdict_under(
        self, appointment: Appointment | None, action: ChatMessage
    ) -> ActionVerdict:
        """Return whether the appointment that an action names authorizes it."""
        if appointment is None or appointment.person != action.sender:
            return ActionVerdict.VOID
        if action.id.author in appointment.hosted:
            return ActionVerdict.VOID
        if appointment.cutoffs is None:
            return ActionVerdict.COUNTS
        return self._check_cutoffs(action.id, appointment.cutoffs)

    def _check_cutoffs(self, entry: EntryId, cutoffs: TipsByDevice) -> ActionVerdict:
        signed = self._log.signed_feed(entry.feed)
        tips = cutoffs.get(entry.author, ())
        anchors = anchors_by_feed(entry.author, tips).get(signed, ())
        is_valid = self._trace(signed, anchors).verdict(entry)
        if is_valid is None:
            return ActionVerdict.UNPROVEN
        return ActionVerdict.COUNTS if is_valid else ActionVerdict.VOID

    def _trace_chains(self, signed: FeedId, anchors: tuple[Anchor, ...]) -> ChainTrace:
        return trace_chains(anchors, self._log.branches(signed), self._log.tip)


def is_action(message: ChatMessage) -> bool:
    """Return whether a message is an action, which has no effect until it is judged."""
    if isinstance(message.body, Written):
        return False
    if isinstance(message.body, RosterNotice):
        # In a private room, these only announce a change to its members.
        return isinstance(message.conversation, PublicRoom)
    is_in_room = isinstance(message.conversation, Room)
    return is_in_room and isinstance(message.body, Replacing)


def is_shown_on_arrival(message: ChatMessage, *, is_local: bool) -> bool:
    """Return whether a message appears in its conversation without being judged."""
    if is_local:
        return not isinstance(message.body, Join)
    return not is_action(message)
