"""
Decide whether a request for a key may start on this member.

It may if the member owns the key by its own list, and is ready for it. If the member
does not own it, one of the two lists is behind. The request is then turned back, and
both members share what they know of the owner, so that the next attempt succeeds.
"""

from collections.abc import Callable
from enum import Enum, auto

from gossipchat.base.rendezvous import encode_name
from gossipchat.base.types import NodeName
from gossipchat.cluster.membership.events import ShareRecords
from gossipchat.cluster.membership.member_list import MemberList
from gossipchat.cluster.requests.candidates import Candidates
from gossipchat.cluster.requests.events import Tags


class KeyVerdict(Enum):
    """What to do with a request for a key."""

    START = auto()
    WAIT = auto()
    TURN_BACK = auto()
    REFUSE = auto()
    """The member follows the key, and lacks its ``min_members``."""


class KeyGate:
    """
    The check of a request's key, and the records to share after it has failed.

    Attributes:
        readiness: Gives the verdict on a key that this member owns. It may be replaced.
    """

    def __init__(self, members: MemberList, candidates: Candidates) -> None:
        self.readiness: Callable[[bytes, Tags, float], KeyVerdict] = (
            lambda key, tags, now: KeyVerdict.START
        )
        self._members = members
        self._candidates = candidates
        self._to_share: dict[NodeName, dict[NodeName, None]] = {}

    def check(self, key: bytes, tags: Tags, now: float) -> KeyVerdict:
        """Return the verdict on a request that has not started."""
        if self._candidates.owner(key, tags) is not self._members.local:
            return KeyVerdict.TURN_BACK
        return self.readiness(key, tags, now)

    def explain(self, caller: NodeName, key: bytes, tags: Tags) -> bytes:
        """Tell a caller why this member is not the owner, and return who is."""
        self.share(caller, self._members.local.name)
        owner = self._candidates.owner(key, tags)
        if owner is None:
            return b""
        self.share(caller, owner.name)
        return encode_name(owner.name)

    def share(self, to: NodeName, about: NodeName) -> None:
        """Send a member our record of another, once for all requests of this event."""
        if about != to:
            self._to_share.setdefault(to, {})[about] = None

    def take_effects(self) -> list[ShareRecords]:
        """Return the records to share."""
        if not self._to_share:
            return []
        effects = [ShareRecords(to, (*about,)) for to, about in self._to_share.items()]
        self._to_share.clear()
        return effects
