"""
What the user of a terminal sees: the lines of a room, who is there, how far a line got.

Each part takes the objects that the node sends (docs/reference/api.md), and gives the lines
that are to be shown for them.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from datetime import datetime, timedelta
from typing import Protocol

from msgspec import Struct

from gossipchat.client.connection import JsonObject
from gossipchat.client.formatting import (
    escape_controls,
    format_availability,
    format_message,
    format_private_room,
    format_quit_reason,
    format_room_member,
    format_time,
    format_voided_changes,
)
from gossipchat.errors import NodeStoppedError
from gossipchat.types import escape_invisible

MAX_OWN_NICKS = 8
"""Earlier nicks of the user whose lines are still known to be their own."""

Shows = Callable[[JsonObject], list[str]]
"""Takes an item or an answer, and gives the lines to be shown for it."""

FIRST_LINES = 20
"""Shown of a room when the user looks into it."""

MAX_HELD_LINES = 1000
"""Lines kept while a room's last ones are being fetched; the oldest go first."""

MAX_LINES = 200
"""Lines of a room among which the one is looked for that the user means."""

MAX_QUOTED = 40
"""Characters of a line that another one is about."""

MAX_RECEIPTS = 200
"""Messages of which it is remembered how far they got."""

EDITED = ("say", "emote", "notice", "private")
REACTED = (*EDITED, "topic")

OF_SEVERAL = {
    "is here": "are here",
    "is back": "are back",
    "is gone": "are gone",
    "has left": "have left",
    "can't be reached": "can't be reached",
}
"""News that are told of several at once: when a network splits, half of all go."""

OVERTAKEN_BY = timedelta(seconds=5)
"""So much sooner may a line come than the news that its user is here."""

ALIVE, SUSPECT, DEAD, LEFT = "alive", "suspect", "dead", "left"


class ShownRooms(Protocol):
    """What a user sees of the rooms, in whatever way."""

    @property
    def room(self) -> str:
        """The one that they look into, and speak in."""

    def open(self, room: str) -> None:
        """Look into *room*."""

    def said(self, line: JsonObject) -> list[str]:
        """*line* was said just now, in any room."""

    def last_own(self, author: str, nick: str) -> JsonObject | None:
        """What *nick* at the node *author* said last in this one."""

    def last_of(self, nick: str) -> JsonObject | None:
        """What *nick* said last, or anybody if that is empty."""


class RoomView:
    """The room that the user looks into: each line once, in order of arrival."""

    def __init__(self, requests: PendingRequests) -> None:
        self._room = ""
        self._requests = requests
        self._page: PendingRequest | None = None
        """The request for the room's last lines."""
        self._newest = 0
        self._held: deque[JsonObject] | None = None
        """What is said while the last lines are fetched; None: they are here."""
        self._shown: deque[JsonObject] = deque(maxlen=MAX_LINES)

    @property
    def room(self) -> str:
        """Its name."""
        return self._room

    def open(self, room: str) -> None:
        """Look into *room*: its last lines come, then what is said there meanwhile."""
        self._room = room
        self._newest = 0
        self._held = deque(maxlen=MAX_HELD_LINES)
        self._shown.clear()
        self._requests.drop(self._page)
        problem = "the last lines are missing"
        self._page = self._requests.fetch(
            "tail", problem, self._show, self._fetched, room=room, last=FIRST_LINES
        )

    def said(self, line: JsonObject) -> list[str]:
        """*line* was said just now, here or elsewhere."""
        if line["room"] != self.room:
            if "muted" in line:
                return []
            elsewhere = format_message(line, show_room=True)
            return [elsewhere] if elsewhere else []
        if self._held is not None:
            self._held.append(line)
            return []
        return self._show(line)

    def _show(self, line: JsonObject) -> list[str]:
        if line["n"] <= self._newest:
            return []
        self._newest = line["n"]
        target = self._target(line)
        about = _quoted(target)
        if line["kind"] in ("redact", "hide") and target is not None:
            if line["kind"] == "redact" and user_of(target) != user_of(line):
                return []  # nobody takes back what another one said
            about = f"the line of {format_time(target['time'])}"
            target.update(redacted=True, text="", edited=None)
        if line.get("muted", self.room) != self.room:
            return []  # a user; a muted room is shown to who looks into it
        text = format_message(line, target_summary=about)
        self._shown.append(line)
        return [text] if text else []

    def _fetched(self, _: JsonObject) -> list[str]:
        held, self._held = self._held or (), None
        return [text for line in held for text in self._show(line)]

    def _target(self, line: JsonObject) -> JsonObject | None:
        """What *line* is about, if it was shown."""
        found = (one for one in self._shown if one["id"] == line.get("target"))
        return next(found, None)

    def last_own(self, author: str, nick: str) -> JsonObject | None:
        """What *nick* at the node *author* said last."""
        for line in reversed(self._shown):
            own = user_of(line) == (author, nick)
            if own and line["kind"] in EDITED and not line.get("redacted"):
                return line
        return None

    def last_of(self, nick: str) -> JsonObject | None:
        """What *nick* said last, or anybody if that is empty."""
        for line in reversed(self._shown):
            names = ("", line["nick"], line.get("display_nick"))
            if line["kind"] in REACTED and nick in names:
                return line
        return None


