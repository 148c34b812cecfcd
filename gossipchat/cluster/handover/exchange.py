"""
Send reports to other members, and use theirs once we know what they knew.

A report is *used* when our member list has the records that it names, and our store the
rows. Only then do its keys count as released, and only then is its request answered.
A reply therefore proves that its sender knows our record and has our rows.
"""

from __future__ import annotations

from collections.abc import Collection, Container, Iterator
from math import ceil, inf
from typing import NamedTuple, Protocol, cast

from msgspec.structs import replace

from gossipchat.base.errors import DecodeError
from gossipchat.base.types import AuthorKey, NodeName
from gossipchat.cluster.effects import Count, Moment
from gossipchat.cluster.handover.contact import ArrivedReport, Contact, Reason
from gossipchat.cluster.handover.events import Effect
from gossipchat.cluster.handover.messages import (
    Record,
    Report,
    RowVersion,
    decode_report,
    encode_report,
    pack_digests,
    record_of,
    unpack_digests,
    versions_of,
)
from gossipchat.cluster.kv.machine import KeyValue
from gossipchat.cluster.membership.events import ShareRecords, Status
from gossipchat.cluster.membership.identity import run_of
from gossipchat.cluster.membership.member_list import ListedMember, MemberList
from gossipchat.cluster.requests.events import (
    Call,
    CallResult,
    CancelCall,
    InternalInput,
    ReviewKeys,
    Submission,
    Submitted,
    Task,
    TaskFinished,
)
from gossipchat.cluster.requests.messages import HANDOVER_NAME, RequestOutcome

CALL_TIMEOUT = 5.0
"""Seconds after which a request is sent again."""

RETRY_DELAY = 0.05
"""Seconds between requests to a member that cannot be reached, or does not list us."""

REPEAT_DELAY = 1.0
"""Seconds after which a reply that cannot be used is asked for again. A member that it
names may have been replaced."""

TRANSIT_TIME = 0.25
"""Seconds that a holder's last report and its rows get beyond the holder's deadline."""

SPREADING_TIME = 2.0
"""Seconds for which a member also names the rows that it has received. A key can move
on before the rows of the holder before last have reached everyone."""

MAX_ARRIVALS = 4
"""Number of waiting reports per member. An honest one has a request and a reply."""


class ReportSource(Protocol):
    """The member's keys, as the exchange needs them."""

    @property
    def stale_since(self) -> float | None:
        """Since when the member may be out of date, or None if it is current."""

    @property
    def is_following(self) -> bool:
        """Whether the member has any subscription."""

    @property
    def holds_keys(self) -> bool:
        """Whether the member holds any key."""

    def releasing(self) -> tuple[Collection[int], float]:
        """Return the keys that are held but not owned, and when the last is due."""

    def handle_contest(self, contested: Container[int], now: float) -> None:
        """Give up the keys that another member has held beside this one."""

    def handle_reply(self, contact: Contact, report: Report | None, now: float) -> None:
        """Settle a contact's reasons. Earlier releases have no report to give."""


class _Request(NamedTuple):
    """The token of one of our requests."""

    contact: Contact
    question: int
    serial: int


