"""Commands that create and moderate rooms."""

from __future__ import annotations

import shlex

import click

from gossipchat.cli.completion import complete_nicks
from gossipchat.cli.parameters import (
    clean_text,
    nick_option,
    room_argument,
    text_argument,
    token_option,
)
from gossipchat.cli.session import Session, pass_session
from gossipchat.client.connection import JsonObject
from gossipchat.client.formatting import (
    escape_controls,
    format_private_room,
    format_room_member,
    format_room_modes,
    rooms_table,
)

user_argument = click.argument(
    "user", metavar="NICK", callback=clean_text, shell_complete=complete_nicks
)


@click.command()
@pass_session
def rooms(session: Session) -> None:
    """List the rooms."""
    session.print_table("rooms", rooms_table)


@click.command()
@room_argument
@click.argument("nicks", metavar="[NICK]...", nargs=-1)
@click.option(
    "--private", is_flag=True, help="Create a room that only its members can read."
)
@click.option("--topic", metavar="TEXT", callback=clean_text, help="Set the topic.")
@click.option("--join", is_flag=True, help="Accept an invitation to a private room.")
@click.option(
    "--leave", is_flag=True, help="Leave a private room, or decline an invitation."
)
@click.option(
    "--recreate",
    is_flag=True,
    help="Leave a private room and create a new one with the given NICKs.",
)
@pass_session
def room(
    session: Session,
    room: str,
    nicks: tuple[str, ...],
    private: bool,
    recreate: bool,
    **fields: str | bool | None,
) -> None:
    """
    Create a room, or manage a private room.

    Without options, this creates a public room or lists the members of a private room.
    The name of a private room starts with &, so quote it in the shell: '&family'.
    """
    if nicks and not recreate:
        raise click.UsageError(
            "NICK arguments require --recreate; use invite-to to invite people"
        )
    if recreate and not nicks:
        members = session.client.request("room", room=room).get("members", [])
        names = " ".join(shlex.quote(format_room_member(member)) for member in members)
        raise click.UsageError(
            f"--recreate requires the members of the new room; choose from: {names}"
        )

    result = session.client.request(
        "room", room=room, private=private, recreate=nicks or None, **fields
    )
    lines = _describe_room(result)
    if private:
        lines.append(
            f"To add members: gossipchat invite-to {_quoted_name(result)} NICK"
        )
    if recreate:
        lines.append(
            f"You left {escape_controls(room)}. The new room is {_quoted_name(result)}."
        )
    session.print_result(result, "\n".join(lines))


@click.command()
@room_argument
@text_argument
@nick_option
@token_option
@pass_session
def topic(session: Session, text: str, **fields: str | None) -> None:
    """
    Set a room's topic.

    To remove the topic, pass "" as TEXT.
    """
    result = session.client.request("topic", text=text, **fields)
    session.print_result(result, "Topic set." if text else "Topic removed.")


@click.command()
@room_argument
@click.argument("modes", nargs=-1, callback=clean_text)
@nick_option
@pass_session
def mode(session: Session, room: str, modes: str, nick: str | None) -> None:
    """
    Show or change a room's modes.

    MODES uses the syntax of IRC's MODE command, as in `mode lobby +mo anna`.
    """
    result = session.client.request("mode", room=room, text=modes or None, nick=nick)
    session.print_result(result, "\n".join(format_room_modes(result)))


@click.command("invite-to")
@room_argument
@user_argument
@click.option(
    "--history",
    is_flag=True,
    help="In a private room, also let the user read earlier messages.",
)
@nick_option
@pass_session
def invite_to(
    session: Session, room: str, user: str, history: bool, nick: str | None
) -> None:
    """
    Invite a user to a room.

    The user can then join regardless of the room's modes. In an invite-only (+i) room,
    only operators can invite.
    """
    result = session.client.request(
        "invite_to", room=room, user=user, history=history, nick=nick
    )
    session.print_result(result, escape_controls(f"Invited {user} to {room}."))


@click.command()
@room_argument
@user_argument
@click.argument("reason", metavar="[REASON]", nargs=-1, callback=clean_text)
@nick_option
@pass_session
def kick(session: Session, room: str, user: str, reason: str, nick: str | None) -> None:
    """
    Remove a user from a room.

    Only the room's operators can do this.
    """
    result = session.client.request(
        "kick", room=room, user=user, text=reason, nick=nick
    )
    session.print_result(result, escape_controls(f"Removed {user} from {room}."))


def _describe_room(result: JsonObject) -> list[str]:
    if "members" in result:
        name = _quoted_name(result)
        commands = {
            "join": f"gossipchat room {name} --join",
            "leave": "--leave",
            "invite": f"gossipchat invite-to {name}",
            "kick": f"gossipchat kick {name}",
        }
        lines = format_private_room(result, commands)
    else:
        name = escape_controls(result["room"])
        lines = [f"{name} is public. Anyone in the cluster can read it."]
    if result["topic"]:
        lines.append(f"Topic: {escape_controls(result['topic'])}")
    return lines


def _quoted_name(result: JsonObject) -> str:
    """Return the room's name in a form that can be pasted into a shell."""
    return shlex.quote(escape_controls(result["room"]))
