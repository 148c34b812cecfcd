"""
Find the members that a change of keys would lock out, before anything changes.

Serf sends a change to the live members and reports their errors afterward, when those
that missed an earlier step are already cut off. So a node first lists everybody's keys.
Each response also names the absent members that its sender remembers, because the node
that asks may have joined after they went.

Nobody knows the keys of an absent member, so it always counts. Even if it has the new
key, it would miss the removal of the old one, and go on accepting that.
"""

from collections.abc import Iterable
from itertools import chain

from gossipchat.base.types import NodeName
from gossipchat.base.wording import list_names
from gossipchat.cluster.membership import events
from gossipchat.cluster.membership.core.members import MemberRecord
from gossipchat.cluster.membership.core.serf_state import KeyTally
from gossipchat.cluster.membership.core.state import MembershipState
from gossipchat.cluster.wire.keyring import format_key
from gossipchat.cluster.wire.serf import KeyResponse

MAX_NAMES = 20
"""Number of members that a refusal names. It gives the number of the others."""


def absent_members(state: MembershipState) -> list[NodeName]:
    """
    Return the remembered members that are not running and have a data directory.

    A member without one gets its keys from its program at every start. A Serf agent
    counts, because it may have a keyring file.
    """
    members = state.members
    listed = (
        each.name
        for each in chain(members.dead.values(), members.left.values())
        if not each.is_ephemeral and not _runs_under_another_name(state, each)
    )
    reaped_dead = (
        each.name for each in state.last_addresses.values() if not each.is_ephemeral
    )
    reaped = (
        name
        for name in chain(reaped_dead, state.reaped_left)
        if members.get(name) is None
    )
    return sorted({*listed, *reaped})


def record_response(
    state: MembershipState, tally: KeyTally, sender: NodeName, report: KeyResponse
) -> None:
    """Note whom a member misses, and whether it is ready for the checked change."""
    for name in report.absent:
        if len(tally.absent) < state.config.max_members:
            tally.absent.setdefault(name, sender)

    request = tally.request
    if not request.is_check or request.key is None or not report.result:
        return
    key = format_key(request.key)
    is_primary = key == report.primary
    # A list that comes with a message is truncated, and may have omitted the key.
    is_installed = key in (report.keys or ()) or bool(report.message)
    if is_installed and not is_primary:
        tally.would_change = True
    elif is_installed == (request.operation == "remove"):
        tally.behind.append(sender)


def all_absent(state: MembershipState, tally: KeyTally) -> dict[NodeName, NodeName]:
    """Return every absent member, each with a member that remembers it."""
    reported = {
        name: witness
        for name, witness in tally.absent.items()
        if state.members.get(name) is None
    }
    return reported | dict.fromkeys(absent_members(state), state.local.name)


def summarize(
    state: MembershipState, tally: KeyTally, silent: Iterable[NodeName]
) -> events.Lockouts:
    """Return who would be locked out, given the live members that did not respond."""
    if not tally.would_change:
        return events.Lockouts(absent={}, behind=())
    absent = all_absent(state, tally)
    for member in state.members.named(silent):
        if not member.is_ephemeral:
            absent[member.name] = state.local.name
    return events.Lockouts(absent=absent, behind=tuple(sorted(tally.behind)))


def describe(lockouts: events.Lockouts, operation: str, local_name: NodeName) -> str:
    """Explain why a change was refused, and what to do about each member."""
    is_use = operation == "use"
    sentences = ["no key was changed."]
    if lockouts.behind:
        names = list_names(lockouts.behind, MAX_NAMES)
        if is_use:
            advice = "which the key has not reached: install it again first"
        else:
            advice = "where it is still the primary key: use the new key again first"
        sentences.append(f"This would lock out {names}, {advice}.")
    if lockouts.absent:
        # Only a member that remembers another one can forget it.
        labels = [
            name if witness == local_name else f"{name} (known to {witness})"
            for name, witness in lockouts.absent.items()
        ]
        harm = "" if is_use else ", and would still accept the removed key"
        sentences.append(
            f"These members are absent, so they could be locked out{harm}:"
            f" {list_names(labels, MAX_NAMES)}. Start them and repeat the rotation, or"
            " `forget` those that are gone for good. If you force the change, each"
            " needs a copy of the new keyring before it starts."
        )
    return " ".join(sentences)


def _runs_under_another_name(state: MembershipState, member: MemberRecord) -> bool:
    if member.key is None:
        return False
    current = state.members.view.with_key(member.key)
    return member.key == state.local.key or (current is not None and current.is_live)
