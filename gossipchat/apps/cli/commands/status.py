"""Commands that report on the node and the cluster, or stop the node."""

from __future__ import annotations

import re
from collections.abc import Callable

import click

from gossipchat import __version__
from gossipchat.api import schema
from gossipchat.api.warnings import INSTALLATION_CHANGED
from gossipchat.apps.cli.completion import complete_members
from gossipchat.apps.cli.group import CLUSTER, Section, command
from gossipchat.apps.cli.output import print_line
from gossipchat.apps.cli.parameters import follow_option, parse_pairs
from gossipchat.apps.cli.session import NodeSession, pass_session
from gossipchat.base.errors import RefusedError
from gossipchat.base.invisible import escape_invisible
from gossipchat.base.system.locks import DATA_DIR_LOCK, wait_until_unlocked
from gossipchat.base.wording import list_names
from gossipchat.client.formatting.cluster import (
    INDIRECT_LABEL,
    format_health_problems,
    format_info,
    format_log_record,
    format_member_state,
    format_status,
    members_table,
)
from gossipchat.client.formatting.text import escape_controls, format_time

STOP_TIMEOUT = 60.0
"""Seconds beyond its grace that a node may take to stop, allowing for a slow disk."""

SERF_STATUS_NAMES = {"dead": "failed"}
"""Serf's names for our statuses, so that filters written for Serf keep working."""


@command(
    Section.START,
    example="gossipchat status --json",
    prints=schema.NodeStatus,
    is_stable=True,
)
@click.option(
    "--check", is_flag=True, help="Also exit with status 1 if the node is unhealthy."
)
@pass_session
def status(session: NodeSession, check: bool) -> None:
    """
    Show the node's health.

    The exit status is 1 if no node is running.
    """
    result = session.client.request(schema.StatusRequest())
    _warn_of_other_version(session, result)
    if not check:
        text = None if session.as_json else "\n".join(format_status(result))
        session.print_result(result, text)
    elif result.healthy:
        session.print_result(result, f"healthy: {result.members['alive']} alive")
    else:
        session.print_result(result, None)
        raise RefusedError(f"unhealthy: {format_health_problems(result)}")


@command(Section.START, example="gossipchat stop", aliases=["leave"], is_stable=True)
@pass_session
def stop(session: NodeSession) -> None:
    """
    Stop the node.

    The node leaves the cluster gracefully. The command returns once the other members
    have been notified, and the node has released its data directory. If it has work to
    finish, that can take as long as its `--grace`, and two seconds more. The node keeps
    its messages and its place in a team, and rejoins when you start it again. The
    command says so if no other member has the node's latest messages, or its latest
    writes to the key-value store.
    """
    grace = session.client.request(schema.InfoRequest()).agent.get("grace", 0)
    result = session.client.request(schema.LeaveRequest(), timeout=grace + STOP_TIMEOUT)
    name = escape_controls(session.client.hello.name)
    data_dir = session.data_dir
    if not wait_until_unlocked(data_dir / DATA_DIR_LOCK, STOP_TIMEOUT):
        raise RefusedError(
            f"{name} has left the cluster, but {data_dir} is still in use after"
            f" {STOP_TIMEOUT:.0f} seconds; check the node's log"
        )
    if not session.as_json:
        rejoin = "" if result.is_removed else " It will rejoin when you start it again."
        print_line(f"Stopped {name}.{rejoin}")
    if result.has_only_copy:
        _warn_of_only_copy(f"the latest messages from {name}")
    if result.has_unconfirmed_writes:
        _warn_of_only_copy(f"the latest writes to the key-value store from {name}")


def _warn_of_only_copy(what: str) -> None:
    click.echo(
        f"Nobody else has confirmed {what}, so this may be their only copy. They will"
        " be delivered when it runs again and reaches another member.",
        err=True,
    )


@command(
    Section.CLUSTER,
    example="gossipchat members --follow",
    prints=schema.MemberInfo,
    is_stable=True,
)
@follow_option
@click.option(
    "--status",
    metavar="REGEX",
    help="Filter by status: alive, suspect (not responding), dead or left.",
)
@click.option(
    "--tag",
    "tags",
    multiple=True,
    metavar="KEY=REGEX",
    help="Filter by the value of a tag. Can be repeated.",
)
@click.option("--name", metavar="REGEX", help="Filter by name.")
@pass_session
def members(
    session: NodeSession,
    follow: bool,
    status: str | None,
    tags: tuple[str, ...],
    name: str | None,
) -> None:
    """
    List the members of the cluster.

    A member is listed if it matches every filter. As in Serf, each regular expression
    must match the entire value, a missing tag counts as empty, and the status `failed`
    means `dead`.
    """
    include = _member_filter(status, tags, name)
    request = schema.MembersRequest(follow=follow)
    if follow:
        _follow_members(session, request, include)
    else:
        session.print_table(request, members_table, include)


