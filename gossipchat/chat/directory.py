"""
Who can be written to privately: which node ``@bob`` means.

Whoever was logged in or has spoken somewhere can be, whether or not they are there now.
"""

from collections.abc import Iterable

from gossipchat.chat.events import StoredChat
from gossipchat.chat.messages import AuthorIntroduction, folded
from gossipchat.errors import Refused
from gossipchat.types import AuthorKey, RoomName

MAX_AUTHORS = 4096
MAX_USERS = 65536
MAX_NICKS_OF_ONE = 1024


def marked(nick: str, author: AuthorKey) -> str:
    """*nick* as it is shown where it is another's: with a part of its node's key."""
    return f"{nick}~{author.hex()[:4]}"


class Directory:
    """Authors, their names, and the nicks heard there; all bounded."""

    def __init__(self, stored: StoredChat) -> None:
        self._openings: dict[AuthorKey, tuple[int, AuthorIntroduction]] = {}
        self._named: dict[str, AuthorKey] = {}
        self._written = dict.fromkeys(stored.written, 0)
        """Whom people here have written to, or were told of as new: how many private
        messages were said since its node was last there."""
        self._there: set[AuthorKey] = set()
        """Whose nodes are reachable."""
        self._users: dict[AuthorKey, dict[str, None]] = {}
        """The nicks at each node; who was met longest ago comes first."""
        self._nicks: dict[str, set[AuthorKey]] = {}
        """The same by nick: a list of users asks for each of them."""
        self._count = 0
        for author, told, hlc in stored.openings:
            if told is not None:
                self.introduce(author, told, hlc)
        for author, nick in stored.users:
            self.met(author, nick)

    def introduce(self, author: AuthorKey, told: AuthorIntroduction, hlc: int) -> None:
        """*author* has said what it is called, at the hybrid time *hlc*."""
        known = self._openings.get(author)
        if known[0] <= hlc if known else len(self._openings) < MAX_AUTHORS:
            self._openings[author] = hlc, told
            if told.nick:
                self.met(author, told.nick)

    def has_chat(self, author: AuthorKey) -> bool:
        """Whether *author* has introduced itself: members without chat never do."""
        return author in self._openings

    def met(self, author: AuthorKey, nick: str) -> None:
        """*nick* is, or was, at *author*. The node with most users makes room."""
        name, nicks = folded(nick), self._users.setdefault(author, {})
        self._count += name not in nicks
        nicks.pop(name, None)
        nicks[name] = None
        self._nicks.setdefault(name, set()).add(author)
        if self._count > MAX_USERS and len(nicks) <= MAX_NICKS_OF_ONE:
            author, nicks = max(self._users.items(), key=lambda one: len(one[1]))
        if self._count > MAX_USERS or len(nicks) > MAX_NICKS_OF_ONE:
            oldest = next(iter(nicks))
            del nicks[oldest]
            self._nicks[oldest].remove(author)
            self._count -= 1
            if not self._nicks[oldest]:
                del self._nicks[oldest]
            if not nicks:
                del self._users[author]

    def named(self, name: str, author: AuthorKey, reachable: bool = True) -> None:
        """The member *name* is *author*: that is proven, what authors say is not."""
        if self._named.pop(name, None) or len(self._named) < MAX_AUTHORS:
            self._named[name] = author  # the last one: it goes by that now
        self._there.discard(author)
        if reachable:
            self._there.add(author)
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
        written = self._introduced_as(name, self._written)
        gone = list(filter(self._is_replaced, written))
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
        if node or not nick or self._homes(shown):
            return place
        meant = [one for one in self._homes(nick) if marked(nick, one) == shown]
        return RoomName(f"@{nick}@{self.name(meant[0])}") if len(meant) == 1 else place

    def exact_place(self, author: AuthorKey, nick: str) -> RoomName | None:
        """``@NICK@NODE`` for *nick* at *author*; None: no other node has that nick."""
        others = (one for one in self._homes(nick) if one != author)
        if all(map(self._is_replaced, others)) or self._is_replaced(author):
            return None
        return RoomName(f"@{folded(nick)}@{folded(self.name(author))}")

    def find(self, place: RoomName) -> AuthorKey:
        """
        Whom ``@NICK``, ``@NODE`` or ``@NICK@NODE`` means.

        Raises Refused when that is nobody, or could be several; and once when another
        key had that name before, for it may be somebody else who has it now.
        """
        nick, _, node = place[1:].partition("@")
        found = set(self._nodes(node or nick))
        if not node:
            found |= {one for one in self._homes(nick) if not self._is_replaced(one)}
        if len(found) > 1:
            ways = sorted(f"@{nick}@{self.name(author)}" for author in found)
            listed = ", ".join(ways[:8])
            raise Refused(f"{place} could be several: write one of {listed}")
        if not found:
            raise Refused(
                f"nobody called {place} has been heard of; `gossipchat members` lists"
                " the nodes: write @NODE or @NICK@NODE"
            )
        (author,) = found
        if author not in self._openings:
            raise Refused(f"the log of {place}'s node is not here yet: try again later")
        if author not in self._written and self._has_new_key(author):
            self._written[author] = 0
            raise Refused(
                f"{place} has a new key: that node was set up anew, or somebody else"
                " has its name now. If you know that it is who you mean, say it again"
            )
        return author

    def peer_of(self, place: RoomName) -> AuthorKey | None:
        """The node in ``@NICK@NODE``, or in a ``@NODE`` that is no nick."""
        nick, _, node = place[1:].partition("@")
        if not node and self._homes(nick):
            return None
        found = self._nodes(node or nick)
        return found[0] if len(found) == 1 else None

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

    def _homes(self, nick: str) -> set[AuthorKey]:
        return self._nicks.get(folded(nick), set())

    def _nodes(self, name: str) -> list[AuthorKey]:
        return self._holders(name) or self._introduced_as(name, self._openings)

    def _holders(self, name: str) -> list[AuthorKey]:
        """Which members have that name now."""
        named = (key for one, key in self._named.items() if folded(one) == folded(name))
        return list(dict.fromkeys(named))

    def _introduced_as(self, name: str, among: Iterable[AuthorKey]) -> list[AuthorKey]:
        wanted, known = folded(name), filter(self.has_chat, among)
        return [one for one in known if folded(self._openings[one][1].name) == wanted]

    def _has_new_key(self, author: AuthorKey) -> bool:
        """Whether somebody else had the name of *author* before."""
        same = self._introduced_as(self.name(author), self._openings)
        since, _ = self._openings[author]
        older = (one for one in same if self._openings[one][0] < since)
        return any(map(self._is_replaced, older))

    def _is_replaced(self, author: AuthorKey) -> bool:
        """Whether another key has the name of *author* now, and *author* none."""
        if author not in self._openings or author in self._named.values():
            return False
        return self._holders(self._openings[author][1].name) != []
