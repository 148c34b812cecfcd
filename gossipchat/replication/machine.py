"""
Replication: brings what anybody says to every node that is connected, once.

Every author has a signed, append-only log (``gossipchat.log``). Neighbours *push* each
other what is new, and *pull* what they lack; members without a link compare digests.
This file says what follows from each event; ``state`` says where the rules are.
"""

from collections import Counter
from collections.abc import Collection, Mapping
from functools import partial
from itertools import chain, islice
from random import Random

from gossipchat import effects as shared
from gossipchat.effects import BatchesArrived, Count, Gap, guarded
from gossipchat.errors import DecodeError
from gossipchat.log.batch import Batch
from gossipchat.log.feed import REGISTERS, Author, Feed, Segment
from gossipchat.log.ranges import NO_RANGES, Ranges, span
from gossipchat.replication import events, pull, push
from gossipchat.replication.config import ReplicationConfig
from gossipchat.replication.events import Effect, Event, Link, Load, SendFrames
from gossipchat.replication.intake import FROM_DISK, Intake
from gossipchat.replication.inventory import EncodedBatch, Inventory
from gossipchat.replication.overlay import Overlay, RedialDue
from gossipchat.replication.state import Due, Neighbor, ReplicationState
from gossipchat.types import AuthorKey, EntryId, FeedId
from gossipchat.wire import datagrams, frames

REQUEST_CHECK_INTERVAL = 1.0
"""How often outstanding requests are looked at, in seconds."""

MAX_GAPS = 512
"""That are looked for at a time: a few milliseconds of work."""

DIGEST_INTERVAL = 15.0
"""Seconds between digests to a link that may lack something."""


