"""
Commands that invite people and devices, and that join or leave a team.

Each command imports its implementation when it runs, so that the other commands do not
pay for loading it.
"""

from __future__ import annotations

import sys
from pathlib import Path

import click

from gossipchat.api import schema
from gossipchat.apps.cli.commands.launch import node_options_argument, plain_option
from gossipchat.apps.cli.completion import NodeOptionsCommand
from gossipchat.apps.cli.group import TEAM, Section, command
from gossipchat.apps.cli.out_of_date import out_of_date_option
from gossipchat.apps.cli.output import print_json, print_line
from gossipchat.apps.cli.parameters import (
    clean_text,
    data_option,
    json_option,
)
from gossipchat.apps.cli.session import NodeSession, pass_session
from gossipchat.base.durations import parse_duration
from gossipchat.client.formatting.text import escape_controls, format_table, format_time

INCOMPLETE_CODE = "That is not a whole code. Paste the rest, if any, and press Enter."


def _parse_lifetime(context: object, parameter: object, text: str) -> int:
    seconds = round(parse_duration(f"{text}s" if text.isdigit() else text) or 0)
    if not 1 <= seconds <= schema.MAX_INVITE_SECONDS:
        raise click.BadParameter("expected a time from 1s to 30d, such as 10m or 1h")
    return seconds


@command(
    Section.START,
    example="gossipchat invite --expires 1h",
    cls=NodeOptionsCommand,
    prints=schema.InviteCode,
)
@data_option
@json_option
@click.option(
    "--expires",
    metavar="TIME",
    default="1d",
    show_default=True,
    callback=_parse_lifetime,
    help="How long the code is valid, such as 10m or 7d. The maximum is 30d.",
)
@click.option(
    "--device", is_flag=True, help="Link another device of yours, not a new person."
)
@click.option(
    "--team",
    metavar="NAME",
    default="",
    callback=clean_text,
    help="The name of the team, if one has to be created.",
)
@click.option("--yes", is_flag=True, help="Create a team without asking, if necessary.")
@out_of_date_option
@node_options_argument
def invite(
    data_dir: Path,
    as_json: bool,
    expires: int,
    device: bool,
    team: str,
    yes: bool,
    out_of_date: bool,
    node_options: tuple[str, ...],
) -> None:
    """
    Print a single-use code that lets someone join your team.

    If you have no team, one is created, and you are asked for your name. If no node is
    running, one is started with the NODE OPTIONS (see `gossipchat help node`), and runs
    until `gossipchat stop`.

    The code contains no cluster key, and works only while this node is running. Only
    the owner and admins can invite people, and only on their primary device. Anyone can
    use --device. The command fails in a shared-key cluster. To add someone to a room,
    use `gossipchat rooms invite`.
    """
    from gossipchat.apps.cli.invites import create_invite, explain_invite

    request = schema.InviteRequest(
        expires=expires, device=device, out_of_date=out_of_date
    )
    result = create_invite(
        data_dir, node_options, request, team_name=team, assume_yes=yes
    )
    if as_json:
        print_json(result)
    else:
        explain_invite(result, is_for_device=device)
        print_line(result.code)


@command(
    TEAM,
    example="gossipchat team invites --revoke 3fa1c2d4e5b60718",
)
@click.option("--revoke", metavar="ID", callback=clean_text, help="Revoke an invite.")
@pass_session
def invites(session: NodeSession, revoke: str | None) -> None:
    """List or revoke this device's open invites."""
    if revoke is None:
        session.print_table(schema.InvitesRequest(), _invites_table)
    else:
        result = session.client.request(schema.RevokeInviteRequest(invite=revoke))
        session.print_result(result, "Revoked.")


@command(Section.START, example="gossipchat accept", cls=NodeOptionsCommand)
@data_option
@plain_option
@click.option(
    "--nick",
    metavar="NICK",
    callback=clean_text,
    help="Your nick in the team. The default is the one that you have chosen, or else"
    " your login name.",
)
@click.option(
    "--no-open",
    is_flag=True,
    help="Leave the node running instead of opening the chat.",
)
@click.option(
    "--yes",
    is_flag=True,
    help="Do not ask, even before leaving a team that this device is alone in.",
)
@node_options_argument
def accept(
    data_dir: Path,
    plain: bool,
    nick: str | None,
    no_open: bool,
    yes: bool,
    node_options: tuple[str, ...],
) -> None:
    """
    Join a team with an invite code and start chatting.

    The code is read from standard input. The command first says whether it adds you as
    a new person, or makes this computer someone's device. On a terminal, it asks for
    your name. If the inviter is offline, this waits for them. Next time, you only need
    to run `gossipchat chat`.

    The node starts over with a new identity and an empty history, and its earlier data
    is moved to DIR/former. If the command fails, for example because the nick is taken,
    nothing has changed and the code is still valid. A device that shares a team with
    others must first run `gossipchat team leave`.
    """
    from gossipchat.apps.cli.invites import accept_invite
    from gossipchat.apps.tui.main import run_chat

    if any(option.lower().startswith("gossipchat:") for option in node_options):
        # Refuse an invite code in the arguments, where other users of this computer
        # could read it from the process list.
        raise click.UsageError(
            "do not pass the invite code as an argument; run the command without it,"
            " and then paste the code"
        )
    request = schema.AcceptRequest(code=read_code("Invite code"), nick=nick)
    node = accept_invite(
        data_dir, node_options, request, stop_when_idle=not no_open, assume_yes=yes
    )
    if not no_open:
        run_chat(data_dir, (), plain=plain, started_node=node)


@command(TEAM, "leave", example="gossipchat team leave")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@pass_session
def leave_team(session: NodeSession, yes: bool) -> None:
    """
    Leave your team permanently.

    The team is asked to remove you. This node's copy of the team's messages is moved to
    a backup directory, and the node starts over with a new identity. To stop the node
    without leaving the team, use `gossipchat stop`.

    The owner of a team with other people must first hand it over with `gossipchat team
    owner`. If no other node receives the request, or this is not your primary device,
    the node leaves anyway, and someone still has to remove it.
    """
    from gossipchat.apps.cli import invites

    result = invites.leave_team(session.client, assume_yes=yes)
    text = f"Left the team. Its data is now in {escape_controls(result.former_data)}."
    if result.needs_removal:
        text += (
            "\nThe team was not notified. Ask an admin to remove you, or remove this"
            " device from your primary device, with `gossipchat team remove`."
        )
    session.print_result(result, text)


def read_code(prompt: str) -> str:
    """
    Read a secret code from standard input, with a prompt on a terminal.

    Mail programs and narrow windows wrap a code, so lines are read until its checksum
    is right. On a terminal, an empty line ends a code that is mistyped.
    """
    from gossipchat.base.system.text_input import read_lines
    from gossipchat.chat.team.joining.join_code import may_continue

    is_typed = sys.stdin.isatty()
    if is_typed:
        click.echo(f"{prompt}: ", nl=False, err=True)
    code = ""
    for line in read_lines(sys.stdin.buffer, "the code", until_blank=is_typed):
        is_first = not code
        code += line.strip()
        if not may_continue(code):
            break
        if is_typed and is_first:
            click.echo(f"\n{INCOMPLETE_CODE}", err=True)
    return code


def _invites_table(open_invites: list[schema.InviteInfo]) -> list[str]:
    if not open_invites:
        return ["This device has no open invites."]
    rows = [
        (
            item.id,
            "device" if item.is_for_device else "person",
            format_time(item.created),
            format_time(item.expires),
        )
        for item in open_invites
    ]
    return format_table(("ID", "FOR", "CREATED", "EXPIRES"), rows)
