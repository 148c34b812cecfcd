"""
Who can be written to privately: which node ``@bob`` means, and its key.

Whoever was logged in or has spoken somewhere can be, whether or not they are there now.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from msgspec import Struct

from gossipchat.chat.messages import AuthorIntroduction, folded
from gossipchat.errors import Refused
from gossipchat.types import AuthorKey, RoomName

MAX_USERS = 65536
MAX_NICKS_OF_ONE = 1024


class Acquaintance(Struct, frozen=True):
    """What is on disk of one author."""

    author: AuthorKey
    opening: AuthorIntroduction | None
    """Of its newest epoch."""
    hlc: int
    """When it said that."""
    nicks: tuple[str, ...]
    """Users who have spoken there."""
    written: bool = False
    """Whether somebody here has written to it privately."""


def marked(nick: str, author: AuthorKey) -> str:
    """*nick* as it is shown where it is another's: with a part of its node's key."""
    return f"{nick}~{author.hex()[:4]}"


class Addressee(NamedTuple):
    """A node that a private message can be encrypted for."""

    author: AuthorKey
    x25519: bytes


class Directory:
    """Authors, their names and keys, and the nicks heard there; all bounded."""

    def __init__(self, max_authors: int, known: Iterable[Acquaintance] = ()) -> None:
        self._max_authors = max_authors
        self._openings: dict[AuthorKey, tuple[int, AuthorIntroduction]] = {}
        self._named: dict[str, AuthorKey] = {}
        self._written: dict[AuthorKey, int] = {}
        """Whom people here have written to, or were told of as new: how many private
        messages were said since its node was last there."""
        self._there: dict[AuthorKey, None] = {}
        """Whose nodes are reachable."""
        self._nicks: dict[str, dict[AuthorKey, None]] = {}
        self._users: dict[AuthorKey, dict[str, None]] = {}
        """The same by author; who was met longest ago comes first."""
        self._count = 0
        for one in known:
            if one.opening is not None:
                self.introduce(one.author, one.opening, one.hlc)
            for nick in one.nicks:
                self.met(one.author, nick)
            if one.written:
                self._written[one.author] = 0

    def introduce(
        self, author: AuthorKey, opening: AuthorIntroduction, hlc: int
    ) -> None:
        """*author* has said what it is called and how to encrypt for it, at *hlc*."""
        known = self._openings.get(author)
        if known is None and len(self._openings) >= self._max_authors:
            return
        if known is None or known[0] <= hlc:
            self._openings[author] = hlc, opening
            if opening.nick:
                self.met(author, opening.nick)

    def has_chat(self, author: AuthorKey) -> bool:
        """Whether *author* has ever said what it is called: members without chat never
        do."""
        return author in self._openings

    def met(self, author: AuthorKey, nick: str) -> None:
        """
        A user called *nick* is, or was, at *author*.

        Of one author the last ones are remembered; when there are too many in all, the
        author with most makes room.
        """
        name = folded(nick)
        known = self._users.get(author, {})
        if name not in known:
            if len(known) >= MAX_NICKS_OF_ONE:
                self._forget_oldest(author)
            elif self._count >= MAX_USERS:
                most = max(self._users, key=lambda one: len(self._users[one]))
                self._forget_oldest(most)
            self._count += 1
        own = self._users.setdefault(author, {})
        own.pop(name, None)
        own[name] = None
        self._nicks.setdefault(name, {})[author] = None

    def _forget_oldest(self, author: AuthorKey) -> None:
        own = self._users[author]
        oldest = next(iter(own))
        del own[oldest], self._nicks[oldest][author]
        self._count -= 1
        if not own:
            del self._users[author]
        if not self._nicks[oldest]:
            del self._nicks[oldest]

    def named(self, name: str, author: AuthorKey, reachable: bool = True) -> None:
        """The member *name* is *author*: that is proven, what authors say is not."""
        if self._named.pop(name, None) or len(self._named) < self._max_authors:
            self._named[name] = author  # the last one: it goes by that now
        self._there.pop(author, None)
        if reachable:
            self._there[author] = None
            if author in self._written:
                self._written[author] = 0  # it gets what it has missed

    def wrote(self, author: AuthorKey) -> None:
        """Somebody here has said something to *author* alone."""
        missed = self._written.get(author, 0)
        self._written[author] = missed + (author not in self._there)

    def lost(self, name: str) -> int | None:
        """
        How many private messages nobody can read any more, since another key has *name*
        now; None: nobody here has written to the one before, or it was told already.
        """
        gone = [
            author
            for author in self._written
            if author in self._openings
            and folded(self._openings[author][1].name) == folded(name)
            and self._is_replaced(author)
        ]
        if not gone:
            return None
        known = any(holder in self._written for holder in self._holders(name))
        lost = sum(self._written.pop(author) for author in gone)
        return None if known and not lost else lost

    def spelled_out(self, place: RoomName) -> RoomName:
        """
        *place*, but ``@NICK@NODE`` for a ``@NICK~abcd``: so users are shown whose nick
        another node holds, with the first four hex digits of their node's key.
        """
        shown, _, node = place[1:].partition("@")
        nick = shown.rpartition("~")[0]
        if node or not nick or folded(shown) in self._nicks:
            return place
        users = self._nicks.get(folded(nick), ())
        meant = [author for author in users if marked(nick, author) == shown]
        return RoomName(f"@{nick}@{self.name(meant[0])}") if len(meant) == 1 else place

    def exact_place(self, author: AuthorKey, nick: str) -> RoomName | None:
        """``@NICK@NODE`` for *nick* at *author*; None: no other node has that nick."""
        users = self._nicks.get(folded(nick), ())
        others = (one for one in users if one != author and not self._is_replaced(one))
        if not any(others) or self._is_replaced(author):
            return None
        return RoomName(f"@{folded(nick)}@{folded(self.name(author))}")

    def find(self, place: RoomName) -> Addressee:
        """
        Whom ``@NICK``, ``@NODE`` or ``@NICK@NODE`` means.

        Raises Refused when that is nobody, or could be several; and once when another
        key had that name before, for it may be somebody else who has it now.
        """
        nick, _, node = place[1:].partition("@")
        found = self._nodes(node) if node else self._called(nick)
        if len(found) > 1:
            ways = sorted(f"@{nick}@{self.name(author)}" for author in found)
            listed = ", ".join(ways[:8])
            raise Refused(f"{place} could be several: write one of {listed}")
        if not found:
            raise Refused(
                f"nobody called {place} has been heard of; `gossipchat members` lists"
                " the nodes: write @NODE or @NICK@NODE"
            )
        addressee = self.addressee(found[0], place)
        if found[0] not in self._written and self._has_new_key(found[0]):
            self._written[found[0]] = 0
            raise Refused(
                f"{place} has a new key: that node was set up anew, or somebody else"
                " has its name now. If you know that it is who you mean, say it again"
            )
        return addressee

    def _has_new_key(self, author: AuthorKey) -> bool:
        """Whether somebody else had the name of *author* before."""
        name, (since, _) = folded(self.name(author)), self._openings[author]
        return any(
            hlc < since and folded(opening.name) == name and self._is_replaced(one)
            for one, (hlc, opening) in self._openings.items()
        )

    def _is_replaced(self, author: AuthorKey) -> bool:
        """Whether another key has the name of *author* now, and *author* none."""
        if author not in self._openings or author in self._named.values():
            return False
        return self._holders(self._openings[author][1].name) != []

    def addressee(self, author: AuthorKey, place: str) -> Addressee:
        """*author* with its key. Raises Refused while that is not known."""
        opening = self._openings.get(author)
        if opening is None:
            raise Refused(f"the key of {place}'s node is not here yet: try again later")
        return Addressee(author, opening[1].x25519)

    def peer_of(self, place: RoomName) -> AuthorKey | None:
        """The node in ``@NICK@NODE``, or in a ``@NODE`` that is no nick."""
        nick, _, node = place[1:].partition("@")
        if not node and folded(nick) in self._nicks:
            return None
        found = self._nodes(node or nick)
        return found[0] if len(found) == 1 else None

    def _called(self, name: str) -> list[AuthorKey]:
        users = self._nicks.get(folded(name), ())
        known = [author for author in users if not self._is_replaced(author)]
        return list(dict.fromkeys([*known, *self._nodes(name)]))

    def _nodes(self, name: str) -> list[AuthorKey]:
        wanted = folded(name)
        return self._holders(name) or [
            author
            for author, (_, opening) in self._openings.items()
            if folded(opening.name) == wanted
        ]

    def _holders(self, name: str) -> list[AuthorKey]:
        """Which members have that name now."""
        wanted = folded(name)
        named = [self._named[one] for one in self._named if folded(one) == wanted]
        return list(dict.fromkeys(named))

    def owner(self, author: AuthorKey) -> str:
        """The nick with which the node *author* was started; empty: it is unknown."""
        return self._openings[author][1].nick if author in self._openings else ""

    def name(self, author: AuthorKey) -> str:
        """What the node *author* is called; its key begins so if that is unknown."""
        for name, key in reversed(self._named.items()):
            if key == author:
                return name
        opening = self._openings.get(author)
        return opening[1].name if opening else author.hex()[:8]