def place_of_line(line: JsonObject) -> str:
    """Where *line* stands: two people of one nick have a conversation each."""
    return str(line.get("conversation") or line["room"] or "")


def user_of(line: JsonObject) -> tuple[str | None, str]:
    """Who said *line*."""
    return line.get("author"), line["nick"]


def _quoted(line: JsonObject | None) -> str | None:
    """Who said what, in short; None: nothing is left of it."""
    if line is None or line.get("redacted"):
        return None
    text = line.get("edited") or line["text"]
    short = text if len(text) <= MAX_QUOTED else f"{text[:MAX_QUOTED]}…"
    return f"<{escape_controls(line.get('display_nick') or line['nick'])}> {escape_controls(short)}"


class UsersView:
    """
    The users, as the node tells them.

    Args:
        author, nick: whose own changes are not told.
    """

    def __init__(self, author: str, nick: str) -> None:
        self.me = author, nick
        self.former: deque[tuple[str, str]] = deque(maxlen=MAX_OWN_NICKS)
        """What ``me`` was before the user took new nicks."""
        self._users: dict[tuple[str, str], JsonObject] = {}

    def forget(self) -> None:
        """All are told anew."""
        self._users.clear()

    def names(self, room: str) -> list[str]:
        """Who is in *room*, and how they are."""
        return [
            escape_invisible(user["nick"]) + _in_brackets(user)
            for user in sorted(self._users.values(), key=lambda one: str(one["nick"]))
            if room in user["rooms"]
        ]

    @property
    def nicks(self) -> list[str]:
        """Of all, sorted."""
        return sorted({user["nick"] for user in self._users.values()})

    def is_reachable(self, nick: str) -> bool:
        """Whether a user called *nick* (or ``NICK@NODE``) is here."""
        return any(user["reachable"] for user in self._called(nick))

    def place(self, nick: str) -> str:
        """
        The conversation that ``NICK~abcd`` or ``NICK@NODE`` means. Whom a bare nick
        means the node decides, which also knows those who are not here now.
        """
        meant = self._called(nick) if "~" in nick or "@" in nick else []
        if len(meant) != 1:
            return f"@{nick}"
        return place_of_user(meant[0])

    def known(self, user: JsonObject) -> JsonObject | None:
        """*user* as they were told last."""
        return self._users.get((user["id"], user["account"]))

    def about(self, nick: str) -> list[str]:
        """Where those called *nick* are, and how."""
        return [
            f"-- {escape_invisible(user['nick'])}{_in_brackets(user)} is at"
            f" {escape_invisible(user['node'])} since {format_time(user['since'])},"
            f" in {escape_controls(', '.join(user['rooms'])) or 'no room'}"
            for user in self._called(nick)
        ]

    def _called(self, nick: str) -> list[JsonObject]:
        """Whom ``NICK``, ``NICK~abcd`` or ``NICK@NODE`` may mean."""
        name, _, node = nick.casefold().partition("@")
        return [
            user
            for user in self._users.values()
            if name in (user["nick"].casefold(), _speaker(user)[1].casefold())
            and node in ("", user["node"].casefold())
        ]

    def changed(self, user: JsonObject, room: str) -> list[str]:
        """What there is to tell somebody in *room* about *user*."""
        key = user["id"], user["account"]
        was = self._users.pop(key, None)
        if (
            "conversation" in user and "time" in user
        ):  # its nick is not enough for others either
            nick = _speaker(user)[1]
            for other in self._called(nick):
                other.setdefault("conversation", f"@{nick}@{other['node']}".casefold())
        if user.get("online", True):
            self._users[key] = user
            if was is not None and _speaker(was) == self.me != _speaker(user):
                self.former.append(self.me)
                self.me = _speaker(user)
        if "time" not in user or _speaker(user) == self.me:
            return []
        news = _news(was, user, room)
        who = f"{escape_invisible(user['nick'])} (at {escape_invisible(user['node'])})"
        return [NewsNote(user, (who,), news)] if news else []


