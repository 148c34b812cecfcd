"""Send the pings of a ``Check``, which tests one member outside the probe cycle."""

from gossipchat.cluster.membership.core import detours
from gossipchat.cluster.membership.core.members import MemberRecord
from gossipchat.cluster.membership.core.state import Check, MembershipState
from gossipchat.cluster.membership.events import Effect, OpenStream, SendPacket
from gossipchat.cluster.membership.swim.probe import ping_suspect
from gossipchat.cluster.wire.memberlist import encode


def check_on_suspect(
    state: MembershipState, suspect: MemberRecord, check: Check | None, now: float
) -> SendPacket:
    """
    Ping a suspect, but leave out the suspicion while a partition is being detected.

    If the partition ended, every member would otherwise refute at once. A plain ack
    leads to a single heal instead (see ``heal.handle_suspect_ack``).
    """
    if suspect.key is None or not state.is_detecting_partition(now):
        return ping_suspect(state, suspect, check)
    check = check or Check(
        name=suspect.name,
        address=suspect.address,
        incarnation=suspect.incarnation,
        started_at=now,
    )
    packet = suspect.packet(state.ping(suspect.name, check))
    return detours.with_likely_helper(state, packet)


def ping_directly(state: MembershipState, check: Check) -> SendPacket:
    """Ping the target of a check over UDP, and count the attempt."""
    check.pings += 1
    ping = state.ping(check.name, check)
    return SendPacket(to=check.address, parts=(encode(ping),))


def ping_over_tcp(state: MembershipState, check: Check, timeout: float) -> OpenStream:
    """Ping the target of a check over TCP, with a timeout in seconds."""
    ping = state.ping(check.name)
    return OpenStream(stream=check, to=check.address, message=ping, timeout=timeout)


def ping_indirectly(
    state: MembershipState, check: Check, helpers: list[MemberRecord]
) -> list[Effect]:
    """Ask each helper to ping the target of a check and to forward its ack."""
    seq_no = state.ping(check.name, check).seq_no
    return detours.ask_helpers(state, check, helpers, seq_no=seq_no)


def current_suspect(state: MembershipState, check: Check) -> MemberRecord | None:
    """Return the member being checked, or None if the suspicion no longer applies."""
    suspect = state.members.suspects.get(check.name)
    if suspect is None or suspect.incarnation > check.incarnation:
        return None
    return suspect if suspect.address == check.address else None
