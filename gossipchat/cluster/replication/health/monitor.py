"""Run the delivery checks with every live member, and report the blockages."""

from collections.abc import Container
from functools import partial
from heapq import nsmallest
from itertools import count
from math import ceil

from msgspec import Struct

from gossipchat.base.types import AuthorKey, NodeName
from gossipchat.cluster.log.ranges import span
from gossipchat.cluster.membership.events import MemberSilent
from gossipchat.cluster.membership.member_list import ListedMember, NodeChange
from gossipchat.cluster.replication.events import (
    AlertHostsChanged,
    DialFailed,
    Effect,
    LinkFault,
    RelayingChanged,
)
from gossipchat.cluster.replication.health.answering import Answering, AnsweringSide
from gossipchat.cluster.replication.health.asking import (
    Asking,
    AskingSide,
    CheckHistory,
)
from gossipchat.cluster.replication.health.timing import (
    REPAIR_DELAY,
    WARNING_DELAY,
)
from gossipchat.cluster.replication.overlay import Overlay
from gossipchat.cluster.replication.pull import ask_for_floor
from gossipchat.cluster.replication.state import ReplicationState
from gossipchat.cluster.wire.datagrams import (
    DeliveryAnswer,
    DeliveryQuestion,
    SendDatagram,
    SendIndirectly,
)

CHECKS_PER_ROUND = 5
"""Minimum number of checks between two questions to one member."""

QUESTIONS_PER_CHECK = 3
"""Number of ordinary members that a check asks, so a round covers a cluster of 16.

In a larger cluster, a node asks only one per round until it finds a sign of trouble.
The members together still ask each one of them about once per round."""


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


