"""
The state machine that moves keys between the member list and the program.

Input only changes the state. Keys move on a timer without delay, when every state
machine has seen the same member list.
"""

from __future__ import annotations

from collections.abc import Collection
from math import inf
from random import Random

from gossipchat.cluster.effects import Count, Moment, Started, StartTimer, TimerFired
from gossipchat.cluster.handover import events
from gossipchat.cluster.handover.catch_up import MAX_GAP
from gossipchat.cluster.handover.contact import Reason
from gossipchat.cluster.handover.events import OVERDUE_COUNTER, Effect
from gossipchat.cluster.handover.followers import Followers
from gossipchat.cluster.handover.holding import HANDLERS_SHARE, Holding
from gossipchat.cluster.kv.events import FlushExpected, FlushRequest
from gossipchat.cluster.kv.machine import KeyValue
from gossipchat.cluster.membership.events import Status, TagsRequest
from gossipchat.cluster.membership.identity import FOLLOWER_TAG
from gossipchat.cluster.membership.member_list import MemberList, MembersChanged
from gossipchat.cluster.requests.events import InternalInput, Tags
from gossipchat.cluster.requests.key_gate import KeyVerdict
from gossipchat.cluster.requests.machine import Requests

HEARTBEAT_INTERVAL = 0.5
"""Seconds between the turns of an idle member, by which it can tell a pause."""

POLL_INTERVAL = 0.005
"""Seconds between checks while rows, records or running handlers are awaited."""

