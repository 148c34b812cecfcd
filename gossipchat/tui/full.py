"""
What somebody at the full-screen terminal can do: commands, keys, lists to choose from.

To add a key, add a row to ``KEYS``; a command, one to ``FULL_COMMANDS``. How it looks
is in ``rows.py``; ``display.py`` puts it on the screen.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator
from datetime import UTC, datetime
from functools import partial
from typing import NamedTuple

from msgspec import Struct

from gossipchat.client.connection import JsonObject
from gossipchat.client.formatting import escape_controls, format_message, format_time
from gossipchat.errors import UsageError
from gossipchat.tui.commands import COMMANDS, LOBBY, SlashCommand, Talk, new_token
from gossipchat.tui.rooms import OpenRooms, Row
from gossipchat.tui.rows import HOUR, cluster_rows, cluster_title, missing_lines
from gossipchat.tui.view import Problem, ShownRooms, place_of_line
from gossipchat.types import conversation_name, escape_invisible

FOUND_LINES = 100
"""The most that a search shows."""

TAKES_PLACE = re.compile("/(j|join|go|win|w|part|mute|unmute) ")
"""What is typed before the name of a room, whose # may be left out."""

KIND_OF = {"say": "say", "me": "emote"}
"""The kinds of lines that are shown before the node has them."""


class PanelRow(NamedTuple):
    """One row of a list, and what happens when it is chosen."""

    row: Row
    pick: Callable[[], object] | None = None


class Panel(Struct, eq=False):
    """A list in the place of the room; what is typed narrows it down."""

    title: str
    prompt: str
    choices: Callable[[str], list[PanelRow]]
    """What there is to choose from when so much is typed."""
    typed: Callable[[str], None] = lambda _: None
    """Called when that has changed."""
    at: int = 0
    """Which one is marked."""