def place_of_user(user: JsonObject) -> str:
    """The conversation with *user*."""
    return str(user.get("conversation") or f"@{_speaker(user)[1]}".casefold())


def _speaker(user: JsonObject) -> tuple[str, str]:
    """*user* as their lines have it: without the ``~abcd`` of a nick that is taken."""
    return user["id"], user["nick"].removesuffix(f"~{user['id'][:4]}")


def _news(was: JsonObject | None, user: JsonObject, room: str) -> str | None:
    was_here = was is not None and room in was["rooms"]
    if was and was["nick"] != user["nick"] and room == place_of_user(user):
        return f"was called {escape_invisible(was['nick'])}"
    if not user.get("online", True):
        gone = "has left" if user["reachable"] else "is gone with that node"
        return gone + format_quit_reason(user) if was_here else None
    if room not in user["rooms"]:
        return (
            f"has left {escape_controls(room)}{format_quit_reason(user)}"
            if was_here
            else None
        )
    if was is None or not was_here:
        return "is here" + _in_brackets(user)
    if was["nick"] != user["nick"]:
        return f"was called {escape_invisible(was['nick'])}"
    if was["away"] != user["away"]:
        return (
            "is back"
            if user["away"] is None
            else f"is away: {escape_controls(user['away'])}"
        )
    return None


def _in_brackets(user: JsonObject) -> str:
    why = format_availability(user)
    return escape_controls(f" ({why})") if why else ""


class MembersView:
    """
    The members, as the node tells them.

    Args:
        me: the name of the node, of whose own changes nothing is told.
    """

    def __init__(self, me: str) -> None:
        self._me = me
        self.known: dict[str, JsonObject] = {}
        """All of them, by name."""
        self._told: dict[str, str] = {}

    def by_status(self) -> list[str]:
        """``-- alive: anna, ben``: a line for each status that somebody has."""
        names: dict[str, list[str]] = {ALIVE: [], SUSPECT: [], DEAD: [], LEFT: []}
        for name, member in sorted(self.known.items()):
            names[member["status"]].append(escape_invisible(name))
        return [
            f"-- {status}: {', '.join(who)}" for status, who in names.items() if who
        ]

    @property
    def names(self) -> list[str]:
        """Of all that did not leave."""
        return sorted(
            name for name, member in self.known.items() if member["status"] != LEFT
        )

    @property
    def lost(self) -> list[str]:
        """Of those that can't be reached."""
        return sorted(
            name for name, member in self.known.items() if member["status"] == DEAD
        )

    def split(self, rest: str) -> tuple[str, str]:
        """``NICK TEXT`` in two; a member's name in front may hold spaces."""
        known = sorted(self.known, key=len, reverse=True)
        for name in (one for one in known if " " in one):
            before, found, text = rest.partition(f"{name} ")
            if found and (not before or (before[-1] == "@" and " " not in before)):
                return before + name, text
        nick, _, text = rest.partition(" ")
        return nick, text

    def is_reachable(self, name: str) -> bool:
        """Whether a member of that name is not known to be gone."""
        member = self.known.get(name)
        return member is not None and member["status"] in (ALIVE, SUSPECT)

    def changed(self, member: JsonObject) -> list[str]:
        """What there is to tell about *member*."""
        name, status = member["name"], member["status"]
        self.known[name] = member
        told = self._told.get(name)
        if status in (SUSPECT, told):
            return []  # suspicions come and go
        self._told[name] = status
        if name == self._me or "time" not in member:
            return []
        here = "is back" if told else "is here"
        gone = (
            "can't be reached" if member.get("cause") == "unresponsive" else "is gone"
        )
        news = {DEAD: gone, LEFT: "has left"}.get(status, here)
        return [NewsNote(member, (escape_invisible(name),), news)]


