"""
Decide which other members to ask about keys, and which keys they may have taken.

No two members that reach each other hold a key at once, for these reasons:

- A member that becomes a candidate asks every follower before it gains anything. Each
  replies only once it lists the newcomer, so none of them takes its keys later.
- Those replies name the followers that the newcomer may not know yet.
- Otherwise a member gains a key only when a better candidate goes, and asks that one.

Members that did not reach each other compare their keys when they meet again.
"""

from __future__ import annotations

from collections.abc import Collection, Container, Iterable, Iterator, Mapping
from itertools import islice
from math import inf
from random import Random

from gossipchat.base.containers import BoundedDict
from gossipchat.base.types import AuthorKey, NodeName
from gossipchat.cluster.handover.catch_up import ViewCatchUp
from gossipchat.cluster.handover.contact import Contact, Reason
from gossipchat.cluster.handover.exchange import ReportExchange
from gossipchat.cluster.handover.holding import Holding
from gossipchat.cluster.handover.messages import Report, pack_digests
from gossipchat.cluster.kv.machine import KeyValue
from gossipchat.cluster.membership.events import (
    DeclaredDead,
    LeaveIntentChanged,
    MemberChanged,
    MemberForgotten,
    NameChanged,
    Status,
)
from gossipchat.cluster.membership.identity import FOLLOWER_TAG, run_of
from gossipchat.cluster.membership.member_list import (
    ListedMember,
    MemberList,
    MembersChanged,
)
from gossipchat.cluster.requests.candidates import Candidates
from gossipchat.cluster.requests.events import Tags

MIN_CATCH_UP_TIME = 8.0
"""Seconds that stand in for a shorter ``grace`` after a pause. That is enough to find
the others dead, if they do not reply."""

REUNION_TIME = 5.0
"""Seconds after a pause or a partition in which this member may still learn of the
followers that have joined meanwhile."""

CONTEST_DELAY = 1.0
"""Seconds that a follower gets to ask us, as a newcomer does, before we tell it which
keys we hold. It may come from another cluster."""

MAX_INTRODUCTIONS = 64
"""Number of members to which the first follower sends its record. Seeds are among the
first that a member lists."""

MAX_GRACE = 86_400

Offers = Mapping[NodeName, Mapping[str, str] | None]
"""The tags of some members, or None for those that take no work."""


