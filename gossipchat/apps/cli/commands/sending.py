"""Commands that send, edit and delete messages."""

from __future__ import annotations

import sys
from functools import partial

import click
from msgspec.structs import replace

from gossipchat.api import schema
from gossipchat.api.lookalikes import DIRECT_MESSAGE_COMMANDS, starts_with_command
from gossipchat.apps.cli.completion import complete_nicks
from gossipchat.apps.cli.group import Section, command
from gossipchat.apps.cli.output import confirm, print_json, print_note, print_wrapped
from gossipchat.apps.cli.parameters import (
    clean_text,
    id_argument,
    nick_option,
    past_time,
    room_argument,
    text_argument,
    token_option,
)
from gossipchat.apps.cli.pipe import send_lines
from gossipchat.apps.cli.session import NodeSession, pass_session
from gossipchat.base.errors import UsageError
from gossipchat.base.invisible import escape_invisible
from gossipchat.base.wording import pluralize
from gossipchat.chat.model.typed_code import without_code
from gossipchat.chat.room_names import room_name
from gossipchat.client.formatting.text import escape_controls

verbatim_option = click.option(
    "--verbatim",
    is_flag=True,
    help="Send the text even if it looks like a command such as /msg.",
)


@command(
    Section.MESSAGES,
    example='gossipchat say @bert "ready for lunch?"',
    aliases=["send"],
    prints=schema.Sent,
)
@room_argument
@text_argument
@nick_option
@token_option
@click.option(
    "--me", "is_action", is_flag=True, help='Send an action, such as "* anna waves".'
)
@click.option(
    "--notice",
    "is_notice",
    is_flag=True,
    help="Send an automated notice that expects no reply.",
)
@verbatim_option
@pass_session
def say(
    session: NodeSession,
    room: str,
    text: str,
    nick: str | None,
    token: str | None,
    is_action: bool,
    is_notice: bool,
    verbatim: bool,
) -> None:
    """
    Send a message to a room or a person.

    ROOM is a room name, @NICK for a direct message, or @NICK,@NICK for a group. TEXT
    can use Markdown. The command returns once the message is on disk. With --json, it
    prints the message's ID.

    If TEXT is -, each line or code block of standard input is sent as a message, as
    fast as the rate limit allows. Blank lines are skipped. A refused line stops the
    command, which reports its number. A block that stays open for over a second is sent
    in parts.

    To keep private text out of public rooms, the command refuses text that starts with
    /msg or /query outside code, so pass --verbatim if you pipe in text that you do not
    control. It also refuses to create a room with the name of a person or a node,
    unless ROOM starts with #.
    """
    request_type = _text_request_type(is_action=is_action, is_notice=is_notice)
    request = request_type(room=room, text=text, nick=nick, token=token)
    if text != "-":
        _send(session, request, verbatim=verbatim)
    elif token is not None:
        raise click.UsageError("--token cannot be used when reading standard input")
    else:
        _send_standard_input(session, request, verbatim=verbatim)


@command(
    Section.MESSAGES,
    example='gossipchat reply "$ID" "Yes, at noon"',
    prints=schema.Sent,
)
@id_argument
@text_argument
@click.option("--thread", is_flag=True, help="Reply in the message's thread.")
@nick_option
@token_option
@verbatim_option
@pass_session
def reply(
    session: NodeSession,
    target: str,
    text: str,
    thread: bool,
    nick: str | None,
    token: str | None,
    verbatim: bool,
) -> None:
    """
    Reply to a message.

    The reply goes to the message's conversation, and alerts the message's sender. To
    find a message's ID, run `gossipchat history ROOM --json`.

    A thread keeps its replies out of the room's timeline. A reply to a message in a
    thread is always in that thread.
    """
    problem = _check_text(text, verbatim=verbatim)
    if problem is not None:
        raise UsageError(f"not sent: {problem}")
    request = schema.ReplyRequest(
        target=target, text=text, thread=thread, nick=nick, token=token
    )
    _report(session, session.client.request(request), "Reply sent.")


@command(
    Section.MESSAGES,
    example='gossipchat edit "$ID" "the build is green"',
    prints=schema.Sent,
)
@id_argument
@text_argument
@nick_option
@token_option
@pass_session
def edit(
    session: NodeSession, target: str, text: str, nick: str | None, token: str | None
) -> None:
    """
    Edit one of your messages.

    To find a message's ID, run `gossipchat history ROOM --json`.
    """
    request = schema.EditRequest(target=target, text=text, nick=nick, token=token)
    _report(session, session.client.request(request), "Message edited.")


