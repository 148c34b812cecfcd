"""
Commands that start a node or a user interface.

Each command imports its implementation when it runs, so that the other commands do not
pay for loading it.
"""

from __future__ import annotations

from pathlib import Path

import click

from gossipchat.apps.cli.completion import NodeOptionsCommand
from gossipchat.apps.cli.group import Section, command
from gossipchat.apps.cli.parameters import data_option
from gossipchat.base.errors import RefusedError
from gossipchat.base.system.interrupts import defer_interrupts
from gossipchat.base.system.platforms import IS_WINDOWS

node_options_argument = click.argument(
    "node_options", nargs=-1, type=click.UNPROCESSED, metavar="[NODE OPTIONS]..."
)
plain_option = click.option(
    "--plain",
    is_flag=True,
    help="Print line by line instead of full screen, for example for screen readers.",
)


@command(
    Section.START,
    example="gossipchat chat --seed 10.0.0.1:7946 --nick anna",
    cls=NodeOptionsCommand,
)
@data_option
@plain_option
@node_options_argument
def chat(data_dir: Path, plain: bool, node_options: tuple[str, ...]) -> None:
    """
    Chat in the terminal.

    If no node is running, one is started with the NODE OPTIONS (see `gossipchat help
    node`). That node logs to DIR/node.log, and stops 30 seconds after its last
    terminal, browser or IRC client disconnects.
    """
    with defer_interrupts():
        from gossipchat.apps.tui.main import run_chat

    run_chat(data_dir, node_options, plain=plain)


@command(Section.START, example="gossipchat web", cls=NodeOptionsCommand)
@data_option
@click.option(
    "--link", is_flag=True, help="Print a sign-in link instead of opening a browser."
)
@click.option(
    "--account", metavar="NICK", help="Print a sign-in link for a hosted person."
)
@node_options_argument
def web(
    data_dir: Path, link: bool, account: str | None, node_options: tuple[str, ...]
) -> None:
    """
    Chat in your browser.

    If no node is running, one is started with the NODE OPTIONS (see `gossipchat help
    node`). That node runs until you stop it with `gossipchat stop`.

    The browser is signed in with a link that works once, and stays signed in until you
    revoke its session (see `gossipchat sessions`). Use --link for another browser or
    a phone.

    The link is also printed on a host without a display, and is then the only text on
    standard output. If other devices can reach the node, a terminal shows a QR code
    too.
    """
    from gossipchat.apps.cli.web import open_web_ui, print_sign_in_link

    # Opening another person's link here would sign the owner's browser in as them.
    if link or account is not None:
        print_sign_in_link(data_dir, node_options, account)
    else:
        open_web_ui(data_dir, node_options)


@command(Section.START, example="gossipchat demo --nodes 5")
@click.option(
    "--nodes",
    type=click.IntRange(3, 9),
    default=5,
    show_default=True,
    metavar="N",
    help="The number of nodes.",
)
@click.option(
    "--script", is_flag=True, help="Run a fixed scenario and print plain text."
)
@click.option(
    "--keep",
    metavar="DIR",
    type=click.Path(path_type=Path),
    help="Store the nodes' data in DIR, a new or empty directory, and keep it.",
)
def demo(nodes: int, script: bool, keep: Path | None) -> None:
    """
    Break a local cluster and watch it recover.

    This starts several real nodes on this host, which you can kill, freeze and
    partition. You can also cut the link between two of them, and see which neighbor
    then forwards their messages. Everything is cleaned up when the demo ends.

    Without a terminal, the demo runs as with --script, which exits with status 1 if the
    nodes do not behave as described. It does not need root, and is not supported on
    Windows.
    """
    if IS_WINDOWS:
        raise RefusedError("the demo is not supported on Windows")
    from gossipchat.apps.demo.main import run_demo

    run_demo(nodes, script=script, keep=keep)


@command(
    Section.START,
    example="gossipchat node --listen 10.0.0.2:7946 --seed 10.0.0.1:7946",
    cls=NodeOptionsCommand,
    add_help_option=False,
    is_stable=True,  # The node prints its own help.
)
@node_options_argument
def node(node_options: tuple[str, ...]) -> None:
    """
    Run a node in the foreground.

    This is equivalent to `twistd -n --pidfile= gossipchat [NODE OPTIONS]`. Run
    `gossipchat node --help` for the list of options.
    """
    from gossipchat.apps.cli.node import run_node

    run_node(node_options)
