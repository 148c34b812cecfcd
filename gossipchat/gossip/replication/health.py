"""
Find the live members with which messages are stuck.

A firewall or a wrong MTU can stop every message while every member stays alive, and an
open link proves nothing. A node therefore asks the members in turn, over UDP, whether
they have the entries that it has. A member that lacks some keeps the time, and repeats
its answer until they arrive, so both report the same blockage. It does not matter who
wrote the entries.

Each member confirms each change to our log once, so an idle cluster sends nothing.

An unanswered question is repeated along the other paths that pings take: over TCP, and
through third members. Serf agents forward only pings, so a member that stays alive and
silent is reported too, provided that our links to it fail as well.

A question lists the feeds that changed most recently. If the unconfirmed ones do not
all fit, as after a restart, the node first tries a digest of its whole inventory.
"""

from collections.abc import Container
from heapq import nsmallest
from itertools import count, starmap
from math import ceil

from msgspec import Struct
from msgspec.structs import replace

from gossipchat.base.types import AuthorKey, BoundedDict, FeedId, NodeName
from gossipchat.gossip.effects import MemberIdentified
from gossipchat.gossip.log.ranges import NO_RANGES, Ranges, span
from gossipchat.gossip.replication.events import (
    AlertHostsChanged,
    DialFailed,
    Effect,
    LinkFault,
    RelayingChanged,
)
from gossipchat.gossip.replication.overlay import Overlay
from gossipchat.gossip.replication.pull import ask_for_floor
from gossipchat.gossip.replication.state import Neighbor, ReplicationState
from gossipchat.gossip.wire.datagrams import (
    MAX_OFFERED_RANGES,
    MAX_WAITED_SECONDS,
    DeliveryAnswer,
    DeliveryQuestion,
    SendDatagram,
    SendIndirectly,
)
from gossipchat.gossip.wire.frames import FeedRanges

CHECK_INTERVAL = 3.0
"""Seconds between checks. Waits are measured by counting checks, so the time for which
this node was paused or asleep does not count."""

CHECKS_PER_ROUND = 5
"""Minimum number of checks between two questions to one member."""

QUESTIONS_PER_CHECK = 3
"""Number of ordinary members that a check asks, so a round covers a cluster of 16.

In a larger cluster, a node asks only one per round until it finds a sign of trouble.
The members together still ask each one of them about once per round."""

WARNING_DELAY = 30.0
"""Seconds without progress after which entries count as stuck."""

REPAIR_DELAY = 8.0
"""Seconds without progress after which a node turns to the member that has the entries.
By then, the usual paths have recovered from a crash or a partition."""

EXPIRY_DELAY = 15.0
"""Seconds without any neighbor's offer after which a node gives up on entries that
retention has deleted on the way. By then, a repair has had time to find another path,
and a link that keeps stalling has been opened again."""

MAX_SILENT_CHECKS = 10
"""Number of checks without an answer after which a question is abandoned."""

MAX_UNREPEATED_CHECKS = 4
"""Number of checks after which a question that is not repeated may be outdated. The
member stops asking if it takes us for dead, and its entries may then expire."""

HANDOVER_CHECKS = 7
"""Number of checks for which we must have had an entry before it can continue a warning
about earlier ones. A younger one starts its own wait, which in a cluster of up to 16
still reports it within a minute."""

MAX_RANGES_PER_OFFER = 4
"""Number of a feed's newest ranges that a question lists."""

MAX_CONFIRMED_RANGES = 4
"""Number of separate ranges of confirmed changes that are remembered for a member. The
changes in the others are confirmed again."""

MAX_INTERRUPTED = 64
"""Number of dead members whose open questions are remembered."""

_Entries = dict[FeedId, Ranges]


class Blockage(Struct, frozen=True, kw_only=True):
    """Messages have been stuck between this node and a live member for a while."""

    peer: AuthorKey
    name: NodeName
    is_incoming: bool
    """Whether this node lacks entries that the member has."""
    is_outgoing: bool
    """Whether the member lacks entries that this node has."""
    seconds: float
    """How long there has been no progress. It is at least ``WARNING_DELAY``."""
    can_store: bool
    """False if the member lacks the entries because it cannot write to its disk."""
    fault: LinkFault
    """How links have been failing, as far as either node knows."""


