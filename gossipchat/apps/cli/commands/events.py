"""Commands for Serf's user events and queries, and for requests."""

from __future__ import annotations

import json
import math
import os
import sys
from collections import Counter

import click

from gossipchat.api import schema
from gossipchat.api.launch import CALLERS_ENV_VAR
from gossipchat.api.releases import Feature, lacks
from gossipchat.apps.cli.completion import complete_members
from gossipchat.apps.cli.group import Section, command
from gossipchat.apps.cli.output import print_bytes, print_json, print_line
from gossipchat.apps.cli.parameters import follow_option, parse_pairs
from gossipchat.apps.cli.session import NodeSession, pass_session
from gossipchat.base.errors import RefusedError, TooLargeError
from gossipchat.client.connection import RESPONSE_TIMEOUT
from gossipchat.client.formatting.cluster import format_event, format_query_reply
from gossipchat.client.formatting.text import escape_controls

MAX_INPUT_BYTES = 4 << 20
"""The most input that `request` reads, which is the limit on its payload."""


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

    The default timeout is Serf's, which is 3.2 seconds for up to nine members.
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


@command(
    Section.CLUSTER,
    example="gossipchat request uptime --tag role=web --retry",
    prints=schema.ReplyInfo,
)
@click.argument("name")
@click.argument("payload", required=False)
@click.option(
    "--member",
    metavar="NAME",
    shell_complete=complete_members,
    help="Ask only this member.",
)
@click.option("--key", metavar="KEY", help="Ask the member that owns this key.")
@click.option(
    "--tag",
    "tags",
    multiple=True,
    metavar="KEY=VALUE",
    help="Ask only a member whose tag has exactly this value. Can be repeated.",
)
@click.option(
    "--timeout",
    type=click.FloatRange(min=0, min_open=True, max=3600),
    default=10.0,
    metavar="SECONDS",
    help="How long to wait for the reply. The default is 10 seconds.",
)
@click.option(
    "--retry",
    is_flag=True,
    help="Ask another member as soon as the first fails or stops responding. The"
    " handler may then run more than once.",
)
@pass_session
def request(
    session: NodeSession,
    name: str,
    payload: str | None,
    member: str | None,
    key: str | None,
    tags: tuple[str, ...],
    timeout: float,
    retry: bool,
) -> None:
    """
    Run a handler on one member and print its reply.

    Without --member or --key, any responding member with the tags is asked. A node
    answers with its `--event-handler query:NAME=COMMAND`, and a program with `answer`.

    If PAYLOAD is `-`, it is read from standard input. It can have 4 MiB, like the
    reply. A pipe or a file gets the reply's exact bytes. With --json, it is in base64.
    An error says whether the handler may have run.
    """
    if math.isnan(timeout):
        raise click.UsageError("--timeout must be a number of seconds")
    if member is not None and (key is not None or tags):
        raise click.UsageError("--member cannot be combined with --key or --tag")
    call = schema.RemoteCallRequest(
        name=name,
        payload=_read_input() if payload == "-" else _encode(payload),
        member=member,
        key=key,
        tags=parse_pairs(tags, "--tag requires KEY=VALUE"),
        timeout=timeout,
        retry=retry,
        callers=_waiting_handlers(),
    )
    version = session.client.hello.gossipchat
    if lacks(version, Feature.REMOTE_CALLS):
        raise RefusedError(
            f"the node runs gossipchat {version}, which cannot send requests; restart"
            " it with the installed version of gossipchat"
        )
    reply = session.client.request(call, timeout=timeout + RESPONSE_TIMEOUT)
    if session.as_json:
        print_json(reply)
    elif reply.payload:
        print_bytes(reply.payload)


def _read_input() -> bytes:
    content = sys.stdin.buffer.read(MAX_INPUT_BYTES + 1)
    if len(content) > MAX_INPUT_BYTES:
        raise TooLargeError(
            f"standard input has over {MAX_INPUT_BYTES:,} bytes, which is the limit on"
            " a request: split it, or send where to find it"
        )
    return content


def _waiting_handlers() -> tuple[str, ...]:
    """Return the handlers that wait for this command, if one of them has run it."""
    try:
        return tuple(json.loads(os.environ.get(CALLERS_ENV_VAR, "[]")))
    except (ValueError, TypeError):
        return ()


def _encode(payload: str | None) -> bytes:
    """Encode a payload argument, preserving bytes that are not UTF-8."""
    return (payload or "").encode("utf-8", "surrogateescape")
