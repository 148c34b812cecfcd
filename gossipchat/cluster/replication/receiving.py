"""Pass each incoming frame to the parts of the protocol that it concerns."""

from collections.abc import Iterable
from functools import partial
from itertools import chain, groupby

from gossipchat.base.errors import DecodeError
from gossipchat.base.types import FeedId
from gossipchat.cluster.effects import Count, guarded
from gossipchat.cluster.log.batch import claimed_author
from gossipchat.cluster.replication import events, expiry, intake, pull, push
from gossipchat.cluster.replication.catch_up import CatchUp
from gossipchat.cluster.replication.events import Effect
from gossipchat.cluster.replication.log_view import ReplicatedLog
from gossipchat.cluster.replication.overlay import Overlay
from gossipchat.cluster.replication.removals import Removals
from gossipchat.cluster.replication.state import Neighbor, ReplicationState
from gossipchat.cluster.wire import frames

MAX_UNSENT_HAVES = 1024
"""Number of feeds waiting to be advertised at which a neighbor's digests are ignored.
Each digest can otherwise cause a scan of the whole inventory."""

ETHERNET_MTU = 1500
"""A frame with more bytes than this has needed a packet of the full size."""

INVALID_BATCH_REASON = "bad run"
"""The reason in the ``Close`` frame that answers an invalid batch. The text is part of
the wire protocol."""


class FrameReceiver:
    """Handles the frames that neighbors send. ``removals`` is None outside a team."""

    def __init__(
        self,
        state: ReplicationState,
        log: ReplicatedLog,
        overlay: Overlay,
        catch_up: CatchUp,
        removals: Removals | None,
    ) -> None:
        self._state = state
        self._inventory = state.inventory
        self._log = log
        self._overlay = overlay
        self._catch_up = catch_up
        self._removals = removals

    def receive_all(
        self, arrived: Iterable[events.FrameReceived], now: float, wall_ms: int
    ) -> list[Effect]:
        """Handle frames that were read together. An exception loses only one frame."""
        effects: list[Effect] = []
        # Handle announcements and digests last, because the batches that they refer to
        # may be among the other frames.
        for event in sorted(arrived, key=_is_announcement_or_digest):
            effects += guarded(event, partial(self.receive, event, now, wall_ms))
        return effects

    def receive(
        self, event: events.FrameReceived, now: float, wall_ms: int
    ) -> list[Effect]:
        """Handle a frame. ``wall_ms`` only rules out impossible order keys."""
        sender = self._state.links.get(event.link)
        if sender is None or not sender.has_log:
            return []
        sender.last_active_at = now
        sender.last_used_at = now

        effects: list[Effect] = []
        match event.frame:
            case frames.Batches() as frame:
                return self._receive_batches(sender, frame, now)
            case frames.Have() as have:
                effects = self._receive_have(sender, have, now, wall_ms)
            case frames.Want() as want:
                pull.receive_want(self._state, sender, want)
            case frames.Lack() as lack:
                effects = self._receive_lack(sender, lack, now, wall_ms)
            case frames.Graft() as graft:
                push.receive_graft(self._state, sender, graft)
            case frames.Prune() as prune:
                push.receive_prune(self._state, sender, prune)
            case frames.Digest() as digest:
                self._receive_digest(sender, digest, now)
            case frames.UnknownFrame():
                pass  # The sender runs a newer version.
            case _:
                return [Count("dropped.frame")]
        return effects + self._overlay.enforce_limit(sender, now)

    def _receive_batches(
        self, sender: Neighbor, frame: frames.Batches, now: float
    ) -> list[Effect]:
        """Accept batches in order, and close the link at the first malformed one."""
        if sum(map(len, frame.batches)) > ETHERNET_MTU:
            sender.last_large_frame_at = now
        effects: list[Effect] = []
        removals = self._removals
        try:
            for author, group in groupby(frame.batches, claimed_author):
                batches = list(group)
                if sender.is_paused:
                    pull.request_later(sender, batches)
                    continue
                if removals and self._inventory.is_restricted(author):
                    for encoded in batches:
                        effects += removals.receive(sender, encoded, now)
                    continue
                if len(batches) > 1 and frame.branch is None:
                    accepted = intake.receive_run(self._state, batches, sender, now)
                    if accepted is not None:
                        effects += accepted
                        continue
                for encoded in batches:
                    effects += intake.receive(
                        self._state, encoded, sender.link, now, branch=frame.branch
                    )
        except DecodeError:
            effects += [Count("dropped.invalid_batch"), Count("links.faulty")]
            return effects + self._overlay.close(sender, INVALID_BATCH_REASON, now)
        return effects + self._overlay.enforce_limit(sender, now)

    def _receive_have(
        self, sender: Neighbor, have: frames.Have, now: float, wall_ms: int
    ) -> list[Effect]:
        state = self._state
        effects: list[Effect] = []
        if sender.was_asked_for_history and not have.fresh:
            effects += state.history.add_offers(have.feeds, now)
        for item in have.feeds:
            is_new_floor = item.floor > sender.floors.get(item.feed, 0)
            has_wanted_entries = pull.receive_have(state, sender, item)
            if is_new_floor or 0 < item.floor <= item.history:
                effects += expiry.learn_floor(
                    state, self._log, sender, item, now, wall_ms
                )
            if has_wanted_entries and have.fresh:
                effects += push.wait_or_graft(state, sender, item.feed, now)
            elif has_wanted_entries:
                sender.offer(item.feed)
        return effects

    def _receive_lack(
        self, sender: Neighbor, lack: frames.Lack, now: float, wall_ms: int
    ) -> list[Effect]:
        state = self._state
        effects: list[Effect] = []
        for item in pull.receive_lack(state, sender, lack):
            effects += expiry.learn_floor(state, self._log, sender, item, now, wall_ms)
        return effects

    def _receive_digest(
        self, sender: Neighbor, digest: frames.Digest, now: float
    ) -> None:
        if digest.question:
            self._catch_up.handle_question(sender, now)
        if len(sender.haves) >= MAX_UNSENT_HAVES:
            sender.digests.skip(digest)
            return
        differing = sender.digests.compare(digest)
        for feed in differing:
            sender.advertise(feed)
        if digest.day_hashes:
            # This is usually the link's first digest. A feed without entries is in no
            # digest, so the neighbor could not tell otherwise that it has missed them.
            for feed in self._inventory.emptied:
                sender.advertise(feed)
            sender.tell_floors(self._state.learned_floors)
        if digest.ms_since_join is not None:
            self._offer_history(sender, differing, digest.ms_since_join)

    def _offer_history(
        self, sender: Neighbor, feeds: Iterable[FeedId], ms_since_join: int
    ) -> None:
        state = self._state
        stored = [self._inventory[id] for id in chain(feeds, self._inventory.emptied)]
        member = sender.peer if self._overlay.is_live(sender.peer) else None
        # The peer counts from its opening of the link, however long the digest has
        # taken. Ours can be later, and a late estimate would turn news into history.
        joined_at = sender.peer_opened_after - ms_since_join / 1000
        sender.joined_at = joined_at
        sender.shares_our_history = not state.history.has_joined_long_after(joined_at)
        sender.history_ends = state.recent_joins.history_for(member, joined_at, stored)


def _is_announcement_or_digest(event: events.FrameReceived) -> bool:
    is_announcement = isinstance(event.frame, frames.Have) and event.frame.fresh
    return is_announcement or isinstance(event.frame, frames.Digest)