class _Question(Struct, kw_only=True):
    """A question that we repeat until a member has confirmed it."""

    serial: int
    """Changes when offers are withdrawn, so answers show whether the member knows."""
    first_serial: int | None = None
    """The original serial number, if it has changed."""
    changes: Ranges
    """The changes to our inventory that the question covers."""
    digest: bytes = b""
    offers: _Entries | None = None
    """The entries to confirm, or None if the question is about the digest."""
    seconds: int = 0
    """How long the member had waited for the entries of the previous question."""
    answer: DeliveryAnswer | None = None
    silent_checks: int = 0
    is_indirect: bool = False
    """Whether the question has gone unanswered, and now takes other paths as well."""
    successors: list["_Question"] = []
    """What the next question would have been at each recent check, oldest first."""


class _Wait(Struct, kw_only=True):
    """Entries that a member has asked about, and that are not on our disk."""

    serial: int
    """The serial number of the member's latest question."""
    missing: _Entries
    """If this is empty, the wait only keeps its time for the member's next question."""
    seconds: float
    """The time without progress. It starts below 0, because the first check may come at
    once."""
    fault: LinkFault = LinkFault.UNKNOWN
    """How the member's links to us have been failing."""
    is_indirect: bool = False
    """Whether the member's latest question needed other paths."""
    unoffered_seconds: float = 0.0
    """How long no neighbor has advertised any of the entries."""
    is_continued: bool = False
    """Whether the wait took over the time of the previous one."""
    is_last: bool = False
    """Whether the member has no other entries to ask about."""
    silent_checks: int = 0
    """The number of checks since the member last repeated its question."""
    has_advanced: bool = False
    """Whether any of the entries have arrived in order."""

    @property
    def is_outdated(self) -> bool:
        """Whether the member may no longer have the entries."""
        return self.silent_checks > MAX_UNREPEATED_CHECKS

    @property
    def is_over(self) -> bool:
        """Whether nothing is missing, and no next question will take over the time."""
        if self.missing:
            return False
        return self.is_last or self.is_outdated or self.seconds <= 0

    @property
    def was_offered(self) -> bool:
        """Whether a neighbor has recently advertised any of the entries."""
        return self.unoffered_seconds < min(self.seconds, EXPIRY_DELAY)


class _Contact(Struct, kw_only=True):
    """The state of our exchanges with one live member."""

    member: MemberIdentified
    session: int | None = None
    """Identifies the member's process."""
    confirmed: Ranges = NO_RANGES
    """The changes to our inventory that the member has confirmed."""
    last_turn: int = -CHECKS_PER_ROUND
    """The number of the check that last started a question."""
    question: _Question | None = None
    silent_seconds: float = 0.0
    """How long our questions have gone unanswered."""
    offered_seconds: float = 0.0
    """For how much of that time we have had entries that it has not confirmed."""
    is_direct: bool = False
    """While the member is silent, whether neither of us is relayed. Otherwise pings
    share the links with messages, and silence is for membership to explain."""
    latest_serial: int = 0
    """The serial number of the member's latest question."""
    last_asked: int = 0
    """The number of the check after which that question arrived."""
    wait: _Wait | None = None
    fault: LinkFault = LinkFault.UNKNOWN
    """How our links to the member have failed since it last confirmed a question."""
    last_blockage: Blockage | None = None
    """The blockage when the latest check began. It is reported until the next check, so
    that a warning does not end a moment before the last entries arrive."""

    @property
    def answer(self) -> DeliveryAnswer | None:
        """The latest answer to our open question, if the member lacks entries."""
        return self.question.answer if self.question else None

    @property
    def is_stalled(self) -> bool:
        """
        Whether our links to the member open and then stall.

        We cannot retry a link to a relayed member, so its ``fault`` may be outdated.
        """
        return self.fault is LinkFault.STALLED and not self.member.address.is_relayed

    @property
    def incoming_seconds(self) -> float:
        """How long we have waited for the member's entries."""
        waited = max(0.0, self.wait.seconds) if self.wait else 0.0
        # Without UDP, a link that stalls also keeps the member's questions from us.
        if self.is_direct and self.is_stalled and self.offered_seconds < WARNING_DELAY:
            return max(waited, self.silent_seconds)
        return waited

    @property
    def outgoing_seconds(self) -> float:
        """How long the member has waited for our entries."""
        if self.silent_seconds and not self.offered_seconds:
            return 0.0
        answered = self.answer.seconds if self.answer else 0.0
        if self.fault is LinkFault.UNKNOWN or not self.is_direct:
            return answered
        return max(answered, self.offered_seconds)

    @property
    def seconds(self) -> float:
        """The longer of the two waits."""
        return max(self.incoming_seconds, self.outgoing_seconds)

    def end_silence(self) -> None:
        """Record that the member has responded."""
        self.silent_seconds = 0.0
        self.offered_seconds = 0.0


