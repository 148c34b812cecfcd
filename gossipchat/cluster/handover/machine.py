"""
The state machine that decides whom to ask about keys, and when keys move.

No two members that reach each other hold a key at once, for these reasons:

- A member that becomes a candidate asks every follower before it gains anything. Each
  replies only once it lists the newcomer, so none of them takes its keys later.
- Newcomers that do not know each other learn it from those replies.
- Otherwise a member gains a key only when a better candidate goes, and asks that one.

Input only changes the state. Keys move on a timer without delay, when every state
machine has seen the same member list.
"""

from __future__ import annotations

from collections.abc import Collection, Container, Iterable, Iterator, Mapping
from math import inf
from random import Random

from gossipchat.base.containers import BoundedDict
from gossipchat.base.types import AuthorKey, NodeName
from gossipchat.cluster.effects import Count, Moment, Started, StartTimer, TimerFired
from gossipchat.cluster.handover import events
from gossipchat.cluster.handover.catch_up import MAX_GAP, CatchUp
from gossipchat.cluster.handover.contact import Contact, Reason
from gossipchat.cluster.handover.events import OVERDUE_COUNTER, Effect
from gossipchat.cluster.handover.exchange import Exchange
from gossipchat.cluster.handover.holding import HANDLERS_SHARE, Holding
from gossipchat.cluster.handover.messages import Report, pack_digests
from gossipchat.cluster.kv.events import FlushRequest
from gossipchat.cluster.kv.machine import KeyValue
from gossipchat.cluster.membership.events import (
    DeclaredDead,
    LeaveIntentChanged,
    MemberChanged,
    MemberForgotten,
    NameChanged,
    Status,
    TagsRequest,
)
from gossipchat.cluster.membership.identity import FOLLOWER_TAG, run_of
from gossipchat.cluster.membership.member_list import (
    ListedMember,
    MemberList,
    MembersChanged,
)
from gossipchat.cluster.requests.events import InternalInput, Tags
from gossipchat.cluster.requests.key_gate import KeyVerdict
from gossipchat.cluster.requests.machine import Requests

HEARTBEAT_INTERVAL = 0.5
"""Seconds between the turns of an idle member, by which it can tell a pause."""

POLL_INTERVAL = 0.005
"""Seconds between checks while rows, records or running handlers are awaited."""

CATCH_UP_POLL_INTERVAL = 0.05

MIN_CATCH_UP_TIME = 8.0
"""Seconds that stand in for a shorter ``grace`` after a pause. That is enough to find
the others dead, if they do not reply."""

REUNION_TIME = 5.0
"""Seconds after a pause or a partition in which this member may still learn of the
followers that have joined meanwhile."""

MAX_GRACE = 86_400

Input = events.Event | MembersChanged | Started | TimerFired