class Followers:
    """
    This member's dealings with the others. It is the ``ReportSource`` of its exchange.

    Args:
        members: The member list.
        holdings: A live view of this member's subscriptions.
        store: The key-value store, if the member has one.
        grace: The member's setting of that name.
        rng: Chooses whom to ask after a pause.

    Attributes:
        exchange: The conversations.
        catch_up: The wait after a pause.
        takes_work: Whether the member has joined.
    """

    def __init__(
        self,
        members: MemberList,
        holdings: Collection[Holding],
        store: KeyValue | None,
        grace: float,
        rng: Random,
    ) -> None:
        self.exchange = ReportExchange(members, store, self)
        self.catch_up = ViewCatchUp(members, self.exchange, rng)
        self.takes_work = False
        self._members = members
        self._holdings = holdings
        self._grace = grace
        self._contacts = self.exchange.contacts
        self._gained_at: dict[int, float] = {}
        """When the program last gained each key, by its digest."""
        self._released_at: dict[tuple[bytes, Tags], float] = {}
        self._release_serial = 0
        """The serial number of the first report after the latest release."""
        self._successors: set[Contact] = set()
        self._absent_since = BoundedDict[int, float]()
        """When each run of a follower stopped being listed as live."""
        self._has_lost_follower = False
        """Whether a follower has gone since this member was paused."""
        self._resumed_at = -inf
        self._revived_at = -inf
        """When this member last learned that it had been declared dead."""
        self._healed_at = -inf
        """When a member last returned from the dead."""

    @property
    def stale_since(self) -> float | None:
        """Since when the member may be out of date, or None if it is current."""
        return self.catch_up.since

    @property
    def is_following(self) -> bool:
        """Whether the member has any subscription."""
        return bool(self._holdings)

    @property
    def is_interested(self) -> bool:
        """Whether a change of the member list can matter."""
        return bool(self._holdings or self._gained_at or self._contacts)

    @property
    def holds_keys(self) -> bool:
        """Whether the member holds any key."""
        return any(each.granted or each.releasing for each in self._holdings)

    def releasing(self) -> tuple[Collection[int], float]:
        """Return the keys that are held but not owned, and when the last is due."""
        digests: set[int] = set()
        since = -inf
        for holding in self._holdings:
            digests.update(map(holding.digest, holding.releasing))
            since = max(since, next(reversed(holding.releasing.values()), -inf))
        return digests, since + self._grace

    def is_asking(self, reason: Reason) -> bool:
        """Return whether a report is awaited for any of some reasons."""
        return bool(self._asked(reason))

    def _asked(self, reason: Reason) -> list[Contact]:
        return [each for each in self._contacts.values() if each.reasons & reason]

    def owes_successors(self, now: float) -> bool:
        """Return whether a next owner has yet to confirm a leaver's last report."""
        return any(contact.is_owed(now) for contact in self._successors)

    # --- This member's keys -----------------------------------------------------------

    def add_holding(self, holding: Holding, now: float) -> None:
        """Begin to ask about the keys of a new subscription."""
        if len(self._holdings) == 1:
            for key in self._members.nodes():
                self._follow_node(key, now)
        offers = {member.name: _offer_of(member) for member in self._members}
        self._update_holding(holding, offers, now)

    def stop_waiting(self) -> None:
        """Stop waiting for anyone, because the last subscription has ended."""
        for contact in self._contacts.values():
            contact.stop_waiting()

    def stop_following(self) -> None:
        """Forget the keys and the followers, which a member that drains never does."""
        self._gained_at.clear()
        self._absent_since.clear()
        for contact in self._contacts.values():
            contact.is_follower = False
            contact.settle_contest()

    def free_keys(self, holding: Holding) -> set[bytes]:
        """Return the waiting keys that nobody can hold, and ask about the others."""
        free = holding.waiting - holding.releasing.keys()
        for contact in self._contacts.values():
            if contact.may_hold_keys and (held := self._maybe_held(contact, holding)):
                contact.is_awaited = True
                free = set() if held is holding.waiting else free - held
        return free

    def _maybe_held(self, contact: Contact, holding: Holding) -> set[bytes]:
        """Return the waiting keys that a contact may still hold."""
        if contact.reasons & Reason.DELAYS_ALL_GAINS:
            return holding.waiting
        held = set()
        if contact.releasing:
            held = holding.among(holding.waiting, contact.releasing)
        if Reason.DEPARTURE in contact.reasons:
            name = self.exchange.name_of(contact)
            held |= holding.followed.won_by(name, holding.waiting)
        return held

    def note_gain(self, holding: Holding, keys: Iterable[bytes], now: float) -> None:
        """Remember a gain, in case an absent member has the same keys."""
        self._gained_at.update(dict.fromkeys(map(holding.digest, keys), now))

    def note_release(self, holding: Holding, keys: Iterable[bytes], now: float) -> None:
        """Send a report to the members that are waiting for keys."""
        self._released_at.update({(key, holding.tags): now for key in keys})
        self._release_serial = self.exchange.serial
        self.exchange.note_release(now, until=self._end_of_sending(now))
        for contact in self._contacts.values():
            if contact.awaits_release:
                contact.awaits_release = False
                contact.owe(self._release_serial, self._end_of_sending(now))

    def inform_successors(self, candidates: Candidates, now: float) -> None:
        """Send the last report of a draining member to the next owners of its keys."""
        owners = {
            owner.key
            for (key, tags), released_at in self._released_at.items()
            if now < self._end_of_sending(released_at)
            if (owner := candidates.owner(key, tags))
            if FOLLOWER_TAG in owner.tags
        }
        contacts = [self.exchange.contact(key) for key in sorted(filter(None, owners))]
        self._successors = set(filter(None, contacts))
        for contact in self._successors:
            contact.owe(self._release_serial, self._end_of_sending(now))

    def give_up_if_due(self, now: float) -> list[NodeName]:
        """Stop waiting for members whose grace is up, and name those that had keys."""
        contacts = self._contacts.values()
        overdue = [c for c in contacts if c.may_hold_keys and now >= c.deadline]
        names = [self.exchange.name_of(each) for each in overdue if each.is_awaited]
        if any(Reason.RETURN in contact.reasons for contact in overdue):
            self._take_all_away(now)
        for contact in overdue:
            contact.stop_waiting()
            self.exchange.has_news = True
        return names

    def _end_of_sending(self, now: float) -> float:
        return now + max(self._grace, MIN_CATCH_UP_TIME)

    # --- The member list --------------------------------------------------------------

    def follow_members(self, report: MembersChanged, now: float) -> None:
        """Apply changes of the member list to the contacts and the subscriptions."""
        if any(_has_returned(update) for update in report.updates):
            self._healed_at = now
        listed = {name: self._members.named(name) for name in _names_in(report)}
        keys = [node.key for node in report.nodes]
        keys += [member.key for member in listed.values() if member and member.key]
        for key in dict.fromkeys(keys):
            self._follow_node(key, now)
        offers = {name: _offer_of(member) for name, member in listed.items()}
        self.update_holdings(offers, now)
        if any(isinstance(change, DeclaredDead) for change in report.changes):
            self._handle_own_death(now)

    def _follow_node(self, key: AuthorKey, now: float) -> None:
        member = self._members.with_key(key)
        run = run_of(member.tags) if member is not None and member.is_live else None
        known = self._contacts.get(key)
        if known is not None and known.run != run:
            self._handle_gone(known, now)
        if member is None or not (self._holdings or self._gained_at):
            return
        if FOLLOWER_TAG not in member.tags:
            if known is not None and known.is_follower:
                known.is_follower = False
                known.stop_waiting(keep=Reason.CATCH_UP | Reason.RETURN)
        elif contact := self.exchange.contact(key):
            self._follow_follower(contact, member, now)

    def _follow_follower(
        self, contact: Contact, member: ListedMember, now: float
    ) -> None:
        offered = _offer_of(member)
        if not contact.is_follower:
            contact.is_follower = True
            self._greet(contact, now)
        elif any(
            _matches(contact.offered, holding.tags)
            and not _matches(offered, holding.tags)
            for holding in self._holdings
        ):
            self._ask(contact, Reason.DEPARTURE, now)
        contact.offered = offered

    def _greet(self, contact: Contact, now: float) -> None:
        """Compare keys with a follower that has appeared, in case it is not new."""
        absent_since = self._absent_since.pop(contact.run, None)
        if absent_since is not None:
            self._healed_at = now  # The list may have forgotten it.
        if now < self._revived_at + REUNION_TIME:
            self._ask(contact, Reason.RETURN, now)
        elif absent_since is not None or self._may_have_missed_joins(now):
            self._ask(contact, Reason.REUNION, now)
        elif asked := self._asked(Reason.DELAYS_ALL_GAINS):
            # It belongs to the move that has begun, and shares that deadline.
            contact.ask(Reason.ARRIVAL, max(each.deadline for each in asked))
        if absent_since is None and now < self._resumed_at + REUNION_TIME:
            return  # It has joined during our pause, in which we did no work.
        since = -inf if absent_since is None else absent_since
        contested = {each for each, time in self._gained_at.items() if time >= since}
        for holding in self._holdings:
            contested.update(map(holding.digest, holding.granted & holding.given))
        if contested:
            contact.contested = pack_digests(contested)
            contact.contested_serial = self.exchange.serial
            contact.contest_at = now + CONTEST_DELAY

    def _may_have_missed_joins(self, now: float) -> bool:
        """Return whether an unknown follower may have gained our keys unnoticed."""
        if not self._gained_at:
            return False
        is_reunited = now < max(self._resumed_at, self._healed_at) + REUNION_TIME
        return is_reunited or any(map(_is_unreachable, self._members))

    def _handle_gone(self, contact: Contact, now: float) -> None:
        member = self._members.with_key(contact.key)
        if contact.is_follower and member is not None and _is_unreachable(member):
            # It may have declared us dead too, and stopped waiting for its keys.
            for holding in self._holdings:
                keys = holding.followed.won_by(member.name, holding.releasing)
                holding.take_away(keys - holding.granted, now)
        self.exchange.drop(contact)
        self._successors.discard(contact)
        if contact.is_follower:
            self._absent_since.put(contact.run, now)
            self._has_lost_follower |= self.stale_since is not None
        if Reason.RETURN in contact.reasons:
            self._take_all_away(now)

    def update_holdings(self, offers: Offers, now: float) -> None:
        """Work out which keys the member owns, after a change of some members."""
        for holding in self._holdings:
            self._update_holding(holding, offers, now)

    def _update_holding(
        self,
        holding: Holding,
        offers: Offers,
        now: float,
    ) -> None:
        followed = holding.followed
        previous = followed.claimant
        own_name = self._members.local.name if self.takes_work else None
        lost = holding.update(own_name, offers, now)
        if followed.claimant == previous:
            return
        if followed.claimant is not None:
            self._ask_followers(Reason.ARRIVAL, now)
            if not self._followers():
                self._introduce_first_follower()
        elif _matches(_offer_of(self._members.local), holding.tags):
            if self._may_be_minority(holding, offers):
                holding.take_away(lost, now)
        elif lost:
            for contact in self._followers():
                self.exchange.introduce(self.exchange.name_of(contact))

    def _introduce_first_follower(self) -> None:
        """Tell the possible seeds about us, as no follower can tell the next one."""
        live = (each for each in self._members.nodes().values() if each.is_live)
        for member in islice(live, MAX_INTRODUCTIONS):
            self.exchange.introduce(member.name)

    def _may_be_minority(self, holding: Holding, changed: Container[NodeName]) -> bool:
        """Return whether others may have the ``min_members`` that we have just lost."""
        unreachable = [
            member.name
            for member in self._members
            if _is_unreachable(member) and _matches(member.tags, holding.tags)
        ]
        is_cut_off = any(name in changed for name in unreachable)
        return is_cut_off or len(unreachable) >= holding.min_members

    def _followers(self) -> list[Contact]:
        return [each for each in self._contacts.values() if each.is_follower]

    def _ask_followers(self, reason: Reason, now: float) -> None:
        for contact in self._followers():
            self._ask(contact, reason, now)

    def _ask(self, contact: Contact, reason: Reason, now: float) -> None:
        member = self._members.with_key(contact.key)
        grace = None if member is None else _grace_of(member)
        contact.ask(reason, now + (self._grace if grace is None else grace))

    # --- Pauses and partitions --------------------------------------------------------

    def handle_pause(self, paused_at: float, now: float) -> None:
        """Count the view as out of date, because the member has not been running."""
        self._resumed_at = now
        self.catch_up.begin(paused_at, self._end_of_sending(now))
        # The replies that have waited in the sockets are as old as the pause.
        for contact in self._contacts.values():
            if contact.may_hold_keys:
                self._ask(contact, contact.reasons or Reason.ARRIVAL, now)
            elif contact.reasons:
                contact.ask(contact.reasons)

    def _handle_own_death(self, now: float) -> None:
        if not self.holds_keys:
            return
        self._revived_at = now
        holdings = self._holdings
        if self._has_lost_follower:
            self._take_all_away(now)
        # An earlier release follows keys without the tag.
        for key, member in self._members.nodes().items():
            is_candidate = any(_matches(member.tags, each.tags) for each in holdings)
            may_hold_keys = is_candidate or FOLLOWER_TAG in member.tags
            if may_hold_keys and (contact := self.exchange.contact(key)):
                self._ask(contact, Reason.RETURN, now)

    def handle_contest(self, contested: Container[int], now: float) -> None:
        """Give up the keys that another member has held beside this one."""
        for holding in self._holdings:
            held = holding.among([*holding.granted, *holding.releasing], contested)
            if held:
                self._take_away(holding, held, now)

    def handle_reply(self, contact: Contact, report: Report | None, now: float) -> None:
        """Settle a contact's reasons. Earlier releases have no report to give."""
        reasons = contact.reasons
        contact.reasons = Reason.NONE
        contact.is_awaited = False
        if Reason.CATCH_UP in reasons:
            is_stale = report is not None and report.is_stale
            self.catch_up.handle_reply(contact, is_stale=is_stale)
        if Reason.RETURN in reasons and report is None:
            self._take_all_away(now)

    def _take_all_away(self, now: float) -> None:
        for holding in self._holdings:
            self._take_away(holding, {*holding.granted, *holding.releasing}, now)

    def _take_away(self, holding: Holding, keys: set[bytes], now: float) -> None:
        self.exchange.has_news = True
        if not holding.granted.isdisjoint(keys):
            self._ask_followers(Reason.ARRIVAL, now)
        holding.take_away(keys, now)

    def advance_catch_up(self, now: float, *, may_ask: bool) -> None:
        """End the wait after a pause, once we know which keys have been taken."""
        if not self.catch_up.advance(now, may_ask=may_ask):
            return
        if self.is_asking(Reason.RETURN):
            return
        if self._has_lost_follower and not self.catch_up.was_answered:
            self._take_all_away(now)
        self.catch_up.since = None
        self._has_lost_follower = False
        self.exchange.has_news = True


