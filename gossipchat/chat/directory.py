"""
Resolve the recipient of a direct message, such as ``@bob``, to a node.

A user who has ever logged in or sent a message can be addressed, even while they are
offline.
"""

from collections.abc import Iterable

from gossipchat.chat.events import StoredChat
from gossipchat.chat.messages import AuthorIntroduction, casefold_name
from gossipchat.errors import RefusedError
from gossipchat.memory import MIB, Budget, MemoryUsage, text_size
from gossipchat.types import AuthorKey, RoomName

MAX_NODE_NAME_BYTES = 3 * MIB
"""Memory for the introductions and member names of all nodes."""

MAX_NICK_BYTES = 3 * MIB
"""Memory for the nicks on all nodes."""

NAME_BYTES = 600
"""Approximate memory for a name or nick in the directory, without its text."""

MAX_USERS = MAX_NICK_BYTES // NAME_BYTES
"""An upper bound on the number of nicks that fit."""


def disambiguated_nick(nick: str, author: AuthorKey) -> str:
    """Return ``nick~abcd``, the form that is shown when another user holds the nick."""
    return f"{nick}~{author.hex()[:4]}"


UNKNOWN_RECIPIENT = "no user or node named"
"""The start of the error for a direct message to an unknown name. The IRC frontend
recognizes that error by this prefix."""