class Handover:
    """
    One member's side of the handover, without any I/O.

    Args:
        members: The member list.
        requests: Carries the reports, and gets the verdicts on its requests' keys.
        store: The key-value store, if the member has one.
        grace: The member's setting of that name.
        rng: Chooses whom to ask after a pause.
        has_program: Whether a program reads the member's view. Otherwise only a request
            for a key makes the member catch up after a pause.
    """

    def __init__(
        self,
        members: MemberList,
        requests: Requests,
        store: KeyValue | None,
        grace: float,
        rng: Random,
        *,
        has_program: bool,
    ) -> None:
        self._members = members
        self._candidates = requests.candidates
        self._serving = requests.serving
        self._store = store
        self._grace = grace
        self._has_program = has_program
        self._exchange = Exchange(members, store, self)
        self._contacts = self._exchange.contacts
        self._catch_up = CatchUp(members, self._exchange, rng)
        self._holdings: dict[int, Holding] = {}
        self._effects: list[Effect] = []
        self._takes_work = False
        self._unsaved: list[tuple[int, events.ItemsFinished]] = []
        """The finished items whose writes, up to an order key, are on their way."""
        self._gained_at: dict[int, float] = {}
        """When each key was last granted, by its digest."""
        self._released_at: dict[tuple[bytes, Tags], float] = {}
        self._release_serial = 0
        """The serial number of the first report after the latest release."""
        self._successors: set[Contact] = set()
        self._absent_since = BoundedDict[int, float]()
        """When each run of a follower stopped being listed as live."""
        self._has_lost_follower = False
        """Whether a follower has gone since this member was paused."""
        self._has_changed = False
        """Whether keys may be able to move."""
        self._resumed_at = -inf
        self._healed_at = -inf
        """When a member last returned from the dead."""
        self._active_at = inf
        self._heartbeat_at = -inf
        self._timer_at = inf
        requests.gate.readiness = self._readiness
        requests.serving.has_handover = True

    def handle(self, event: Input, moment: Moment) -> list[Effect]:
        """Handle an event and return its effects."""
        now = moment.now
        if now - self._active_at >= MAX_GAP:
            self._handle_pause(now)
        self._active_at = now
        match event:
            case MembersChanged():
                self._follow_members(event, now)
                if self._holdings or self._contacts or self._is_draining:
                    self._start_timer(now, now)
            case InternalInput():
                self._exchange.receive(event, now)
                self._start_timer(now, now)
            case events.Commands():
                for command in event.items:
                    self._carry_out(command, now)
                self._advance(moment)
            case events.ConfirmListing(timeout):
                self._catch_up.begin(now, now + timeout)
                self._advance(moment)
            case Started():
                self._advance(moment)
            case TimerFired(due_at) if due_at == self._timer_at:
                self._timer_at = inf
                self._advance(moment)
        effects = self._effects
        self._effects = []
        return effects + self._exchange.take_effects()

    # --- Queries ----------------------------------------------------------------------

    @property
    def stale_since(self) -> float | None:
        """Since when the member may be out of date, or None if it is current."""
        return self._catch_up.since

    @property
    def has_released(self) -> bool:
        """Whether the member has ever released a key that its program had."""
        return self._release_serial > 0

    @property
    def needs_tag(self) -> bool:
        """Whether the others must know that this member follows keys."""
        return bool(self._holdings) and not self._is_draining

    def is_handed_over(self, now: float) -> bool:
        """Return whether a leaver holds no key, and its successors have its rows."""
        has_written = self._store is not None and self._store.last_write > 0
        is_owing = any(contact.is_owed(now) for contact in self._successors)
        return not self._holdings and not (has_written and is_owing)

    def releasing(self) -> tuple[Collection[int], float]:
        """Return the keys that are held but not owned, and when the last is due."""
        digests: set[int] = set()
        since = -inf
        for holding in self._holdings.values():
            digests.update(map(holding.digest, holding.releasing))
            since = max(since, next(reversed(holding.releasing.values()), -inf))
        return digests, since + self._grace

    def _readiness(self, key: bytes, tags: Tags, now: float) -> KeyVerdict:
        if not self._takes_work or self._is_stale_for(tags, now):
            return KeyVerdict.WAIT
        verdict = KeyVerdict.START
        for holding in self._holdings.values():
            if holding.tags != tags or key not in holding.followed:
                continue
            if holding.followed.lacks_members:
                return KeyVerdict.REFUSE
            if key not in holding.granted or key in holding.loading:
                verdict = KeyVerdict.WAIT
        return verdict

    def _is_stale_for(self, tags: Tags, now: float) -> bool:
        # A request can be the first event after a pause.
        is_stale = self.stale_since is not None or now - self._active_at >= MAX_GAP
        return is_stale and len(self._candidates.with_tags(tags)) > 1

    @property
    def _is_draining(self) -> bool:
        local = self._members.local
        return local.is_leaving or not local.is_live

    def _with_reason(self, reason: Reason) -> list[Contact]:
        return [each for each in self._contacts.values() if each.reasons & reason]

    # --- The program ------------------------------------------------------------------

    def _carry_out(self, command: events.Command, now: float) -> None:
        self._has_changed = True
        match command:
            case events.Follow():
                self._follow(command, now)
            case events.Unfollow(number) if number in self._holdings:
                self._unfollow(self._holdings[number], now)
            case events.ItemsFinished():
                last_write = 0 if self._store is None else self._store.last_write
                self._unsaved.append((last_write, command))
            case events.TakeWork():
                self._takes_work = True
                self._update_holdings({}, now)

    def _follow(self, follow: events.Follow, now: float) -> None:
        holding = Holding(follow, self._grace)
        is_first = not self._holdings
        self._holdings[holding.number] = holding
        if is_first and not self._is_draining:
            put = {FOLLOWER_TAG: f"{self._grace:.3g}"}
            self._effects.append(TagsRequest(request_id=None, put=put))
            for key in self._members.nodes():
                self._follow_node(key, now)
        offers = {member.name: _offer_of(member) for member in self._members}
        self._update_holding(holding, offers, now)

    def _unfollow(self, holding: Holding, now: float) -> None:
        del self._holdings[holding.number]
        self._note_release(holding, holding.releasing, now)
        if self._holdings:
            return
        self._gained_at.clear()
        self._absent_since.clear()
        for contact in self._contacts.values():
            contact.is_follower = False
            contact.stop_waiting()
        if not self._is_draining:
            drop = (FOLLOWER_TAG,)
            self._effects.append(TagsRequest(request_id=None, put={}, drop=drop))

    def _finish_items(self, now: float) -> None:
        store = self._store
        while self._unsaved and (store is None or store.is_saved(self._unsaved[0][0])):
            _, finished = self._unsaved.pop(0)
            self._has_changed = True
            if holding := self._holdings.get(finished.subscription):
                self._note_release(holding, holding.finish(finished.count), now)

    def _note_release(
        self, holding: Holding, keys: Collection[bytes], now: float
    ) -> None:
        if not keys:
            return
        self._released_at.update({(key, holding.tags): now for key in keys})
        self._release_serial = self._exchange.serial
        if self._store is not None:
            self._effects.append(FlushRequest())
        for contact in self._contacts.values():
            if contact.awaits_release:
                contact.awaits_release = False
                contact.owe(self._release_serial, self._end_of_sending(now))

    def _end_of_sending(self, now: float) -> float:
        return now + max(self._grace, MIN_CATCH_UP_TIME)

    # --- The member list --------------------------------------------------------------

    def _follow_members(self, report: MembersChanged, now: float) -> None:
        if not (self._holdings or self._contacts):
            return
        self._has_changed = True
        if any(_has_returned(update) for update in report.updates):
            self._healed_at = now
        listed = {name: self._members.named(name) for name in _names_in(report)}
        keys = [node.key for node in report.nodes]
        keys += [member.key for member in listed.values() if member and member.key]
        for key in dict.fromkeys(keys):
            self._follow_node(key, now)
        offers = {name: _offer_of(member) for name, member in listed.items()}
        self._update_holdings(offers, now)
        if any(isinstance(change, DeclaredDead) for change in report.changes):
            self._handle_own_death(now)

    def _follow_node(self, key: AuthorKey, now: float) -> None:
        member = self._members.with_key(key)
        run = run_of(member.tags) if member is not None and member.is_live else None
        known = self._contacts.get(key)
        if known is not None and known.run != run:
            self._handle_gone(known, now)
        if member is None or not self._holdings:
            return
        if FOLLOWER_TAG not in member.tags:
            if known is not None and known.is_follower:
                known.is_follower = False
                known.stop_waiting(keep=Reason.CATCH_UP | Reason.RETURN)
        elif contact := self._exchange.contact(key):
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
            for holding in self._holdings.values()
        ):
            self._ask(contact, Reason.DEPARTURE, now)
        contact.offered = offered

    def _greet(self, contact: Contact, now: float) -> None:
        """Compare keys with a follower that has appeared, in case it is not new."""
        absent_since = self._absent_since.pop(contact.run, None)
        if absent_since is not None or self._may_have_missed_joins(now):
            self._ask(contact, Reason.REUNION, now)
        elif self._with_reason(Reason.DELAYS_ALL_GAINS):
            self._ask(contact, Reason.ARRIVAL, now)
        if absent_since is None and now < self._resumed_at + REUNION_TIME:
            return  # It has joined during our pause, in which we did no work.
        since = -inf if absent_since is None else absent_since
        contested = {each for each, time in self._gained_at.items() if time >= since}
        for holding in self._holdings.values():
            contested.update(map(holding.digest, holding.granted))
        if contested:
            contact.contested = pack_digests(contested)
            contact.contested_serial = self._exchange.serial
            contact.owe(self._exchange.serial, self._end_of_sending(now))

    def _may_have_missed_joins(self, now: float) -> bool:
        """Return whether an unknown follower may have gained our keys unnoticed."""
        if not self._gained_at:
            return False
        is_reunited = now < max(self._resumed_at, self._healed_at) + REUNION_TIME
        return is_reunited or any(map(_is_unreachable, self._members))

    def _handle_gone(self, contact: Contact, now: float) -> None:
        self._exchange.drop(contact)
        self._successors.discard(contact)
        if contact.is_follower:
            self._absent_since.put(contact.run, now)
            self._has_lost_follower |= self.stale_since is not None
        if Reason.RETURN in contact.reasons:
            self._take_all_away(now)

    def _update_holdings(
        self, offers: Mapping[NodeName, Mapping[str, str] | None], now: float
    ) -> None:
        for holding in self._holdings.values():
            self._update_holding(holding, offers, now)

    def _update_holding(
        self,
        holding: Holding,
        offers: Mapping[NodeName, Mapping[str, str] | None],
        now: float,
    ) -> None:
        followed = holding.followed
        previous = followed.claimant
        own_name = self._members.local.name if self._takes_work else None
        lost = holding.update(own_name, offers, now)
        if followed.claimant == previous:
            return
        if followed.claimant is not None:
            self._ask_followers(Reason.ARRIVAL, now)
        elif _matches(_offer_of(self._members.local), holding.tags):
            if self._may_be_minority(holding, offers):
                holding.take_away(lost, now)
        elif lost:
            for contact in self._followers():
                self._exchange.introduce(contact)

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

    def _handle_pause(self, now: float) -> None:
        self._resumed_at = now
        self._catch_up.begin(self._active_at, self._end_of_sending(now))
        # The replies that have waited in the sockets are as old as the pause.
        for contact in self._contacts.values():
            if contact.may_hold_keys:
                self._ask(contact, contact.reasons or Reason.ARRIVAL, now)
            elif contact.reasons:
                contact.ask(contact.reasons)

    def _handle_own_death(self, now: float) -> None:
        holdings = self._holdings.values()
        if not any(holding.granted or holding.releasing for holding in holdings):
            return
        if self._has_lost_follower:
            self._take_all_away(now)
        # An earlier release follows keys without the tag.
        for key, member in self._members.nodes().items():
            is_candidate = any(_matches(member.tags, each.tags) for each in holdings)
            may_hold_keys = is_candidate or FOLLOWER_TAG in member.tags
            if may_hold_keys and (contact := self._exchange.contact(key)):
                self._ask(contact, Reason.RETURN, now)

    def handle_contest(self, contested: Container[int], now: float) -> None:
        """Give up the keys that another member has held beside this one."""
        for holding in self._holdings.values():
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
            self._catch_up.handle_reply(contact, is_stale=is_stale)
        if Reason.RETURN in reasons and report is None:
            self._take_all_away(now)

    def _take_all_away(self, now: float) -> None:
        for holding in self._holdings.values():
            self._take_away(holding, {*holding.granted, *holding.releasing}, now)

    def _take_away(self, holding: Holding, keys: set[bytes], now: float) -> None:
        self._has_changed = True
        if not holding.granted.isdisjoint(keys):
            self._ask_followers(Reason.ARRIVAL, now)
        holding.take_away(keys, now)

    def _advance_catch_up(self, now: float) -> None:
        may_ask = self._has_program or self._serving.has_parked_requests
        if not self._catch_up.advance(now, may_ask=may_ask):
            return
        if self._with_reason(Reason.RETURN):
            return
        if self._has_lost_follower and not self._catch_up.was_answered:
            self._take_all_away(now)
        self._catch_up.since = None
        self._has_lost_follower = False
        self._has_changed = True
        self._heartbeat_at = -inf

    # --- Moving keys ------------------------------------------------------------------

    def _advance(self, moment: Moment) -> None:
        now = moment.now
        self._finish_items(now)
        self._exchange.use_reports(moment)
        self._has_changed |= self._exchange.has_news
        self._exchange.has_news = False
        self._expire(now)
        if self.stale_since is not None:
            self._advance_catch_up(now)
        if now >= self._heartbeat_at + HEARTBEAT_INTERVAL:
            self._heartbeat_at = now
            if self._has_program and self.stale_since is None:
                self._effects.append(events.ViewCurrent(until=now + MAX_GAP))
        for holding in list(self._holdings.values()):
            self._move_keys(holding, now)
        if self._has_changed:
            self._has_changed = False
            self._inform_successors(now)
            if not self._serving.is_idle:
                self._exchange.review_requests()
        self._exchange.send(now)
        self._start_timer(self._next_turn(now), now)

    def _move_keys(self, holding: Holding, now: float) -> None:
        is_stale = self._is_stale_for(holding.tags, now)
        if self._has_changed and holding.waiting and not is_stale:
            self._grant_free_keys(holding, now)
        item = self._next_losses(holding, now) if holding.has_due_losses else None
        if item is None and not is_stale:
            item = holding.take_gains()
        self._effects += filter(None, (holding.take_granted(), item))
        if self._is_draining and not holding.releasing:
            self._unfollow(holding, now)
            self._effects.append(events.FollowEnded(holding.number))

    def _grant_free_keys(self, holding: Holding, now: float) -> None:
        free = holding.waiting - holding.releasing.keys()
        for contact in self._contacts.values():
            if contact.may_hold_keys and (held := self._maybe_held(contact, holding)):
                contact.is_awaited = True
                free = set() if held is holding.waiting else free - held
        # The first item gains all the keys that the member owns.
        if not free or (not holding.has_begun and free != holding.waiting):
            return
        if holding.min_members > 1:
            # A member that is cut off gets its verdicts one by one, and would take the
            # keys of the first candidates while it still counts the others.
            candidates = self._candidates.with_tags(holding.tags)
            responding = sum(each.status is Status.ALIVE for each in candidates)
            if responding < holding.min_members:
                return
        holding.grant(free, now)
        self._gained_at.update(dict.fromkeys(map(holding.digest, free), now))

    def _maybe_held(self, contact: Contact, holding: Holding) -> set[bytes]:
        """Return the waiting keys that a contact may still hold."""
        if contact.reasons & Reason.DELAYS_ALL_GAINS:
            return holding.waiting
        held = set()
        if contact.releasing:
            held = holding.among(holding.waiting, contact.releasing)
        if Reason.DEPARTURE in contact.reasons:
            name = self._exchange.name_of(contact)
            held |= holding.followed.won_by(name, holding.waiting)
        return held

    def _next_losses(self, holding: Holding, now: float) -> events.KeysMoved | None:
        def is_running(key: bytes) -> bool:
            return (key, holding.tags) in self._serving.running_keys

        may_be_dead = self._is_stale_for(holding.tags, now) or bool(
            self._with_reason(Reason.RETURN)
        )
        is_undecided = may_be_dead or bool(self._with_reason(Reason.REUNION))
        keys = holding.due_losses(now, is_running, is_undecided=is_undecided)
        if not keys:
            return None
        if any(map(is_running, keys)):
            self._fail(
                f"requests were still running after {HANDLERS_SHARE * self._grace:g} s,"
                " so the program has lost their keys before they ended"
            )
        if may_be_dead:
            holding.take_away(keys - holding.granted, now)
        return holding.take_losses(keys)

    def _expire(self, now: float) -> None:
        for holding in self._holdings.values():
            if now >= holding.next_deadline:
                self._expire_items(holding, now)
        contacts = self._contacts.values()
        overdue = [c for c in contacts if c.may_hold_keys and now >= c.deadline]
        if any(Reason.RETURN in contact.reasons for contact in overdue):
            self._take_all_away(now)
        for contact in overdue:
            if contact.is_awaited:
                self._fail(
                    f"{self._exchange.name_of(contact)} has not handed its keys over"
                    " within its grace, so this member has taken them"
                )
            contact.stop_waiting()
            self._has_changed = True

    def _expire_items(self, holding: Holding, now: float) -> None:
        self._has_changed = True
        gains, losses = holding.expire(now)
        self._note_release(holding, losses, now)
        problem = f"the program has not finished with keys within {self._grace:g} s"
        if gains:
            self._fail(f"{problem} of gaining them, so their requests no longer wait")
        if losses:
            self._fail(f"{problem} of losing them, so their next owners no longer wait")

    def _fail(self, reason: str) -> None:
        self._effects += [Count(OVERDUE_COUNTER), events.HandoverFailed(reason)]

    def _inform_successors(self, now: float) -> None:
        """Send the last report of a draining member to the next owners of its keys."""
        if not self._is_draining or self._holdings:
            return
        owners = {
            owner.key
            for (key, tags), released_at in self._released_at.items()
            if now < self._end_of_sending(released_at)
            if (owner := self._candidates.owner(key, tags))
            if FOLLOWER_TAG in owner.tags
        }
        contacts = [self._exchange.contact(key) for key in sorted(filter(None, owners))]
        self._successors = set(filter(None, contacts))
        for contact in self._successors:
            contact.owe(self._release_serial, self._end_of_sending(now))

    def _next_turn(self, now: float) -> float:
        holdings = self._holdings.values()
        contacts = self._contacts.values()
        due_at = min(
            self._heartbeat_at + HEARTBEAT_INTERVAL,
            self._exchange.next_turn(now),
            *(each.next_deadline for each in holdings),
            *(each.deadline for each in contacts if each.may_hold_keys),
        )
        if self._unsaved or any(each.has_due_losses for each in holdings):
            due_at = now
        elif self.stale_since is not None:
            due_at = min(due_at, now + CATCH_UP_POLL_INTERVAL)
        return max(due_at, now + POLL_INTERVAL)

    def _start_timer(self, due_at: float, now: float) -> None:
        if due_at < self._timer_at:
            self._timer_at = due_at
            self._effects.append(StartTimer(key=due_at, delay=due_at - now))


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
