"""
Find the members that answer pings only through others, as across a cut link.

A probe that a helper had to answer may just have lost a packet, so it starts a check
with direct pings. If all of them go unanswered, and the helper then still reaches the
member, the member is marked as *indirect*. The pings continue slowly until one is
acked. The mark has no effect on failure detection or routing.
"""

from msgspec.structs import replace

from gossipchat.base.types import Address
from gossipchat.gossip.membership.core import round_trips
from gossipchat.gossip.membership.core.members import MemberRecord
from gossipchat.gossip.membership.core.state import (
    MembershipState,
    PathCheck,
    after,
    on_ack,
)
from gossipchat.gossip.membership.events import Effect, SendPacket
from gossipchat.gossip.wire.memberlist import NO_NAME, IndirectPing, encode

CONFIRMING_PINGS = 8
"""Number of unanswered pings before a mark. With 10% loss in each direction, they are
lost together with the probe's ping once in three million probes."""

CONFIRMING_INTERVAL = 0.25
"""Seconds between those pings. Concurrent checks take turns at this pace."""

MAX_CHECKS = 15
"""Maximum number of members that are being checked or are marked."""


def handle_indirect_ack(
    state: MembershipState, member: MemberRecord, helper: Address, now: float
) -> list[Effect]:
    """Start checking the direct path to a member whose ack came through a helper."""
    checks = state.probing.path_checks
    if member.name in checks:
        checks[member.name].helper = helper
        return []
    # Routing chooses the path to a relayed member, and describes it.
    if len(checks) >= MAX_CHECKS or round_trips.is_relayed(state, member):
        return []
    check = PathCheck(member=member, address=member.address, helper=helper)
    checks[member.name] = check
    return _continue_check(state, check, now)


def end_check(state: MembershipState, member: MemberRecord) -> list[Effect]:
    """Stop checking the direct path to a member, and clear its mark."""
    check = state.probing.path_checks.pop(member.name, None)
    return [] if check is None else _set_mark(state, check.member, is_indirect=False)


def _continue_check(
    state: MembershipState, check: PathCheck, now: float
) -> list[Effect]:
    member = check.member
    if not _is_running(state, check):
        return []
    is_listed = state.members.get(member.name) is member
    if not is_listed or not member.is_live or member.address != check.address:
        return end_check(state, member)

    # Like a measurement, the ping does not name its sender, so that it starts no heal.
    ping = state.ping(member.name, on_ack(_handle_direct_ack, check, now))
    effects: list[Effect] = [member.packet(replace(ping, source_node=NO_NAME))]
    check.pings += 1
    if check.pings <= CONFIRMING_PINGS:
        interval = max(CONFIRMING_INTERVAL, round_trips.ack_timeout(state, member))
    else:
        interval = state.probe_period(now)
        if not member.is_indirect:
            effects.append(_ask_helper(state, check))
    delay = interval * len(state.probing.path_checks)
    return [*effects, after(delay, _continue_check, check)]


def _ask_helper(state: MembershipState, check: PathCheck) -> SendPacket:
    """Ping through the helper again, because the member may have failed meanwhile."""
    name = check.member.name
    request = IndirectPing(
        seq_no=state.ping(name, on_ack(_handle_helper_ack, check)).seq_no,
        target=check.address,
        node=name,
        nack=False,
        source=state.local.address,
        source_node=state.local.name,
    )
    return SendPacket(to=check.helper, parts=(encode(request),))


def _handle_helper_ack(
    state: MembershipState, check: PathCheck, now: float
) -> list[Effect]:
    if not _is_running(state, check):
        return []
    check.member.rtt = None
    state.members.on_revised(check.member.name)
    return _set_mark(state, check.member, is_indirect=True)


def _handle_direct_ack(
    state: MembershipState, check: PathCheck, sent_at: float, now: float
) -> list[Effect]:
    if not _is_running(state, check):
        return []
    effects = round_trips.handle_sample(state, check.member, now - sent_at, now)
    return effects + end_check(state, check.member)


def _is_running(state: MembershipState, check: PathCheck) -> bool:
    return state.probing.path_checks.get(check.member.name) is check


def _set_mark(
    state: MembershipState, member: MemberRecord, *, is_indirect: bool
) -> list[Effect]:
    previous = member.as_member()
    member.is_indirect = is_indirect
    is_listed = state.members.get(member.name) is member
    if not is_listed or member.as_member() == previous:
        return []
    return [member.changed_from(previous)]