@command(Section.MESSAGES, example='gossipchat redact "$ID"', prints=schema.Sent)
@id_argument
@nick_option
@token_option
@pass_session
def redact(
    session: NodeSession, target: str, nick: str | None, token: str | None
) -> None:
    """
    Delete one of your messages or reactions.

    Every node erases the message and its edits. To find a message's ID, run
    `gossipchat history ROOM --json`. For someone else's message, see `gossipchat hide`.
    """
    request = schema.RedactRequest(target=target, nick=nick, token=token)
    session.print_result(session.client.request(request), "Deleted.")


@command(Section.MESSAGES, example='gossipchat hide "$ID"')
@click.argument("target", metavar="[ID]", required=False, callback=clean_text)
@click.option(
    "--from",
    "sender",
    metavar="NICK",
    callback=clean_text,
    shell_complete=complete_nicks,
    help="Hide the public messages that this person wrote or edited.",
)
@click.option(
    "--since",
    metavar="TIME",
    callback=past_time,
    help="With --from, start at this time, such as 2h or 14:30.",
)
@click.option(
    "--device",
    metavar="NAME",
    callback=clean_text,
    help="With --from, include only this device.",
)
@click.option("--yes", "-y", is_flag=True, help="Do not ask for confirmation.")
@token_option
@pass_session
def hide(
    session: NodeSession,
    target: str | None,
    sender: str | None,
    since: str | None,
    device: str | None,
    yes: bool,
    token: str | None,
) -> None:
    """
    Hide someone's message, as an admin.

    Everyone sees that you hid it. Nothing is erased, and `gossipchat unhide` shows it
    again. A public room's admins are those of the team, and a private room has its
    own. To find a message's ID, run `gossipchat history ROOM --json`.

    To clean up after a thief or a vandal, give --from and --since instead of an ID.
    TIME is an age (90m, 2h, 3d) or a local time (14:30, '2026-11-22 14:30'). Dates can
    be forged, so it is compared with when a message reached this node.
    """
    if target and not (sender or since or device):
        request = schema.HideRequest(target=target, token=token)
        session.print_result(session.client.request(request), "Hidden.")
    elif sender and since and not target:
        in_bulk = schema.HideFromRequest(user=sender, since=since, device=device)
        _hide_from(session, in_bulk, may_ask=sys.stdin.isatty() and not yes)
    else:
        raise click.UsageError("give either a message's ID, or both --from and --since")


def _hide_from(
    session: NodeSession, request: schema.HideFromRequest, *, may_ask: bool
) -> None:
    preview = session.client.request(replace(request, preview=True), timeout=None)
    if preview.dated_earlier:
        print_note(
            f"This includes {_count_messages(preview.dated_earlier)} with an earlier"
            " date that reached this node after that time."
        )
    if preview.count and may_ask:
        confirm(f"Hide {_count_messages(preview.count)}?", abort=True)
    result = session.client.request(request, timeout=None)
    session.print_result(result, f"Hid {_count_messages(result.count)}.")


def _count_messages(count: int) -> str:
    return "1 message" if count == 1 else f"{count:,} messages"


@command(Section.MESSAGES, example='gossipchat unhide "$ID"')
@id_argument
@token_option
@pass_session
def unhide(session: NodeSession, target: str, token: str | None) -> None:
    """
    Show a hidden message again, as an admin.

    To find a message's ID, run `gossipchat history ROOM --json`.
    """
    request = schema.UnhideRequest(target=target, token=token)
    session.print_result(session.client.request(request), "The message is shown again.")


@command(Section.MESSAGES, example='gossipchat follow "$ID"')
@id_argument
@pass_session
def follow(session: NodeSession, target: str) -> None:
    """Follow a message's thread without replying."""
    request = schema.FollowThreadRequest(target=target)
    session.print_result(session.client.request(request), "You follow this thread.")


@command(Section.MESSAGES, example='gossipchat unfollow "$ID"')
@id_argument
@pass_session
def unfollow(session: NodeSession, target: str) -> None:
    """Unfollow a thread until you next write or are mentioned in it."""
    request = schema.FollowThreadRequest(target=target, is_followed=False)
    session.print_result(session.client.request(request), "Unfollowed.")


@command(Section.MESSAGES, example='gossipchat pin "$ID"')
@id_argument
@nick_option
@token_option
@pass_session
def pin(session: NodeSession, target: str, nick: str | None, token: str | None) -> None:
    """
    Pin a message to its conversation.

    Everyone there sees the pin. In a restricted room, only admins can pin and
    unpin. To find a message's ID, run `gossipchat history ROOM --json`.
    """
    request = schema.PinRequest(target=target, nick=nick, token=token)
    session.print_result(session.client.request(request), "Pinned.")


