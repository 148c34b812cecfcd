"""Commands for Serf's user events and queries, and for requests."""

from __future__ import annotations

import json
import math
import os
import sys
from collections import deque

import click
from msgspec.structs import replace

from gossipchat.api import schema
from gossipchat.api.launch import CALLERS_ENV_VAR
from gossipchat.api.protocol import ERROR_KINDS
from gossipchat.api.releases import Feature, lacks
from gossipchat.apps.cli.completion import complete_members
from gossipchat.apps.cli.group import Section, command
from gossipchat.apps.cli.output import print_bytes, print_json, print_line, print_note
from gossipchat.apps.cli.parameters import follow_option, parse_pairs
from gossipchat.apps.cli.session import NodeSession, pass_session
from gossipchat.base.errors import (
    GossipChatError,
    RefusedError,
    TooLargeError,
    UnsupportedError,
    UsageError,
)
from gossipchat.base.wording import list_names
from gossipchat.client.connection import RESPONSE_TIMEOUT, ApiResponse
from gossipchat.client.formatting.cluster import (
    format_event,
    format_outcome,
    format_query_reply,
)
from gossipchat.client.formatting.text import escape_controls

MAX_INPUT_BYTES = 4 << 20
"""The most input that `request` reads, which is the limit on its payload."""

MAX_IN_FLIGHT = 128
"""Number of members that `request --all` asks at once. A node with 256 connections
closes one for each new one, even if its requests are running."""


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

    Acknowledgments and responses are printed as they arrive. The members that stayed
    silent, or only acknowledged, are then named on standard error. As in Serf, they do
    not change the exit status. `request --all` fails unless every member replies.

    The default timeout is Serf's, which is 3.2 seconds for up to nine members.
    """
    acked: set[str] = set()
    responded: set[str] = set()

    def count_and_format(reply: schema.QueryReplyInfo) -> str:
        (acked if reply.ack else responded).add(reply.sender)
        return format_query_reply(reply)

    request = schema.QueryRequest(
        name=name,
        payload=_encode(payload),
        timeout=timeout,
        nodes=nodes,
        tags=parse_pairs(tags, "--tag requires KEY=REGEX"),
    )
    # A member that stays silent may be declared dead before the query ends.
    asked = _members_asked_by(session, request)
    session.print_stream(request, count_and_format)
    if not session.as_json:
        print_line(f"{len(acked)} acknowledged, {len(responded)} responded")
    if without_response := acked - responded:
        print_note(f"acknowledged, but did not respond: {_list_all(without_response)}")
    if silent := asked - acked - responded:
        print_note(f"stayed silent: {_list_all(silent)}")


def _members_asked_by(session: NodeSession, request: schema.QueryRequest) -> set[str]:
    """Return the members that a query names, or else the live ones that it matches."""
    named = set(request.nodes)
    if named and not request.tags:
        return named
    try:
        listing = schema.MembersRequest(query_tags=request.tags)
        members = list(session.client.stream(listing))
    except (UnsupportedError, UsageError):
        return set()  # The node is older, or the query will report its invalid filter.
    if named:
        return named.intersection(each.name for each in members)
    return {each.name for each in members if each.status in ("alive", "suspect")}


def _list_all(names: set[str]) -> str:
    return list_names(names, limit=len(names))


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
@click.option(
    "--all",
    "is_for_all",
    is_flag=True,
    help="Ask every live member with the tags, and fail unless all of them reply.",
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
    is_for_all: bool,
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

    With --all, each line of a reply follows its member's name, and is escaped. With
    --json, each member has a line with its `member`, and its `payload` or `error`.
    """
    if math.isnan(timeout):
        raise click.UsageError("--timeout must be a number of seconds")
    if member is not None and (key is not None or tags):
        raise click.UsageError("--member cannot be combined with --key or --tag")
    if is_for_all and (member is not None or key is not None or retry):
        raise click.UsageError(
            "--all asks each member once, so it cannot be combined with --member, --key"
            " or --retry"
        )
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
    if lacks(version, Feature.REQUEST_ALL if is_for_all else Feature.REMOTE_CALLS):
        what = "requests to all members" if is_for_all else "requests"
        raise RefusedError(
            f"the node runs gossipchat {version}, which cannot send {what}; restart"
            " it with the installed version of gossipchat"
        )
    if is_for_all:
        _request_all(session, call)
        return
    reply = session.client.request(call, timeout=timeout + RESPONSE_TIMEOUT)
    if session.as_json:
        print_json(reply)
    elif reply.payload:
        print_bytes(reply.payload)


def _request_all(session: NodeSession, call: schema.RemoteCallRequest) -> None:
    """Send a request by name to each candidate, and print outcomes as they arrive."""
    client = session.client
    unasked = deque(client.request(schema.CandidatesRequest(tags=call.tags)).members)
    waiting: dict[int | None, str] = {}
    failed: set[str] = set()
    while unasked or waiting:
        while unasked and len(waiting) < MAX_IN_FLIGHT:
            member = unasked.popleft()
            waiting[client.send(replace(call, member=member, tags={}))] = member
        response = client.next_response_within(call.timeout + RESPONSE_TIMEOUT)
        if response.request_id is None or isinstance(response.error, UsageError):
            response.unwrap()  # The error is not about one member.
        member = waiting.pop(response.request_id)
        if response.error is not None:
            failed.add(member)
        _print_outcome(session, member, response)
    if failed:
        raise GossipChatError(f"the request did not succeed on {_list_all(failed)}")


def _print_outcome(session: NodeSession, member: str, response: ApiResponse) -> None:
    error = response.error
    if not session.as_json:
        print_line(format_outcome(member, error or response.result.payload))
    elif error is None:
        print_json(response.result)
    else:
        kinds = (kind for kind, each in ERROR_KINDS.items() if isinstance(error, each))
        details = {"kind": next(kinds), "text": str(error)}
        print_json({"member": member, "error": details})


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
