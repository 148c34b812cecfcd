"""
Find out whether this node is too far out of date for a change that can discard things.

A removal from the team or from a private room keeps only the entries that its signer
has, and cannot be undone. Likewise, a new role or primary device keeps only those of a
person's linked devices and invitations that its signer knows. Linking a device signs a
list of all the person's devices, which conflicts with any list that a restore has lost.

An open link does not show that this node is up to date: a laptop that has just woken
still has the links that it had when it fell asleep. The node therefore asks its
neighbors, and heeds the members whose messages are not getting through.
"""

from __future__ import annotations

from collections.abc import Set
from typing import TYPE_CHECKING

from gossipchat.base.errors import ConfirmationNeededError
from gossipchat.base.invisible import escape_invisible
from gossipchat.base.types import AuthorKey
from gossipchat.base.wording import format_duration, join_with_and, pluralize
from gossipchat.chat.node.machines import chat_of, team_of
from gossipchat.cluster.member.async_utils import poll_until
from gossipchat.cluster.member.running import RunningMember
from gossipchat.cluster.replication.events import CompareLogs

if TYPE_CHECKING:  # A node without chat uses this module, and loads no chat code.
    from gossipchat.chat.node.services.people.directory import PeopleService

CATCH_UP_TIMEOUT = 5.0
"""Seconds to wait for a neighbor's answer, and for the entries that it offers. A stolen
device can keep offering more, so this must not be long."""

LINKING_LOSS = (
    "If it has been restored from a backup, either the new device or those that you"
    " linked after the backup could be locked out of the team."
)


async def catch_up(
    member: RunningMember,
    *,
    departing: Set[AuthorKey] = frozenset(),
    superseded: Set[AuthorKey] = frozenset(),
    witnesses: Set[AuthorKey] = frozenset(),
    loss: str,
) -> str:
    """
    Wait briefly for whatever a change would discard if this node did not have it.

    Args:
        member: The running member.
        departing: The devices that the change removes.
        superseded: The devices that stay, but whose earlier authority it replaces.
        witnesses: Other nodes that may know of something that the change undoes.
        loss: A sentence that tells the user what is at stake.

    Returns:
        A warning that includes ``loss``, or an empty string if this node is up to date.
    """
    replication = member.peer.replication
    started_at = member.reactor.seconds()
    affected = {*departing, *superseded}
    writers = _writers(member, affected) | witnesses

    def is_unanswered() -> bool:
        # In a team, a neighbor answers only once we have its roster statements too.
        answered = replication.catch_up.compared_since(started_at)
        # A departing device speaks only for itself. It may have been off for as long as
        # this node, while its owner wrote from another device. If it is the only other
        # device that we know, it may have linked one that we do not.
        return not (answered - departing or answered >= writers)

    def find_problem() -> str:
        if writers and replication.health.is_missing_entries_of(affected):
            return "is not getting some messages that other computers have"
        if is_unanswered():
            return "has reached nobody else, so it may be out of date"
        feeds = [
            feed for feed in replication.log.offered_feeds() if feed.author in affected
        ]
        if missing := sum(replication.log.behind(feeds).values()):
            return f"is still fetching up to {pluralize(missing, 'message')}"
        return ""

    def is_caught_up() -> bool:
        member.driver.feed(CompareLogs(since=started_at))  # A link may have opened.
        return not find_problem()

    await poll_until(member.reactor, is_caught_up, CATCH_UP_TIMEOUT)
    problem = find_problem()
    if not problem:
        return ""
    return (
        f"This computer {problem}. {loss} If you can, wait until this computer has"
        " caught up."
    )


async def catch_up_before_linking(member: RunningMember) -> None:
    """
    Wait briefly for any list of its person's devices that this node has forgotten.

    Raises:
        ConfirmationNeededError: The team has other nodes, and this one is out of date.
    """
    others = set(team_of(member.peer).roster.nodes) - {member.key}
    if warning := await catch_up(member, witnesses=others, loss=LINKING_LOSS):
        raise ConfirmationNeededError(warning)


def describe_discarding(sent: str) -> str:
    """Describe the loss of the messages that are named, as in "you sent to &ops"."""
    return (
        f"Whatever {sent} and has not arrived here would be permanently discarded for"
        " everyone, even if others have read it."
    )


def describe_unreachable(
    member: RunningMember, people: PeopleService, departing: Set[AuthorKey]
) -> str:
    """Name the unreachable nodes that may have entries of the departing devices."""
    live = {each.key for each in member.members.live_peers()}
    lost_at = {
        key: each.changed_at for key, each in member.members.lost_peers().items()
    }
    now = member.reactor.seconds()

    def describe(device: AuthorKey) -> str:
        name = escape_invisible(people.device_label(device))
        nick = people.table.get(team_of(member.peer).roster.devices[device]).nick
        if nick != name and device not in team_of(member.peer).roster.servers:
            name = f"{nick} on {name}"
        if device not in lost_at:
            return f"{name} (not seen recently)"
        return f"{name} (last seen {format_duration(now - lost_at[device])} ago)"

    # The devices that were online most recently are the most likely to have more.
    unreachable = sorted(
        set(team_of(member.peer).roster.nodes) - departing - live - {member.key},
        key=lambda device: (-lost_at.get(device, float("-inf")), device),
    )
    if not unreachable or not _writers(member, departing):
        return ""
    return (
        f"This computer cannot reach {join_with_and(list(map(describe, unreachable)))}."
        " Any messages from the removed devices that arrived only there are discarded."
    )


def _writers(member: RunningMember, devices: Set[AuthorKey]) -> set[AuthorKey]:
    """Return the other nodes that run the devices."""
    nodes = {chat_of(member.peer).people.devices.node_of(device) for device in devices}
    return nodes - {member.key}