class FullTalk(Talk):
    """A user's conversation with a node; ``open_rooms`` and ``panel`` are seen."""

    open_rooms: OpenRooms

    def __init__(
        self,
        send: Callable[..., int],
        me: str,
        author: str = "",
        nick: str = "",
        since: int = 0,
    ) -> None:
        self.panel: Panel | None = None
        self.to_type = ""
        """What shall stand in the input: what the node did not take, for one."""
        self.wants_bare = False
        """Whether the user wants the bare text, to copy it."""
        self.rings = True
        """Whether the terminal rings when somebody calls."""
        self._wants_out = False
        self._joined = [LOBBY]
        self._status: JsonObject = {}
        """How the node is doing."""
        self._known: dict[str, JsonObject] = {}
        """The rooms that the node tells of, by name."""
        super().__init__(send, me, author, nick, since)
        self.commands = {**COMMANDS, **FULL_COMMANDS}
        self._ask_for_rooms()
        self._ask_what_is_new(nick)
        self._requests.follow("status", self._how_it_is, follow=True)

    def _new_view(self) -> ShownRooms:
        self.open_rooms = OpenRooms(self._requests, self._users)
        return self.open_rooms

    def _rooms_joined(self) -> list[str]:
        return self._joined

    def _ask_what_is_new(self, nick: str) -> None:
        """First where the user was named, which the node's counts don't tell."""

        def then(_: JsonObject) -> list[str]:
            self._requests.follow("marks", self.open_rooms.marked, follow=True)
            return []

        fields = {"words": nick, "limit": FOUND_LINES, "display": True}
        problem = "who has named you is unknown"
        self._requests.fetch("search", problem, self.open_rooms.called, then, **fields)

    def _ask_for_rooms(self) -> None:
        self._requests.fetch("rooms", "the rooms are unknown", self._room, _nothing)

    def _room(self, room: JsonObject) -> list[str]:
        self._known[room["room"]] = room
        if is_open := self.open_rooms.all.get(room["room"]):
            is_open.topic = room["topic"]
        return []

    def _how_it_is(self, status: JsonObject) -> list[str]:
        """Tells what a person should look at, once."""
        before = self._status.get("warnings", ())
        self._status = status
        return [
            Problem(
                f"-- {escape_invisible(one['member'] or 'this node')}: {escape_controls(one['text'])}"
            )
            for one in status["warnings"]
            if one not in before
        ]

    def _muted(self, answer: JsonObject) -> list[str]:
        self.open_rooms.load_anew()
        return super()._muted(answer)

    def _user_changed(self, user: JsonObject) -> list[str]:
        self.open_rooms.user_changed(self._users.known(user), user)
        return super()._user_changed(user)

    def _readers_changed(self, room: JsonObject) -> list[str]:
        self._known.setdefault(room["room"], {"topic": ""})
        self.open_rooms.readers_changed(room)
        return super()._readers_changed(room)

    def _got_further(self, receipt: JsonObject) -> list[str]:
        return self.open_rooms.reached(receipt)

    # --- what is told ---------------------------------------------------------

    def answered(self, message: JsonObject) -> list[str]:
        """The node has sent *message*."""
        self._note(super().answered(message))
        return []

    def typed(self, line: str) -> list[str]:
        """The user has ended a line."""
        self._wants_out = False
        self._note(super().typed(line))
        return []

    def pasted(self, lines: Iterable[str]) -> None:
        """Say *lines* as they are."""
        for line in lines:
            if line.strip():
                self._note(self._say("say", line.rstrip()))

    def inform(self, text: str) -> None:
        """Tell the user *text*, in the room that they look at."""
        self._note([f"-- {text}"])

    @property
    def members(self) -> tuple[list[str], list[str], int]:
        """
        The names of all, and of those that can't be reached; how many lines lack.
        """
        missing = missing_lines(self._status)
        return self._members.names, self._members.lost, missing

    def _note(self, lines: Iterable[str]) -> None:
        for line in lines:
            text = f"{datetime.now():%H:%M} {line}" if line.startswith("-- ") else line
            self.open_rooms.current.note(text, isinstance(line, Problem))

    # --- speaking ---------------------------------------------------------------

    def _say(self, do: str, text: str, room: str | None = None) -> list[str]:
        """It is shown at once, and goes to the room that is looked at now."""
        place = room or self.open_rooms.place_to_speak()
        if do not in KIND_OF:
            return super()._say(do, text, room)
        now = datetime.now(UTC).isoformat()
        entry = self.open_rooms.writing(place, KIND_OF[do], text, now)

        def end(answer: JsonObject) -> list[str]:
            if "error" in answer:
                self.open_rooms.not_written(entry)
                self.to_type = self.to_type or text
                return []
            self.open_rooms.written(entry, answer["ok"])
            return self._wrote(place[1:], answer["ok"]) if place[:1] == "@" else []

        fields = {"room": place, "text": text, "token": new_token()}
        self._requests.fetch(do, f"not said: {text}", _nothing, end, **fields)
        return []

    def ask_who_has_it(self) -> None:
        """Ask how far the last own line got that not everybody had."""
        target = self.open_rooms.last_unconfirmed

        def told(answer: JsonObject) -> list[str]:
            return self.open_rooms.reached({**answer, "id": target})

        if target is not None:
            self._requests.ask("receipt", "who has it is unknown", told, target=target)

    @property
    def unsaid(self) -> int:
        """How many lines are still to be said."""
        return self._requests.unsaid

    # --- going from room to room --------------------------------------------------

    def join(self, room: str) -> list[str]:
        told = self._unclear(room) or self.go(room if room[:1] in "#&@" else f"#{room}")
        if told or room[0] != "&":
            return told
        return self._enter_private(self.open_rooms.room)

    def go(self, place: str) -> list[str]:
        """To a room or user, by name or number; without one, choose."""
        if not place:
            self._ask_for_rooms()
            self.panel = Panel("go to a room or user", "go to> ", self._places)
            return []
        self.panel = None
        if told := self._unclear(place):
            return told
        if place in ("c", "close") and f"#{place}" not in self._known:
            return self.part("")  # irssi's /window close
        if place.isdecimal():
            numbered = self.open_rooms.numbered(int(place))
            if numbered is None:
                return [f"-- there is no room {place}"]
            name = numbered.name
        else:
            try:
                name = conversation_name(place)
            except UsageError as mistake:
                return [f"-- {escape_controls(str(mistake))}"]
        if name[0] == "@" and name not in self.open_rooms.all:
            name = self._users.place(name[1:])
        self.open_rooms.open(name)
        if name[0] == "#" and name not in self._joined:
            self._joined.append(name)
            self._requests.ask("join", "others can't see that you are there", room=name)
        if known := self._known.get(name):
            self.open_rooms.current.topic = (
                self.open_rooms.current.topic or known["topic"]
            )
        return []

    def query(self, rest: str) -> list[str]:
        """Talk with one user alone; what follows the nick is said at once."""
        nick, text = self._members.split(f"{rest} ")
        told = self.go("@" + nick.removeprefix("@"))
        return told or (self._say("say", text.strip()) if text.strip() else [])

    def part(self, room: str) -> list[str]:
        name = room.casefold() or self.open_rooms.room
        if name[0].isalnum():
            name = f"#{name}"
        if name not in self.open_rooms.all:
            return [f"-- you are not in {escape_controls(name)}"]
        if len(self.open_rooms.all) == 1:
            return ["-- this is the last room; /quit leaves"]
        self.open_rooms.close(name)
        if name in self._joined:
            self._joined.remove(name)
            self._requests.ask("part", f"could not leave {name}", room=name)
        return []

    def next_with_news(self) -> None:
        name = self.open_rooms.next_with_news()
        if name is not None:
            self.go(name)

    def neighbour(self, step: int) -> None:
        self.go(self.open_rooms.neighbour(step))

    def _places(self, typed: str) -> list[PanelRow]:
        users = (f"@{name}" for name in self._nicks())
        names = dict.fromkeys([*self.open_rooms.all, *self._known, *users])
        return [
            PanelRow([("", f" {escape_controls(name)}")], partial(self.go, name))
            for name in names
            if typed.casefold() in name.casefold()
        ]

    def _nicks(self) -> Iterator[str]:
        """Those that the user may mean, the likeliest first."""
        _, me = self._users.me
        spoke = (
            one.line["nick"] for one in self.open_rooms.current.lines() if one.line
        )
        for name in dict.fromkeys([*spoke, *self._users.nicks, *self._members.names]):
            if name != me:
                yield name

    def completions(self, text: str, at: int) -> list[tuple[str, int]]:
        """What *text* may become when the word before *at* is completed."""
        begin = text.rfind(" ", 0, at) + 1
        word = text[begin:at].casefold()
        after = " "
        if not word:
            return []
        if word[0] == "/" and not begin:
            names: Iterable[str] = self.commands
        elif word[0] in "#&":
            names = dict.fromkeys([*self.open_rooms.all, *self._known])
        elif word[0] == "@":
            names = (f"@{name}" for name in self._nicks())
        elif TAKES_PLACE.match(text):
            users = (f"@{name}" for name in self._nicks())
            names = dict.fromkeys([*self.open_rooms.all, *self._known, *users])
        else:
            names = self._nicks()
            after = " " if begin else ": "
        return [
            (text[:begin] + name + after + text[at:], begin + len(name + after))
            for name in names
            if name.casefold().startswith((word, f"#{word}", f"&{word}", f"@{word}"))
        ]

    # --- lists --------------------------------------------------------------------

    def search(self, words: str) -> list[str]:
        found: list[JsonObject] = []
        latest = [""]

        def ask(typed: str) -> None:
            latest[0] = typed
            found.clear()

            def item(line: JsonObject) -> list[str]:
                if typed == latest[0]:
                    found.append(line)
                return []

            if typed.strip():
                fields = {"words": typed, "limit": FOUND_LINES, "display": True}
                problem = "can't search"
                self._requests.fetch("search", problem, item, _nothing, **fields)

        def choices(_: str) -> list[PanelRow]:
            return [
                PanelRow(found_row(line), partial(self._go_to_line, line))
                for line in reversed(found)
            ]

        self.panel = Panel("search: Enter goes to the line", "search> ", choices, ask)
        self.to_type = words
        return []

    def _go_to_line(self, line: JsonObject) -> None:
        self.go(place_of_line(line))
        self.open_rooms.go_to(line)

    def cluster(self, _: str = "") -> list[str]:
        have: list[str] | None = None
        said = self.open_rooms.last_said

        def told(receipt: JsonObject) -> list[str]:
            nonlocal have
            have = receipt["have"]
            return []

        def choices(typed: str) -> list[PanelRow]:
            members = [
                member
                for name, member in self._members.known.items()
                if typed.casefold() in name.casefold()
            ]
            when = format_time(said.line["time"])[-HOUR:] if said else ""
            head, *rows = cluster_rows(members, self._status, when, have)
            picks = [partial(self.go, f"@{name}") for name, _ in rows]
            return [
                PanelRow(head[1]),
                *(
                    PanelRow(row, pick)
                    for (_, row), pick in zip(rows, picks, strict=True)
                ),
            ]

        problem = "the members are unknown"
        self._requests.fetch("members", problem, self._members.changed, _nothing)
        if said is not None:
            self._requests.ask(
                "receipt", "who has it is unknown", told, target=said.line["id"]
            )
        title = cluster_title(self._members.known.values(), self._status)
        self.panel = Panel(title, "member> ", choices, at=1)
        return []

    def help(self, _: str = "") -> list[str]:
        self.panel = Panel(
            "keys and commands: Page Down has more, Esc closes",
            "help> ",
            self._help_choices,
        )
        return []

    def _help_choices(self, typed: str) -> list[PanelRow]:
        keys = [(key.label, key.what, None) for key in KEYS]
        commands = [
            (f"{name} {one.needs or one.takes}", one.what, partial(self._begin, name))
            for name, one in self.commands.items()
        ]
        found = [
            PanelRow([("own", f" {label:<24}"), ("", what)], pick)
            for label, what, pick in [*keys, *commands]
            if typed.casefold() in f"{label} {what}".casefold()
        ]
        name, _, rest = typed.partition(" ")
        if not found and name in self.commands and rest.strip():
            row = [("own", f" {name:<24}"), ("", "Enter does it")]
            return [PanelRow(row, partial(self.typed, typed))]
        return found

    def _begin(self, command: str) -> None:
        self.to_type = f"{command} "

    # --- the rest -------------------------------------------------------------------

    def bare(self, _: str = "") -> list[str]:
        self.wants_bare = True
        return []

    def notify(self, how: str) -> list[str]:
        self.rings = how != "off"
        return [f"-- the terminal {'rings' if self.rings else 'is silent'} when called"]

    def ctrl_c(self) -> None:
        """The first time it says how to leave."""
        if self._wants_out:
            self.over = True
        self._wants_out = True
        self._note(["-- Ctrl-C again leaves, as does /quit"])