class Replication:
    """
    What one node has of all logs, and its part in bringing them to everyone else.

    A run counts as held as soon as it was checked, while it is on its way to the disk,
    too (``BatchesArrived`` until ``Kept``). Frames for a link are made when its transport
    has handed on the last ones, never before. docs/protocol.md has the protocol.
    """

    def __init__(
        self,
        local_key: AuthorKey,
        config: ReplicationConfig,
        rng: Random,
        feeds: Mapping[FeedId, Feed],
        author: Author | None = None,
        has_log: bool = True,
    ) -> None:
        """
        *feeds*: what is on disk; they are this machine's own from here on.
        *author*: who writes here. When a copy of it turns up it begins a new epoch.
        *has_log*: if not, it keeps nothing, and has links for membership alone.
        """
        self.local_key = local_key
        self._holdings = holdings = Inventory(local_key, config, feeds)
        self.state = ReplicationState(local_key, config, rng, author, has_log, holdings)
        """All that it knows and has under way. For others to look at only."""
        self._overlay = Overlay(self.state)

    # --- questions --------------------------------------------------------------------

    @property
    def entries(self) -> int:
        """How many entries are held."""
        return self._holdings.entries

    @property
    def limit_reached(self) -> bool:
        """Whether an author, or a feed, was one too many since the start."""
        return self._holdings.limit_reached

    @property
    def blocked_authors(self) -> list[AuthorKey]:
        """Authors with too many branches: what they say is not passed on here."""
        return list(filter(self._holdings.is_blocked, self._holdings.roots))

    @property
    def last_linked(self) -> float | None:
        """When the newest link was made over which logs travel; None: there is none."""
        return max((near.since for near in self.state.neighbors), default=None)

    def holds(self, entry: EntryId) -> bool:
        """Whether *entry* is held, in any branch, or was: nobody need wait for it."""
        held = self._holdings[entry.feed]
        if held.holds(entry.seq) or entry.seq <= held.floor:
            return True
        return any(one.holds(entry.seq) for one in self._holdings.branches(held.signed))

    def contiguous_end(self, feed: FeedId) -> int:
        """Up to which entry *feed* is held (or on its way to disk) without a gap."""
        held = self._holdings[feed]
        lowest = held.segment_at(held.floor + 1)
        return lowest.last if lowest else held.floor

    def with_current_feed(self, run: Batch) -> Batch:
        """*run*, on its way to disk, with the feed that it belongs to by now."""
        sealed = self._holdings.cache.batches.get(run.encoded)
        return run.with_feed(sealed.feed) if sealed else run

    def feeds_of(self, signed: FeedId) -> list[Feed]:
        """What is held of the feed *signed* and of its branches; to be read only."""
        held = self._holdings.feeds.get(signed)
        return self._holdings.branches(signed) or ([held] if held else [])

    def registers_of(self, author: AuthorKey) -> list[Batch]:
        """The last run of each register of *author*."""
        return [Batch.parse(run.encoded) for run in self._holdings.registers_of(author)]

    def links(self) -> tuple[AuthorKey, ...]:
        """The peers linked, the oldest link first."""
        return tuple(near.peer for near in self.state.links.values())

    def peer_on(self, link: Link) -> AuthorKey | None:
        """Whom *link* leads to, unless it has ended."""
        near = self.state.links.get(link)
        return near.peer if near else None

    def behind(self, feeds: Collection[FeedId] | None = None) -> dict[AuthorKey, int]:
        """
        Entries that linked peers say they have and we lack, by author.

        It is their word: a peer that lies keeps us "behind" while it is linked.
        *feeds*: only of these; 7 µs for each.
        """
        lacking: Counter[AuthorKey] = Counter()
        for feed in self.offered_feeds() if feeds is None else feeds:
            lacking[feed.author] += self._lacking(feed).size
        return {author: count for author, count in lacking.items() if count}

    def offered_feeds(self) -> list[FeedId]:
        """Feeds of which linked peers may have what we lack."""
        return [*{feed: None for near in self.state.neighbors for feed in near.offers}]

    def gaps(self) -> list[Gap]:
        """What is lacking here and linked peers are known to have."""
        offers = (islice(near.offers, MAX_GAPS) for near in self.state.neighbors)
        feeds = dict.fromkeys(chain(*offers))
        holes = (Gap(f, *pair) for f in feeds for pair in self._lacking(f))
        return list(islice(holes, MAX_GAPS))

    def _lacking(self, feed: FeedId) -> Ranges:
        known = NO_RANGES
        for near in self.state.neighbors:
            known = known.union(near.knows(feed))
        return self._holdings.missing(feed, known)

    # --- events -----------------------------------------------------------------------

    def handle(self, event: Event, now: float) -> list[Effect]:
        """What follows from *event*; sends come first, the disk can wait."""
        effects = self._react(event, now)
        sends: list[Effect] = []
        # nearly any event may have made something due to somebody
        for near in self.state.neighbors:
            if not near.busy and near.is_owed():
                sends += self._next_batch(near, now)
            if near.requests or near.offers or near.register_offers:
                sends += self.state.start_timer(Due.WANTS, REQUEST_CHECK_INTERVAL)
        return sends + effects

    def _react(self, event: Event, now: float) -> list[Effect]:
        state, overlay = self.state, self._overlay
        effects: list[Effect] = []
        match event:
            case events.Drained(link) if link in state.links:
                state.links[link].busy = False
            case shared.BatchesPersisted(runs):
                for run in runs:
                    state.inventory.cache.mark_persisted(run.encoded)
                state.pause = state.paused_until = 0.0
                pull.ask_again(state)
            case events.FramesReceived():
                # runs first: what has just come need not be waited for
                for each in sorted(event.frames, key=_tells_only):
                    effects += guarded(each, partial(self._frame, each, now))
            case events.FrameReceived():
                effects = self._frame(event, now)
            case shared.TimerFired(key):
                return self._timer(key, now)
            case shared.Publish(run):
                return Intake(state, None, now).insert(run)
            case shared.SendOverLinks(frame, to, but):
                # membership's frames go at once, whatever is under way on a link
                for near in state.links.values():
                    if near.peer != but and (not to or near.peer in to):
                        effects.append(SendFrames(near.link, (frame,)))
            case shared.MemberIdentified(_, peer, address):
                if event.reachable and (event.has_log or not state.has_log):
                    state.inventory.member_up(peer)
                    return overlay.member_up(peer, address)
                state.inventory.member_down(peer)
                state.round_trips.pop(peer, None)
                return overlay.member_down(peer)
            case shared.RoundTrip(peer, seconds) if peer in overlay.members:
                state.round_trips[peer] = seconds
            case events.LinkOpened():
                return overlay.opened(event, now)
            case events.LinkSilent(link) if link in state.links:
                return overlay.silent(state.links[link], now)
            case events.LinkEnded(link, reason) if link in state.links:
                return overlay.ended(state.links[link], reason, now)
            case events.DialFailed(peer):
                return [Count("dials.failed"), *overlay.dial_failed(peer)]
            case shared.WantLink(peer, address):
                return overlay.wanted(peer, address)
            case datagrams.DatagramMessage(peer, datagrams.DigestDatagram() as told):
                return overlay.digest_told(peer, told, now) if state.has_log else []
            case datagrams.DatagramMessage(peer, datagrams.DialBack() as back):
                if back.target == state.local_key:
                    return overlay.dial_back(back.requester)
                if back.requester == peer:
                    return [datagrams.SendDatagram(back.target, back)]
            case events.Loaded(link, feed, first) if link == FROM_DISK:
                for run, origin in state.uncompared.pop((feed, first), ()):
                    effects += Intake(state, origin, now).insert(run, event)
            case events.Loaded(link, feed, first, last, runs) if link in state.links:
                sealed = [EncodedBatch.of(run) for run in runs]
                state.links[link].outbox.loaded(feed, first, last, sealed)
            case shared.BatchesNotPersisted(runs):
                pull.runs_not_kept(state, map(self.with_current_feed, runs), now)
            case events.CorruptionFound(feed, Segment(first, last) as rotten):
                with state.inventory.losing(feed, first, last) as held:
                    held.add(corrupt=[rotten])
                for near in state.neighbors:
                    near.outbox.remove(feed, span(first, last))
                for near in state.neighbors[:2]:  # if they lack it, digests find it
                    near.want(feed, span(first, last))
            case events.FloorRaised(feed, floor, tip):
                with state.inventory.losing(feed, 1, floor) as held:
                    held.raise_floor(floor, tip)
                for near in state.neighbors:
                    near.outbox.remove(feed, span(1, floor))
                    near.tell_of(feed)
            case events.Salvaged():
                for encoded in event.batches:
                    try:
                        effects += Intake(state, FROM_DISK, now).receive(encoded)
                    except DecodeError:  # that says nothing of the others
                        effects.append(Count("dropped.invalid_batch"))
            case shared.BackfillRequest(holes):
                pull.ask_out_of_turn(state, holes, now)
            case shared.Started():
                return self._repeat(Due.DIGEST) + self._repeat(Due.ANTI_ENTROPY)
            case shared.Stalled():
                for near in state.neighbors:
                    near.wait_anew(now)
            case shared.LeaveRequest():
                return overlay.leave(now)
        return effects and self._together(effects)

    def _frame(self, event: events.FrameReceived, now: float) -> list[Effect]:
        state, near = self.state, self.state.links.get(event.link)
        if near is None or not near.has_log:
            return []
        near.moved = now
        effects: list[Effect] = []
        match event.frame:
            case frames.Batches(runs):
                try:
                    for encoded in runs:
                        effects += Intake(state, near.link, now).receive(encoded)
                except DecodeError:
                    effects += [Count("dropped.invalid_batch"), Count("links.faulty")]
                    return effects + self._overlay.end(near, "bad run", now)
            case frames.Have(holdings, fresh):
                for one in filter(partial(pull.receive_have, state, near), holdings):
                    if fresh:
                        effects += push.expect(state, near, one.feed, now)
                    else:
                        near.offer(one.feed)
            case frames.Want() as want:
                pull.receive_want(state, near, want)
            case frames.Graft() as graft:
                push.receive_graft(state, near, graft)
            case frames.Prune(authors):
                near.lazy.update(state.inventory.authors.keys() & authors)
            case frames.Digest() as digest:
                for feed in near.digests.compare(digest):
                    near.tell_of(feed)
            case frames.UnknownFrame():
                pass  # a newer peer may say more
            case _:
                return [Count("dropped.frame")]
        self._bound(near)
        return effects

    def _timer(self, key: object, now: float) -> list[Effect]:
        state, overlay = self.state, self._overlay
        state.timers.discard(key)
        effects: list[Effect] = []
        match key:
            case Due.ANNOUNCE:
                return push.announce(state, now)
            case Due.GRAFT:
                for near in state.neighbors:
                    for feed in list(near.awaited):
                        effects += push.expect(state, near, feed, now)
            case Due.WANTS:
                pull.expire_requests(state, now)
                return overlay.end_stalled(now)
            case Due.DIGEST:
                for near in state.neighbors:
                    near.digests.tick()
                    near.graft(near.peer)  # its own link may be the fastest by now
                    self._bound(near)
                effects = overlay.end_stalled(now) + self._repeat(key)
                effects += overlay.end_spare(now)
            case Due.ANTI_ENTROPY:
                return self._repeat(key) + overlay.tell_digest()
            case RedialDue(peer, serial):
                return overlay.redial_due(peer, serial)
            case Due.DIAL:
                for near in state.neighbors:
                    near.digests.force_next |= state.inventory.lacks_registers
                    near.digests.tick()  # new members may have brought news
                return overlay.fill()
        return effects

    def _repeat(self, key: Due) -> list[Effect]:
        return self.state.start_timer(key, DIGEST_INTERVAL, spread=0.2)

    def _bound(self, near: Neighbor) -> None:
        """All links share one bound: they cost nothing to who makes up members."""
        share = self.state.config.max_link_ranges // len(self.state.links)
        near.bound(max(1, share), self._holdings)

    def _next_batch(self, near: Neighbor, now: float) -> list[Effect]:
        batch: list[frames.Frame] = [
            # before grafts, so that what is missing comes before what follows it
            *pull.next_wants(self.state, near, now),
            *push.next_tree_changes(near),
            *pull.next_haves(self.state, near),
            *([near.digests.digest()] if near.digests.is_due else []),
        ]
        parts: list[list[bytes]] = []
        room = sent = 0
        for run in near.outbox.next_batch() if near.outbox else ():
            near.learn(run.feed, run.span)
            if (
                room < len(run.encoded)
                or len(parts[-1]) == frames.MAX_BATCHES_PER_FRAME
            ):
                parts.append([])
                room = frames.MAX_MULTI_BATCH_BYTES
            parts[-1].append(run.encoded)
            room -= len(run.encoded)
            sent += run.feed.epoch not in REGISTERS
        batch += [frames.Batches(tuple(part)) for part in parts]
        effects: list[Effect] = [Count("batches.sent", sent)] if sent else []
        if load := near.outbox.next_load():
            effects.append(Load(near.link, *load, self.state.config.flush_bytes))
        if batch:
            near.busy, near.moved = True, now
            effects.append(SendFrames(near.link, tuple(batch)))
        return effects

    def _together(self, effects: list[Effect]) -> list[Effect]:
        """
        *effects* with one count of each kind, and one ``BatchesArrived``: one hop to the
        disk. That comes after any ``Rename``, with the names that runs have by then.
        """
        counts: dict[str, int] = {}
        runs: list[Batch] = []
        rest: list[Effect] = []
        for effect in effects:
            if isinstance(effect, Count):
                counts[effect.name] = counts.get(effect.name, 0) + effect.amount
            elif isinstance(effect, BatchesArrived):
                runs += map(self.with_current_feed, effect.batches)
            else:
                rest.append(effect)
        if runs:
            rest.append(BatchesArrived(tuple(runs)))
        return [*map(Count, counts, counts.values()), *rest]


def _tells_only(event: events.FrameReceived) -> bool:
    is_announcement = isinstance(event.frame, frames.Have) and event.frame.fresh
    return is_announcement or isinstance(event.frame, frames.Digest)
