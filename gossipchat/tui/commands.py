"""
One user at a terminal: text is said, a slash begins a command.

To add a command, add a row to ``COMMANDS`` and its method to ``Talk``.
"""

from __future__ import annotations

import re
import secrets
from collections.abc import Callable
from functools import partial
from typing import Any

from msgspec import Struct

from gossipchat.client.connection import JsonObject
from gossipchat.client.formatting import (
    escape_controls,
    format_message,
    format_room_modes,
)
from gossipchat.errors import UsageError
from gossipchat.tui.view import (
    MembersView,
    PendingRequests,
    PrivateRoomsView,
    ReceiptsView,
    RoomView,
    ShownRooms,
    UsersView,
)
from gossipchat.types import any_room_name

LOBBY = "#lobby"

FOUND_LINES = 20
"""Of what is searched for, the newest."""

ALIASES = {
    **dict.fromkeys(("/j", "/channel"), "/join"),
    **dict.fromkeys(("/leave", "/close", "/wc"), "/part"),
    **dict.fromkeys(("/names", "/n", "/whois", "/wi"), "/who"),
    **dict.fromkeys(("/window", "/win", "/w", "/buffer"), "/go"),
    **dict.fromkeys(("/exit", "/bye", "/signoff"), "/quit"),
    "/m": "/msg",
    "/t": "/topic",
    "/ignore": "/mute",
    "/unignore": "/unmute",
    "/q": "/query",
    "/list": "/rooms",
    "/lastlog": "/search",
    "/action": "/me",
    "/back": "/away",
    "/receipt": "/cluster",
}
"""What fingers remember from irssi and weechat."""

LEAVING = (":q", ":quit")

COMMAND = re.compile("/[^/\\W]")
"""How a command begins; what else does with a slash, as pasted code may, is text."""

NO_TEXT = '""'
"""An empty text, as in a shell: what is typed has no other way to say so."""


