"""Commands about the cluster's membership, the owners of keys, and this node's tags."""

from __future__ import annotations

from datetime import UTC, datetime

import click

from gossipchat.api import schema
from gossipchat.api.releases import Feature, lacks
from gossipchat.apps.cli.completion import complete_members
from gossipchat.apps.cli.group import CLUSTER, command
from gossipchat.apps.cli.output import print_json, print_line
from gossipchat.apps.cli.parameters import parse_pairs
from gossipchat.apps.cli.session import NodeSession, pass_session
from gossipchat.base.errors import RefusedError
from gossipchat.base.wording import format_duration, pluralize
from gossipchat.client.formatting.cluster import format_tags
from gossipchat.client.formatting.text import escape_controls, format_table, format_time

MAX_LISTED_MEMBERS = 20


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
    example="gossipchat cluster owner user/1 --tag role=cache",
    prints=schema.KeyOwnerInfo,
)
@click.argument("key")
@click.option(
    "--tag",
    "tags",
    multiple=True,
    metavar="KEY=VALUE",
    help="Consider only members whose tag has exactly this value. Can be repeated.",
)
@pass_session
def owner(session: NodeSession, key: str, tags: tuple[str, ...]) -> None:
    """
    Print the name of the member that owns a key.

    This is the member that the library's `owner()` returns, and that `gossipchat
    request --key` asks first. A suspected member keeps its keys, and a member that is
    draining owns none. Nodes can disagree while a change of membership spreads.

    If KEY starts with a dash, put it last, after `--`.
    """
    request = schema.KeyOwnerRequest(
        key=key, tags=parse_pairs(tags, "--tag requires KEY=VALUE")
    )
    version = session.client.hello.gossipchat
    if lacks(version, Feature.KEY_OWNER):
        raise RefusedError(
            f"the node runs gossipchat {version}, which cannot report a key's owner;"
            " restart it with the installed version of gossipchat"
        )
    result = session.client.request(request)
    if session.as_json:
        print_json(result)
    else:
        # Scripts read the name, so it must not be wrapped.
        print_line(escape_controls(result.member))


@command(CLUSTER, example="gossipchat cluster outages", prints=schema.OutageInfo)
@pass_session
def outages(session: NodeSession) -> None:
    """
    List recent outages, with their causes.

    This shows the last 100 outages that this node has seen, oldest first.

    An outage consists of the members that went missing together. The cause is `crashed`
    if the member's process had exited, `paused` if its host accepted connections but
    the process did not answer, and `unreachable` if nothing answered. A server or a
    computer with a webhook is also listed if it was `stopped`.
    """
    is_empty = True
    for outage in session.client.stream(schema.ClusterOutagesRequest()):
        if session.as_json:
            session.print_result(outage, None)
        else:
            for line in ([] if is_empty else [""]) + _format_outage(outage):
                print_line(line)
        is_empty = False
    if is_empty and not session.as_json:
        print_line("This node has seen no outages.")


def _format_outage(outage: schema.OutageInfo) -> list[str]:
    extent = "not over"
    if outage.ended_ms is not None:
        is_resolved = all(each.state is schema.Outcome.BACK for each in outage.members)
        length = format_duration((outage.ended_ms - outage.started_ms) / 1000)
        extent = f"{'resolved' if is_resolved else 'closed'} after {length}"
    rows = [
        (
            each.name,
            each.cause,
            _format_ms(each.last_alive_ms),
            _format_ms(each.lost_ms),
            _format_outcome(each),
        )
        for each in outage.members[:MAX_LISTED_MEMBERS]
    ]
    lines = format_table(("MEMBER", "CAUSE", "LAST ALIVE", "LOST", "STATE"), rows)
    if others := len(outage.members) - len(rows):
        lines.append(f"and {others} more, which --json lists")
    heading = f"Outage {outage.id}: began {_format_ms(outage.started_ms)}, {extent}"
    return [heading, *(f"  {line}" for line in lines)]


def _format_outcome(member: schema.AbsenceInfo) -> str:
    text = str(member.state)
    if member.ended_ms is not None:
        text += f" {_format_ms(member.ended_ms)}"
    if member.has_restarted:
        text += ", restarted"
    return text if member.losses == 1 else f"{text}, lost {member.losses} times"


def _format_ms(time_ms: int) -> str:
    time = datetime.fromtimestamp(time_ms / 1000, UTC)
    return format_time(time.isoformat(), with_seconds=True)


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
