"""
What clients say: in rooms, to users, to the node itself, and what they take back.

An entry of the node's log comes of each message, and the message is shown when that is
on disk. Who speaks too fast for the node waits; nothing is refused for that.
"""

from __future__ import annotations

from collections.abc import Mapping

from msgspec import Struct, field
from twisted.python.failure import Failure

from gossipchat.errors import GossipChatError, RateLimitError, UsageError
from gossipchat.frontends.irc.client import Call, Command
from gossipchat.frontends.irc.history import place_called
from gossipchat.frontends.irc.lines import UNREACT
from gossipchat.frontends.irc.message import tags_text
from gossipchat.frontends.irc.registration import (
    MAX_MULTILINE_BYTES,
    MAX_MULTILINE_LINES,
)
from gossipchat.frontends.irc.rooms import exists, room_called
from gossipchat.frontends.irc.status import STATUS, answer
from gossipchat.node.api import UNKNOWN_RECIPIENT, EntryId, User, casefold_name

MAX_TARGETS = 4

ACTION = "\1ACTION "

NOT_KEPT = ("+typing", "+draft/typing")
"""Tags of what nobody wants to read later: they go no further."""

REPLY = ("+reply", "+draft/reply")
REACT = "+draft/react"

MAX_REACTIONS = 1_000
"""Of a room, among which the one is looked for that is taken back."""

ABSENT = "not here now; has it when back"


async def privmsg(call: Call) -> None:
    """PRIVMSG TARGET,TARGET :TEXT."""
    if call.request.tags.get("batch") is not None:
        _add_to_batch(call)
    elif not call.params:
        call.reply("411", "No recipient given (PRIVMSG)")
    elif len(call.params) < 2 or not call.params[1].strip():
        call.reply("412", "No text to send")
    else:
        await _say(call, call.params[1], "say")


async def notice(call: Call) -> None:
    """NOTICE TARGET,TARGET :TEXT; never answered with an error."""
    if call.request.tags.get("batch") is not None:
        _add_to_batch(call)
    elif len(call.params) >= 2 and call.params[1].strip():
        await _say(call, call.params[1], "notice")


async def tagmsg(call: Call) -> None:
    """TAGMSG TARGET: a reaction, or tags alone."""
    tags = _kept(call.request.client_tags)
    if not tags:
        return
    target = next((tags[name] for name in REPLY if name in tags), "")
    try:
        id = EntryId.parse(target)
    except UsageError:
        id = None
    if id and REACT in tags:
        await _speak(call, Saying("react", tags[REACT], tags, target=id))
    elif id and UNREACT in tags and (own := await _reaction(call, id, tags[UNREACT])):
        await _speak(call, Saying("redact", "", tags, target=own))
    else:
        for place in call.params[0].split(",")[:MAX_TARGETS]:
            await _say_to(call, place, Saying("tagmsg", "", tags))


async def _reaction(call: Call, to: EntryId, emoji: str) -> EntryId | None:
    """The entry by which the user has answered *to* with *emoji*."""
    await call.client.said()
    node, place = call.network.node, await place_called(call, call.params[0])
    if place is None:
        return None
    wanted = node.key, call.user.session.nick, emoji, to
    for one in await node.span(place, None, None, MAX_REACTIONS, False, ["react"]):
        if one.target and (one.id.author, one.nick, one.text, one.target.id) == wanted:
            return one.id
    return None


class Saying(Struct):
    """What is said, but for where."""

    kind: str
    text: str
    tags: Mapping[str, str]
    place: str = ""
    target: EntryId | None = None
    """The line that it is about."""
    user: str = ""
    """In private: the nick that was typed."""


async def _say(call: Call, text: str, kind: str) -> None:
    call.user.active = call.network.now()
    if text.startswith(ACTION) and kind == "say":
        text, kind = text.removeprefix(ACTION).removesuffix("\1"), "emote"
    tags = _kept(call.request.client_tags)
    for place in call.params[0].split(",")[:MAX_TARGETS]:
        if place == STATUS:
            await answer(call, text)
        elif place:
            await _say_to(call, place, Saying(kind, text, tags))


def _kept(tags: Mapping[str, str]) -> dict[str, str]:
    return {name: value for name, value in tags.items() if name not in NOT_KEPT}


async def _say_to(call: Call, target: str, saying: Saying) -> None:
    network = call.network
    if target.startswith(("#", "&")):
        room = room_called(target)
        if room is None or not exists(call, room):
            _refuse(call, saying, "403", target[:64], "No such channel")
            return
        saying.place = room
    else:
        user = network.called(target)
        saying.user = user.nick if user else target
        saying.place = place_of(user) if user else f"@{target}"
    await _speak(call, saying)


def place_of(user: User) -> str:
    """Where one writes to *user* alone."""
    return f"@{user.nick}" if "~" in user.nick else f"@{user.nick}@{user.node}"


def _refuse(call: Call, saying: Saying, *reply: str) -> None:
    if saying.kind != "notice":
        call.reply(*reply)


async def _speak(call: Call, saying: Saying) -> None:
    """Say it, and let the client go on; more waits only where the node is too slow."""
    client, network = call.client, call.network
    call.hold()
    client.speaks()

    def attempt() -> None:
        network.begins(call)
        nick, tags = call.user.session.nick, tags_text(saying.tags)
        if saying.target is not None:
            text, kind = saying.text, saying.kind
            said = network.node.refer(saying.target, kind, text, nick, None, tags)
        else:
            place, text, kind = saying.place, saying.text, saying.kind
            said = network.node.say(place, text, kind, nick, None, tags)
        said.addCallbacks(is_said, refused)
        said.addErrback(client.failed)

    def is_said(id: EntryId) -> None:
        network.on_its_way(id, client, call)
        if saying.user and saying.kind != "notice":
            _tell_absence(call, saying.user)

    def refused(failure: Failure) -> None:
        network.ends(call)
        failure.trap(GossipChatError)
        if isinstance(failure.value, RateLimitError):
            client.is_too_fast = True
            network.later(failure.value.retry_after, attempt)
            return
        _refuse(call, saying, *_numeric(saying, str(failure.value)))
        client.has_spoken()
        call.release()

    attempt()