class DeliveryHealth:
    """
    Check that entries get through between this node and each live member with a log.

    Attributes:
        servers: The team's servers, which are asked in every round.
        alert_hosts: The nodes that have webhooks, which are too. A node that is in
            either set asks every member in every round.
    """

    def __init__(self, state: ReplicationState, overlay: Overlay) -> None:
        """Start with no members."""
        self.servers: frozenset[AuthorKey] = frozenset()
        self.alert_hosts: frozenset[AuthorKey] = frozenset()
        self._is_relayed = False
        self._state = state
        self._inventory = state.inventory
        self._overlay = overlay
        self._contacts: dict[AuthorKey, _Contact] = {}
        self._interrupted = BoundedDict[AuthorKey, _Contact](MAX_INTERRUPTED)
        """The members that were declared dead while our question was open."""
        self._session = state.rng.getrandbits(32)
        self._incoming_fault = LinkFault.UNKNOWN
        self._checks = 0
        self._checked_at = 0.0
        self._serials = count(1)

    def configure(self, change: AlertHostsChanged | RelayingChanged) -> None:
        """Record which nodes have webhooks, or whether this node is relayed."""
        if isinstance(change, AlertHostsChanged):
            self.alert_hosts = change.hosts
        else:
            self._is_relayed = change.is_relayed

    def blockages(self) -> list[Blockage]:
        """Return the members with which messages are stuck, sorted by name."""
        found = filter(None, map(self._reported_blockage, self._contacts.values()))
        return sorted(found, key=lambda blockage: blockage.name)

    def is_missing_entries_of(self, authors: Container[AuthorKey]) -> bool:
        """
        Return whether a live member has entries by the authors that we may lack.

        A question lists only some feeds, so any author's may be among stuck entries. An
        offer that is too old to start a warning is still a reason for doubt.
        """
        return any(
            contact.incoming_seconds >= WARNING_DELAY
            or contact.wait.is_outdated
            or any(
                feed.author in authors for feed in self._missing(contact.wait.missing)
            )
            for contact in self._contacts.values()
            if contact.wait is not None
        )

    def _reported_blockage(self, contact: _Contact) -> Blockage | None:
        current = self._blockage(contact)
        last = contact.last_blockage
        if current is None or last is None:
            return current or last
        return replace(
            current,
            is_incoming=current.is_incoming or last.is_incoming,
            is_outgoing=current.is_outgoing or last.is_outgoing,
        )

    def _blockage(self, contact: _Contact) -> Blockage | None:
        if contact.seconds < WARNING_DELAY:
            return None
        answer = contact.answer
        faults = [contact.fault]
        if contact.wait is not None:
            faults.append(self._incoming_fault)
        if answer is not None:
            faults.append(LinkFault.from_wire(answer.fault))
        return Blockage(
            peer=contact.member.key,
            name=contact.member.name,
            is_incoming=contact.incoming_seconds >= WARNING_DELAY,
            is_outgoing=contact.outgoing_seconds >= WARNING_DELAY,
            seconds=contact.seconds,
            can_store=answer is None or answer.can_store,
            fault=max(faults),
        )

    # --- Members and links ------------------------------------------------------------

    def member_changed(self, member: MemberIdentified) -> None:
        """Record whether messages are expected to reach a member."""
        if not (member.reachable and member.has_log and self._state.has_log):
            contact = self._contacts.pop(member.key, None)
            if contact is not None and contact.question is not None:
                contact.question.successors.clear()
                self._interrupted.put(member.key, contact)
        elif member.key in self._contacts:
            self._contacts[member.key].member = member
        else:
            self._interrupted.pop(member.key, None)
            self._contacts[member.key] = _Contact(member=member)

    def link_opened(self, peer: AuthorKey) -> None:
        """Forget that connections to a member have failed."""
        contact = self._contacts.get(peer)
        if contact is not None:
            contact.fault = min(contact.fault, LinkFault.STALLED)

    def link_silent(self, peer: AuthorKey) -> None:
        """Record that the data on a link is not being acknowledged."""
        contact = self._contacts.get(peer)
        if contact is not None:
            contact.fault = max(contact.fault, LinkFault.STALLED)

    def dial_failed(self, failure: DialFailed) -> None:
        """Record why a dial failed, unless the member is behind NAT."""
        contact = self._contacts.get(failure.peer)
        if contact is not None and not contact.member.address.is_relayed:
            contact.fault = failure.fault

    # --- Asking -----------------------------------------------------------------------

    def check(self, now: float) -> list[Effect]:
        """Ask and answer the members. Call it every ``CHECK_INTERVAL``."""
        self._checks += 1
        self._incoming_fault = self._find_incoming_fault()
        effects: list[Effect] = []
        for contact in self._contacts.values():
            contact.last_blockage = self._blockage(contact)
            _count_silence(contact)
            if contact.silent_seconds:
                self._assess_silence(contact)
            if contact.question is not None:
                self._note_successor(contact, contact.question)
            if contact.wait is not None:
                effects += self._keep_waiting(contact, contact.wait)
        for contact in self._next_turns():
            contact.last_turn = self._checks
            contact.question = self._first_question(contact)
        for contact in self._contacts.values():
            if contact.question is not None:
                effects += self._ask(contact, contact.question)
        self._checked_at = now
        self._state.is_stuck = any(
            contact.wait is not None and contact.wait.was_offered
            for contact in self._contacts.values()
        )
        return effects + self._repair()

    def receive_answer(self, sender: AuthorKey, answer: DeliveryAnswer) -> list[Effect]:
        """Handle a member's answer to our question."""
        contact = self._contacts.get(sender)
        question = contact.question if contact else None
        if contact is None or question is None:
            return self._withdraw_expired(sender, answer)
        first_serial = question.first_serial or question.serial
        if not first_serial <= answer.serial <= question.serial:
            return []
        _note_session(contact, answer.session)
        question.silent_checks = 0
        contact.end_silence()
        if answer.has_all:
            _confirm(contact, question.changes)
            if not answer.seconds:
                return []
            # The entries for which the member was waiting have arrived or have been
            # discarded. If later ones are stuck too, the wait must go on with those.
        elif question.offers is not None:
            question.answer = answer
            question.seconds = min(question.seconds, answer.seconds)
            # The member may be waiting for entries that we no longer have. Its answer
            # has just got through, so this is the best time to tell it.
            is_outdated = answer.serial != question.serial
            return self._ask(contact, question) if is_outdated else []
        contact.question = self._next_question(contact, question)
        contact.question.is_indirect = question.is_indirect
        if answer.has_all:
            contact.question.seconds = min(answer.seconds, MAX_WAITED_SECONDS)
            contact.question.answer = answer
        return self._ask(contact, contact.question)

    def _withdraw_expired(
        self, sender: AuthorKey, answer: DeliveryAnswer
    ) -> list[Effect]:
        """Tell a member that we list as dead if it waits for entries that are gone."""
        contact = self._interrupted.get(sender)
        if contact is None or contact.question is None:
            return []
        question = contact.question
        effects = self._ask(contact, question)
        was_withdrawn = question.first_serial is not None
        return effects if was_withdrawn and answer.serial != question.serial else []

    def _note_successor(self, contact: _Contact, question: _Question) -> None:
        """Record which entries are queuing up behind those of an open question."""
        successor = self._question_with_offers(contact, skipped=question.changes)
        question.successors.append(successor)
        del question.successors[:-HANDOVER_CHECKS]

    def _next_question(self, contact: _Contact, previous: _Question) -> _Question:
        """Follow up on a digest that differs, or on a wait that has just ended."""
        # Withdrawn entries never arrived, so their wait goes on with any later ones.
        was_withdrawn = previous.first_serial is not None
        if previous.digest or was_withdrawn or not previous.successors:
            return self._question_with_offers(contact)
        return replace(previous.successors[0], serial=next(self._serials))

    def _assess_silence(self, contact: _Contact) -> None:
        """Record whether a member's silence may be hiding stuck entries."""
        contact.is_direct = not (self._is_relayed or contact.member.address.is_relayed)
        if self._question_with_offers(contact).offers:
            offered = contact.offered_seconds + CHECK_INTERVAL
            contact.offered_seconds = min(offered, contact.silent_seconds)
        else:
            contact.offered_seconds = 0.0

    def _next_turns(self) -> list[_Contact]:
        """Choose the members to start a question with, longest unasked first."""
        contacts = self._contacts.values()
        important = self.servers | self.alert_hosts
        limit = self._question_limit()
        if not limit and not important:
            return []
        # A node that lacks entries asks even if it has nothing to confirm. That makes
        # the members that have them ask back, and so find out too. So does a node whose
        # link has stalled, because it may not be getting the member's questions.
        is_lacking = any(each.incoming_seconds >= REPAIR_DELAY for each in contacts)

        def has_reason(contact: _Contact) -> bool:
            may_lack = is_lacking or contact.is_stalled
            return self._has_unconfirmed(contact) or (may_lack and not contact.wait)

        due = [each for each in contacts if self._may_ask(each) and has_reason(each)]
        local_key = self._state.local_key

        def place_in_line(contact: _Contact) -> tuple[int, bool, AuthorKey]:
            # Each node starts after its own key, so that not all ask the same member.
            key = contact.member.key
            return contact.last_turn, key < local_key, key

        others = [each for each in due if each.member.key not in important]
        return [
            *(each for each in due if each.member.key in important),
            *nsmallest(limit, others, key=place_in_line),
        ]

    def _question_limit(self) -> int:
        """Return the number of ordinary members that this check may ask."""
        contacts = self._contacts.values()
        for_everyone = ceil(len(contacts) / CHECKS_PER_ROUND)
        is_important = self._state.local_key in self.servers | self.alert_hosts
        if is_important or for_everyone <= QUESTIONS_PER_CHECK:
            return max(for_everyone, QUESTIONS_PER_CHECK)
        if any(each.seconds >= REPAIR_DELAY for each in contacts):
            return QUESTIONS_PER_CHECK
        return 0 if self._checks % CHECKS_PER_ROUND else 1

    def _may_ask(self, contact: _Contact) -> bool:
        has_waited = self._checks - contact.last_turn >= CHECKS_PER_ROUND
        return has_waited and contact.question is None

    def _has_unconfirmed(self, contact: _Contact) -> bool:
        return contact.confirmed.prefix < self._inventory.last_change

    def _first_question(self, contact: _Contact) -> _Question:
        inventory = self._inventory
        question = self._question_with_offers(contact)
        covered = contact.confirmed.union(question.changes)
        # A matching digest would also tell the member that its entries are on our disk.
        if covered.prefix == inventory.last_change or inventory.cache.pending:
            return question
        return _Question(
            serial=next(self._serials),
            changes=span(1, inventory.last_change),
            digest=inventory.digest(),
        )

    def _question_with_offers(
        self, contact: _Contact, *, skipped: Ranges = NO_RANGES
    ) -> _Question:
        """List the feeds of the latest changes that are not confirmed or skipped."""
        inventory = self._inventory
        settled = contact.confirmed.union(skipped)
        offers: _Entries = {}
        room = MAX_OFFERED_RANGES
        covered_from = 1
        for signed, change in reversed(inventory.changes.items()):
            if change <= settled.prefix:
                break
            if settled.covers(change):
                continue
            ranges = Ranges(self._sendable(signed)[-MAX_RANGES_PER_OFFER:])
            room -= len(ranges)
            if room < 0:
                covered_from = change + 1
                break
            if ranges:
                offers[signed] = ranges
        changes = span(covered_from, inventory.last_change).minus(settled)
        return _Question(serial=next(self._serials), changes=changes, offers=offers)

    def _ask(self, contact: _Contact, question: _Question) -> list[Effect]:
        offers: _Entries = {}
        for signed, ranges in (question.offers or {}).items():
            # Retention or a removal may have discarded some since we first asked.
            remaining = ranges.intersection(self._sendable(signed))[-len(ranges) :]
            if remaining:
                offers[signed] = Ranges(remaining)
        next_offers = question.successors[-1].offers if question.successors else None
        if question.offers and offers != question.offers:
            if not offers and next_offers and question.answer:
                # Handing the wait over at once saves a round trip, which takes many
                # seconds on a link that stalls.
                offers = next_offers
                question.seconds = min(question.answer.seconds, MAX_WAITED_SECONDS)
            question.offers = offers
            question.first_serial = question.first_serial or question.serial
            question.serial = next(self._serials)
        datagram = DeliveryQuestion(
            session=self._session,
            serial=question.serial,
            digest=question.digest,
            offers=tuple(starmap(FeedRanges.of, offers.items())),
            fault=contact.fault.value,
            is_indirect=question.is_indirect,
            seconds=question.seconds,
            is_last=next_offers in ({}, offers),
        )
        return _send(
            contact.member.key,
            datagram,
            is_indirect=question.is_indirect,
            attempt=round(contact.silent_seconds / CHECK_INTERVAL),
        )

    def _sendable(self, signed: FeedId) -> Ranges:
        # Nodes can disagree on the IDs of branches, so all of them count as one feed.
        # A branch that is stuck is thus noticed only once it is the longest.
        ranges = NO_RANGES
        for feed in self._inventory.feeds_of(signed):
            ranges = ranges.union(self._inventory.sendable(feed.id))
        return ranges

    # --- Answering --------------------------------------------------------------------

    def receive_question(
        self, sender: AuthorKey, question: DeliveryQuestion
    ) -> list[Effect]:
        """Tell a member whether we have its entries."""
        contact = self._contacts.get(sender)
        if contact is None:
            return self._answer_without_waiting(sender, question)
        _note_session(contact, question.session)
        # Serial numbers go back for good if the member's host reverts to a snapshot.
        is_recent = self._checks - contact.last_asked < MAX_SILENT_CHECKS
        if is_recent and question.serial < contact.latest_serial:
            # It took a slow path, and the member may have withdrawn its offers since.
            return []
        contact.latest_serial = question.serial
        contact.last_asked = self._checks
        if question.digest:
            has_all = self._compare_digest(contact, question.digest)
        else:
            self._update_wait(contact, question)
            has_all = contact.wait is None or not contact.wait.missing
        may_be_lacking = not question.offers and self._has_unconfirmed(contact)
        if may_be_lacking and self._may_ask(contact):
            contact.last_turn = self._checks
            contact.question = self._first_question(contact)
        seconds = contact.wait.seconds if contact.wait else 0.0
        answer = self._answer(question.serial, has_all=has_all, seconds=seconds)
        return _send(sender, answer, is_indirect=question.is_indirect)

    def _answer_without_waiting(
        self, sender: AuthorKey, question: DeliveryQuestion
    ) -> list[Effect]:
        """Confirm the entries of a member that we list as dead, if we have them all."""
        offered = {item.feed: Ranges(item.ranges) for item in question.offers}
        if not self._state.has_log or question.digest or self._missing(offered):
            return []
        answer = self._answer(question.serial, has_all=True, seconds=0)
        return _send(sender, answer, is_indirect=question.is_indirect)

    def _keep_waiting(self, contact: _Contact, wait: _Wait) -> list[Effect]:
        """Account for the time since the last check, and tell the member."""
        wait.silent_checks += 1
        earlier_seconds = wait.seconds
        if wait.missing:
            self._count_wait(wait)
        if wait.missing and wait.seconds < WARNING_DELAY <= earlier_seconds:
            return []  # Like our own warning, the member's lasts for one more check.
        if wait.is_over:
            contact.wait = None
        seconds = wait.seconds if contact.wait else 0.0
        answer = self._answer(wait.serial, has_all=not wait.missing, seconds=seconds)
        return _send(contact.member.key, answer, is_indirect=wait.is_indirect)

    def _count_wait(self, wait: _Wait) -> None:
        """Add a check to the time without progress, unless something excuses it."""
        # Other traffic can excuse a wait, but only these entries end a warning.
        is_reported = wait.seconds >= WARNING_DELAY
        self._note_progress(wait, elapsed=CHECK_INTERVAL)
        if wait.is_outdated and not is_reported:
            wait.seconds = min(wait.seconds, WARNING_DELAY - CHECK_INTERVAL)
        if not wait.missing:
            return
        wait.unoffered_seconds += CHECK_INTERVAL
        if self._sources(wait.missing):
            wait.unoffered_seconds = 0.0
        if self._has_expired_on_the_way(wait):
            wait.missing = {}
            # The next question offers these entries again, so only a warning is carried
            # over to it, and only once.
            if wait.is_continued or not is_reported:
                wait.seconds = 0.0
        elif not is_reported and self._is_in_line(wait.missing):
            wait.seconds = 0.0

    def _note_progress(self, wait: _Wait, *, elapsed: float = 0.0) -> None:
        """
        Start a wait again if its entries are arriving, however slowly.

        Where large packets are dropped, short entries slip through now and then.
        Without a large frame, an arrival therefore counts only if it is in order, and
        it takes two to end a warning.

        Args:
            wait: The wait to update.
            elapsed: The seconds to add if entries are still missing.
        """
        missing = self._missing(wait.missing)
        # Retention or a removal can make entries needless, but that is no progress.
        earlier: _Entries = {}
        for signed, ranges in wait.missing.items():
            arrived = ranges.intersection(self._sendable(signed))
            if needed := arrived.union(missing.get(signed, NO_RANGES)):
                earlier[signed] = needed
        wait.missing = missing
        if missing:
            wait.seconds += elapsed
        if wait.missing == earlier:
            return
        if not missing:
            # Entries that are newer than the question may still be stuck, so the next
            # question takes over a warning. A busy member always has some in transit,
            # which is why that happens only once.
            if wait.is_continued or wait.seconds < WARNING_DELAY:
                wait.seconds = 0.0
            return
        is_in_order = any(
            ranges.lowest > earlier[signed].lowest for signed, ranges in missing.items()
        )
        is_convincing = wait.has_advanced or wait.seconds < WARNING_DELAY
        if (is_in_order and is_convincing) or self._any_busy(self._state.neighbors):
            wait.seconds = 0.0
        wait.has_advanced |= is_in_order

    def _answer(self, serial: int, *, has_all: bool, seconds: float) -> DeliveryAnswer:
        return DeliveryAnswer(
            session=self._session,
            serial=serial,
            has_all=has_all,
            seconds=max(0, int(seconds)),
            can_store=self._can_store,
            fault=0 if has_all else self._incoming_fault.value,
        )

    @property
    def _can_store(self) -> bool:
        return not self._state.backfill_pause

    def _compare_digest(self, contact: _Contact, digest: bytes) -> bool:
        """Return whether a member's inventory equals what is on our disk."""
        inventory = self._inventory
        if digest != inventory.digest() or inventory.cache.pending:
            return False
        contact.wait = None
        _confirm(contact, span(1, inventory.last_change))
        return True

    def _update_wait(self, contact: _Contact, question: DeliveryQuestion) -> None:
        """Wait for the offered entries that we lack."""
        wait = contact.wait
        offered = {item.feed: Ranges(item.ranges) for item in question.offers}
        missing = self._missing(offered)
        if wait and wait.is_outdated and not _overlap(wait.missing, missing):
            wait = None  # It may have been over for long, so its time does not count.
        if wait is not None and wait.missing:
            self._note_progress(wait)
            wait.missing = missing
        elif wait is None or wait.serial != question.serial:
            inherited = question.seconds if missing else 0
            wait = _Wait(
                serial=question.serial,
                missing=missing,
                seconds=inherited or -CHECK_INTERVAL,
                unoffered_seconds=inherited,
                is_continued=inherited > 0,
            )
        wait.serial = question.serial
        wait.silent_checks = 0
        wait.fault = LinkFault.from_wire(question.fault)
        wait.is_indirect = question.is_indirect
        wait.is_last = question.is_last
        contact.wait = None if wait.is_over else wait

    def _missing(self, offered: _Entries) -> _Entries:
        """Return the offered entries that belong on our disk, but are not there."""
        inventory = self._inventory
        refused = {refusal.author for refusal in inventory.refusals()}
        pending = inventory.cache.pending_ranges(offered)
        missing: _Entries = {}
        for signed, ranges in offered.items():
            if signed.author in refused:
                continue  # Refusals have their own warnings.
            lacking = inventory.missing(signed, ranges)
            if inventory.is_unknown(signed.author):
                lacking = ranges  # The roster that admits the author is stuck as well.
            for branch in inventory.branches(signed):
                lacking = lacking.minus(branch.ranges).minus(span(1, branch.floor))
            lacking = lacking.union(ranges.intersection(pending.get(signed, NO_RANGES)))
            if lacking:
                missing[signed] = lacking
        return missing

    def _is_in_line(self, missing: _Entries) -> bool:
        """
        Return whether a neighbor that has some entries is busy sending us others.

        In a long catch-up, a feed can wait for minutes behind the rest. Small frames
        prove nothing, because they pass even where large packets are dropped.
        """
        return self._can_store and self._any_busy(self._sources(missing))

    def _any_busy(self, neighbors: list[Neighbor]) -> bool:
        """Return whether a neighbor has sent a large frame since the last check."""
        return any(each.last_large_frame_at > self._checked_at for each in neighbors)

    def _has_expired_on_the_way(self, wait: _Wait) -> bool:
        """
        Return whether only retention keeps the entries of a wait from reaching us.

        One neighbor's retention excuses nothing while another offers the entries or is
        waiting for them, or while a link keeps stalling, which hides both.
        """
        if wait.unoffered_seconds < EXPIRY_DELAY:
            return False
        if any(_may_await(each, wait.missing) for each in self._state.neighbors):
            return False
        for contact in self._contacts.values():
            their_fault = contact.wait.fault if contact.wait else LinkFault.UNKNOWN
            if self._is_relayed and contact.fault > LinkFault.STALLED:
                continue  # The member cannot dial us, so its report is outdated.
            is_stalled = LinkFault.STALLED in (contact.fault, their_fault)
            if is_stalled and not contact.member.address.is_relayed:
                return False
        # A silent link would hold up the entries even if the neighbor had kept them.
        responsive = [
            each for each in self._state.neighbors if each.silent_at < self._checked_at
        ]
        return all(
            any(ranges.highest <= each.floors.get(signed, 0) for each in responsive)
            for signed, ranges in wait.missing.items()
        )

    def _sources(self, entries: _Entries) -> list[Neighbor]:
        """Return the neighbors that have advertised any of some entries."""
        return [each for each in self._state.neighbors if _overlap(entries, each.known)]

    def _find_incoming_fault(self) -> LinkFault:
        """
        Return the likely reason why entries do not reach us.

        Most members that ask have never had a link to us, and cannot know it.
        """
        faults = (
            max(contact.fault, contact.wait.fault)
            for contact in self._contacts.values()
            if contact.wait is not None
        )
        return max(faults, default=LinkFault.UNKNOWN)

    # --- Repairing --------------------------------------------------------------------

    def _repair(self) -> list[Effect]:
        """Turn to one member that is silent, or has entries that no neighbor has."""
        candidates = []
        for key, contact in self._contacts.items():
            wait = contact.wait
            is_overdue = wait is not None and wait.seconds >= REPAIR_DELAY
            if wait is not None and is_overdue and not self._sources(wait.missing):
                for signed, ranges in wait.missing.items():
                    ask_for_floor(self._state, signed, ranges.highest)
                candidates.append(key)
            elif contact.silent_seconds >= REPAIR_DELAY and not contact.fault:
                candidates.append(key)
        if not candidates:
            return []
        return self._overlay.compare_with(self._state.rng.choice(candidates))