class PrivateRoomsView:
    """Who can read the user's private rooms. It is told whenever that changes."""

    def __init__(self) -> None:
        self.known: dict[str, JsonObject] = {}

    def rows(self, name: str) -> list[str]:
        """Who can read the room *name*."""
        if name not in self.known:
            return [
                f"-- you have no room {escape_controls(name)}; /private NAME makes one"
            ]
        rows = format_private_room(self.known[name], _commands(name))
        return [f" {row}" if row[0] == " " else f"-- {row}" for row in rows]

    def changed(self, room: JsonObject) -> list[str]:
        """The node has told of *room*."""
        name, commands = escape_controls(room["room"]), _commands(room["room"])
        was, self.known[room["room"]] = self.known.get(room["room"]), room
        if not room["members"]:
            return self.rows(room["room"]) if was and was["members"] else []
        if not (was and was["members"]):
            host = format_room_member(room["invited_by"])
            ways = f"{commands['join']}, or {commands['leave']}"
            invitation = f"-- {host} invites you to a private room: {ways}"
            return [invitation] if room["state"] == "invited" else []
        old, new = (
            {
                one["user"].rpartition("=")[2]: format_room_member(one)
                for one in each["members"]
            }
            for each in (was, room)
        )
        known = format_voided_changes(was, commands)
        return [
            *(f"-- {new[id]} can read {name} now" for id in new if id not in old),
            *(f"-- {old[id]} can read {name} no more" for id in old if id not in new),
            *(
                f"-- in {name}, {row}"
                for row in format_voided_changes(room, commands)
                if row not in known
            ),
        ]


def _commands(room: str) -> dict[str, str]:
    ways = {
        "join": f"/join {escape_controls(room)}",
        "leave": f"/resign {escape_controls(room)}",
    }
    return {**ways, "invite": "/invite", "kick": "/kick"}


class ReceiptsView:
    """Who has what this node's users said; a line's id may come later than that."""

    def __init__(self) -> None:
        self._counts: dict[str, str] = {}
        self._last = ""

    @property
    def of_the_last(self) -> str:
        """``7/9``: how many of how many have what was said last; or nothing."""
        return self._counts.get(self._last, "")

    def said(self, answer: JsonObject) -> list[str]:
        """The node has taken what was said last."""
        self._last = str(answer.get("id", self._last))
        return []

    def changed(self, receipt: JsonObject) -> list[str]:
        """A line got further; of a large cluster only some members are counted."""
        self._counts[receipt["id"]] = receipt_text(receipt)
        if len(self._counts) > MAX_RECEIPTS:
            del self._counts[next(iter(self._counts))]
        return []


def receipt_text(receipt: JsonObject) -> str:
    """``7/9``: how many have a line; ``42/65 of 90`` where only some are counted."""
    of, members = receipt["of"], receipt["members"]
    some = f" of {members}" if members > of else ""
    return f"{len(receipt['have'])}/{of}{some}"


class NewsNote(str):
    """``14:02 -- anna, bert are gone``; *about* is the last such member or user."""

    about: JsonObject
    who: tuple[str, ...]
    what: str

    def __new__(cls, about: JsonObject, who: tuple[str, ...], what: str) -> NewsNote:
        words = OF_SEVERAL[what] if len(who) > 1 else what
        text = f"{format_time(about['time'])} -- {', '.join(who)} {words}"
        news = super().__new__(cls, text)
        news.about, news.who, news.what = about, who, what
        return news

    def together_with(self, last: str) -> NewsNote | None:
        """Both in one line, if *last* says the same of others, in the same minute."""
        if not isinstance(last, NewsNote) or self.what not in OF_SEVERAL:
            return None
        if last._kind != self._kind or self.who[0] in last.who:
            return None
        return NewsNote(self.about, last.who + self.who, self.what)

    @property
    def _kind(self) -> tuple[str, str, bool]:
        return format_time(self.about["time"]), self.what, "nick" in self.about

    def is_overtaken_by(self, line: JsonObject) -> bool:
        """Whether it tells that somebody has come who has said *line* just now."""
        if not (line and self.what == "is here" and "nick" in self.about):
            return False
        told, said = (datetime.fromisoformat(one["time"]) for one in (self.about, line))
        return user_of(line) == _speaker(self.about) and abs(told - said) < OVERTAKEN_BY


