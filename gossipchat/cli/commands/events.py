"""Commands for Serf's user events and queries."""

from __future__ import annotations

import base64
from collections import Counter

import click

from gossipchat.cli.completion import complete_members
from gossipchat.cli.output import print_line
from gossipchat.cli.parameters import follow_option, parse_pairs
from gossipchat.cli.session import Session, pass_session
from gossipchat.client.connection import JsonObject
from gossipchat.client.formatting import (
    escape_controls,
    format_event,
    format_query_reply,
)


@click.command()
@click.argument("name")
@click.argument("payload", required=False)
@pass_session
def event(session: Session, name: str, payload: str | None) -> None:
    """
    Broadcast a user event to all members.

    Events are not stored, so members that are offline miss them.
    """
    result = session.client.request("event", name=name, payload=_encode(payload))
    session.print_result(result, f"Sent event {escape_controls(name)}.")


@click.command()
@follow_option
@pass_session
def events(session: Session, follow: bool) -> None:
    """Show recent user events, or follow new ones."""
    session.print_stream("events", format_event, follow=follow)


@click.command()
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
    session: Session,
    name: str,
    payload: str | None,
    timeout: float | None,
    nodes: tuple[str, ...],
    tags: tuple[str, ...],
) -> None:
    """
    Send a query to all members and print the responses.

    Acknowledgments and responses are printed as they arrive.
    """
    totals: Counter[str] = Counter()

    def count_and_format(reply: JsonObject) -> str:
        totals["acks" if reply["ack"] else "responses"] += 1
        return format_query_reply(reply)

    session.print_stream(
        "query",
        count_and_format,
        name=name,
        payload=_encode(payload),
        timeout=timeout,
        nodes=nodes,
        tags=parse_pairs(tags, "--tag requires KEY=REGEX"),
    )
    if not session.as_json:
        print_line(f"{totals['acks']} acknowledged, {totals['responses']} responded")


def _encode(payload: str | None) -> str | None:
    """Encode a payload argument in base64, preserving bytes that are not UTF-8."""
    if payload is None:
        return None
    return base64.b64encode(payload.encode("utf-8", "surrogateescape")).decode("ascii")
