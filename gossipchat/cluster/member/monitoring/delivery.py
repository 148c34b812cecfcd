"""Describe the members with which messages are stuck, and those that cannot store."""

from collections.abc import Callable, Iterator, Mapping, Sequence

from gossipchat.base import warnings
from gossipchat.base.invisible import escape_invisible
from gossipchat.base.types import AuthorKey, NodeName
from gossipchat.base.warnings import Problem
from gossipchat.base.wording import list_names
from gossipchat.cluster.log.clock import clamp_to_plausible
from gossipchat.cluster.member.monitoring.warning_list import MAX_WARNINGS
from gossipchat.cluster.replication.events import LinkFault
from gossipchat.cluster.replication.health import Blockage

LIKELY_CAUSES = {
    LinkFault.REJECTED: (
        "Connections are rejected, so the nodes probably have different keys or"
        " incompatible versions."
    ),
    LinkFault.NO_CONNECTION: (
        "TCP connections fail, so a firewall is probably blocking them."
    ),
    LinkFault.STALLED: (
        "Connections open but then stall, so a VPN or tunnel is probably dropping large"
        " packets; check its MTU."
    ),
    LinkFault.UNKNOWN: (
        "Pings still get through, so a firewall or a VPN is probably in the way."
    ),
}


def stuck_messages(
    blockages: Sequence[Blockage],
    wall_ms: int,
    label_of: Callable[[NodeName], str] = str,
) -> Iterator[Problem]:
    """
    Yield one problem for all blockages together, if there are any.

    Args:
        blockages: The blockages that no other warning explains.
        wall_ms: The current wall-clock time.
        label_of: Returns the name by which people know a member.
    """
    if not blockages:
        return
    names = list_names(label_of(each.name) for each in blockages)
    if not any(each.is_outgoing for each in blockages):
        summary = f"Messages from {names} are not getting through"
    elif not any(each.is_incoming for each in blockages):
        summary = f"Messages are not getting through to {names}"
    else:
        summary = f"Messages are not getting through to or from {names}"
    waited_seconds = max(each.seconds for each in blockages)
    yield warnings.NOT_DELIVERING.problem(
        LIKELY_CAUSES[max(each.fault for each in blockages)],
        summary=summary,
        members=tuple(each.name for each in blockages),
        alerts_from=tuple(each.peer for each in blockages),
        # A member can claim to have waited for so long that the date is unprintable.
        since_ms=clamp_to_plausible(wall_ms - int(1000 * waited_seconds)),
    )


def failing_storage(members: Mapping[AuthorKey, NodeName]) -> Iterator[Problem]:
    """Yield a problem for each of the members, which cannot store messages."""
    for key, name in list(members.items())[:MAX_WARNINGS]:
        yield warnings.MEMBER_CANNOT_STORE.problem(
            "It can neither send nor receive them. Its disk is probably full.",
            summary=f"The computer {escape_invisible(name)} cannot store messages",
            member=name,
            alerts_from=(key,),
            may_notify=False,
        )