class Problem(str):
    """A line that says what went wrong."""

    __slots__ = ()


class PendingRequest(Struct, frozen=True, eq=False):
    """A request under way: what shows its items, and what its end."""

    do: str
    fields: JsonObject
    item: Shows
    end: Shows
    endless: bool = False

    @property
    def speaks(self) -> bool:
        """Whether it says something: such ones are asked in turn."""
        return "token" in self.fields


class PendingRequests:
    """
    What was asked of the node, and what its answers become: lines to be shown.

    What is said waits until all that was said before it is on disk, so that it comes in
    order, however fast.

    Args:
        send: sends a request, and says under which number (``Client.send``).
    """

    def __init__(self, send: Callable[..., int]) -> None:
        self._send = send
        self._open: dict[int, PendingRequest] = {}
        self._unsaid: deque[PendingRequest] = deque()
        self._too_fast: PendingRequest | None = None
        self.retry_after: float | None = None
        """Seconds after which what came too fast is to be asked again (``retry``)."""

    @property
    def unanswered(self) -> int:
        """How many requests are under way, those apart that never end."""
        waiting = len(self._unsaid) + (self._too_fast is not None)
        return waiting + sum(not request.endless for request in self._open.values())

    @property
    def unsaid(self) -> int:
        """How much of what is to be said is not on disk yet."""
        waiting = len(self._unsaid) + (self._too_fast is not None)
        return waiting + sum(request.speaks for request in self._open.values())

    def retry(self) -> None:
        """Ask again for what came too fast."""
        request, self._too_fast, self.retry_after = self._too_fast, None, None
        if request is not None:
            self._send_now(request)

    def resume(self, begin: Callable[[], None]) -> None:
        """Over a new connection: *begin*, then ask again for what was not answered."""
        unanswered, self._open = self._open, {}
        begin()
        for request in unanswered.values():
            self._send_now(request)

    def _ask(self, request: PendingRequest) -> PendingRequest:
        if request.speaks and self.unsaid:
            self._unsaid.append(request)
        else:
            self._send_now(request)
        return request

    def _send_now(self, request: PendingRequest) -> None:
        try:
            number = self._send(request.do, **request.fields)
        except NodeStoppedError:  # whoever reads learns it, too
            number = min(self._open, default=0) - 1  # kept for ``resume``
        self._open[number] = request

    def ask(
        self, do: str, problem: str, then: Shows | None = None, **fields: object
    ) -> list[str]:
        """Ask; *then* gets the answer. If the node declines, *problem* is told."""

        def end(message: JsonObject) -> list[str]:
            if then is None or "error" in message:
                return []
            return then(message.get("ok", {}))

        self.fetch(do, problem, _nothing, end, **fields)
        return []

    def fetch(
        self, do: str, problem: str, item: Shows, end: Shows, **fields: object
    ) -> PendingRequest:
        """*item* gets what there is; *end* comes after the last, or after *problem*."""

        def ended(message: JsonObject) -> list[str]:
            if "error" not in message:
                return end(message)
            reason = escape_controls(message["error"]["text"])
            return [Problem(f"-- {escape_controls(problem)} ({reason})"), *end(message)]

        return self._ask(PendingRequest(do, fields, item, ended))

    def follow(self, do: str, item: Shows, **fields: object) -> PendingRequest:
        """*item* gets what comes, for ever."""
        return self._ask(PendingRequest(do, fields, item, _nothing, endless=True))

    def drop(self, request: PendingRequest | None) -> None:
        """Show nothing more of *request*."""
        self._open = {n: one for n, one in self._open.items() if one is not request}

    def answered(self, message: JsonObject) -> list[str]:
        """What is to be shown now that the node has sent *message*."""
        number = message.get("id", 0)
        request = self._open.get(number)
        if request is None:
            return []
        if "item" in message:
            return request.item(message["item"])
        if not request.endless:
            del self._open[number]
        error = message.get("error", {})
        if error.get("kind") == "rate_limited":
            self._too_fast, self.retry_after = request, error["retry_after"]
            return []
        if request.speaks and self._unsaid:
            self._send_now(self._unsaid.popleft())
        return request.end(message)


def _nothing(_: JsonObject) -> list[str]:
    return []
