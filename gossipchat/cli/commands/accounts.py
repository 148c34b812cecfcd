"""Commands that manage accounts, and the clients that are signed in."""

from __future__ import annotations

import shlex
import sys
from functools import partial

import click

from gossipchat.api import schema
from gossipchat.cli.completion import complete_nicks
from gossipchat.cli.group import Section, command
from gossipchat.cli.parameters import clean_text
from gossipchat.cli.session import NodeSession, pass_session
from gossipchat.client.formatting import escape_controls, sessions_table


@command(Section.PEOPLE, example="gossipchat account add cara --name 'Cara Jones'")
@click.argument("operation", type=click.Choice(["add", "password", "remove", "list"]))
@click.argument("nick", required=False, callback=clean_text)
@click.option(
    "--name", default="", callback=clean_text, help="The display name of a new account."
)
@click.option("--yes", is_flag=True, help="Do not ask before removing an account.")
# Setup scripts add accounts right after starting the node in the background.
@partial(pass_session, is_node_expected=True)
def account(
    session: NodeSession, operation: str, nick: str | None, name: str, yes: bool
) -> None:
    """
    Manage the accounts of other people on this node.

    An account lets someone use this node from a browser or an IRC client. Whoever runs
    the node can read the account's messages.

    `add` and `password` read a password from standard input. With `add` it can be
    empty, because a browser signs in with a link: see `gossipchat web --account`.
    `remove` also signs the account out everywhere.

    `remove` also removes a bot that --nick has created. The command waits up to five
    seconds for a node to appear, so a script can run it right after starting one. With
    --json, it prints the nicks of all `accounts`.
    """
    lines = []
    if operation != "list":
        if not nick:
            raise click.UsageError(f"`account {operation}` requires a NICK")
        is_interactive = sys.stdin.isatty() and not session.as_json
        if operation == "remove" and is_interactive and not yes:
            click.confirm(f"Remove {nick}?", abort=True, err=True)
        lines.append(_change_account(session, operation, nick, name))
    nicks = [each.nick for each in session.client.stream(schema.AccountsRequest())]
    lines.append(f"Accounts: {', '.join(nicks) or 'none'}")
    session.print_result({"accounts": nicks}, "\n".join(map(escape_controls, lines)))


@command(Section.PEOPLE, example="gossipchat sessions")
@click.option(
    "--revoke",
    metavar="ID",
    callback=clean_text,
    help="Sign out this session, and revoke whatever it created.",
)
@click.option(
    "--account",
    metavar="NICK",
    callback=clean_text,
    shell_complete=complete_nicks,
    help="List the sessions of an account instead of your own.",
)
@pass_session
def sessions(session: NodeSession, revoke: str | None, account: str | None) -> None:
    """List or sign out your browsers and IRC clients."""
    if revoke is None:
        session.print_table(schema.SessionsRequest(account=account), sessions_table)
    else:
        result = session.client.request(schema.RevokeSessionRequest(session=revoke))
        session.print_result(result, "Signed out.")


@command(Section.PEOPLE, example="gossipchat irc --new-password")
@click.option(
    "--new-password",
    is_flag=True,
    help="Generate a password for one client. It is shown only once.",
)
@click.option(
    "--label",
    default="IRC client",
    callback=clean_text,
    help="The name of that client in `gossipchat sessions`.",
)
@pass_session
def irc(session: NodeSession, new_password: bool, label: str) -> None:
    """Show the settings for your IRC client."""
    request = schema.IrcSettingsRequest(new_password=new_password, label=label)
    settings = session.client.request(request)
    lines = list(map(escape_controls, settings.text.split("\n")))
    if not settings.password:
        lines += ["", "To create a password, run `gossipchat irc --new-password`."]
    session.print_result(settings, "\n".join(lines))


def _change_account(session: NodeSession, operation: str, nick: str, name: str) -> str:
    """Carry out an operation, and return a sentence that describes the result."""
    client = session.client
    if operation == "remove":
        client.request(schema.RemoveAccountRequest(account=nick))
        return f"Removed {nick}."
    if operation == "password":
        password = _read_password("Password")
        client.request(schema.SetPasswordRequest(account=nick, password=password))
        return f"Changed the password of {nick}."
    password = _read_password("Password for IRC (or Enter for none)")
    client.request(
        schema.AddAccountRequest(account=nick, password=password or None, name=name)
    )
    command = f"gossipchat web --account {shlex.quote(nick)}"
    return f"Added {nick}. For a sign-in link, run: {command}"


def _read_password(prompt: str) -> str:
    """Prompt for a password on a terminal, or else read one line of input."""
    if not sys.stdin.isatty():
        return sys.stdin.readline().rstrip("\r\n")
    password = click.prompt(
        prompt,
        default="",
        show_default=False,
        hide_input=True,
        confirmation_prompt=True,
    )
    return str(password)