class ReportExchange:
    """
    The conversations with the other members.

    Attributes:
        contacts: The live members that we have had to do with, by identity key.
        serial: The serial number that our next report will have.
        has_news: Whether anything has happened that may let keys move, such as the use
            of a report. The owner sets this too, and resets it.
    """

    def __init__(
        self, members: MemberList, store: KeyValue | None, reporter: ReportSource
    ) -> None:
        self.contacts: dict[AuthorKey, Contact] = {}
        self.serial = 1
        self.has_news = False
        self._members = members
        self._store = store
        self._local_key = cast(AuthorKey, members.local.key)
        self._reporter = reporter
        self._requests: dict[Contact, _Request] = {}
        self._saved: list[RowVersion] = []
        """The rows that had been written at the latest release."""
        self._saved_until = -inf
        self._effects: list[Effect] = []
        self._submissions: list[Submission] = []

    def contact(self, key: AuthorKey) -> Contact | None:
        """Return the contact for a member's current run, or None unless it is live."""
        member = self._members.with_key(key)
        run = run_of(member.tags) if member is not None and member.is_live else None
        if run is None:
            return None
        contact = self.contacts.setdefault(key, Contact(key, run))
        return contact if contact.run == run else None

    def drop(self, contact: Contact) -> None:
        """Forget a run that has ended, or that is no longer listed as live."""
        del self.contacts[contact.key]
        self._cancel(contact)
        for arrival in contact.arrivals:
            self._decline(arrival.task)

    def name_of(self, contact: Contact) -> NodeName:
        """Return a contact's current name."""
        member = self._members.with_key(contact.key)
        return NodeName("") if member is None else member.name

    def introduce(self, name: NodeName) -> None:
        """Send a member our record, which the flood may take a second to bring."""
        self._effects.append(ShareRecords(name, (self._members.local.name,)))

    def note_release(self, now: float, until: float) -> None:
        """Name the rows that have been written by now in the reports up to a time."""
        self._saved = self._versions_since(now)
        self._saved_until = until

    def review_requests(self) -> None:
        """Have the program's requests checked again that wait for their keys."""
        self._submissions.append(ReviewKeys())

    def take_effects(self) -> list[Effect]:
        """Return what there is to send."""
        effects = self._effects
        self._effects = []
        if self._submissions:
            effects.append(Submitted(self._submissions))
            self._submissions = []
        return effects

    def next_turn(self, now: float) -> float:
        """Return when ``send`` is due, or ``now`` if ``use_reports`` has to poll."""
        contacts = self.contacts.values()
        if any(contact.arrivals for contact in contacts):
            return now
        unsent = (each for each in contacts if each not in self._requests)
        due = (each.retry_at for each in unsent if self._has_request(each, now))
        return min(due, default=inf)

    # --- Receiving --------------------------------------------------------------------

    def receive(self, received: InternalInput, now: float) -> None:
        """Take in requests and replies. ``use_reports`` does the rest."""
        for task in received.tasks:
            self._receive_request(task, now)
        for result in received.results:
            self._receive_result(result, now)

    def _receive_request(self, task: Task, now: float) -> None:
        report = self._decode(task.payload)
        contact = None if report is None else self.contact(report.sender.key)
        if (
            report is None
            or contact is None
            or (contact.run, self.name_of(contact)) != (report.sender.run, task.source)
        ):
            self._decline(task)
        elif self._reporter.is_following:
            self._add_arrival(
                contact, ArrivedReport(replace(report, records=[]), task), now
            )
        else:
            # A member without keys has nothing to wait for, and so keeps no more.
            no_keys: frozenset[int] = frozenset()
            report = replace(
                report, releasing=no_keys, contested=no_keys, rows=[], records=[]
            )
            self._add_arrival(contact, ArrivedReport(report, task), now)

    def _receive_result(self, result: CallResult, now: float) -> None:
        request = cast(_Request, result.token)
        contact = request.contact
        if self._requests.get(contact) != request:
            return
        del self._requests[contact]
        contact.retry_at = now + RETRY_DELAY
        if not isinstance(result.value, bytes):
            if result.member is not None:
                # It runs an earlier release, and hands nothing over.
                contact.confirmed_serial = request.serial
                self._settle(contact, request.question, None, now)
            return
        report = self._decode(result.value) if result.value else None
        if report is None or report.sender.run != contact.run:
            return
        contact.confirmed_serial = request.serial
        contact.retry_at = -inf if contact.is_owed(now) else now + REPEAT_DELAY
        if request.serial >= contact.contested_serial:
            contact.settle_contest()
        self._add_arrival(
            contact, ArrivedReport(report, question=request.question), now
        )

    def _decode(self, data: bytes) -> Report | None:
        try:
            return decode_report(data)
        except DecodeError:
            self._effects.append(Count("dropped.report_malformed"))
            return None

    def _add_arrival(
        self, contact: Contact, arrival: ArrivedReport, now: float
    ) -> None:
        if len(contact.arrivals) == MAX_ARRIVALS:
            self._decline(contact.arrivals.pop(0).task)
        contact.arrivals.append(arrival)
        report = arrival.report
        if report.serial <= contact.serial:
            return  # We may have gained the keys since, with its consent.
        contested = unpack_digests(report.contested)
        if contested and report.contested_serial > contact.applied_contest:
            contact.applied_contest = report.contested_serial
            self._reporter.handle_contest(contested, now)

    def use_reports(self, moment: Moment) -> None:
        """Use the reports whose records and rows are here, and drop useless ones."""
        now = moment.now
        for contact in list(self.contacts.values()):
            for arrival in list(contact.arrivals):
                if arrival.task is not None:
                    is_useless = now >= arrival.task.deadline
                else:
                    is_useless = not self._is_reply_awaited(contact, arrival, now)
                if is_useless:
                    contact.arrivals.remove(arrival)
                    self._decline(arrival.task)
                elif self._has_all_of(arrival.report, moment.wall_ms):
                    contact.arrivals.remove(arrival)
                    self._use(contact, arrival, now)

    def _is_reply_awaited(
        self, contact: Contact, reply: ArrivedReport, now: float
    ) -> bool:
        if not contact.reasons or reply.question != contact.question:
            return False
        member = self._members.with_key(contact.key)
        if member and member.is_leaving and not reply.report.sender.is_leaving:
            # The leave intent may be false, and the member still owns its keys.
            contact.retry_at = now + RETRY_DELAY
            return False
        return True

    def _has_all_of(self, report: Report, wall_ms: int) -> bool:
        records = report.records
        while records and self._lists(records[-1]):
            records.pop()
        rows = report.rows
        # A member that drains gains nothing, so nobody needs to wait for its store.
        while rows and (self._members.local.is_leaving or self._has(rows[-1], wall_ms)):
            rows.pop()
        return not records and not rows and self._lists(report.sender)

    def _lists(self, record: Record) -> bool:
        if record.key == self._local_key:
            return True
        member = self._members.with_key(record.key)
        if member is None or run_of(member.tags) != record.run:
            return False
        if member.incarnation < record.incarnation:
            return False
        return member.is_leaving or not member.is_live or not record.is_leaving

    def _has(self, version: RowVersion, wall_ms: int) -> bool:
        if self._store is None or version.horizon_ms <= wall_ms:
            return True
        row = self._store.table.get(version.key)
        return row is not None and row.version >= (version.order_key, version.run)

    def _use(self, contact: Contact, arrival: ArrivedReport, now: float) -> None:
        report = arrival.report
        self.has_news = True
        if report.serial > contact.serial:
            contact.serial = report.serial
            contact.releasing = unpack_digests(report.releasing)
            if contact.releasing:
                deadline = now + report.remaining_ms / 1000 + TRANSIT_TIME
                contact.deadline = max(contact.deadline, deadline)
        if arrival.task is None:
            self._settle(contact, arrival.question, report, now)
        else:
            self._reply(contact, arrival.task, report, now)

    def _settle(
        self, contact: Contact, question: int, report: Report | None, now: float
    ) -> None:
        if question == contact.question:
            self.has_news = True
            self._reporter.handle_reply(contact, report, now)

    # --- Sending ----------------------------------------------------------------------

    def send(self, now: float) -> None:
        """Send the requests that are due."""
        for contact in self.contacts.values():
            if now >= contact.contest_at:
                contact.contest_at = inf
                contact.owe(contact.contested_serial, now + 2 * CALL_TIMEOUT)
            request = self._requests.get(contact)
            if request is not None and request.question != contact.question:
                self._cancel(contact)
            is_free = contact not in self._requests and now >= contact.retry_at
            if is_free and self._has_request(contact, now):
                self._request(contact, now)

    def _has_request(self, contact: Contact, now: float) -> bool:
        return contact.needs_reply or contact.is_owed(now)

    def _request(self, contact: Contact, now: float) -> None:
        report = self._report_for(contact, now)
        request = _Request(contact, contact.question, report.serial)
        self._requests[contact] = request
        self.introduce(self.name_of(contact))
        call = Call(
            token=request,
            name=HANDOVER_NAME,
            payload=encode_report(report),
            timeout=CALL_TIMEOUT,
            member=self.name_of(contact),
            is_internal=True,
        )
        self._submissions.append(call)

    def _reply(self, contact: Contact, task: Task, asked: Report, now: float) -> None:
        if not asked.holds_keys:
            contact.settle_contest()
        others: list[tuple[AuthorKey, ListedMember]] = []
        if asked.missed_ms is not None:
            others = [each for each in self._members.nodes().items() if each[1].is_live]
        elif asked.wants_rows:
            others = list(self._unknown_to_newcomer(contact, now))
            contact.asked_at = now
        about = [self._members.local.name]
        if asked.missed_ms is None:
            about += [member.name for _, member in others]
        self._effects.append(ShareRecords(self.name_of(contact), tuple(about)))
        records = [record_of(key, member) for key, member in others]
        reply = encode_report(self._report_for(contact, now, asked, records))
        self._submissions.append(TaskFinished(task, RequestOutcome.OK, reply))

    def _unknown_to_newcomer(
        self, newcomer: Contact, now: float
    ) -> Iterator[tuple[AuthorKey, ListedMember]]:
        """Yield the followers that a seed's list lacks: newcomers and suspects."""
        for other in self.contacts.values():
            member = self._members.with_key(other.key)
            if member is None or other is newcomer:
                continue
            is_suspect = other.is_follower and member.status is Status.SUSPECT
            if is_suspect or now < other.asked_at + CALL_TIMEOUT:
                yield other.key, member

    def _report_for(
        self,
        contact: Contact,
        now: float,
        asked: Report | None = None,
        records: Collection[Record] = (),
    ) -> Report:
        """Return a request, or the reply to the one that was ``asked``."""
        releasing, due_at = self._reporter.releasing()
        contact.awaits_release |= bool(releasing)
        stale_since = self._reporter.stale_since
        missed_ms = None
        if asked is None and Reason.CATCH_UP in contact.reasons:
            missed_ms = ceil(1000 * (now - (stale_since or now)))
        self.serial += 1
        return Report(
            sender=record_of(self._local_key, self._members.local),
            serial=self.serial - 1,
            releasing=pack_digests(releasing),
            remaining_ms=ceil(1000 * max(0.0, due_at - now)),
            contested=contact.contested,
            contested_serial=contact.contested_serial,
            rows=self._rows_for(contact, now, asked),
            records=list(records),
            is_stale=stale_since is not None,
            holds_keys=self._reporter.holds_keys,
            wants_rows=contact.may_hold_keys,
            missed_ms=missed_ms,
        )

    def _rows_for(
        self, contact: Contact, now: float, asked: Report | None
    ) -> list[RowVersion]:
        if asked is not None and asked.missed_ms is not None:
            return self._versions_since(now - asked.missed_ms / 1000)
        # Until it has confirmed a release, any report may be the first to show that.
        is_needed = contact.is_owed(now) or (asked is not None and asked.wants_rows)
        return self._saved if is_needed and now < self._saved_until else []

    def _versions_since(self, time: float) -> list[RowVersion]:
        if self._store is None:
            return []
        return versions_of(self._store.rows_to_pass_on(time - SPREADING_TIME))

    def _cancel(self, contact: Contact) -> None:
        if request := self._requests.pop(contact, None):
            self._submissions.append(CancelCall(request))

    def _decline(self, task: Task | None) -> None:
        if task is not None:
            self._submissions.append(TaskFinished(task, RequestOutcome.OK))
