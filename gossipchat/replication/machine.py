"""
Replication: brings what anybody says to every node that is connected, once.

Every author has a signed, append-only log (``gossipchat.log``). Neighbours *push* each
other what is new, and *pull* what they lack; members without a link compare digests.
This file says what follows from each event; ``state`` says where the rules are.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from functools import partial
from itertools import chain, islice
from random import Random

from msgspec import Struct

from gossipchat.effects import (
    Count,
    Kept,
    LeaveAsked,
    MemberNamed,
    NotKept,
    Publish,
    Rename,
    RoundTrip,
    RunsArrived,
    SendOverLinks,
    Stalled,
    Started,
    StartTimer,
    TimerFired,
    WantLink,
    guarded,
)
from gossipchat.log.feed import PAGES, Author, Feed
from gossipchat.log.ranges import NONE, Ranges
from gossipchat.log.run import Run
from gossipchat.replication import links, pull, push
from gossipchat.replication.config import ReplicationConfig
from gossipchat.replication.events import (
    DialFailed,
    Drained,
    Effect,
    EntriesLost,
    Event,
    FloorRaised,
    FrameReceived,
    FramesReceived,
    Hole,
    Link,
    LinkEnded,
    LinkOpened,
    LinkSilent,
    Load,
    Loaded,
    PageWanted,
    Salvaged,
    SendFrames,
)
from gossipchat.replication.holdings import Sealed
from gossipchat.replication.intake import FROM_DISK
from gossipchat.replication.neighbours import Neighbour
from gossipchat.replication.outbox import in_frames
from gossipchat.replication.overlay import AntiEntropyDue, LookDue, RedialDue
from gossipchat.replication.push import AnnounceDue, GraftDue
from gossipchat.replication.state import ReplicationState
from gossipchat.types import AuthorKey, EntryId, FeedId
from gossipchat.wire.datagrams import (
    DatagramReceived,
    DialBack,
    DigestTold,
    SendDatagram,
)
from gossipchat.wire.frames import (
    Digest,
    Frame,
    Graft,
    Have,
    Prune,
    Runs,
    UnknownFrame,
    Want,
)

LOOK_INTERVAL = 1.0
"""How often outstanding requests are looked at, in seconds."""

QUIET = 1.0
"""Seconds after the last new run by which that has mostly arrived everywhere."""

MAX_HOLES = 512
"""That are looked for at a time: a few milliseconds of work."""


class DigestDue(Struct, frozen=True):
    """Timer: let links compare what they have."""


class WantsDue(Struct, frozen=True):
    """Timer: see whether what was asked for comes."""


class Replication:
    """
    What one node has of all logs, and its part in bringing them to everyone else.

    A run counts as held as soon as it was checked, while it is on its way to the disk,
    too (``RunsArrived`` until ``Kept``). Frames for a link are made when its transport
    has handed on the last ones, never before. docs/protocol.md has the protocol.
    """

    def __init__(
        self,
        me: AuthorKey,
        config: ReplicationConfig,
        chance: Random,
        feeds: Mapping[FeedId, Feed],
        author: Author | None = None,
        has_log: bool = True,
    ) -> None:
        """
        *feeds*: what is on disk; they are this machine's own from here on.

        *author*: who writes here. When a copy of it turns up it begins a new epoch.

        *has_log*: whether this node keeps what people say. If not, it has links for
        membership alone.
        """
        self.me = me
        self.state = ReplicationState(me, config, chance, feeds, author, has_log)
        """All that it knows and has under way. For others to look at only."""

    # --- questions --------------------------------------------------------------------

    @property
    def entries(self) -> int:
        """How many entries are held."""
        return self.state.holdings.entries

    @property
    def turned_away(self) -> bool:
        """Whether an author, or a feed, was one too many since the start."""
        return self.state.holdings.turned_away

    @property
    def silenced(self) -> list[AuthorKey]:
        """Authors with too many branches: what they say is not passed on here."""
        return self.state.holdings.branches.full()

    @property
    def last_linked(self) -> float | None:
        """When the newest link was made over which logs travel; None: there is none."""
        return max((near.since for near in self.state.neighbours), default=None)

    def holds(self, entry: EntryId) -> bool:
        """Whether *entry* is on disk, or on its way there."""
        return self.state.holdings.holds(entry)

    def reach(self, feed: FeedId) -> int:
        """Up to which entry *feed* is held (or on its way to disk) without a gap."""
        return self.state.holdings.reach(feed)

    def named(self, run: Run) -> Run:
        """*run*, on its way to disk, with the feed that it belongs to by now."""
        return self.state.holdings.named(run)

    def feeds_of(self, signed: FeedId) -> list[Feed]:
        """What is held of the feed *signed* and of its branches; to be read only."""
        holdings = self.state.holdings
        held = holdings.feed(signed)
        return holdings.branches.of(signed) or ([held] if held else [])

    def pages_of(self, author: AuthorKey) -> list[Run]:
        """The last run of each page of *author*."""
        cache = self.state.holdings.cache
        pages = (cache.find(FeedId(author, epoch), 1) for epoch in PAGES)
        return [Run.parse(page.encoded) for page in pages if page]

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
        for feed in self.offered() if feeds is None else feeds:
            lacking[feed.author] += self._lacking(feed).count
        return {author: count for author, count in lacking.items() if count}

    def offered(self) -> list[FeedId]:
        """Feeds of which linked peers may have what we lack."""
        return list(
            dict.fromkeys(chain(*(near.offers for near in self.state.neighbours)))
        )

    def holes(self) -> list[Hole]:
        """What is lacking here and linked peers are known to have."""
        offers = (islice(near.offers, MAX_HOLES) for near in self.state.neighbours)
        feeds = dict.fromkeys(chain(*offers))
        holes = (Hole(f, *pair) for f in feeds for pair in self._lacking(f).bounds)
        return list(islice(holes, MAX_HOLES))

    def _lacking(self, feed: FeedId) -> Ranges:
        known = NONE
        for near in self.state.neighbours:
            known = known.union(near.knows(feed))
        return self.state.holdings.lacking(feed, known)

    # --- events -----------------------------------------------------------------------

    def handle(self, event: Event, now: float) -> list[Effect]:
        """What follows from *event*; sends come first, the disk can wait."""
        effects = self._react(event, now)
        return [*self._serve(now), *effects]

    def _react(self, event: Event, now: float) -> list[Effect]:
        state = self.state
        match event:
            case Drained(link) if link in state.links:
                state.links[link].busy = False
            case Kept(runs):
                pull.runs_kept(state, runs)
            case FramesReceived(frames):
                # runs first: what has just come need not be waited for
                effects: list[Effect] = []
                for each in sorted(frames, key=_tells_only):
                    effects += guarded(each, partial(self._react, each, now))
                return together(effects)
            case FrameReceived(link, frame):
                near = state.links.get(link)
                if near is None or not near.has_log:
                    return []
                return self._frame(near, frame, now)
            case TimerFired(key):
                return self._timer(key, now)
            case Publish(run, tip):
                return push.pass_on(state, state.intake.publish(run, tip), now)
            case SendOverLinks():
                return links.send_over_links(state, event)
            case MemberNamed(_, peer, address, reachable=True) if (
                event.has_log or not state.has_log
            ):
                state.holdings.admit(peer)
                return [*state.overlay.member_up(peer, address)]
            case MemberNamed(_, peer):
                state.round_trips.pop(peer, None)
                return [*state.overlay.member_down(peer)]
            case RoundTrip(peer, seconds):
                if state.overlay.knows(peer):
                    state.round_trips[peer] = seconds
            case LinkOpened():
                return links.link_opened(state, event, now)
            case LinkSilent(link) if link in state.links:
                return links.link_silent(state, state.links[link], now)
            case LinkEnded(link, reason) if link in state.links:
                return links.link_ended(state, state.links[link], reason, now)
            case DialFailed(peer):
                return [Count("dials.failed"), *state.overlay.dial_failed(peer)]
            case WantLink(peer, address) if state.link_to(peer) is None:
                return [*state.overlay.wanted(peer, address)]
            case DatagramReceived(sender, _, datagram):
                return self._datagram(sender, datagram, now)
            case Loaded(link) if link == FROM_DISK:
                return push.pass_on(state, state.intake.compare(event), now)
            case Loaded(link, feed, first, last, runs) if link in state.links:
                state.links[link].outbox.loaded(feed, first, last, map(Sealed.of, runs))
            case NotKept(runs):
                pull.runs_not_kept(state, runs, now)
            case EntriesLost():
                pull.entries_lost(state, event)
            case FloorRaised():
                pull.floor_raised(state, event)
            case Salvaged(encoded):
                return together(push.take_salvaged(state, encoded, now))
            case PageWanted(holes):
                pull.ask_for_page(state, holes, now)
            case Started():
                return [
                    self._start_timer(DigestDue()),
                    self._start_timer(AntiEntropyDue()),
                ]
            case Stalled():
                for near in state.neighbours:
                    near.wait_anew(now)
            case LeaveAsked():
                return links.leave(state, now)
        return []

    def _frame(self, near: Neighbour, frame: Frame, now: float) -> list[Effect]:
        """A frame of the neighbour *near*. If it breaks the protocol, the link ends."""
        state = self.state
        near.moved = now
        effects: list[Effect] = []
        match frame:
            case Runs(runs):
                effects = push.receive_runs(state, near, runs, now)
            case Have(fresh=True):
                for feed in pull.receive_have(state, near, frame):
                    effects += push.expect(state, near, feed, now)
            case Have():
                for feed in pull.receive_have(state, near, frame):
                    near.offer(feed)
            case Want():
                pull.receive_want(state, near, frame)
            case Graft():
                push.receive_graft(state, near, frame)
            case Prune(authors):
                near.lazy.update(filter(state.holdings.has_author, authors))
            case Digest():
                for feed in near.feeds_compared.compare(frame):
                    near.tell_of(feed)
            case UnknownFrame():
                pass  # a newer peer may say more
            case _:
                return [Count("dropped.frame")]
        self._bound(near)
        if near.fault is not None:
            gone = links.end_link(state, near, near.fault, now)
            return [*effects, *gone, Count("links.faulty")]
        return effects

    def _datagram(
        self, sender: AuthorKey, datagram: object, now: float
    ) -> list[Effect]:
        """Members without a link compare digests, or want to be dialled."""
        state = self.state
        match datagram:
            case DigestTold() if state.has_log:
                ours, quiet = state.holdings.digest(), now > state.news_at + QUIET
                answers, link = state.anti_entropy.told(sender, datagram, ours, quiet)
                return [*answers, *(state.overlay.dial_back(sender) if link else [])]
            case DialBack(asker, target) if target == state.me:
                return [*state.overlay.dial_back(asker)]
            case DialBack(asker, target) if asker == sender:
                return [SendDatagram(target, datagram)]
        return []

    def _timer(self, key: object, now: float) -> list[Effect]:
        state = self.state
        state.timers.discard(key)
        match key:
            case AnnounceDue():
                return push.announce(state, now)
            case GraftDue():
                return push.graft_overdue(state, now)
            case WantsDue():
                pull.expire_requests(state, now)
                return links.end_stalled(state, now)
            case DigestDue():
                for near in state.neighbours:
                    near.feeds_compared.tick()
                    near.graft(near.peer)  # its own link may be the fastest by now
                    self._bound(near)
                stalled = links.end_stalled(state, now)
                return [self._start_timer(key), *stalled, *links.end_spare(state, now)]
            case AntiEntropyDue():
                digest = state.holdings.digest()
                others = state.overlay.unlinked_members() if state.has_log else []
                return [self._start_timer(key), *state.anti_entropy.ask(others, digest)]
            case RedialDue():
                return [*state.overlay.redial_due(key)]
            case LookDue():
                for near in state.neighbours:
                    near.feeds_compared.tick()  # new members may have brought news
                return [*state.overlay.look_due()]
        return []

    def _bound(self, near: Neighbour) -> None:
        """All links share one bound: they cost nothing to who makes up members."""
        share = self.state.config.max_link_ranges // len(self.state.links)
        near.bound(max(1, share), self.state.holdings)

    def _start_timer(self, key: DigestDue | AntiEntropyDue) -> StartTimer:
        around = self.state.chance.uniform(0.8, 1.2)
        return StartTimer(key, self.state.config.digest_interval * around)

    # --- frames out -------------------------------------------------------------------

    def _serve(self, now: float) -> list[Effect]:
        """
        Send the next batch over each link that is ready for one. This runs after each
        event, as nearly any may have made something due to somebody.
        """
        effects: list[Effect] = []
        for near in self.state.neighbours:
            if not near.busy and near.is_owed():
                effects += self._next_batch(near, now)
            if near.requests or near.offers or near.page_offers:
                effects += self.state.start_timer(WantsDue(), LOOK_INTERVAL)
        return effects

    def _next_batch(self, near: Neighbour, now: float) -> list[Effect]:
        effects: list[Effect] = []
        frames: list[Frame] = [
            # before grafts, so that what is missing comes before what follows it
            *pull.next_wants(self.state, near, now),
            *push.next_tree_changes(near),
            *pull.next_haves(self.state, near),
        ]
        if near.feeds_compared.is_due:
            frames.append(near.feeds_compared.digest())
        if near.outbox:
            runs = near.outbox.next_batch()
            for run in runs:
                near.learn(run.feed, run.span)
            frames += in_frames(runs)
            if runs:
                effects.append(Count("runs.sent", len(runs)))
            load = near.outbox.next_load()
            if load:
                most = self.state.config.batch_bytes
                effects.append(Load(near.link, *load, most))
        if frames:
            near.busy = True
            near.moved = now
            effects.append(SendFrames(near.link, tuple(frames)))
        return effects


def _tells_only(event: FrameReceived) -> bool:
    frame = event.frame
    return isinstance(frame, Digest) or (isinstance(frame, Have) and frame.fresh)


def together(effects: Iterable[Effect]) -> list[Effect]:
    """
    *effects* with all that arrived in one ``RunsArrived`` (one hop to the disk), and a
    count of each kind.

    A ``Rename`` stays between what came before it and what came after it.
    """
    joined: list[Effect] = []
    counts: Counter[str] = Counter()
    place: int | None = None
    for effect in effects:
        match effect:
            case Count(what, by):
                counts[what] += by
            case RunsArrived(runs, tips):
                before = joined[place] if place is not None else None
                if place is not None and isinstance(before, RunsArrived):
                    joined[place] = RunsArrived(before.runs + runs, before.tips + tips)
                else:
                    place = len(joined)
                    joined.append(effect)
            case Rename():
                place = None
                joined.append(effect)
            case _:
                joined.append(effect)
    return [*(Count(what, by) for what, by in counts.items()), *joined]
