"""
What was said on the node, as lines of IRC.

One entry may need several lines: it holds up to 8 KiB, and line ends. Clients with
draft/multiline get them as a batch; for others the first one alone has the id.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from typing import TYPE_CHECKING, NamedTuple

from gossipchat.frontends.irc.message import MAX_LINE, Reply, read_tags, split
from gossipchat.node.api import ChatMessage, parse_mode_entry, parse_target

if TYPE_CHECKING:
    from gossipchat.frontends.irc.client import IrcClient
    from gossipchat.frontends.irc.network import Network

SPOKEN = {
    "say": "PRIVMSG",
    "private": "PRIVMSG",
    "emote": "PRIVMSG",
    "notice": "NOTICE",
}

UNREACT = "+draft/unreact"

LAST_MS = 253_402_300_799_999


def iso_time(wall_ms: int) -> str:
    """As the tag ``time`` has it."""
    at = datetime.fromtimestamp(min(max(wall_ms, 0), LAST_MS) / 1000, UTC)
    return at.strftime("%Y-%m-%dT%H:%M:%S.") + f"{wall_ms % 1000:03}Z"


def read_time(text: str) -> int | None:
    """Milliseconds since 1970, of what ``iso_time`` made; None: it is no time."""
    try:
        at = datetime.fromisoformat(text)
    except ValueError:
        return None
    at = at if at.tzinfo else at.replace(tzinfo=UTC)
    whole = int(at.replace(microsecond=0).timestamp())
    return whole * 1000 + at.microsecond // 1000


def heading(network: Network, line: ChatMessage) -> tuple[str, dict[str, str]]:
    """Who said *line*, and the tags that tell when, its id, and more of who it was."""
    source, user = network.speaker(line.id.author, line.nick)
    tags = {"time": iso_time(line.wall_ms), "msgid": str(line.id)}
    if user is not None and (account := network.account_of(user)):
        tags["account"] = account
    if user is not None and user.bot:
        tags["bot"] = ""
    if line.tags:
        said = read_tags(line.tags)
        tags |= {name: value for name, value in said.items() if name[0] == "+"}
    return source, tags


class Speech(NamedTuple):
    """An entry as one or several lines."""

    replies: tuple[Reply, ...]
    """For most clients; the first alone has the id."""
    rows: tuple[tuple[str, bool], ...] = ()
    """For draft/multiline, if there are several: each, and whether it goes on the line
    before it."""

    def send(
        self, put: Callable[[Reply], None], client: IrcClient, batch: str | None = None
    ) -> None:
        """Give it to *client* by *put*; *batch*: the one that it belongs to."""
        needs = ONLY_FOR.get(self.replies[0].command)
        if needs is not None and needs not in client.capabilities:
            return
        around = {} if batch is None else {"batch": batch}
        if not self.rows or "draft/multiline" not in client.capabilities:
            for reply in self.replies:
                put(reply.tagged(**around) if around else reply)
            return
        name, first, server = (
            client.next_batch(),
            self.replies[0],
            client.network.server,
        )
        target = first.params[0]
        params = [f"+{name}", "draft/multiline", target]
        put(Reply(first.source, "BATCH", params, {**first.tags, **around}))
        for text, is_joined in self.rows:
            tags = {"batch": name}
            if is_joined:
                tags["draft/multiline-concat"] = ""
            put(Reply(first.source, first.command, [target, text], tags))
        put(Reply(server, "BATCH", [f"-{name}"]))


ONLY_FOR = {"TAGMSG": "message-tags", "REDACT": "draft/message-redaction"}
"""What clients without that capability don't get."""


def speech_of(network: Network, line: ChatMessage, target: str) -> Speech | None:
    """*line* as it is told to those in *target*, a room or a nick; None: not at all."""
    source, tags = heading(network, line)
    text = line.text if line.edited is None else line.edited
    reference = str(line.target.id) if line.target else ""
    match line.kind:
        case "topic":
            return _single(Reply(source, "TOPIC", [target, text], tags))
        case "mode":
            params = mode_params(line.text)
            return (
                _single(Reply(source, "MODE", [target, *params], tags))
                if params
                else None
            )
        case "react":
            tags |= {
                "+draft/react": text,
                "+draft/reply": reference,
                "+reply": reference,
            }
            return _single(Reply(source, "TAGMSG", [target], tags))
        case kind if kind == "tagmsg" or (kind == "redact" and UNREACT in tags):
            return _single(Reply(source, "TAGMSG", [target], tags))
        case "edit":
            tags |= {"+draft/reply": reference, "+reply": reference}
            return _spoken(source, "PRIVMSG", target, f"* {text}", tags)
        case "redact" | "hide":
            why = [text] if text else []
            return _single(Reply(source, "REDACT", [target, reference, *why], tags))
        case "void":
            gone = [target, str(line.id), "it does not count"]
            return _single(Reply(network.server, "REDACT", gone))
        case "kick":
            nick, _, why_out = parse_target(line.text)
            params = [target, nick, why_out or line.nick]
            return _single(Reply(source, "KICK", params, tags))
        case "emote":
            form = "\1ACTION {}\1"
            return _spoken(source, "PRIVMSG", target, text, tags, form=form)
        case kind if kind in SPOKEN:
            joints = read_tags(line.tags).get("joints", "") if line.tags else ""
            return _spoken(source, SPOKEN[kind], target, text, tags, joints)
    return None


def _single(reply: Reply) -> Speech:
    return Speech((reply,))


def _spoken(
    source: str,
    command: str,
    target: str,
    text: str,
    tags: dict[str, str],
    joints: str = "",
    form: str = "{}",
) -> Speech | None:
    around = f":{source} {command} {target} :{form.replace('{}', '')}\r\n"
    size = MAX_LINE - len(around.encode())
    rows = [
        (piece, number > 0 or is_joined)
        for row, is_joined in _rows(text, joints)
        for number, piece in enumerate(split(row, size))
    ]
    replies = [
        Reply(source, command, [target, form.replace("{}", piece)], tags)
        for piece, _ in rows
        if piece
    ]
    replies[1:] = [
        Reply(source, command, reply.params, _plain(tags)) for reply in replies[1:]
    ]
    if not replies:
        return None
    return Speech(tuple(replies), tuple(rows) if len(rows) > 1 and form == "{}" else ())


def _rows(text: str, joints: str) -> Iterator[tuple[str, bool]]:
    """
    The lines of *text*, and whether each goes on the one before it: *joints* says where
    the client that wrote it had joined two (see ``talk.Multiline``).
    """
    cuts = {int(one) for one in joints.split(",") if one.isascii() and one.isdigit()}
    row, is_joined = "", False
    for place, letter in enumerate(text):
        if place in cuts and place:
            yield row, is_joined
            row, is_joined = "", True
        if letter == "\n":
            yield row, is_joined
            row, is_joined = "", False
        else:
            row += letter
    yield row, is_joined


def _plain(tags: dict[str, str]) -> dict[str, str]:
    """Those of a line that is not the first."""
    return {name: value for name, value in tags.items() if name != "msgid"}


def mode_params(text: str) -> list[str]:
    """What an entry says of modes, as MODE has it: letters, then values."""
    letters, values, sign = "", [], ""
    for change in parse_mode_entry(text):
        now = "+" if change.on else "-"
        letters += change.mode if now == sign else now + change.mode
        sign = now
        if change.value:
            values.append(change.display_value)
    return [letters, *values] if letters else []
