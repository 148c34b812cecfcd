"""The state that all parts of chat share: identity, clocks and timers."""

from collections.abc import Callable, Hashable, Sequence
from math import inf
from typing import NamedTuple, Protocol

from gossipchat.base.types import AuthorKey, EntryId, FeedId, NodeName, PersonId
from gossipchat.chat.model.entries import AuthorIntroduction
from gossipchat.chat.model.rules import Rules
from gossipchat.chat.protocol.config import ChatConfig
from gossipchat.chat.protocol.core.discarded import DiscardedEntries
from gossipchat.chat.protocol.core.encryption import NodeCipher
from gossipchat.chat.protocol.core.events import Effect, StoredChat
from gossipchat.chat.protocol.core.local_devices import LocalDevice, LocalDevices
from gossipchat.chat.team.encryption_keys import SignedEncryptionKey
from gossipchat.chat.team.identity.people import People
from gossipchat.chat.team.person import OWNER
from gossipchat.chat.team.roster.evaluation import TeamRoster
from gossipchat.cluster.effects import ExpiredEntries, StartTimer
from gossipchat.cluster.log.batch import Batch
from gossipchat.cluster.log.chains import CutoffTip, cutoff_tips
from gossipchat.cluster.log.clock import OrderClock
from gossipchat.cluster.log.feed import Author, Feed, Segment
from gossipchat.cluster.log.ranges import Ranges
from gossipchat.cluster.membership.member_list import MemberList

TimerCallback = Callable[..., list[Effect]]


class ChatTimer(NamedTuple):
    """A timer key. When the timer fires, ``callback`` is called with ``args``."""

    callback: TimerCallback
    args: tuple[Hashable, ...] = ()


class LogView(Protocol):
    """
    Chat's read-only view of the log, which replication maintains.

    A fork splits a feed into branches that have IDs of their own. A query accepts any
    of these IDs and answers for the whole feed, so a caller cannot pass the wrong one.
    Only ``segment_up_to`` and ``tip_at``, which return hashes, are about one branch.
    """

    @property
    def last_backfill_at(self) -> float:
        """The monotonic time at which the latest backfilled entry arrived."""

    @property
    def room_in_next_push(self) -> int:
        """The work that local batches can add to the next push. See ``push_rate``."""

    def time_until_push(self, now: float) -> float:
        """Return the seconds for which a new local batch would wait to be pushed."""

    def holds(self, entry: EntryId) -> bool:
        """Return whether an entry is on disk or waiting to be written."""

    def contiguous_end(self, feed: FeedId) -> int:
        """
        Return the sequence number of the last entry before a feed's first gap.

        Entries that are not yet persisted count as present.
        """

    def persisted(self, feed: FeedId) -> Ranges:
        """Return the entries of a feed that are on disk."""

    def obtainable(self, feed: FeedId) -> Ranges:
        """Return the entries that have arrived or are on offer."""

    def has_expired_elsewhere(self, entry: EntryId) -> bool:
        """Return whether an entry is known to have expired on another member."""

    def expired_elsewhere(self, feed: FeedId, now: float) -> ExpiredEntries | None:
        """Find the news that this node lacks, and that other members have deleted."""

    def segment_up_to(self, entry: EntryId) -> Segment | None:
        """
        Return the last range of a branch that starts at or before an entry.

        Entries that are not yet persisted, or that retention has deleted, are included.
        """

    def tip_at(self, entry: EntryId) -> bytes | None:
        """Return the hash of the batch that ends with an entry, if it is in memory."""

    def is_caught_up(self, feed: FeedId, now: float) -> bool:
        """Return whether a neighbor has compared logs, and none has more of a feed."""

    def with_current_feed(self, batch: Batch) -> Batch:
        """
        Return an unpersisted batch with its current feed ID, which a fork can change.
        """

    def signed_feed(self, feed: FeedId) -> FeedId:
        """Return the ID that a feed was signed with. A branch has a different ID."""

    def feeds_of(self, feed: FeedId) -> Sequence[Feed]:
        """Return the feed with this ID, along with its branches if it has forked."""

    def feeds_by(self, author: AuthorKey) -> Sequence[Feed]:
        """Return an author's feeds, in the order in which they were added."""

    def registers_of(self, author: AuthorKey) -> Sequence[Batch]:
        """Return the latest batch of each of an author's registers."""


class ChatState:
    """
    The state that the parts of the chat state machine share.

    Args:
        author: Writes the local feed.
        introduction: The body of that feed's first entry.
        config: The chat settings.
        stored: The state that was loaded from disk.
        log: The view of the replicated log.
        members: The member list.
        cipher: The cipher of this node's own device.
        roster: The team's roster, or None outside a team.
        person: In a team, the person whom this device belongs to.
        encryption_key: This device's public encryption key.
    """

    def __init__(
        self,
        author: Author,
        introduction: AuthorIntroduction,
        config: ChatConfig,
        stored: StoredChat,
        log: LogView,
        *,
        members: MemberList,
        cipher: NodeCipher,
        roster: TeamRoster | None = None,
        person: PersonId | None = None,
        encryption_key: SignedEncryptionKey | None = None,
    ) -> None:
        self.author = author
        self.introduction = introduction
        self.config = config
        self.log = log
        self.members = members
        self.local_key = author.feed.author
        self.now = 0.0
        """The monotonic time of the event that is being handled."""
        self.wall_ms = 0
        """The wall time of that event."""
        self.clock = OrderClock(stored.highest_order_key, step=author.clock_step)
        self.timers: set[ChatTimer] = set()
        self.discarded = DiscardedEntries(roster, self.local_key)
        self.rules = Rules(stored.room_source)
        self.people = People(
            self.local_key,
            stored.people,
            roster=roster,
            person=person,
            encryption_key=encryption_key,
        )
        own = LocalDevice(
            person=self.people.owner, account=OWNER, author=author, cipher=cipher
        )
        self.devices = LocalDevices(own, self.people)

    def node_name(self, key: AuthorKey) -> NodeName | None:
        """Return the name of this node or another member, or None if it has none."""
        if key == self.local_key:
            return self.members.local.name
        member = self.members.with_key(key)
        return None if member is None else member.name

    def is_trimmed(self, id: EntryId) -> bool:
        """Return whether this node has lost an entry, usually to retention."""
        feeds = self.log.feeds_of(id.feed)
        # Replication may not know of our latest batch yet.
        device = self.devices.get(id.author)
        if device is not None and id.feed == device.author.feed:
            return any(id.seq <= feed.floor for feed in feeds)
        # Check ``holds`` too, because floors are lost when a database is replaced.
        return not any(id.seq > feed.floor and feed.holds(id.seq) for feed in feeds)

    def cutoff_tips(self, device: AuthorKey) -> list[CutoffTip]:
        """
        Return the tips for a cutoff that covers everything a device has written.

        They include those of the device's removal, if any. This node may have later
        entries that the removal has discarded, but a newcomer cannot fetch those, and
        so could not follow the hash chain back from them.
        """
        received = cutoff_tips(self.log.feeds_by(device))
        return list(dict.fromkeys([*self.discarded.removal_tips(device), *received]))

    def call_later(
        self, delay: float, callback: TimerCallback, *args: Hashable
    ) -> list[Effect]:
        """Start a timer, unless it is already running or the delay is infinite."""
        timer = ChatTimer(callback, args)
        if timer in self.timers or delay == inf:
            return []
        self.timers.add(timer)
        return [StartTimer(timer, delay)]

    def is_scheduled(self, callback: TimerCallback) -> bool:
        """Return whether a timer is running for a callback that takes no arguments."""
        return ChatTimer(callback) in self.timers
