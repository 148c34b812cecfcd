"""
Who can be written to privately: which node ``@bob`` means.

Whoever was logged in or has spoken somewhere can be, whether or not they are there now.
"""

from collections.abc import Iterable

from gossipchat.chat.events import StoredChat
from gossipchat.chat.messages import AuthorIntroduction, casefold_name
from gossipchat.errors import RefusedError
from gossipchat.types import AuthorKey, RoomName

MAX_AUTHORS = 4096
MAX_USERS = 65536
MAX_NICKS_PER_AUTHOR = 1024


def disambiguated_nick(nick: str, author: AuthorKey) -> str:
    """*nick* as it is shown where it is another's: with a part of its node's key."""
    return f"{nick}~{author.hex()[:4]}"


UNKNOWN_RECIPIENT = "no user or node named"
"""The start of the error for a direct message to an unknown name. The IRC frontend
recognizes that error by this prefix."""


class Directory:
    """Authors, their names, and the nicks heard there; all bounded."""

    def __init__(self, stored: StoredChat) -> None:
        self._introductions: dict[AuthorKey, tuple[int, AuthorIntroduction]] = {}
        self._key_by_name: dict[str, AuthorKey] = {}
        self._undelivered_counts = dict.fromkeys(stored.direct_message_peers, 0)
        """Whom people here have written to, or were told of as new: how many private
        messages were said since its node was last there."""
        self._reachable: set[AuthorKey] = set()
        """Whose nodes are reachable."""
        self._nicks_by_author: dict[AuthorKey, dict[str, None]] = {}
        """The nicks at each node; who was met longest ago comes first."""
        self._authors_by_nick: dict[str, set[AuthorKey]] = {}
        """The same by nick: a list of users asks for each of them."""
        self._user_count = 0
        for author, told, hlc in stored.introductions:
            if told is not None:
                self.record_introduction(author, told, hlc)
        for author, nick in stored.users:
            self.record_nick(author, nick)

    def record_introduction(
        self, author: AuthorKey, introduction: AuthorIntroduction, hlc: int
    ) -> None:
        """*author* has said what it is called, at the hybrid time *hlc*."""
        known = self._introductions.get(author)
        if known[0] <= hlc if known else len(self._introductions) < MAX_AUTHORS:
            self._introductions[author] = hlc, introduction
            if introduction.nick:
                self.record_nick(author, introduction.nick)

    def has_chat(self, author: AuthorKey) -> bool:
        """Whether *author* has introduced itself: members without chat never do."""
        return author in self._introductions

    def record_nick(self, author: AuthorKey, nick: str) -> None:
        """*nick* is, or was, at *author*. The node with most users makes room."""
        name, nicks = casefold_name(nick), self._nicks_by_author.setdefault(author, {})
        self._user_count += name not in nicks
        nicks.pop(name, None)
        nicks[name] = None
        self._authors_by_nick.setdefault(name, set()).add(author)
        if self._user_count > MAX_USERS and len(nicks) <= MAX_NICKS_PER_AUTHOR:
            author, nicks = max(
                self._nicks_by_author.items(), key=lambda one: len(one[1])
            )
        if self._user_count > MAX_USERS or len(nicks) > MAX_NICKS_PER_AUTHOR:
            oldest = next(iter(nicks))
            del nicks[oldest]
            self._authors_by_nick[oldest].remove(author)
            self._user_count -= 1
            if not self._authors_by_nick[oldest]:
                del self._authors_by_nick[oldest]
            if not nicks:
                del self._nicks_by_author[author]

    def record_member(
        self, name: str, author: AuthorKey, reachable: bool = True
    ) -> None:
        """The member *name* is *author*: that is proven, what authors say is not."""
        if self._key_by_name.pop(name, None) or len(self._key_by_name) < MAX_AUTHORS:
            self._key_by_name[name] = author  # the last one: it goes by that now
        self._reachable.discard(author)
        if reachable:
            self._reachable.add(author)
            if author in self._undelivered_counts:
                self._undelivered_counts[author] = 0  # it gets what it has missed

    def record_direct_message(self, author: AuthorKey) -> None:
        """Somebody here has said something to *author* alone."""
        missed = self._undelivered_counts.get(author, 0)
        self._undelivered_counts[author] = missed + (author not in self._reachable)

    def pop_undeliverable_count(self, name: str) -> int | None:
        """
        How many private messages nobody can read any more, since another key has *name*
        now; None: nobody here has written to the one before, or it was told already.
        """
        written = self._introduced_as(name, self._undelivered_counts)
        gone = list(filter(self._is_replaced, written))
        if not gone:
            return None
        known = any(
            holder in self._undelivered_counts for holder in self._members_named(name)
        )
        lost = sum(self._undelivered_counts.pop(author) for author in gone)
        return None if known and not lost else lost

    def expand_nick_suffix(self, place: RoomName) -> RoomName:
        """
        *place*, but ``@NICK@NODE`` for a ``@NICK~abcd``: so users are shown whose nick
        another node holds, with the first four hex digits of their node's key.
        """
        shown, _, node = place[1:].partition("@")
        nick = shown.rpartition("~")[0]
        if node or not nick or self._authors_with_nick(shown):
            return place
        meant = [
            one
            for one in self._authors_with_nick(nick)
            if disambiguated_nick(nick, one) == shown
        ]
        return (
            RoomName(f"@{nick}@{self.node_name(meant[0])}")
            if len(meant) == 1
            else place
        )

    def qualified_conversation(self, author: AuthorKey, nick: str) -> RoomName | None:
        """``@NICK@NODE`` for *nick* at *author*; None: no other node has that nick."""
        others = (one for one in self._authors_with_nick(nick) if one != author)
        if all(map(self._is_replaced, others)) or self._is_replaced(author):
            return None
        return RoomName(
            f"@{casefold_name(nick)}@{casefold_name(self.node_name(author))}"
        )

    def resolve(self, place: RoomName) -> AuthorKey:
        """
        Whom ``@NICK``, ``@NODE`` or ``@NICK@NODE`` means.

        Raises Refused when that is nobody, or could be several; and once when another
        key had that name before, for it may be somebody else who has it now.
        """
        nick, _, node = place[1:].partition("@")
        found = set(self._nodes_named(node or nick))
        if not node:
            found |= {
                one
                for one in self._authors_with_nick(nick)
                if not self._is_replaced(one)
            }
        if len(found) > 1:
            ways = sorted(f"@{nick}@{self.node_name(author)}" for author in found)
            listed = ", ".join(ways[:8])
            raise RefusedError(f"{place} is ambiguous; use one of {listed}")
        if not found:
            raise RefusedError(
                f"{UNKNOWN_RECIPIENT} {place}; use @NODE or @NICK@NODE"
                " (`gossipchat members` lists the nodes)"
            )
        (author,) = found
        if author not in self._introductions:
            raise RefusedError(
                f"no chat data received from {place}'s node yet; try again later"
            )
        if author not in self._undelivered_counts and self._has_new_key(author):
            self._undelivered_counts[author] = 0
            raise RefusedError(
                f"{place} has a new key: the node was reinstalled, or someone else"
                " has taken its name. If you trust the new key, send the message again"
            )
        return author

    def peer_of(self, place: RoomName) -> AuthorKey | None:
        """The node in ``@NICK@NODE``, or in a ``@NODE`` that is no nick."""
        nick, _, node = place[1:].partition("@")
        if not node and self._authors_with_nick(nick):
            return None
        found = self._nodes_named(node or nick)
        return found[0] if len(found) == 1 else None

    def owner_nick(self, author: AuthorKey) -> str:
        """The nick with which the node *author* was started; empty: it is unknown."""
        return (
            self._introductions[author][1].nick if author in self._introductions else ""
        )

    def node_name(self, author: AuthorKey) -> str:
        """What the node *author* is called; its key begins so if that is unknown."""
        for name, key in reversed(self._key_by_name.items()):
            if key == author:
                return name
        opening = self._introductions.get(author)
        return opening[1].name if opening else author.hex()[:8]

    def _authors_with_nick(self, nick: str) -> set[AuthorKey]:
        return self._authors_by_nick.get(casefold_name(nick), set())

    def _nodes_named(self, name: str) -> list[AuthorKey]:
        return self._members_named(name) or self._introduced_as(
            name, self._introductions
        )

    def _members_named(self, name: str) -> list[AuthorKey]:
        """Which members have that name now."""
        named = (
            key
            for one, key in self._key_by_name.items()
            if casefold_name(one) == casefold_name(name)
        )
        return list(dict.fromkeys(named))

    def _introduced_as(self, name: str, among: Iterable[AuthorKey]) -> list[AuthorKey]:
        wanted, known = casefold_name(name), filter(self.has_chat, among)
        return [
            one
            for one in known
            if casefold_name(self._introductions[one][1].name) == wanted
        ]

    def _has_new_key(self, author: AuthorKey) -> bool:
        """Whether somebody else had the name of *author* before."""
        same = self._introduced_as(self.node_name(author), self._introductions)
        since, _ = self._introductions[author]
        older = (one for one in same if self._introductions[one][0] < since)
        return any(map(self._is_replaced, older))

    def _is_replaced(self, author: AuthorKey) -> bool:
        """Whether another key has the name of *author* now, and *author* none."""
        if author not in self._introductions or author in self._key_by_name.values():
            return False
        return self._members_named(self._introductions[author][1].name) != []