class Talk:
    """
    A user's conversation with a node. Each call gives the lines that are to be shown.

    Args:
        send: sends a request, and says under which number (``Client.send``).
        me: the name of the node, of whose own changes nothing is told.
        author: its identity, in hex.
        nick: what the user is called.
        since: the number of the last line that was there before.
    """

    def __init__(
        self,
        send: Callable[..., int],
        me: str,
        author: str = "",
        nick: str = "",
        since: int = 0,
    ) -> None:
        self.over = False
        """Whether the user wants to leave."""
        self.commands = COMMANDS
        self._requests = requests = PendingRequests(send)
        self._receipts = ReceiptsView()
        self._members = MembersView(me)
        self._private = PrivateRoomsView()
        self._users = UsersView(author, nick)
        self._view = self._new_view()
        self._away = ""
        self._since = since
        self._tail = requests.follow("tail", self._said, follow=True, since=since)
        requests.follow("members", self._members.changed, follow=True)
        self._view.open(LOBBY)
        self._log_in()
        requests.follow("users", self._user_changed, follow=True)
        requests.follow("receipts", self._got_further)
        requests.follow("private_rooms", self._readers_changed, follow=True)

    def _user_changed(self, user: JsonObject) -> list[str]:
        return self._users.changed(user, self._view.room)

    def _readers_changed(self, room: JsonObject) -> list[str]:
        return self._private.changed(room)

    def _new_view(self) -> ShownRooms:
        return RoomView(self._requests)

    def _got_further(self, receipt: JsonObject) -> list[str]:
        return self._receipts.changed(receipt)

    def _log_in(self) -> None:
        problem = "others can't see that you are here"
        self._requests.ask("login", problem)
        for room in self._rooms_joined():
            self._requests.ask("join", problem, room=room)
        if self._away:
            self.away(self._away)

    def _rooms_joined(self) -> list[str]:
        """Where others see the user."""
        return [self._view.room]

    def _said(self, line: JsonObject) -> list[str]:
        self._since = line["n"]
        return self._view.said(line)

    def resume(self) -> None:
        """The node was started again: go on where its last answer left off."""
        self._requests.drop(self._tail)
        self._users.forget()
        self._requests.resume(self._log_in)
        self._tail = self._requests.follow(
            "tail", self._said, follow=True, since=self._since
        )

    @property
    def prompt(self) -> str:
        """``#lobby 7/9> ``: the room, and who has what was said last."""
        return (
            f"{escape_controls(self._view.room)} {self._receipts.of_the_last}".rstrip()
            + "> "
        )

    @property
    def unanswered(self) -> int:
        """How many requests are under way, those apart that never end."""
        return self._requests.unanswered

    @property
    def retry_after(self) -> float | None:
        """Seconds until ``retry`` is to be called; None: nothing came too fast."""
        return self._requests.retry_after

    def retry(self) -> None:
        """Say again what came too fast."""
        self._requests.retry()

    def answered(self, message: JsonObject) -> list[str]:
        """The node has sent *message*."""
        return self._requests.answered(message)

    def typed(self, line: str) -> list[str]:
        """
        The user has ended a line. Call it when nothing is ``unanswered``: then what is
        said comes in order, however much was pasted.
        """
        text = line.strip()
        if not text:
            return []
        if text in LEAVING:
            return self.quit()
        if COMMAND.match(text) is None:
            escaped = COMMAND.match(text[1:])  # //me says /me
            return self._say("say", text[1:] if escaped else line.rstrip())
        word, _, rest = text.partition(" ")
        known = ALIASES.get(word.lower(), word.lower())
        command = self.commands.get(known)
        if command is None:
            return [
                f"-- there is no {escape_controls(word)}; /help lists what there is"
            ]
        rest = rest.strip()
        if command.needs and not rest:
            return [f"-- {word} needs {command.needs}"]
        if word.lower().endswith("ignore") and rest[:1].isalnum():
            rest = f"@{rest}"  # irssi's takes a nick, where ours takes a room
        return command.run(self, rest)

    # --- speaking -----------------------------------------------------------

    def _say(self, do: str, text: str, room: str | None = None) -> list[str]:
        then = self._receipts.said if room is None else partial(self._wrote, room[1:])
        fields = {"room": room or self._view.room, "text": text, "token": new_token()}
        return self._requests.ask(do, f"not said: {text}", then, **fields)

    def act(self, text: str) -> list[str]:
        return self._say("me", text)

    def tell(self, rest: str) -> list[str]:
        nick, text = self._members.split(rest)
        if not text:
            return ["-- /msg needs NICK TEXT"]
        if nick.startswith("&"):  # were it refused, it would be offered for this room
            return [
                f"-- /msg is for people: /join {escape_controls(nick)}, and say it there"
            ]
        return self._say("say", text.strip(), self._users.place(nick.removeprefix("@")))

    def _wrote(self, nick: str, answer: JsonObject) -> list[str]:
        """A private message to *nick* is on disk: is anybody there to read it?"""
        self._receipts.said(answer)
        if self._members.is_reachable(nick) or self._users.is_reachable(nick):
            return []
        return [f"-- {escape_controls(nick)} is not here now, and gets it later"]

    def topic(self, text: str) -> list[str]:
        if text:
            return self._say("topic", "" if text == NO_TEXT else text)
        here: list[str] = [f"-- {escape_controls(self._view.room)} has no topic"]

        def look(room: JsonObject) -> list[str]:
            if room["room"] == self._view.room and room["topic"]:
                here[:] = [f"-- the topic is: {escape_controls(room['topic'])}"]
            return []

        self._requests.fetch("rooms", "the topic is unknown", look, lambda _: here)
        return []

    # --- about lines --------------------------------------------------------

    def edit(self, text: str) -> list[str]:
        return self._refer("edit", self._view.last_own(*self._users.me), text=text)

    def redact(self, _: str) -> list[str]:
        return self._refer("redact", self._view.last_own(*self._users.me))

    def react(self, rest: str) -> list[str]:
        emoji, _, nick = rest.partition(" ")
        return self._refer("react", self._view.last_of(nick.strip()), text=emoji)

    def _refer(self, do: str, line: JsonObject | None, **text: str) -> list[str]:
        if line is None:
            return [f"-- there is no line here to {do}"]
        problem, then = f"could not {do} that line", self._receipts.said
        fields = {"target": line["id"], "token": new_token(), **text}
        return self._requests.ask(do, problem, then, **fields)

    # --- rooms and people ---------------------------------------------------

    def _unclear(self, room: str) -> list[str]:
        """``family`` is short for ``#family``, but not for who has a ``&family``."""
        bare = room.casefold()
        if f"&{bare}" not in self._private.known or bare.isdecimal():
            return []
        return [f"-- write &{bare} for the private room, or #{bare} for the open one"]

    def join(self, room: str) -> list[str]:
        if told := self._unclear(room):
            return told
        try:
            name = any_room_name(room)
        except UsageError as mistake:
            return [f"-- {escape_controls(str(mistake))}"]
        if name[0] == "#":
            self._requests.ask("join", "others can't see that you are there", room=name)
        self._view.open(name)
        readers = self._enter_private(name) if name[0] == "&" else []
        return [f"-- now in {escape_controls(name)}", *readers]

    def _enter_private(self, name: str) -> list[str]:
        """Take the invitation, if there is one; tell who can read the room."""
        if self._private.known.get(name, {}).get("state") != "invited":
            return self._private.rows(name)

        def joined(room: JsonObject) -> list[str]:
            return [*self._readers_changed(room), *self._private.rows(name)]

        problem = f"could not join {name}"
        return self._requests.ask("room", problem, joined, room=name, join=True)

    def private(self, name: str) -> list[str]:
        problem = "there is no new room"
        return self._requests.ask(
            "room", problem, self._founded, room=name, private=True
        )

    def again(self, nicks: str) -> list[str]:
        fields = {"room": self._view.room, "recreate": nicks.split()}
        return self._requests.ask(
            "room", "there is no new room", self._founded, **fields
        )

    def _founded(self, room: JsonObject) -> list[str]:
        self._readers_changed(room)
        return [*self.join(room["room"]), "-- /invite NICK lets somebody in"]

    def resign(self, room: str) -> list[str]:
        return self._requests.ask("room", "nothing has changed", room=room, leave=True)

    def rooms(self, _: str) -> list[str]:
        def listed(room: JsonObject) -> list[str]:
            topic = f": {escape_controls(room['topic'])}" if room["topic"] else ""
            return [
                f"-- {escape_controls(room['room'])} ({room.get('users', 0)}){topic}"
            ]

        self._requests.fetch("rooms", "the rooms are unknown", listed, lambda _: [])
        return []

    def search(self, words: str) -> list[str]:
        def found(line: JsonObject) -> list[str]:
            text = format_message(line, show_room=True)
            return [text] if text else []

        fields = {"words": words, "limit": FOUND_LINES, "display": True}
        self._requests.fetch("search", "can't search", found, lambda _: [], **fields)
        return []

    def who(self, name: str) -> list[str]:
        room = name.casefold() or self._view.room
        if room[0] not in "#&":
            nick = room.removeprefix("@")
            return self._users.about(nick) or [
                f"-- {escape_controls(nick)} is not here now"
            ]
        if room[0] == "&":
            return self._private.rows(room)
        here = self._users.names(room)
        listed = f"-- in {escape_controls(room)}: {', '.join(here)}"
        return [*([listed] if here else []), *self._members.by_status()]

    def mute(self, place: str) -> list[str]:
        problem = f"could not mute {place}" if place else "what is muted is unknown"
        return self._requests.ask("mute", problem, self._muted, room=place or None)

    def unmute(self, place: str) -> list[str]:
        problem = f"could not unmute {place}"
        return self._requests.ask("unmute", problem, self._muted, room=place)

    def _muted(self, answer: JsonObject) -> list[str]:
        names = ", ".join(map(escape_controls, answer["muted"]))
        return [f"-- muted: {names or 'nobody, nothing'}"]

    def nick(self, nick: str) -> list[str]:
        def renamed(answer: JsonObject) -> list[str]:
            return [f"-- you are {escape_controls(answer['nick'])} now"]

        return self._requests.ask("nick", "you keep your nick", renamed, nick=nick)

    def away(self, why: str) -> list[str]:
        self._away = why
        self._requests.ask("away", "others can't see that", text=why or None)
        return ["-- you are away" if why else "-- you are back"]

    # --- rules of the room --------------------------------------------------

    def mode(self, modes: str) -> list[str]:
        def told(rules: JsonObject) -> list[str]:
            return [f"-- {row}" for row in format_room_modes(rules)]

        room, problem = self._view.room, "the rules stay as they are"
        return self._requests.ask("mode", problem, told, room=room, text=modes or None)

    def kick(self, words: str) -> list[str]:
        who, _, why = words.partition(" ")
        room, problem = self._view.room, f"{who} stays"
        return self._requests.ask("kick", problem, room=room, user=who, text=why)

    def invite(self, words: str) -> list[str]:
        who, *more = words.split()
        if more not in ([], ["history"]):
            return ["-- /invite takes one NICK, and perhaps the word history"]
        problem = f"{who} is not invited"
        return self._requests.ask(
            "invite_to",
            problem,
            None,
            room=self._view.room,
            user=who,
            **dict.fromkeys(more, True),
        )

    # --- the rest -----------------------------------------------------------

    def help(self, _: str) -> list[str]:
        listed = [
            f"   {f'{name} {one.needs or one.takes}':<20} {one.what}"
            for name, one in self.commands.items()
        ]
        ways_out = f"   {' or '.join(LEAVING)} leave too"
        return ["-- what you type is said, except:", *listed, ways_out]

    def quit(self, _: str = "") -> list[str]:
        self.over = True
        return []


