"""
What programs are told of members: joined, failed, left or updated, as Serf has it. The
library and event handlers both go by this.
"""

from enum import Enum

from msgspec import Struct
from msgspec.structs import replace

from gossipchat.membership.events import Member, MemberChanged, Status
from gossipchat.types import NodeName


class News(Enum):
    """What happened to a member."""

    JOINED = "joined"
    """It is new, or back."""
    FAILED = "failed"
    """It is dead; it may come back."""
    LEFT = "left"
    """It said goodbye, or was told to be gone for good."""
    UPDATED = "updated"
    """It lives on with other tags, or at another address."""


class Change(Struct, frozen=True):
    """What happened to *member*, which is as it is after that."""

    news: News
    member: Member


class NewsFilter:
    """
    Leaves out what is only a suspicion, and what was told before.

    It remembers what it told of each member that membership remembers.
    """

    def __init__(self) -> None:
        self._told: dict[NodeName, tuple[News, Member]] = {}

    def change(self, changed: MemberChanged) -> Change | None:
        """What *changed* means to a program; None: nothing."""
        member = changed.member
        news = self._news(member)
        if news is None:
            return None
        last = News.JOINED if news is News.UPDATED else news
        self._told[member.name] = last, member
        return Change(news, member)

    def last_told(self, name: NodeName) -> Member | None:
        """The member *name*, as it was when it was last news."""
        return self._told[name][1] if name in self._told else None

    def forget(self, name: NodeName) -> Change | None:
        """
        Membership has forgotten *name*. That is news of who was here until now: of a
        member that has its first name back, under the second one.
        """
        last, member = self._told.pop(name, (None, None))
        if member is None or last is not News.JOINED:
            return None
        return Change(News.LEFT, replace(member, status=Status.LEFT))

    def _news(self, member: Member) -> News | None:
        last, before = self._told.get(member.name, (None, member))
        if member.status in (Status.ALIVE, Status.SUSPECT):
            if last is not News.JOINED:
                return News.JOINED
            same = (before.tags, before.address) == (member.tags, member.address)
            return None if same else News.UPDATED
        gone = News.LEFT if member.status is Status.LEFT else News.FAILED
        return None if last in (None, gone) else gone