CATCH_UP_POLL_INTERVAL = 0.05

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
        self._holdings: dict[int, Holding] = {}
        self._followers = Followers(members, self._holdings.values(), store, grace, rng)
        self._exchange = self._followers.exchange
        self._effects: list[Effect] = []
        self._unsaved: list[tuple[int, events.ItemsFinished]] = []
        """The finished items whose writes, up to an order key, are on their way."""
        self._active_at = inf
        self._heartbeat_at = -inf
        self._timer_at = inf
        requests.gate.readiness = self._readiness
        requests.serving.has_handover = True

    def handle(self, event: Input, moment: Moment) -> list[Effect]:
        """Handle an event and return its effects."""
        now = moment.now
        if now - self._active_at >= MAX_GAP:
            self._followers.handle_pause(self._active_at, now)
        self._active_at = now
        match event:
            case MembersChanged() if self._followers.is_interested:
                self._followers.follow_members(event, now)
                self._exchange.has_news = True
                self._start_timer(now, now)
            case InternalInput():
                self._exchange.receive(event, now)
                self._start_timer(now, now)
            case events.Commands():
                for command in event.items:
                    self._carry_out(command, now)
                self._advance(moment)
                # Reports wait until membership has applied any change of our tag.
                self._start_timer(now, now)
            case events.ConfirmListing(timeout):
                self._followers.catch_up.begin(now, now + timeout)
                self._start_timer(now, now)
            case Started():
                self._advance(moment)
                self._start_timer(self._next_turn(now), now)
            case TimerFired(due_at) if due_at == self._timer_at:
                self._timer_at = inf
                self._advance(moment)
                self._exchange.send(now)
                self._start_timer(self._next_turn(now), now)
        effects = self._effects
        self._effects = []
        return effects + self._exchange.take_effects()

    # --- Queries ----------------------------------------------------------------------

    @property
    def stale_since(self) -> float | None:
        """Since when the member may be out of date, or None if it is current."""
        return self._followers.stale_since

    @property
    def needs_tag(self) -> bool:
        """Whether the others must know that this member follows keys."""
        return bool(self._holdings) and not self._is_draining

    def is_handed_over(self, now: float) -> bool:
        """Return whether a leaver holds no key, and its successors have its rows."""
        has_written = self._store is not None and self._store.last_write > 0
        is_owing = self._followers.owes_successors(now)
        return not self._holdings and not (has_written and is_owing)

    def _readiness(self, key: bytes, tags: Tags, now: float) -> KeyVerdict:
        if not self._followers.takes_work or self._is_stale_for(tags, now):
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
        if self.stale_since is None and now - self._active_at < MAX_GAP:
            return False
        candidates = self._candidates.with_tags(tags)
        return any(each is not self._members.local for each in candidates)

    @property
    def _is_draining(self) -> bool:
        local = self._members.local
        return local.is_leaving or not local.is_live

    # --- The program ------------------------------------------------------------------

    def _carry_out(self, command: events.Command, now: float) -> None:
        self._exchange.has_news = True
        match command:
            case events.Follow():
                self._follow(command, now)
            case events.Unfollow(number) if number in self._holdings:
                self._unfollow(self._holdings[number], now)
            case events.ItemsFinished():
                last_write = 0 if self._store is None else self._store.last_write
                self._unsaved.append((last_write, command))
            case events.TakeWork():
                self._followers.takes_work = True
                self._followers.update_holdings({}, now)

    def _follow(self, follow: events.Follow, now: float) -> None:
        holding = Holding(follow, self._grace)
        is_first = not self._holdings
        self._holdings[holding.number] = holding
        if is_first and not self._is_draining:
            put = {FOLLOWER_TAG: f"{self._grace:.3g}"}
            self._effects.append(TagsRequest(request_id=None, put=put))
        self._followers.add_holding(holding, now)

    def _unfollow(self, holding: Holding, now: float) -> None:
        del self._holdings[holding.number]
        self._exchange.has_news = True
        self._note_release(holding, holding.releasing, now)
        if self._holdings:
            return
        self._followers.stop_waiting()
        if not self._is_draining:
            self._followers.stop_following()
            drop = (FOLLOWER_TAG,)
            self._effects.append(TagsRequest(request_id=None, put={}, drop=drop))

    def _finish_items(self, now: float) -> None:
        store = self._store
        while self._unsaved and (store is None or store.is_saved(self._unsaved[0][0])):
            _, finished = self._unsaved.pop(0)
            self._exchange.has_news = True
            if holding := self._holdings.get(finished.subscription):
                self._note_release(holding, holding.finish(finished.count), now)

    def _note_release(
        self, holding: Holding, keys: Collection[bytes], now: float
    ) -> None:
        if not keys:
            return
        self._followers.note_release(holding, keys, now)
        if self._store is not None:
            self._effects.append(FlushRequest())

    # --- Moving keys ------------------------------------------------------------------

    def _advance(self, moment: Moment) -> None:
        now = moment.now
        self._finish_items(now)
        self._exchange.use_reports(moment)
        self._expire(now)
        if self.stale_since is not None:
            may_ask = self._has_program or self._serving.has_parked_requests
            self._followers.advance_catch_up(now, may_ask=may_ask)
            # The program is told as soon as the wait is over.
            self._heartbeat_at = -inf
        if now >= self._heartbeat_at + HEARTBEAT_INTERVAL:
            self._heartbeat_at = now
            if self._has_program and self.stale_since is None:
                self._effects.append(events.ViewCurrent(until=now + MAX_GAP))
        for holding in list(self._holdings.values()):
            self._move_keys(holding, now)
        if self._exchange.has_news:
            self._exchange.has_news = False
            if self._is_draining and not self._holdings:
                self._followers.inform_successors(self._candidates, now)
            if not self._serving.is_idle:
                self._exchange.review_requests()

    def _move_keys(self, holding: Holding, now: float) -> None:
        is_stale = self._is_stale_for(holding.tags, now)
        if self._exchange.has_news and holding.waiting and not is_stale:
            self._grant_free_keys(holding, now)
        item = self._next_losses(holding, now) if holding.has_due_losses else None
        if item is None and not is_stale:
            item = holding.take_gains()
        if item is not None:
            self._followers.note_gain(holding, item.gained, now)
        self._effects += filter(None, (holding.take_granted(), item))
        if self._is_draining and not holding.releasing:
            self._unfollow(holding, now)
            self._effects.append(events.FollowEnded(holding.number))

    def _grant_free_keys(self, holding: Holding, now: float) -> None:
        free = self._followers.free_keys(holding)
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

    def _next_losses(self, holding: Holding, now: float) -> events.KeysMoved | None:
        def is_running(key: bytes) -> bool:
            return (key, holding.tags) in self._serving.running_keys

        is_asking = self._followers.is_asking
        may_be_dead = self._is_stale_for(holding.tags, now) or is_asking(Reason.RETURN)
        is_undecided = may_be_dead or is_asking(Reason.REUNION)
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
        if self._store is not None and not keys.isdisjoint(holding.releasing):
            self._effects.append(FlushExpected(self._grace))
        return holding.take_losses(keys)

    def _expire(self, now: float) -> None:
        for holding in self._holdings.values():
            if now >= holding.next_deadline:
                self._expire_items(holding, now)
        for name in self._followers.give_up_if_due(now):
            self._fail(
                f"{name} has not handed its keys over within its grace, so this member"
                " no longer waits for it"
            )

    def _expire_items(self, holding: Holding, now: float) -> None:
        self._exchange.has_news = True
        gains, losses = holding.expire(now)
        self._note_release(holding, losses, now)
        problem = f"the program has not finished with keys within {self._grace:g} s"
        if gains:
            self._fail(f"{problem} of gaining them, so their requests no longer wait")
        if losses:
            self._fail(f"{problem} of losing them, so their next owners no longer wait")

    def _fail(self, reason: str) -> None:
        self._effects += [Count(OVERDUE_COUNTER), events.HandoverFailed(reason)]

    def _next_turn(self, now: float) -> float:
        holdings = self._holdings.values()
        contacts = self._exchange.contacts.values()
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
