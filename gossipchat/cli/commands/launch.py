"""
Commands that start a node or a user interface, or add a host to the cluster.

Each command imports its implementation when it runs, so that the other commands do not
pay for loading it.
"""

from __future__ import annotations

import sys
from pathlib import Path

import click

from gossipchat.cli.completion import NodeOptionsCommand
from gossipchat.cli.interrupts import defer_interrupts
from gossipchat.cli.parameters import data_option
from gossipchat.cli.session import NodeSession, pass_session

INVITE_INSTRUCTIONS = """\
On the other host, run `gossipchat accept` and paste the invite code below.
Keep it secret: anyone who has it can join the cluster and read all public rooms.
Firewalls must allow port 7946 for both UDP and TCP.
"""

node_options_argument = click.argument(
    "node_options", nargs=-1, type=click.UNPROCESSED, metavar="[NODE OPTIONS]..."
)
plain_option = click.option(
    "--plain",
    is_flag=True,
    help="Print line by line instead of full screen, for example for screen readers.",
)


@click.command(
    cls=NodeOptionsCommand, context_settings={"ignore_unknown_options": True}
)
@data_option
@plain_option
@node_options_argument
def chat(data_dir: Path, plain: bool, node_options: tuple[str, ...]) -> None:
    """
    Chat in the terminal.

    If no node is running, one is started with the NODE OPTIONS (see `gossipchat help
    node`). That node stops shortly after its last client disconnects.
    """
    with defer_interrupts():
        from gossipchat.tui.main import run_chat

    run_chat(data_dir, node_options, plain=plain)


@click.command(
    cls=NodeOptionsCommand, context_settings={"ignore_unknown_options": True}
)
@data_option
@click.option(
    "--link", is_flag=True, help="Print a sign-in link instead of opening a browser."
)
@click.option(
    "--account", metavar="NICK", help="Print a sign-in link for an account instead."
)
@node_options_argument
def web(
    data_dir: Path, link: bool, account: str | None, node_options: tuple[str, ...]
) -> None:
    """
    Chat in your browser.

    If no node is running, one is started with the NODE OPTIONS (see `gossipchat help
    node`). That node runs until you stop it with `gossipchat leave`.

    The browser is signed in with a link that works once, and stays signed in until you
    revoke its session (see `gossipchat sessions`). Use --link for another browser or
    a phone.
    """
    from gossipchat.cli.web import open_web_ui, print_sign_in_link

    # Opening an account's link here would sign the owner's browser in to that account.
    if link or account is not None:
        print_sign_in_link(data_dir, node_options, account)
    else:
        open_web_ui(data_dir, node_options)


@click.command()
@click.option(
    "--nodes",
    type=click.IntRange(3, 9),
    default=5,
    show_default=True,
    metavar="N",
    help="The number of nodes.",
)
@click.option("--web", is_flag=True, help="Also show the demo in your browser.")
@click.option(
    "--script", is_flag=True, help="Run a fixed scenario and print plain text."
)
@click.option(
    "--keep",
    metavar="DIR",
    type=click.Path(path_type=Path),
    help="Store the nodes' data in DIR and keep it afterward.",
)
def demo(nodes: int, web: bool, script: bool, keep: Path | None) -> None:
    """
    Break a local cluster and watch it recover.

    This starts several real nodes on this host, which you can kill, freeze and
    partition. Everything is cleaned up when the demo ends.
    """
    from gossipchat.demo.main import run_demo

    run_demo(nodes, script=script, web=web, keep=keep)


@click.command(
    cls=NodeOptionsCommand,
    context_settings={"ignore_unknown_options": True},
    add_help_option=False,  # The node prints its own help.
)
@node_options_argument
def node(node_options: tuple[str, ...]) -> None:
    """
    Run a node in the foreground.

    This is equivalent to `twistd -n --pidfile= gossipchat [NODE OPTIONS]`. Run
    `gossipchat node --help` for the list of options.
    """
    from gossipchat.cli.node import run_node

    run_node(node_options)


@click.command()
@click.option(
    "--yes",
    is_flag=True,
    help="If necessary, restart the node to listen on the network without asking.",
)
@pass_session
def invite(session: NodeSession, yes: bool) -> None:
    """
    Print an invite code that lets another host join.

    The code contains the cluster key, so keep it secret.
    """
    from gossipchat.cli.invites import create_invite

    result = create_invite(session.client, assume_yes=yes)
    if not session.as_json and sys.stderr.isatty():
        click.echo(INVITE_INSTRUCTIONS, err=True)
    session.print_result(result, result.code)


@click.command(context_settings={"ignore_unknown_options": True})
@data_option
@plain_option
@node_options_argument
def accept(data_dir: Path, plain: bool, node_options: tuple[str, ...]) -> None:
    """
    Join a cluster with an invite code and start chatting.

    The code is read from standard input. Create one by running `gossipchat invite` on a
    member of the cluster. The settings are saved, so next time you only need to run
    `gossipchat chat`.
    """
    from gossipchat.cli.invites import accept_invite

    if sys.stdin.isatty():
        click.echo("Invite code: ", nl=False, err=True)
    accept_invite(data_dir, node_options, sys.stdin.readline(), plain=plain)