def _follow_members(
    session: NodeSession,
    request: schema.MembersRequest,
    matches: Callable[[schema.MemberInfo], bool],
) -> None:
    """Print a line for each visible change, which one of an internal tag is not."""
    shown: dict[str, str] = {}

    def include(member: schema.MemberInfo) -> bool:
        if matches(member):
            return True
        shown.pop(member.name, None)  # It is news when the member matches again.
        return False

    def format_change(member: schema.MemberInfo) -> str | None:
        line = format_member_state(member)
        if shown.get(member.name) == line:
            return None
        shown[member.name] = line
        if member.time is None:
            return line
        return f"{format_time(member.time, with_seconds=True)} {line}"

    session.print_stream(request, format_change, include)


@command(
    CLUSTER, example="gossipchat cluster info --json", aliases=["info"], is_stable=True
)
@pass_session
def info(session: NodeSession) -> None:
    """Show the node's configuration and internal state."""
    result = session.client.request(schema.InfoRequest())
    session.print_result(result, "\n".join(format_info(result)))


@command(
    CLUSTER,
    example="gossipchat cluster monitor --level debug",
    aliases=["monitor"],
    is_stable=True,
)
@click.option(
    "--level",
    default="info",
    show_default=True,
    metavar="LEVEL",
    help="One of debug, info, warn or error, regardless of the node's --log-level.",
)
@pass_session
def monitor(session: NodeSession, level: str) -> None:
    """
    Show the node's recent log and follow it.

    This starts with the last 512 lines. The debug level adds events, queries,
    connections and the output of event handlers.
    """
    request = schema.MonitorRequest(level=level, follow=True)
    session.print_stream(request, format_log_record)


@command(
    CLUSTER,
    example="gossipchat cluster reachability",
    aliases=["reachability"],
    prints=schema.ReachabilityInfo,
    is_stable=True,
)
@pass_session
def reachability(session: NodeSession) -> None:
    """
    Test whether every live member responds directly.

    The exit status is 1 if any of them does not, which usually means that UDP is
    blocked in one direction. A member that responds only via others still works.
    """
    result = session.client.request(schema.ReachabilityRequest())
    acked = [escape_invisible(name) for name in result.acked]
    lines = [f"{name} responded" for name in acked]
    for name in result.unresponsive:
        reason = f" directly, only {INDIRECT_LABEL}" if name in result.indirect else ""
        lines.append(f"{escape_invisible(name)} did not respond{reason}")
    session.print_result(result, "\n".join(lines))
    if unresponsive := result.unresponsive:
        total = len(acked) + len(unresponsive)
        raise RefusedError(
            f"{len(unresponsive)} of {total} live members did not respond directly:"
            f" {list_names(result.unresponsive)}; check that UDP is allowed in both"
            " directions"
        )


@command(
    CLUSTER,
    example="gossipchat cluster rtt anna bert",
    aliases=["rtt"],
    prints=schema.RoundTripTime,
    is_stable=True,
)
@click.argument("a", shell_complete=complete_members)
@click.argument("b", required=False, shell_complete=complete_members)
@pass_session
def rtt(session: NodeSession, a: str, b: str | None) -> None:
    """
    Estimate the round-trip time between two members.

    A and B are member names, and B defaults to this node. The estimate is based on
    Serf's network coordinates.
    """
    result = session.client.request(schema.RttRequest(a=a, b=b))
    route = escape_controls(f"{result.source} to {result.to}")
    session.print_result(result, f"{route}: {result.ms:.3f} ms")


def _member_filter(
    status: str | None, tags: tuple[str, ...], name: str | None
) -> Callable[[schema.MemberInfo], bool]:
    tag_patterns = {
        key: _compile_filter("--tag", pattern)
        for key, pattern in parse_pairs(tags, "--tag requires KEY=REGEX").items()
    }
    status_pattern = _compile_filter("--status", status)
    name_pattern = _compile_filter("--name", name)

    def matches(member: schema.MemberInfo) -> bool:
        serf_status = SERF_STATUS_NAMES.get(member.status, member.status)
        if not any(map(status_pattern.fullmatch, (member.status, serf_status))):
            return False
        if not name_pattern.fullmatch(member.name):
            return False
        return all(
            pattern.fullmatch(member.tags.get(key, ""))
            for key, pattern in tag_patterns.items()
        )

    return matches


def _compile_filter(option: str, pattern: str | None) -> re.Pattern[str]:
    """Compile the value of a filter option. A missing filter matches everything."""
    try:
        return re.compile(".*" if pattern is None else pattern, re.DOTALL)
    except re.error as exc:
        raise click.UsageError(f"{option} {pattern}: {exc}") from None


def _warn_of_other_version(session: NodeSession, status: schema.NodeStatus) -> None:
    """Report an upgrade into another directory, which the node cannot notice."""
    running = session.client.hello.gossipchat
    codes = [warning.code for warning in status.warnings]
    if running != __version__ and INSTALLATION_CHANGED.code not in codes:
        click.echo(
            f"The node runs gossipchat {escape_controls(running)}, but this command is"
            f" from {__version__}. If you have upgraded, restart the node.",
            err=True,
        )
