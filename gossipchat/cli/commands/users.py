"""Commands that manage users and their accounts."""

from __future__ import annotations

import sys
from pathlib import Path

import click

from gossipchat.cli.output import print_json, print_line
from gossipchat.cli.parameters import (
    clean_text,
    data_option,
    follow_option,
    json_option,
)
from gossipchat.cli.session import Session, pass_session
from gossipchat.client.formatting import (
    escape_controls,
    format_user_change,
    users_table,
)
from gossipchat.errors import UsageError


@click.command()
@follow_option
@pass_session
def users(session: Session, follow: bool) -> None:
    """List the users who are online."""
    if follow:
        session.print_stream("users", format_user_change, follow=True)
    else:
        session.print_table("users", users_table)


@click.command()
@click.argument("nick")
@pass_session
def nick(session: Session, nick: str) -> None:
    """
    Change your nick.

    The change applies to all of your clients and persists across restarts.
    """
    result = session.client.request("nick", nick=nick)
    session.print_result(result, f"Your nick is now {escape_controls(result['nick'])}.")


@click.command()
@click.argument("operation", type=click.Choice(["add", "remove", "list"]))
@click.argument("name", required=False, callback=clean_text)
@data_option
@json_option
def account(operation: str, name: str | None, data_dir: Path, as_json: bool) -> None:
    """
    Manage the accounts that IRC clients log in with.

    `account add NAME` reads the password from standard input. The node does not have to
    be running.
    """
    from gossipchat.node.user_files import Accounts  # This imports Twisted.

    accounts = Accounts(data_dir)
    if operation != "list":
        if not name:
            raise UsageError(f"`account {operation}` requires an account name")
        if operation == "add":
            accounts.add(name, _read_password())
        else:
            accounts.remove(name)

    names = accounts.names
    if as_json:
        print_json({"accounts": names})
    else:
        print_line(f"Accounts: {', '.join(map(escape_controls, names)) or 'none'}")


def _read_password() -> str:
    """Prompt for a password on a terminal, or else read one line of input."""
    if sys.stdin.isatty():
        return str(click.prompt("Password", hide_input=True, confirmation_prompt=True))
    return sys.stdin.readline().rstrip("\r\n")