def _send(
    to: AuthorKey,
    datagram: DeliveryQuestion | DeliveryAnswer,
    *,
    is_indirect: bool,
    attempt: int = 0,
) -> list[Effect]:
    effects: list[Effect] = [SendDatagram(to=to, datagram=datagram)]
    if is_indirect:
        effects.append(SendIndirectly(to=to, datagram=datagram, attempt=attempt))
    return effects


def _note_session(contact: _Contact, session: int) -> None:
    # A member can restart with an older disk before anyone declares it dead.
    if session == contact.session:
        return
    contact.session = session
    contact.confirmed = NO_RANGES
    contact.latest_serial = 0
    if contact.wait is not None:
        # The wait goes on if the new process offers the same entries. Starting over
        # would hide a blockage for as long as a member and its clone ask in turn.
        contact.wait.serial = 0
        contact.wait.silent_checks = MAX_UNREPEATED_CHECKS + 1


def _confirm(contact: _Contact, changes: Ranges) -> None:
    confirmed = list(contact.confirmed.union(changes))
    del confirmed[1 : 1 - MAX_CONFIRMED_RANGES]
    contact.confirmed = Ranges(confirmed)
    contact.question = None
    contact.end_silence()
    if contact.wait is None:
        contact.fault = LinkFault.UNKNOWN


def _count_silence(contact: _Contact) -> None:
    """Account for a check of our open question, and abandon it after too many."""
    question = contact.question
    if question is None:
        return
    if question.answer is None or question.silent_checks:
        contact.silent_seconds += CHECK_INTERVAL
        question.is_indirect = True
    question.silent_checks += 1
    # While the member's entries are stuck too, its last answer is likely to hold.
    is_stuck = contact.incoming_seconds >= WARNING_DELAY
    if question.silent_checks >= MAX_SILENT_CHECKS and not is_stuck:
        contact.question = None


def _may_await(neighbor: Neighbor, entries: _Entries) -> bool:
    """Return whether a neighbor is stuck, and would keep any of some entries."""
    return neighbor.is_stuck and any(
        ranges.highest > neighbor.floors.get(feed, 0)
        for feed, ranges in entries.items()
    )


def _overlap(first: _Entries, second: _Entries) -> bool:
    return any(
        ranges.intersection(second.get(feed, NO_RANGES))
        for feed, ranges in first.items()
    )
