"""
Find out whether a removal would discard messages that other members have received.

A removal from the team or from a private room keeps only the entries that its signer
has, and cannot be undone. An open link does not show that this node is up to date: a
laptop that has just woken still has the links that it had when it fell asleep. The node
therefore asks its neighbors.
"""

from collections.abc import Iterable, Set

from gossipchat.base.types import AuthorKey, escape_invisible
from gossipchat.base.wording import format_duration, join_with_and, pluralize
from gossipchat.gossip.replication.events import CompareLogs
from gossipchat.node.async_utils import poll_until
from gossipchat.node.member.changes import LIVE_STATUSES
from gossipchat.node.member.running import RunningMember
from gossipchat.node.services.people.directory import PeopleService

CATCH_UP_TIMEOUT = 5.0
"""Seconds to wait for a neighbor's answer, and for the entries that it offers. A stolen
device can keep offering more, so this must not be long."""


async def catch_up(
    member: RunningMember,
    departing: Set[AuthorKey],
    nodes: Iterable[AuthorKey],
    *,
    sent: str,
) -> str:
    """
    Wait briefly for the entries of the devices that are about to be removed.

    Args:
        member: The running member.
        departing: The devices.
        nodes: The nodes that are expected to receive those devices' entries.
        sent: Tells the user which messages are at stake, as in "you sent to &ops".

    Returns:
        A warning that says what the removal could lose, or an empty string if this node
        has whatever its neighbors have from those devices.
    """
    replication = member.peer.replication
    started_at = member.reactor.seconds()
    writers = _writers(member, departing)
    has_witnesses = bool(_witnesses(member, departing, nodes))

    def count_missing() -> int:
        offered = replication.offered_feeds()
        feeds = [feed for feed in offered if feed.author in departing]
        return sum(replication.behind(feeds).values())

    def is_unanswered() -> bool:
        # Without witnesses, only the departing devices themselves can have more. They
        # may be gone for good, so their silence is no reason to ask the user.
        is_expected = has_witnesses or bool(replication.links())
        answered = replication.compared_since(started_at)
        # A departing device speaks only for itself. It may have been off for as long as
        # this node, while its owner wrote from another device.
        return is_expected and not (answered - departing or answered >= writers)

    def is_caught_up() -> bool:
        member.driver.feed(CompareLogs(since=started_at))  # A link may have opened.
        return not is_unanswered() and not count_missing()

    await poll_until(member.reactor, is_caught_up, CATCH_UP_TIMEOUT)
    if has_witnesses and is_unanswered():
        state = "has reached nobody else, so it may be out of date"
    elif missing := count_missing():
        state = f"is still fetching up to {pluralize(missing, 'message')}"
    else:
        return ""
    return (
        f"This computer {state}. Whatever {sent} and has not arrived here would be"
        " permanently discarded for everyone, even if others have read it. If you can,"
        " wait until this computer has caught up."
    )


def describe_unreachable(
    member: RunningMember, people: PeopleService, departing: Set[AuthorKey]
) -> str:
    """Name the unreachable nodes that may have entries of the departing devices."""
    listed = sorted(member.members(), key=lambda each: each.changed_at)
    live = {each.key for each in listed if each.status in LIVE_STATUSES}
    lost_at = {each.key: each.changed_at for each in listed}
    now = member.reactor.seconds()

    def describe(device: AuthorKey) -> str:
        name = escape_invisible(people.node_name(device))
        nick = people.table.get(member.team.roster.devices[device]).nick
        if nick != name and device not in member.team.roster.servers:
            name = f"{nick} on {name}"
        if device not in lost_at:
            return f"{name} (not seen recently)"
        return f"{name} (last seen {format_duration(now - lost_at[device])} ago)"

    # The devices that were online most recently are the most likely to have more.
    unreachable = sorted(
        _witnesses(member, departing, member.team.roster.nodes) - live,
        key=lambda device: (-lost_at.get(device, float("-inf")), device),
    )
    if not unreachable:
        return ""
    return (
        f"This computer cannot reach {join_with_and(list(map(describe, unreachable)))}."
        " Any messages from the removed devices that arrived only there are discarded."
    )


def _writers(member: RunningMember, departing: Set[AuthorKey]) -> set[AuthorKey]:
    """Return the other nodes that run the departing devices."""
    return set(map(member.peer.chat.people.devices.node_of, departing)) - {member.key}


def _witnesses(
    member: RunningMember, departing: Set[AuthorKey], nodes: Iterable[AuthorKey]
) -> set[AuthorKey]:
    """Return the remaining nodes that could have entries which this node lacks."""
    if not _writers(member, departing):
        return set()
    return set(nodes) - departing - {member.key}
