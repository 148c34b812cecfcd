"""`gossipchat invite` and `accept`: another machine comes into the cluster."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

import click

from gossipchat.client.connection import Client, JsonObject, connect
from gossipchat.client.formatting import escape_controls
from gossipchat.errors import NodeNotRunningError, NodeStoppedError, RefusedError
from gossipchat.tui.main import OwnNode, chat_on


def invite(client: Client, yes: bool) -> JsonObject:
    """
    The answer with the line. Where the node must be opened to the network first, the
    user is asked, unless they said *yes*. Raises GossipChatError with a sentence.
    """
    try:
        return client.request("invite")
    except RefusedError as why:
        if not yes:
            if not sys.stdin.isatty():
                raise RefusedError(
                    f"{why} `gossipchat invite --yes` does that"
                ) from None
            click.echo(escape_controls(str(why)), err=True)
            click.confirm("Shall it do so now?", default=True, abort=True, err=True)
    client.request("invite", open=True)
    wait_for_restart(client)
    return client.request("invite")


def accept(data: Path, options: Sequence[str], line: str, plainly: bool) -> None:
    """
    Let the node on *data*, or one that is started for it with *options*, join the
    cluster of *line*, and talk. Raises GossipChatError with a sentence.
    """
    try:
        client = connect(data)
    except NodeNotRunningError:
        client = OwnNode(data, options).wait_until_up()
    with client:
        client.request("accept", code=line)
        wait_for_restart(client)
    chat_on(data, (), plainly)


def wait_for_restart(client: Client) -> None:
    """Until the node has ended, and is up again."""
    with suppress(NodeStoppedError):
        for _ in client.stream("status", follow=True):
            pass
    client.wait_for_node()
