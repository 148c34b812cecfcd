"""Commands that change the cluster's membership or this node's tags."""

from __future__ import annotations

import click

from gossipchat.api import schema
from gossipchat.apps.cli.completion import complete_members
from gossipchat.apps.cli.group import CLUSTER, command
from gossipchat.apps.cli.output import print_line
from gossipchat.apps.cli.parameters import parse_pairs
from gossipchat.apps.cli.session import NodeSession, pass_session
from gossipchat.base.wording import pluralize
from gossipchat.client.formatting import escape_controls, format_tags


@command(
    CLUSTER,
    example="gossipchat cluster join 10.0.0.1:7946",
    aliases=["join"],
    prints=schema.SeedsJoined,
    is_stable=True,
)
@click.argument("seeds", metavar="HOST[:PORT]...", nargs=-1, required=True)
@pass_session
def join(session: NodeSession, seeds: tuple[str, ...]) -> None:
    """
    Connect to a cluster through the node at HOST:PORT.

    The default port is 7946. This makes one attempt per address, and succeeds if any of
    them responds. To retry indefinitely, start the node with --seed instead.

    To join a team with an invite code, use `gossipchat accept`.
    """
    result = session.client.request(schema.JoinClusterRequest(seeds=seeds))
    nodes = pluralize(result.joined, "node")
    session.print_result(result, f"Joined the cluster through {nodes}.")


@command(CLUSTER, example="gossipchat cluster forget old-laptop", is_stable=True)
@click.argument("name", shell_complete=complete_members)
@pass_session
def forget(session: NodeSession, name: str) -> None:
    """Remove a dead member from every node's member list."""
    session.client.request(schema.ForgetRequest(name=name))
    if not session.as_json:
        print_line(f"Removed {escape_controls(name)} from the member list.")


@command(
    CLUSTER,
    example="gossipchat cluster tags set role=web",
    aliases=["tags"],
    prints=schema.TagsInfo,
    is_stable=True,
)
@click.argument("action", type=click.Choice(["set", "remove"]))
@click.argument("tags", nargs=-1, required=True)
@pass_session
def tags(session: NodeSession, action: str, tags: tuple[str, ...]) -> None:
    """
    Change this node's tags until it restarts.

    Use `cluster tags set KEY=VALUE...` or `cluster tags remove KEY...`.

    Tags are limited to 512 bytes in total, including the `gc` tag that holds the node's
    identity.
    """
    if action == "set":
        new_tags = parse_pairs(tags, "`cluster tags set` requires KEY=VALUE")
        result = session.client.request(schema.TagsRequest(set=new_tags))
    else:
        result = session.client.request(schema.TagsRequest(remove=tags))
    text = escape_controls(format_tags(result.tags))
    session.print_result(result, text or "No tags are set.")
