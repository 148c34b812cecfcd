"""Commands for Serf's user events and queries."""

from __future__ import annotations

from collections import Counter

import click

from gossipchat.api import schema
from gossipchat.apps.cli.completion import complete_members
from gossipchat.apps.cli.group import Section, command
from gossipchat.apps.cli.output import print_line
from gossipchat.apps.cli.parameters import follow_option, parse_pairs
from gossipchat.apps.cli.session import NodeSession, pass_session
from gossipchat.client.formatting import (
    escape_controls,
    format_event,
    format_query_reply,
)


@command(
    Section.CLUSTER,
    example="gossipchat event deploy v1.2",
    prints=schema.EventInfo,
    is_stable=True,
)
@click.argument("name")
@click.argument("payload", required=False)
@pass_session
def event(session: NodeSession, name: str, payload: str | None) -> None:
    """
    Broadcast a user event to all members.

    Events are not stored, so members that are offline miss them. An event must fit in
    one packet, which is about 1,300 bytes. Serf agents may coalesce consecutive events
    with the same name.
    """
    result = session.client.request(
        schema.EventRequest(name=name, payload=_encode(payload))
    )
    session.print_result(result, f"Sent event {escape_controls(name)}.")


@command(
    Section.CLUSTER,
    example="gossipchat events --follow --json",
    prints=schema.EventInfo,
    is_stable=True,
)
@follow_option
@pass_session
def events(session: NodeSession, follow: bool) -> None:
    """Show the last 128 user events, or follow new ones."""
    session.print_stream(schema.EventsRequest(follow=follow), format_event)


@command(
    Section.CLUSTER,
    example="gossipchat query uptime --tag role='^web$' --timeout 1",
    prints=schema.QueryReplyInfo,
    is_stable=True,
)
@click.argument("name")
@click.argument("payload", required=False)
@click.option(
    "--timeout",
    type=click.FloatRange(min=0, min_open=True, max=3600),
    metavar="SECONDS",
    help="How long to wait for responses. The default depends on the cluster size.",
)
@click.option(
    "--node",
    "nodes",
    multiple=True,
    metavar="NAME",
    shell_complete=complete_members,
    help="Query only this member. Can be repeated.",
)
@click.option(
    "--tag",
    "tags",
    multiple=True,
    metavar="KEY=REGEX",
    help="Query only members whose tag matches (RE2, not anchored). Can be repeated.",
)
@pass_session
def query(
    session: NodeSession,
    name: str,
    payload: str | None,
    timeout: float | None,
    nodes: tuple[str, ...],
    tags: tuple[str, ...],
) -> None:
    """
    Send a query to all members and print the responses.

    Acknowledgments and responses are printed as they arrive.

    The default timeout is Serf's, which is 3.2 seconds for up to nine members. The
    expressions of --tag need the google-re2 package, which the `serf` extra installs. A
    node without it supports only literal text and `. ^ $ |`, and does not respond to
    queries with other expressions.
    """
    totals: Counter[str] = Counter()

    def count_and_format(reply: schema.QueryReplyInfo) -> str:
        totals["acks" if reply.ack else "responses"] += 1
        return format_query_reply(reply)

    request = schema.QueryRequest(
        name=name,
        payload=_encode(payload),
        timeout=timeout,
        nodes=nodes,
        tags=parse_pairs(tags, "--tag requires KEY=REGEX"),
    )
    session.print_stream(request, count_and_format)
    if not session.as_json:
        print_line(f"{totals['acks']} acknowledged, {totals['responses']} responded")


def _encode(payload: str | None) -> bytes:
    """Encode a payload argument, preserving bytes that are not UTF-8."""
    return (payload or "").encode("utf-8", "surrogateescape")
