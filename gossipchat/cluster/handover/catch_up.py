"""
Notice that this member has been paused, and find out when it is current again.

The others may have declared it dead and done its work. It is current once another
member lists it as alive, and it has that member's list and recent rows.
"""

from collections.abc import Iterator
from itertools import islice
from random import Random

from gossipchat.base.types import AuthorKey
from gossipchat.cluster.handover.contact import Contact, Reason
from gossipchat.cluster.handover.exchange import ReportExchange
from gossipchat.cluster.membership.events import Status
from gossipchat.cluster.membership.member_list import MemberList

MAX_GAP = 2.0
"""Seconds without work after which a member's view may be out of date."""

WITNESSES = 3
"""Number of members that are asked at once, so that a frozen one delays nothing."""


class ViewCatchUp:
    """
    The wait of a member whose view may be out of date.

    Attributes:
        since: When the member was last current, or None if it is now.
        was_answered: Whether any member has replied during the latest wait.
    """

    def __init__(
        self, members: MemberList, exchange: ReportExchange, rng: Random
    ) -> None:
        self.since: float | None = None
        self.was_answered = False
        self._members = members
        self._exchange = exchange
        self._rng = rng
        self._deadline = 0.0
        self._stale_witnesses: set[AuthorKey] = set()
        """The members that have replied, but have been paused too."""
        self._has_witness = False

    def begin(self, since: float, deadline: float) -> None:
        """Begin to wait, or begin again after another pause."""
        self.since = since if self.since is None else self.since
        self.was_answered = False
        self._deadline = deadline
        self._stale_witnesses.clear()
        self._has_witness = False

    def handle_reply(self, contact: Contact, *, is_stale: bool) -> None:
        """Note that a member has replied, and that we have what it named."""
        self.was_answered = True
        self._stale_witnesses.add(contact.key)
        self._has_witness |= not is_stale

    def advance(self, now: float, *, may_ask: bool) -> bool:
        """Ask further members if necessary, and return whether the wait can end."""
        is_done = self._has_witness or now >= self._deadline
        # A member that asks nobody only needs to know that somebody could answer.
        unheard = [] if is_done else [*islice(self._unheard(), None if may_ask else 1)]
        if not unheard:
            for contact in self._exchange.contacts.values():
                contact.reasons &= ~Reason.CATCH_UP
            return True
        responsive = [each for each in unheard if self._is_responsive(each)] or unheard
        unasked = [each for each in responsive if Reason.CATCH_UP not in each.reasons]
        missing = WITNESSES - (len(responsive) - len(unasked))
        if may_ask and missing > 0:
            for contact in self._rng.sample(unasked, min(missing, len(unasked))):
                contact.ask(Reason.CATCH_UP)
        return False

    def _unheard(self) -> Iterator[Contact]:
        for key in self._members.nodes():
            if key not in self._stale_witnesses:
                contact = self._exchange.contact(key)
                if contact is not None:
                    yield contact

    def _is_responsive(self, contact: Contact) -> bool:
        member = self._members.with_key(contact.key)
        return member is not None and member.status is Status.ALIVE