class Directory:
    """
    The known authors, with their node names and nicks. Every table has a size limit.
    """

    def __init__(self, stored: StoredChat) -> None:
        self._introductions: dict[AuthorKey, tuple[int, AuthorIntroduction]] = {}
        self._members: dict[str, dict[str, AuthorKey]] = {}
        """The key of each member, by casefolded name and then by exact name."""
        self._names = Budget[AuthorKey, str | None]("node_names", MAX_NODE_NAME_BYTES)
        """Each author's member names, oldest first. None stands for its
        introduction."""
        self._undelivered_counts = dict.fromkeys(stored.direct_message_peers, 0)
        """For each author that a local user has written to or been warned about, the
        number of direct messages sent since its node was last reachable."""
        self._reachable: set[AuthorKey] = set()
        """The authors whose nodes are reachable."""
        self._nicks = Budget[AuthorKey, str]("nicks", MAX_NICK_BYTES)
        """The casefolded nicks on each node, least recently seen first."""
        self._authors_by_nick: dict[str, set[AuthorKey]] = {}
        """The reverse index, needed because listing users looks up every nick."""
        for author, introduction, hlc in stored.introductions:
            if introduction is not None:
                self.record_introduction(author, introduction, hlc)
        for author, nick in stored.users:
            self.record_nick(author, nick)

    def memory_usage(self) -> list[MemoryUsage]:
        """Return the usage of the directory's budgets."""
        return [self._names.usage(), self._nicks.usage()]

    def record_introduction(
        self, author: AuthorKey, introduction: AuthorIntroduction, hlc: int
    ) -> None:
        """Record an author's introduction, unless a newer one is already known."""
        known = self._introductions.get(author)
        if known and known[0] > hlc:
            return
        self._introductions[author] = hlc, introduction
        self._names.charge(author, None, NAME_BYTES + text_size(introduction.name))
        self._evict_names()
        if introduction.nick:
            self.record_nick(author, introduction.nick)

    def _evict_names(self) -> None:
        for author, name in self._names.evict():
            if name is None:
                del self._introductions[author]
                continue
            folded = casefold_name(name)
            del self._members[folded][name]
            if not self._members[folded]:
                del self._members[folded]
            if self._member_name(author) is None:
                self._reachable.discard(author)

    def has_chat(self, author: AuthorKey) -> bool:
        """Return whether the author runs chat, as shown by its introduction."""
        return author in self._introductions

    def record_nick(self, author: AuthorKey, nick: str) -> None:
        """
        Record that a nick is, or was, in use on an author's node.

        If the directory is full, the node with the most nicks loses its oldest one.
        """
        name = casefold_name(nick)
        self._nicks.charge(author, name, NAME_BYTES + text_size(name))
        if author in self._authors_by_nick.get(name, ()):
            return
        self._authors_by_nick.setdefault(name, set()).add(author)
        for largest, oldest in self._nicks.evict():
            self._authors_by_nick[oldest].remove(largest)
            if not self._authors_by_nick[oldest]:
                del self._authors_by_nick[oldest]

    def record_member(
        self, name: str, author: AuthorKey, reachable: bool = True
    ) -> None:
        """Record a member's name. It is verified, so it overrides any introduction."""
        folded = casefold_name(name)
        namesakes = self._members.setdefault(folded, {})
        if name in namesakes:
            self._names.release(namesakes.pop(name), name)
        namesakes[name] = author
        size = NAME_BYTES + text_size(name) + text_size(folded)
        self._names.charge(author, name, size)
        self._reachable.discard(author)
        if reachable:
            self._reachable.add(author)
            if author in self._undelivered_counts:
                self._undelivered_counts[author] = 0  # It will catch up now.
        self._evict_names()

    def record_direct_message(self, author: AuthorKey) -> None:
        """Record that a local user has sent a direct message to an author."""
        missed = self._undelivered_counts.get(author, 0)
        self._undelivered_counts[author] = missed + (author not in self._reachable)

    def pop_undeliverable_count(self, name: str) -> int | None:
        """
        Count and forget the direct messages that were lost when a node's key changed.

        Returns:
            The number of messages that were encrypted to the previous key of the node
                ``name`` while it was unreachable, or None if no warning is needed,
                because no local user wrote to that key or the change was already
                reported.
        """
        recipients = self._introduced_as(name, self._undelivered_counts)
        replaced = list(filter(self._is_replaced, recipients))
        if not replaced:
            return None
        already_warned = any(
            holder in self._undelivered_counts for holder in self._members_named(name)
        )
        lost_count = sum(self._undelivered_counts.pop(author) for author in replaced)
        return None if already_warned and not lost_count else lost_count

    def expand_nick_suffix(self, conversation: RoomName) -> RoomName:
        """
        Convert ``@NICK~abcd`` to ``@NICK@NODE``, and return other names unchanged.

        The suffix is the one that ``disambiguated_nick`` adds.
        """
        shown, _, node = conversation[1:].partition("@")
        nick = shown.rpartition("~")[0]
        if node or not nick or self._authors_with_nick(shown):
            return conversation
        candidates = [
            key
            for key in self._authors_with_nick(nick)
            if disambiguated_nick(nick, key) == shown
        ]
        return (
            RoomName(f"@{nick}@{self.node_name(candidates[0])}")
            if len(candidates) == 1
            else conversation
        )

    def qualified_conversation(self, author: AuthorKey, nick: str) -> RoomName | None:
        """Return ``@NICK@NODE`` for a user, or None if no other node has the nick."""
        others = (key for key in self._authors_with_nick(nick) if key != author)
        if all(map(self._is_replaced, others)) or self._is_replaced(author):
            return None
        return RoomName(
            f"@{casefold_name(nick)}@{casefold_name(self.node_name(author))}"
        )

    def resolve(self, conversation: RoomName) -> AuthorKey:
        """
        Return the key of the node that ``@NICK``, ``@NODE`` or ``@NICK@NODE`` names.

        Raises:
            RefusedError: The name is unknown or ambiguous, or the node's introduction
                has not arrived. Also raised once if the node's name used to belong to a
                different key, because someone else may have taken the name.
        """
        nick, _, node = conversation[1:].partition("@")
        found = set(self._nodes_named(node or nick))
        if not node:
            found |= {
                key
                for key in self._authors_with_nick(nick)
                if not self._is_replaced(key)
            }
        if len(found) > 1:
            alternatives = sorted(
                f"@{nick}@{self.node_name(author)}" for author in found
            )
            listed = ", ".join(alternatives[:8])
            raise RefusedError(f"{conversation} is ambiguous; use one of {listed}")
        if not found:
            raise RefusedError(
                f"{UNKNOWN_RECIPIENT} {conversation}; use @NODE or @NICK@NODE"
                " (`gossipchat members` lists the nodes)"
            )
        (author,) = found
        if author not in self._introductions:
            raise RefusedError(
                f"no chat data received from {conversation}'s node yet; try again later"
            )
        if author not in self._undelivered_counts and self._has_new_key(author):
            self._undelivered_counts[author] = 0
            raise RefusedError(
                f"{conversation} has a new key: the node was reinstalled, or someone"
                " else has taken its name. If you trust the new key, send the message"
                " again"
            )
        return author

    def peer_of(self, conversation: RoomName) -> AuthorKey | None:
        """
        Return the node named by ``@NICK@NODE``, or by ``@NODE`` unless it is a nick.
        """
        nick, _, node = conversation[1:].partition("@")
        if not node and self._authors_with_nick(nick):
            return None
        found = self._nodes_named(node or nick)
        return found[0] if len(found) == 1 else None

    def owner_nick(self, author: AuthorKey) -> str:
        """
        Return the nick that a node was started with, or an empty string if unknown.
        """
        return (
            self._introductions[author][1].nick if author in self._introductions else ""
        )

    def node_name(self, author: AuthorKey) -> str:
        """Return a node's name, or the start of its key if the name is unknown."""
        name = self._member_name(author)
        if name is not None:
            return name
        introduced = self._introductions.get(author)
        return introduced[1].name if introduced else author.hex()[:8]

    def _member_name(self, author: AuthorKey) -> str | None:
        """Return the latest name under which an author has been a member."""
        names = [name for name in self._names.items_of(author) if name is not None]
        return names[-1] if names else None

    def _authors_with_nick(self, nick: str) -> set[AuthorKey]:
        return self._authors_by_nick.get(casefold_name(nick), set())

    def _nodes_named(self, name: str) -> list[AuthorKey]:
        return self._members_named(name) or self._introduced_as(
            name, self._introductions
        )

    def _members_named(self, name: str) -> list[AuthorKey]:
        """Return the keys of the members that currently have the given name."""
        keys = self._members.get(casefold_name(name), {}).values()
        return list(dict.fromkeys(keys))

    def _introduced_as(
        self, name: str, authors: Iterable[AuthorKey]
    ) -> list[AuthorKey]:
        wanted, known = casefold_name(name), filter(self.has_chat, authors)
        return [
            key
            for key in known
            if casefold_name(self._introductions[key][1].name) == wanted
        ]

    def _has_new_key(self, author: AuthorKey) -> bool:
        """Return whether the author's node name used to belong to a different key."""
        namesakes = self._introduced_as(self.node_name(author), self._introductions)
        introduced_at, _ = self._introductions[author]
        older = (
            key for key in namesakes if self._introductions[key][0] < introduced_at
        )
        return any(map(self._is_replaced, older))

    def _is_replaced(self, author: AuthorKey) -> bool:
        """
        Return whether the author has lost its name to another key and has no other.
        """
        if author not in self._introductions or self._member_name(author) is not None:
            return False
        return casefold_name(self._introductions[author][1].name) in self._members