class Key(NamedTuple):
    """What keys do, by urwid's names; *label* is how people call them."""

    label: str
    what: str
    names: tuple[str, ...] = ()
    run: Callable[[FullTalk], object] = FullTalk.help


KEYS = (
    Key("Tab", "completes nicks, rooms and commands"),
    Key("Up, Down", "what was typed before"),
    Key("Page Up, Page Down", "scroll, as the wheel does"),
    Key("End", "to the newest line"),
    Key("Alt-U", "to the first that is new"),
    Key("Alt-A", "the next room with news", ("meta a",), FullTalk.next_with_news),
    Key("Alt-1 to Alt-0", "the room of that number"),
    Key(
        "Alt-Left, Ctrl-P",
        "the room before",
        ("meta left", "ctrl p"),
        lambda talk: talk.neighbour(-1),
    ),
    Key(
        "Alt-Right, Ctrl-N",
        "the next room",
        ("meta right", "ctrl n"),
        lambda talk: talk.neighbour(1),
    ),
    Key("Alt-G", "go to a room or user", ("meta g",), lambda talk: talk.go("")),
    Key("Ctrl-R", "search", ("ctrl r",), lambda talk: talk.search("")),
    Key("Alt-C", "the cluster", ("meta c",), FullTalk.cluster),
    Key("Alt-L", "the bare text, to copy it", ("meta l",), FullTalk.bare),
    Key("Alt-H, F1", "this list", ("meta h", "f1")),
    Key("Esc", "closes what is open"),
    Key("Ctrl-C twice", "leaves"),
)
"""What has no names here moves text or the cursor: ``display.py`` has it."""

