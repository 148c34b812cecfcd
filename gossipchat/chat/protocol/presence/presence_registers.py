"""
Publish the profiles of this node's people in its registers (see ``log.feed``).

Each register has one entry for each of up to 16 people. A person stays in the same
register while online, and appears there one last time after going offline.
"""

from math import inf

from msgspec import msgpack

from gossipchat.base.types import MAX_SEQ, clamp_wall_ms
from gossipchat.chat.model.entries import EntryKind
from gossipchat.chat.model.presence_types import Profile
from gossipchat.chat.protocol.core.events import Effect
from gossipchat.chat.protocol.core.state import ChatState
from gossipchat.chat.team.person import AccountId
from gossipchat.cluster.effects import Publish
from gossipchat.cluster.log.batch import Batch
from gossipchat.cluster.log.entry import Entry
from gossipchat.cluster.log.feed import REGISTER_ENTRIES, REGISTERS, Author

PUBLISH_INTERVAL = 1.0
"""Minimum seconds between two presence updates to other nodes."""

CONTESTED_REPUBLISH_INTERVAL = 15.0
"""Seconds before we rewrite a register that another process keeps writing. Without the
delay, two hosts with the same identity would overwrite each other nonstop."""


class LocalRegisters:
    """
    The feeds in which this node publishes who is online on it.

    Each is a *register*: only its latest batch matters.
    """

    def __init__(self, state: ChatState) -> None:
        self._state = state
        self._published: dict[int, dict[AccountId, Profile]] = {}
        """The profiles of the people who are online, by the epoch of their register."""
        self._unpublished: dict[AccountId, Profile] = {}
        self._writers: dict[int, Author] = {}
        self._first_seq = 0
        """The sequence number at which this process started writing its registers."""
        self._stale: set[int] = set()
        """Our registers of which other nodes have a value that this process did not
        write, for example from before a restart."""
        self._contested: set[int] = set()
        """The registers that have been stale at some point."""
        self._published_at = -inf
        self._is_closed = False

    def update(self, profile: Profile) -> None:
        """Queue a changed profile for the next ``publish``."""
        self._unpublished[profile.account] = profile

    def publish(self) -> list[Effect]:
        """Publish the queued changes as soon as the rate limit allows."""
        if self._is_closed or not (self._unpublished or self._stale):
            return []
        wait = self._published_at + PUBLISH_INTERVAL - self._state.now
        if wait > 0:
            return self._state.call_later(wait, self.publish)
        return self._write_changed() + self.publish()

    def close(self) -> list[Effect]:
        """Publish the queued presence changes immediately, then stop publishing."""
        self._is_closed = True
        return self._write_changed()

    def handle_own_batch(self, epoch: int, batch: Batch) -> list[Effect]:
        """
        Republish a presence register after a neighbor sent us another version of it.

        The batch comes from before a restart, or from another process with our key.
        """
        writer = self._writers.get(epoch)
        last_written = writer.next_seq - 1 if writer else 0
        # An attacker with our key could try to exhaust the sequence numbers.
        if not last_written <= batch.last < MAX_SEQ // 2:
            return []
        writer = self._writer(epoch)
        writer.next_seq = max(writer.next_seq, batch.last + 1)
        if epoch in self._contested:
            return self._state.call_later(
                CONTESTED_REPUBLISH_INTERVAL, self._republish, epoch
            )
        self._contested.add(epoch)
        return self._republish(epoch)

    def _republish(self, epoch: int) -> list[Effect]:
        self._stale.add(epoch)
        return self.publish()

    def _write_changed(self) -> list[Effect]:
        self._published_at = self._state.now
        placed = {account for known in self._published.values() for account in known}
        newcomers = [
            profile
            for profile in self._unpublished.values()
            if profile.state and profile.account not in placed
        ]
        effects: list[Effect] = []
        for epoch in REGISTERS:
            before = self._published.get(epoch, {})
            profiles = {
                account: self._unpublished.get(account, profile)
                for account, profile in before.items()
            }
            while newcomers and len(profiles) < REGISTER_ENTRIES:
                newcomer = newcomers.pop(0)
                profiles[newcomer.account] = newcomer
            if profiles != before or epoch in self._stale:
                effects.append(self._write(epoch, profiles))
        self._stale.clear()
        # Any remaining newcomers wait until a register has a free slot.
        self._unpublished = {profile.account: profile for profile in newcomers}
        return effects

    def _write(self, epoch: int, profiles: dict[AccountId, Profile]) -> Publish:
        self._published[epoch] = {
            account: profile for account, profile in profiles.items() if profile.state
        }
        order_key = self._state.clock.tick()
        wall_ms = clamp_wall_ms(self._state.wall_ms)
        # A batch cannot be empty, so an empty register holds an entry without a body.
        bodies = [msgpack.encode(profile) for profile in profiles.values()] or [b""]
        entries = [
            Entry(
                order_key=order_key, wall_ms=wall_ms, kind=EntryKind.PRESENCE, body=body
            )
            for body in bodies
        ]
        return Publish(self._writer(epoch).compose(entries))

    def _writer(self, epoch: int) -> Author:
        if not self._writers:
            # Start at the current time, to exceed the numbers of earlier processes. If
            # the clock was set back, ``handle_own_batch`` corrects the numbers.
            self._first_seq = clamp_wall_ms(self._state.wall_ms) + 2
        if epoch not in self._writers:
            author = self._state.author
            self._writers[epoch] = author.for_register(epoch, self._first_seq)
        return self._writers[epoch]