def _names_in(report: MembersChanged) -> Iterator[NodeName]:
    for change in report.changes:
        match change:
            case MemberChanged(member):
                yield member.name
            case MemberForgotten(name) | LeaveIntentChanged(name):
                yield name
            case NameChanged(name, previous_name):
                yield from (name, previous_name)


def _has_returned(update: MemberChanged) -> bool:
    previous = update.previous
    if previous is None or previous.status is not Status.DEAD:
        return False
    return update.member.is_live and run_of(previous.tags) == run_of(update.member.tags)


def _is_unreachable(member: ListedMember) -> bool:
    """Return whether a member may be working on the far side of a partition."""
    if member.crash_confirmed or member.is_restored:
        return False
    return member.status in (Status.DEAD, Status.SUSPECT)


def _offer_of(member: ListedMember | None) -> Mapping[str, str] | None:
    """Return a member's tags, or None if it takes no work."""
    if member is None or not member.is_live or member.is_leaving:
        return None
    return member.tags


def _matches(
    offered: Mapping[str, str] | None, tags: Iterable[tuple[str, str]]
) -> bool:
    return offered is not None and all(
        offered.get(name) == value for name, value in tags
    )


def _grace_of(member: ListedMember) -> float | None:
    try:
        grace = float(member.tags.get(FOLLOWER_TAG, ""))
    except ValueError:
        return None
    return grace if 0 <= grace <= MAX_GRACE else None