RUNS: dict[str, Callable[[FullTalk], object]] = {
    **{name: key.run for key in KEYS for name in key.names},
    **{f"meta {n % 10}": partial(FullTalk.go, place=str(n)) for n in range(1, 11)},
}
"""What each key does."""

FULL_COMMANDS = {
    "/join": SlashCommand(FullTalk.join, "look into ROOM and speak there", "ROOM"),
    "/go": SlashCommand(
        FullTalk.go, "go to a room or user, by name or number", takes="[PLACE]"
    ),
    "/query": SlashCommand(FullTalk.query, "talk with one user alone", "NICK [TEXT]"),
    "/part": SlashCommand(
        FullTalk.part, "leave a room, or close a conversation", takes="[ROOM]"
    ),
    "/search": SlashCommand(
        FullTalk.search, "search in all that was said", takes="[WORDS]"
    ),
    "/cluster": SlashCommand(
        FullTalk.cluster, "the members, and who has your last line"
    ),
    "/bare": SlashCommand(FullTalk.bare, "show the bare text, to copy it"),
    "/notify": SlashCommand(
        FullTalk.notify, "whether the terminal rings", takes="[off]"
    ),
    "/help": SlashCommand(FullTalk.help, "all keys and commands"),
}


def found_row(line: JsonObject) -> Row:
    """A line that was found, in one row."""
    text = (format_message(line, show_room=True) or "").partition("\n")[0]
    return [("", f" {text}")]


def _nothing(_: JsonObject) -> list[str]:
    return []