@command(Section.MESSAGES, example='gossipchat unpin "$ID"')
@id_argument
@nick_option
@token_option
@pass_session
def unpin(
    session: NodeSession, target: str, nick: str | None, token: str | None
) -> None:
    """
    Unpin a message.

    To find a message's ID, run `gossipchat pins ROOM --json`.
    """
    request = schema.UnpinRequest(target=target, nick=nick, token=token)
    session.print_result(session.client.request(request), "Unpinned.")


@command(Section.MESSAGES, example='gossipchat react "$ID" 👍', prints=schema.Sent)
@id_argument
@click.argument("text", metavar="EMOJI", callback=clean_text)
@nick_option
@token_option
@pass_session
def react(
    session: NodeSession, target: str, text: str, nick: str | None, token: str | None
) -> None:
    """
    React to a message with an emoji.

    To find a message's ID, run `gossipchat history ROOM --json`.
    """
    request = schema.ReactRequest(target=target, text=text, nick=nick, token=token)
    session.print_result(session.client.request(request), "Reaction added.")


@command(
    Section.MESSAGES, example='gossipchat receipt "$ID"', prints=schema.ReceiptInfo
)
@id_argument
@pass_session
def receipt(session: NodeSession, target: str) -> None:
    """
    Show which members have received a message.

    A member is listed if it reports that it has written the message to disk.

    The node asks the members, and waits for up to two seconds. In a cluster of more
    than 65 members, it asks only a sample.
    """
    result = session.client.request(schema.ReceiptRequest(target=target))
    text = escape_controls(result.text) + "."
    if result.have:
        text += f"\nStored on: {', '.join(map(escape_invisible, result.have))}"
    session.print_result(result, text)


def _text_request_type(*, is_action: bool, is_notice: bool) -> type[schema.TextRequest]:
    if is_action and is_notice:
        raise click.UsageError("give only one of --me and --notice")
    if is_action:
        return schema.MeRequest
    return schema.NoticeRequest if is_notice else schema.SayRequest


def _send(session: NodeSession, request: schema.TextRequest, *, verbatim: bool) -> None:
    _reject_name_of_person(session, request.room)
    problem = _check_text(request.text, verbatim=verbatim)
    if problem is not None:
        raise UsageError(f"not sent: {problem}")
    sent = session.client.request(request)
    _report(session, sent, f"Sent to {escape_controls(request.room)}.")


def _report(session: NodeSession, sent: schema.Sent, text: str) -> None:
    session.print_result(sent, text)
    print_note(sent.warning)


def _send_standard_input(
    session: NodeSession, template: schema.TextRequest, *, verbatim: bool
) -> None:
    room = template.room
    _reject_name_of_person(session, room)
    check = partial(_check_text, verbatim=verbatim)
    count = 0
    for sent in send_lines(session.client, sys.stdin.fileno(), template, check):
        count += 1
        if session.as_json:
            print_json(sent)
        print_note(sent.warning)
    if not session.as_json:
        messages = pluralize(count, "message")
        print_wrapped(f"Sent {messages} to {escape_controls(room)}.")


def _check_text(text: str, *, verbatim: bool) -> str | None:
    """
    Explain why text should not be posted, or return None.

    Text is refused only if it looks like a direct message command, such as ``/msg``.
    Scripts routinely send lines such as ``/tmp is full`` or ``./query``, and nobody is
    there to confirm them.
    """
    if verbatim or len(text.split(maxsplit=1)) < 2:
        return None
    lines = without_code(text).split("\n")
    if not any(starts_with_command(line, DIRECT_MESSAGE_COMMANDS) for line in lines):
        return None
    return (
        "it looks like a command; use `gossipchat say @NICK TEXT` for a direct message,"
        " or --verbatim to send it as it is"
    )


def _reject_name_of_person(session: NodeSession, room: str) -> None:
    """
    Refuse to create a public room that has the name of a person or a node.

    A user who types ``say bert secret`` has probably forgotten the ``@``.

    A room that already exists is allowed. Otherwise anyone could break a script that
    posts to a room, by taking that room's name as their nick.
    """
    if room.startswith(("#", "&", "@")):
        return
    client = session.client
    # Listing everyone is slow in a large cluster, and most rooms already have messages.
    if list(client.stream(schema.HistoryRequest(room=room, limit=1))):
        return
    names = [person.handle for person in client.stream(schema.PeopleRequest())]
    names += [member.name for member in client.stream(schema.MembersRequest())]
    name = room.partition("@")[0].partition("~")[0]
    if name.casefold() not in map(str.casefold, names):
        return
    rooms = [listed.room for listed in client.stream(schema.RoomsRequest())]
    if room_name(room) not in rooms:
        raise UsageError(
            f"{room} is a person or a node, not a room; use @NICK for a direct message,"
            f" or '#{room}' to create a public room"
        )
