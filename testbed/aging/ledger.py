"""Record what a team has written, and check what each person can read of it."""

from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

SHOWN_DIFFERENCES = 5


class Shown(NamedTuple):
    """A message or an alert, as a device shows it."""

    text: str
    replies: int
    """The number of replies in the thread that it starts."""


@dataclass(eq=False)
class PrivateRoomRecord:
    """
    A private room's messages, and the part of them that each person may read.

    Attributes:
        members: For each member's nick, the index of the first message for them.
        former_members: For each former member, the indexes that they were allowed.
    """

    name: str
    id: bytes
    founder: str
    texts: list[str] = field(default_factory=list)
    members: dict[str, int] = field(default_factory=dict)
    former_members: dict[str, slice] = field(default_factory=dict)

    def add(self, nick: str, *, shares_history: bool) -> None:
        self.former_members.pop(nick, None)
        self.members[nick] = 0 if shares_history else len(self.texts)

    def remove(self, nick: str) -> None:
        self.former_members[nick] = slice(self.members.pop(nick), len(self.texts))


class Ledger:
    """
    Every acknowledged message, in the order in which it was written.

    Attributes:
        public: The texts in each public room, by the room's name.
        private: The private rooms.
        direct: The texts in each direct conversation, by the nicks of its two people.
        threads: For the text of each reply in a thread, that of the first message.
    """

    def __init__(self) -> None:
        self.public: defaultdict[str, list[str]] = defaultdict(list)
        self.private: list[PrivateRoomRecord] = []
        self.direct: defaultdict[frozenset[str], list[str]] = defaultdict(list)
        self.threads: dict[str, str] = {}

    def rooms_of(self, nick: str) -> list[PrivateRoomRecord]:
        """Return the private rooms that a person is a member of."""
        return [room for room in self.private if nick in room.members]

    def expected_for(self, nick: str) -> dict[str, list[str]]:
        """Return the texts that a person must see, by the conversation's name."""
        expected = dict(self.public)
        for room in self.rooms_of(nick):
            expected[room.name] = room.texts[room.members[nick] :]
        for pair, texts in self.direct.items():
            if nick in pair:
                (other,) = pair - {nick}
                expected[f"@{other}"] = texts
        return expected

    def problems(self, nick: str, shown: Mapping[str, Sequence[Shown]]) -> list[str]:
        """
        Describe how a device's conversations differ from what its person should see.

        A person may still see the history of a private room that they have left, but
        nothing that was written afterward.

        Args:
            nick: The person.
            shown: What the device shows, by the conversation's name.
        """
        texts = {name: [each.text for each in shown[name]] for name in shown}
        problems = self._wrong_texts(nick, texts)
        for name, messages in shown.items():
            counts = Counter(map(self.threads.get, texts[name]))
            problems += [
                f"{name} counts {replies} replies to {text!r} instead of {counts[text]}"
                for text, replies in messages
                if replies != counts[text]
            ]
        return problems

    def _wrong_texts(self, nick: str, shown: Mapping[str, Sequence[str]]) -> list[str]:
        expected = self.expected_for(nick)
        for room in self.private:
            if nick in room.former_members:
                visible = set(shown.get(room.name, ()))
                allowed = room.texts[room.former_members[nick]]
                expected[room.name] = [text for text in allowed if text in visible]
        return [
            _describe(name, expected.get(name, ()), shown.get(name, ()))
            for name in sorted({*expected, *shown})
            if list(expected.get(name, ())) != list(shown.get(name, ()))
        ]


def _describe(name: str, expected: Sequence[str], shown: Sequence[str]) -> str:
    missing = sorted(set(expected).difference(shown))
    unexpected = sorted(set(shown).difference(expected))
    if not missing and not unexpected:
        return f"{name} has repeated or misordered messages"
    return (
        f"{name} lacks {len(missing)} of {len(expected)} messages"
        f" {missing[:SHOWN_DIFFERENCES]}, and has {len(unexpected)} that it should not"
        f" {unexpected[:SHOWN_DIFFERENCES]}"
    )