class _Contact(Struct, kw_only=True):
    """Both sides of our checks with a member, for as long as they are not idle."""

    history: CheckHistory
    asker: AskingSide
    answerer: AnsweringSide
    fault: LinkFault = LinkFault.UNKNOWN
    """How our links to the member have failed since it last confirmed a question."""

    @property
    def member(self) -> ListedMember:
        """The member at the other end."""
        return self.history.member

    @property
    def is_idle(self) -> bool:
        """Whether there is no question, wait or fault left to follow."""
        return (
            self.asker.state is Asking.IDLE
            and self.answerer.state is Answering.IDLE
            and self.fault is LinkFault.UNKNOWN
        )

    @property
    def is_stalled(self) -> bool:
        """
        Whether our links to the member open and then stall.

        We cannot retry a link to a relayed member, so its ``fault`` may be outdated.
        """
        return self.fault is LinkFault.STALLED and not self.member.address.is_relayed

    def forget_fault_if_idle(self) -> None:
        """Forget how links have failed, unless entries are missing on either side."""
        if self.asker.state is Asking.IDLE and not self.answerer.is_waiting:
            self.fault = LinkFault.UNKNOWN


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
        self._histories: dict[AuthorKey, CheckHistory] = {}
        self._contacts: dict[AuthorKey, _Contact] = {}
        self._line: set[AuthorKey] = set()
        """The members that there may be a reason to ask."""
        self._lined_up_change = 0
        """The latest change to our inventory that put every member in line."""
        self._session = state.rng.getrandbits(32)
        self._serials = count(1)
        self._incoming_fault = LinkFault.UNKNOWN
        self._checks = 0
        self._checked_at = 0.0

    def configure(self, change: AlertHostsChanged | RelayingChanged) -> None:
        """Record which nodes have webhooks, or whether this node is relayed."""
        if isinstance(change, AlertHostsChanged):
            self.alert_hosts = change.hosts
        else:
            self._is_relayed = change.is_relayed

    # --- Reporting --------------------------------------------------------------------

    def blockages(self) -> list[Blockage]:
        """Return the members with which messages are stuck, sorted by name."""
        found = filter(None, map(self._blockage, self._contacts.values()))
        return sorted(found, key=lambda blockage: blockage.name)

    def is_missing_entries_of(self, authors: Container[AuthorKey]) -> bool:
        """Return whether a live member has entries by the authors that we may lack."""
        contacts = self._contacts.values()
        return any(each.answerer.may_lack_entries_of(authors) for each in contacts)

    def _blockage(self, contact: _Contact) -> Blockage | None:
        incoming = self._incoming_seconds(contact)
        outgoing = self._outgoing_seconds(contact)
        if max(incoming, outgoing) < WARNING_DELAY:
            return None
        answer = contact.asker.answer
        faults = [contact.fault]
        if contact.answerer.is_waiting:
            faults.append(self._incoming_fault)
        if answer is not None:
            faults.append(LinkFault.from_wire(answer.fault))
        return Blockage(
            peer=contact.history.key,
            name=contact.member.name,
            is_incoming=incoming >= WARNING_DELAY,
            is_outgoing=outgoing >= WARNING_DELAY,
            seconds=max(incoming, outgoing),
            can_store=answer is None or answer.can_store,
            fault=max(faults),
        )

    def _incoming_seconds(self, contact: _Contact) -> float:
        """Return how long we have waited for a member's entries."""
        waited = contact.answerer.seconds
        # Without UDP, a link that stalls also keeps the member's questions from us. If
        # we have nothing for the member, its own entries must be what stalls the link.
        is_hidden = contact.is_stalled and self._is_cut_off(contact)
        if is_hidden and not contact.asker.has_unconfirmed_entries():
            return max(waited, contact.asker.silent_seconds)
        return waited

    def _outgoing_seconds(self, contact: _Contact) -> float:
        """Return how long a member has waited for our entries."""
        asker = contact.asker
        reported = asker.answer.seconds if asker.answer else 0.0
        if self._is_cut_off(contact) and asker.has_unconfirmed_entries():
            return max(reported, asker.silent_seconds)
        return reported

    def _is_cut_off(self, contact: _Contact) -> bool:
        """
        Return whether a live member is silent, and our links to it fail.

        That is the only evidence if Serf agents join us, since they forward only pings.
        The pings of a relayed member share the links with its messages, so its silence
        is for membership to explain.
        """
        if self._is_relayed or contact.member.address.is_relayed:
            return False
        is_silent = contact.asker.silent_seconds > 0
        return is_silent and contact.fault is not LinkFault.UNKNOWN

    # --- Members and links ------------------------------------------------------------

    def member_changed(self, node: NodeChange) -> None:
        """Record whether messages are expected to reach a member."""
        key = node.key
        member = node.member
        if member and node.is_live and member.has_log and self._state.has_log:
            new = CheckHistory(key=key, member=member, last_turn=-CHECKS_PER_ROUND)
            self._histories.setdefault(key, new).member = member
            self._line.add(key)
        else:
            self._histories.pop(key, None)
            self._contacts.pop(key, None)
            self._line.discard(key)

    def link_opened(self, peer: AuthorKey) -> None:
        """Forget that connections to a member have failed."""
        contact = self._contacts.get(peer)
        if contact is not None:
            contact.fault = min(contact.fault, LinkFault.STALLED)
            if self._is_relayed:
                # The member's questions were lost with the link that this one replaces.
                contact.answerer.excuse_silence()

    def link_silent(self, peer: AuthorKey) -> None:
        """Record that the data on a link is not being acknowledged."""
        if peer in self._histories:
            contact = self._contact_with(peer)
            contact.fault = max(contact.fault, LinkFault.STALLED)

    def dial_failed(self, failure: DialFailed) -> None:
        """Record why a dial failed, unless the member is behind NAT."""
        history = self._histories.get(failure.peer)
        if history is not None and not history.member.address.is_relayed:
            self._contact_with(failure.peer).fault = failure.fault

    def _contact_with(self, key: AuthorKey) -> _Contact:
        if key not in self._contacts:
            history = self._histories[key]
            self._contacts[key] = _Contact(
                history=history,
                asker=AskingSide(self._inventory, history, self._serials),
                answerer=AnsweringSide(self._state, self._checked_at),
            )
        return self._contacts[key]

    # --- Checks and datagrams ---------------------------------------------------------

    def check(self, now: float) -> list[Effect]:
        """Ask and answer the members. Call it every ``CHECK_INTERVAL``."""
        self._checks += 1
        self._checked_at = now
        self._incoming_fault = self._find_incoming_fault()
        effects: list[Effect] = []
        for key, contact in list(self._contacts.items()):
            contact.asker.check()
            was_waiting = contact.answerer.is_waiting
            contact.answerer.check(now)
            if was_waiting:
                effects += self._report_wait(contact)
            self._line.add(key)
            if contact.is_idle:
                del self._contacts[key]
        for key in self._next_turns():
            self._start_question(self._contact_with(key))
        for contact in self._contacts.values():
            if contact.asker.is_open:
                effects += self._ask(contact)
        return effects + self._repair()

    def receive_answer(self, sender: AuthorKey, answer: DeliveryAnswer) -> list[Effect]:
        """Handle a member's answer to our question."""
        contact = self._contacts.get(sender)
        if contact is None or not contact.asker.expects(answer):
            return []
        contact.history.note_session(answer.session)
        contact.asker.receive(answer)
        contact.forget_fault_if_idle()
        return self._ask(contact) if contact.asker.state is Asking.ASKED else []

    def receive_question(
        self, sender: AuthorKey, question: DeliveryQuestion
    ) -> list[Effect]:
        """Tell a member whether we have its entries."""
        if sender not in self._histories:
            return self._answer_without_waiting(sender, question)
        contact = self._contact_with(sender)
        if contact.answerer.is_overtaken(question):
            return []
        contact.history.note_session(question.session)
        if question.digest:
            has_all = self._compare_digest(contact, question.digest)
        else:
            contact.answerer.receive(question)
            has_all = not contact.answerer.awaited
        # A member that offers nothing may be asking because it lacks entries.
        may_be_lacking = not question.offers and self._has_unconfirmed_changes(sender)
        effects: list[Effect] = []
        if may_be_lacking and self._may_ask(sender):
            self._start_question(contact)
            effects += self._ask(contact)
        return effects + self._answer(contact, question, has_all=has_all)

    def _answer_without_waiting(
        self, sender: AuthorKey, question: DeliveryQuestion
    ) -> list[Effect]:
        """
        Answer a member that we do not list as live, but confirm nothing.

        A laptop that wakes up only briefly would otherwise blame us for the silence.
        """
        answer = DeliveryAnswer(
            session=self._session, serial=question.serial, has_all=False
        )
        return _send(sender, answer, is_indirect=question.is_indirect)

    def _compare_digest(self, contact: _Contact, digest: bytes) -> bool:
        """Return whether a member's inventory equals ours, which settles both sides."""
        inventory = self._inventory
        if digest != inventory.digest() or inventory.cache.pending:
            return False
        contact.answerer.end()
        contact.asker.confirm(span(1, inventory.last_change))
        contact.forget_fault_if_idle()
        return True

    def _ask(self, contact: _Contact) -> list[Effect]:
        asker = contact.asker
        key = contact.history.key
        question = asker.question(self._session, contact.fault)
        effects = _send(key, question, is_indirect=asker.is_indirect)
        if asker.silent_seconds:
            effects.append(MemberSilent(key=key, seconds=asker.silent_seconds))
        return effects

    def _report_wait(self, contact: _Contact) -> list[Effect]:
        """Repeat our answer unasked, because few questions may be getting through."""
        answerer = contact.answerer
        return self._answer(contact, answerer.question, has_all=not answerer.awaited)

    def _answer(
        self, contact: _Contact, question: DeliveryQuestion, *, has_all: bool
    ) -> list[Effect]:
        answer = DeliveryAnswer(
            session=self._session,
            serial=question.serial,
            has_all=has_all,
            seconds=int(contact.answerer.seconds),
            can_store=self._state.can_store,
            fault=0 if has_all else self._incoming_fault.value,
        )
        return _send(contact.history.key, answer, is_indirect=question.is_indirect)

    def _find_incoming_fault(self) -> LinkFault:
        """
        Return the likely reason why entries do not reach us.

        Most members that ask have never had a link to us, and cannot know it.
        """
        faults = (
            max(contact.fault, LinkFault.from_wire(contact.answerer.question.fault))
            for contact in self._contacts.values()
            if contact.answerer.is_waiting
        )
        return max(faults, default=LinkFault.UNKNOWN)

    # --- Taking turns -----------------------------------------------------------------

    def _next_turns(self) -> list[AuthorKey]:
        """Choose the members to start a question with, longest unasked first."""
        is_lacking = any(
            self._incoming_seconds(each) >= REPAIR_DELAY
            for each in self._contacts.values()
        )
        if is_lacking or self._lined_up_change != self._inventory.last_change:
            self._lined_up_change = self._inventory.last_change
            self._line.update(self._histories)

        def place_in_line(key: AuthorKey) -> tuple[int, bool, AuthorKey]:
            # Each node starts after its own key, so that not all ask the same member.
            return self._histories[key].last_turn, key < self._state.local_key, key

        has_reason = partial(self._has_reason_to_ask, is_lacking=is_lacking)
        important = self.servers | self.alert_hosts
        due = filter(has_reason, sorted(self._line & important))
        turns = list(filter(self._may_ask, due))
        if limit := self._question_limit():
            self._line = set(filter(has_reason, self._line))
            others = filter(self._may_ask, self._line - important)
            turns += nsmallest(limit, others, key=place_in_line)
        return turns

    def _has_reason_to_ask(self, key: AuthorKey, *, is_lacking: bool) -> bool:
        if self._has_unconfirmed_changes(key):
            return True
        # A node that lacks entries asks even if it has nothing to confirm. That makes
        # the members that have them ask back, and so find out too. So does a node whose
        # link has stalled, because questions may not be reaching it.
        contact = self._contacts.get(key)
        if contact is None:
            return is_lacking
        if contact.asker.state is Asking.ABANDONED:
            return True
        return (is_lacking or contact.is_stalled) and not contact.answerer.is_waiting

    def _has_unconfirmed_changes(self, key: AuthorKey) -> bool:
        return self._histories[key].confirmed.prefix < self._inventory.last_change

    def _question_limit(self) -> int:
        """Return the number of ordinary members that this check may ask."""
        for_everyone = ceil(len(self._histories) / CHECKS_PER_ROUND)
        is_important = self._state.local_key in self.servers | self.alert_hosts
        if is_important or for_everyone <= QUESTIONS_PER_CHECK:
            return max(for_everyone, QUESTIONS_PER_CHECK)
        if any(map(self._shows_trouble, self._contacts.values())):
            return QUESTIONS_PER_CHECK
        return 0 if self._checks % CHECKS_PER_ROUND else 1

    def _shows_trouble(self, contact: _Contact) -> bool:
        waited = max(self._incoming_seconds(contact), self._outgoing_seconds(contact))
        return waited >= REPAIR_DELAY

    def _may_ask(self, key: AuthorKey) -> bool:
        if key in self._contacts and self._contacts[key].asker.is_open:
            return False
        return self._checks - self._histories[key].last_turn >= CHECKS_PER_ROUND

    def _start_question(self, contact: _Contact) -> None:
        contact.history.last_turn = self._checks
        contact.asker.start()

    # --- Repairing --------------------------------------------------------------------

    def _repair(self) -> list[Effect]:
        """Turn to one member that is silent, or has entries that no neighbor has."""
        candidates = []
        for key, contact in self._contacts.items():
            answerer = contact.answerer
            is_late = answerer.awaited and answerer.seconds >= REPAIR_DELAY
            if is_late and not answerer.sources():
                for signed, ranges in answerer.awaited.items():
                    ask_for_floor(self._state, signed, ranges.highest)
                candidates.append(key)
            elif contact.asker.silent_seconds >= REPAIR_DELAY and not contact.fault:
                candidates.append(key)
        if not candidates:
            return []
        return self._overlay.compare_with(self._state.rng.choice(candidates))


def _send(
    to: AuthorKey, datagram: DeliveryQuestion | DeliveryAnswer, *, is_indirect: bool
) -> list[Effect]:
    effects: list[Effect] = [SendDatagram(to=to, datagram=datagram)]
    if is_indirect:
        effects.append(SendIndirectly(to=to, datagram=datagram))
    return effects