def _numeric(saying: Saying, why: str) -> tuple[str, str, str]:
    if saying.user:
        # many clients show their own words for 401
        is_unknown = why.startswith(UNKNOWN_RECIPIENT)
        return "401" if is_unknown else "531", saying.user, why
    place = saying.place or "*"
    return "404", place, why.removeprefix(f"{place}: ")


def _tell_absence(call: Call, nick: str) -> None:
    user = call.network.called(nick)
    if user is None or not user.reachable:
        call.reply("301", nick, ABSENT)
    elif user.away is not None:
        call.reply("301", user.nick, user.away or "away")


# --- A message of several lines (draft/multiline).


class Multiline(Struct):
    """What came of it so far."""

    name: str
    target: str
    tags: dict[str, str]
    call: Call
    """Of its beginning: the answer is to that."""
    command: str = ""
    text: str = ""
    lines: int = 0
    size: int = 0
    joints: list[int] = field(default_factory=list)
    """Where its lines were joined, so that others can get them as they were."""


async def batch(call: Call) -> None:
    """BATCH +NAME draft/multiline TARGET, and BATCH -NAME."""
    client, name = call.client, call.params[0]
    if name.startswith("+"):
        if call.params[1:2] != ("draft/multiline",) or len(call.params) < 3:
            call.fail("MULTILINE_INVALID", "Only draft/multiline TARGET can be sent")
            return
        tags = _kept(call.request.client_tags)
        call.hold()
        client.batch = Multiline(name[1:], call.params[2], tags, call)
        return
    open_, client.batch = client.batch, None
    if open_ is None or open_.name != name[1:]:
        call.fail("MULTILINE_INVALID", "No such batch is open")
        return
    if not open_.text.strip():
        _end_batch(call, "MULTILINE_INVALID", "There is no text in it", open_)
        return
    tags = dict(open_.tags)
    if open_.joints:
        tags["joints"] = ",".join(map(str, open_.joints))
    kind = "notice" if open_.command == "NOTICE" else "say"
    await _say_to(open_.call, open_.target, Saying(kind, open_.text, tags))
    open_.call.release()


def _add_to_batch(call: Call) -> None:
    client, tags = call.client, call.request.tags
    one: Multiline | None = client.batch
    if one is None or tags["batch"] != one.name:
        _end_batch(call, "MULTILINE_INVALID", "That is another batch", one)
        return
    if len(call.params) < 2 or casefold_name(call.params[0]) != casefold_name(
        one.target
    ):
        _end_batch(call, "MULTILINE_INVALID_TARGET", "All lines have one target", one)
        return
    text, is_joined = call.params[1], "draft/multiline-concat" in tags
    if (is_joined and not text) or one.command not in ("", call.request.command):
        _end_batch(
            call, "MULTILINE_INVALID", "That line does not fit to the others", one
        )
        return
    one.command = call.request.command
    one.lines += 1
    one.size += len(text.encode()) + (0 if is_joined or one.lines == 1 else 1)
    if one.lines > MAX_MULTILINE_LINES:
        limit = str(MAX_MULTILINE_LINES)
        _end_batch(call, "MULTILINE_MAX_LINES", limit, one, "Too many lines")
        return
    if one.size > MAX_MULTILINE_BYTES:
        limit = str(MAX_MULTILINE_BYTES)
        _end_batch(call, "MULTILINE_MAX_BYTES", limit, one, "Too long")
        return
    if is_joined:
        one.joints.append(len(one.text))
    elif one.lines > 1:
        one.text += "\n"
    one.text += text


def _end_batch(
    call: Call, code: str, first: str, one: Multiline | None, text: str = ""
) -> None:
    rest = [first, text] if text else [first]
    call.add(call.client.standard("FAIL", "BATCH", code, *rest))
    call.client.batch = None
    if one is not None:
        one.call.release()


# --- REDACT


async def redact(call: Call) -> None:
    """REDACT TARGET MSGID :WHY."""
    target, id = call.params[:2]
    room = room_called(target)
    if target.startswith(("#", "&")) and (room is None or room not in call.user.rooms):
        call.fail("INVALID_TARGET", target, "You are not there")
        return
    node, nick = call.network.node, call.user.session.nick
    why = " ".join(call.params[2:3])
    try:
        line = EntryId.parse(id)
        await call.record(lambda: node.refer(line, "redact", why, nick, None))
    except GossipChatError as problem:
        code = "UNKNOWN_MSGID" if "not here" in str(problem) else "REDACT_FORBIDDEN"
        code = "UNKNOWN_MSGID" if "invalid message ID" in str(problem) else code
        call.fail(code, target, id, str(problem))


COMMANDS = {
    "PRIVMSG": Command(privmsg, speaks=True),
    "NOTICE": Command(notice, speaks=True),
    "TAGMSG": Command(tagmsg, 1, capability="message-tags", speaks=True),
    "BATCH": Command(batch, 1, capability="draft/multiline", speaks=True),
    "REDACT": Command(redact, 2, capability="draft/message-redaction"),
}