def new_token() -> str:
    """With it something is said once, though the node ends before it can answer."""
    return secrets.token_hex(8)


class SlashCommand(Struct, frozen=True):
    """A line that begins with a slash; *needs* names what must follow, if anything."""

    run: Callable[[Any, str], list[str]]
    what: str
    needs: str = ""
    takes: str = ""
    """What may follow."""


COMMANDS = {
    "/join": SlashCommand(Talk.join, "look into ROOM and speak there", "ROOM"),
    "/msg": SlashCommand(Talk.tell, "tell one user alone", "NICK TEXT"),
    "/me": SlashCommand(Talk.act, "say what you do", "TEXT"),
    "/topic": SlashCommand(
        Talk.topic, 'show the topic, or set it; "" removes it', takes="[TEXT]"
    ),
    "/edit": SlashCommand(Talk.edit, "put TEXT in the place of your last line", "TEXT"),
    "/redact": SlashCommand(Talk.redact, "take your last line back"),
    "/react": SlashCommand(
        Talk.react, "answer the last line, or NICK's", "EMOJI [NICK]"
    ),
    "/nick": SlashCommand(Talk.nick, "be called NICK, and at the next start", "NICK"),
    "/away": SlashCommand(Talk.away, "be away; without WHY be back", takes="[WHY]"),
    "/mode": SlashCommand(
        Talk.mode, "the rules of the room, or change them: +m, +o NICK", takes="[MODES]"
    ),
    "/kick": SlashCommand(Talk.kick, "put somebody out of the room", "NICK [WHY]"),
    "/invite": SlashCommand(
        Talk.invite, "let somebody in, and read a private room's past", "NICK [history]"
    ),
    "/private": SlashCommand(
        Talk.private, "new private room: its members alone read it", "NAME"
    ),
    "/resign": SlashCommand(Talk.resign, "be its member no more, or decline", "&ROOM"),
    "/again": SlashCommand(
        Talk.again, "leave it for a new one with these members", "NICK..."
    ),
    "/mute": SlashCommand(
        Talk.mute, "see nothing more of a room or user", takes="[ROOM|@NICK]"
    ),
    "/unmute": SlashCommand(Talk.unmute, "see them again", "ROOM|@NICK"),
    "/who": SlashCommand(
        Talk.who, "who is here and in the cluster, or where NICK is", takes="[NICK]"
    ),
    "/rooms": SlashCommand(Talk.rooms, "the rooms, how many are there, the topics"),
    "/search": SlashCommand(Talk.search, "the last lines with all WORDS", "WORDS"),
    "/help": SlashCommand(Talk.help, "this list"),
    "/quit": SlashCommand(Talk.quit, "leave"),
}
