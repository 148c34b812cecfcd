"""Create and accept invite codes, restarting the node where necessary."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

import click

from gossipchat.api import schema
from gossipchat.client.connection import Client, connect
from gossipchat.client.formatting import escape_controls
from gossipchat.errors import (
    NodeNotRunningError,
    NodeStoppedError,
    NoReachableMemberError,
    RefusedError,
)
from gossipchat.tui.background_node import BackgroundNode
from gossipchat.tui.main import run_chat


def create_invite(client: Client, *, assume_yes: bool) -> schema.InviteCode:
    """
    Request an invite code, after making the node listen on the network if necessary.

    Args:
        client: A connection to the node.
        assume_yes: Reconfigure and restart the node without asking the user.

    Raises:
        RefusedError: The node must be reconfigured, but there is no terminal on which
            to ask, or the node cannot be reconfigured.
    """
    try:
        return client.request(schema.InviteRequest())
    except NoReachableMemberError:
        raise  # A restart would not help.
    except RefusedError as exc:
        if not assume_yes:
            _confirm_restart(str(exc))
    client.request(schema.InviteRequest(open=True))
    _wait_for_restart(client)
    return client.request(schema.InviteRequest())


def accept_invite(
    data_dir: Path, node_options: Sequence[str], code: str, *, plain: bool
) -> None:
    """
    Join the cluster that an invite code describes, then open the terminal UI.

    If no node is running in ``data_dir``, one is started with ``node_options``.
    """
    try:
        client = connect(data_dir)
    except NodeNotRunningError:
        client = BackgroundNode(data_dir, node_options).wait_until_ready()
    with client:
        client.request(schema.AcceptRequest(code=code))
        _wait_for_restart(client)
    run_chat(data_dir, (), plain=plain)


def _confirm_restart(explanation: str) -> None:
    if not sys.stdin.isatty():
        raise RefusedError(
            f"{explanation} Run `gossipchat invite --yes` to do this."
        ) from None
    click.echo(escape_controls(explanation), err=True)
    click.confirm("Do this now?", default=True, abort=True, err=True)


def _wait_for_restart(client: Client) -> None:
    # The stream ends only when the old process closes the connection.
    with suppress(NodeStoppedError):
        for _ in client.stream(schema.WatchStatusRequest()):
            pass
    client.wait_for_node()
