"""
Detect common network problems and warn the user about them.

Each warning is raised once when the problem begins and cleared when it ends. There are
three kinds:

- ``udp_blocked``: a member responds over TCP but not over UDP, and no backlog at
  either end explains that.
- ``key_unknown``: a member encrypts its packets with a key that is not in our keyring.
- ``declared_dead``: other members seem unable to reach our advertised address.
"""

from gossipchat.base.types import Address, NodeName
from gossipchat.base.warnings import KEY_UNKNOWN, NETWORK_SETUP, UDP_BLOCKED
from gossipchat.cluster.effects import Notify, WarningCleared, WarningRaised
from gossipchat.cluster.membership.core.members import MemberRecord, SerfStatus
from gossipchat.cluster.membership.core.state import MembershipState, ProbeRound
from gossipchat.cluster.membership.events import DeclaredDead, Effect
from gossipchat.cluster.wire.memberlist import Ack, Dead

PREDECESSOR_PERIOD = 10.0
"""Seconds after this node takes its name during which a member list that shows the name
as dead is assumed to describe the name's previous owner."""

WARNING_THRESHOLD = 3
"""Number of occurrences of a symptom that trigger a warning. A single one could be due
to packet loss, corruption or a key rotation in progress."""

UNKNOWN_KEY_WINDOW = 300.0
"""Seconds within which the undecryptable packets from one host are counted together."""

OWN_DEATH_WINDOW = 90.0
"""Seconds within which reports of this node's own death are counted together. This
covers several attempts by a node that retries its seed at the longest interval."""

SAME_DEATH_PERIOD = 5.0
"""Seconds within which such reports count once. After a single loss of the network,
several members may report a death, each at another incarnation."""

LOST_CONTACT_PERIOD = 15.0
"""Seconds for which this node's own loss of contact with a member explains such a
report."""

OWN_DEATHS = "own deaths"
"""The subject of the warning about those reports."""

SENDER_LOOKUP_INTERVAL = 0.1
"""Minimum seconds between searches for the sender of an undecryptable packet. Without a
limit, a flood of packets would cause a scan of the member list for each one."""

MAX_KEY_WARNINGS = 256
"""Maximum number of members that have an active warning about an unknown key."""

OVERLOAD_PERIOD = 15.0
"""Seconds after a backlog of datagrams for which a node counts as overloaded."""

OVERLOADED_PAYLOAD = b"overloaded"
"""The payload of an overloaded node's acks over TCP."""


def tcp_ack(state: MembershipState, seq_no: int, now: float) -> Ack:
    """Build the ack for a TCP ping, which says if a backlog delays our other acks."""
    if _is_overloaded(state, now):
        return Ack(seq_no=seq_no, payload=OVERLOADED_PAYLOAD)
    return Ack(seq_no=seq_no)


def record_tcp_only_ack(
    state: MembershipState, probe: ProbeRound, now: float
) -> list[Effect]:
    """Record that a member acked a probe over TCP, but that all UDP pings failed."""
    if probe.is_target_overloaded or _is_overloaded(state, now):
        return []
    name = probe.name
    member = state.members.get(name)
    # A leaving node closes its UDP and TCP ports at slightly different times.
    if member is None or member.serf_status is not SerfStatus.ALIVE:
        return []
    if state.local.serf_status is not SerfStatus.ALIVE:
        return []

    count = state.symptoms.tcp_only_probes.get(name, 0) + 1
    state.symptoms.tcp_only_probes.put(name, count)
    if count != WARNING_THRESHOLD:
        return []
    message = (
        "responds over TCP but not over UDP; check whether a firewall, NAT or proxy is"
        " dropping its UDP packets"
    )
    return [Notify(WarningRaised(member=name, message=message, kind=UDP_BLOCKED))]


def record_udp_ack(state: MembershipState, name: NodeName) -> list[Effect]:
    """Record that a member acked a probe over UDP, and clear its warning."""
    count = state.symptoms.tcp_only_probes.pop(name, 0)
    if count < WARNING_THRESHOLD:
        return []
    return [Notify(WarningCleared(member=name, kind=UDP_BLOCKED))]


def record_unknown_key(
    state: MembershipState, source: Address, now: float
) -> list[Effect]:
    """Record that a packet or stream was encrypted with a key that we do not have."""
    symptoms = state.symptoms
    count, since = symptoms.undecryptable.get(source.host, (0, now))
    if now - since > UNKNOWN_KEY_WINDOW:
        count = 0
        since = now
    count += 1
    symptoms.undecryptable.put(source.host, (count, since))

    if len(symptoms.key_warnings) >= MAX_KEY_WARNINGS:
        return []
    if not state.cooldowns.allows("find sender", SENDER_LOOKUP_INTERVAL, now):
        return []
    sender = _identify_sender(state, source, count)
    if sender is None or sender.address in symptoms.key_warnings:
        return []
    symptoms.key_warnings[sender.address] = sender.name
    message = (
        f"packets from {source.host} are encrypted with an unknown key; one of the"
        " two nodes may have missed a key rotation"
    )
    return [
        Notify(WarningRaised(member=sender.name, message=message, kind=KEY_UNKNOWN))
    ]


def record_valid_packet(state: MembershipState, source: Address) -> list[Effect]:
    """Record that a packet was decrypted, and clear its sender's warning."""
    name = state.symptoms.key_warnings.pop(source, None)
    if name is None:
        return []
    state.symptoms.undecryptable.pop(source.host, None)
    return [Notify(WarningCleared(member=name, kind=KEY_UNKNOWN))]


def report_own_death(state: MembershipState, claim: Dead, now: float) -> list[Effect]:
    """
    Notify the user that others declared this node dead, once per incarnation.

    Deaths from before this node's last restart are ignored. A death that this node has
    already refuted is reported, because other members have acted on it.
    """
    symptoms = state.symptoms
    if not symptoms.reported_death < claim.incarnation <= state.local.incarnation:
        return []
    # A push/pull does not say who declared the death, so it names the member itself.
    is_from_member_list = claim.by == claim.node
    named_at = max(state.serf.started_at, state.names.claimed_at)
    if is_from_member_list and now - named_at < PREDECESSOR_PERIOD:
        return []
    symptoms.reported_death = claim.incarnation
    return [DeclaredDead(by=None if is_from_member_list else claim.by)]


def record_own_death(state: MembershipState, now: float) -> list[Effect]:
    """
    Record that this node had to refute a report that it was dead.

    If that keeps happening, other members receive our packets but cannot reach us. The
    usual cause is a wrong advertised address.
    """
    # Sleep explains a death, and a relayed node has no address that could be wrong.
    if state.has_stale_list(now) or state.local.address.is_relayed:
        return []
    # With a wrong address, the others would all seem alive. Bad Wi-Fi cuts both ways.
    if _has_just_lost_contact(state, now):
        return []
    if _is_overloaded(state, now):
        return []  # This node has not answered in time, so its address is not to blame.
    symptoms = state.symptoms
    if any(now - time < SAME_DEATH_PERIOD for time in symptoms.own_death_times):
        return []
    times = (*symptoms.own_death_times, now)[-WARNING_THRESHOLD:]
    symptoms.own_death_times = times
    is_recurring = (
        len(times) == WARNING_THRESHOLD and now - times[0] <= OWN_DEATH_WINDOW
    )
    if symptoms.address_warning or not is_recurring:
        return []
    symptoms.address_warning = True
    local = state.local
    message = (
        "other members keep declaring it dead, because they cannot reach it at"
        f" {local.address}; allow UDP and TCP to that port, or correct --advertise"
    )
    return [
        Notify(
            WarningRaised(
                member=local.name,
                message=message,
                kind=NETWORK_SETUP,
                subject=OWN_DEATHS,
            )
        )
    ]


def expire_address_warning(state: MembershipState, now: float) -> list[Effect]:
    """Clear the warning if this node has not been declared dead lately."""
    symptoms = state.symptoms
    if not symptoms.address_warning:
        return []
    if now - symptoms.own_death_times[-1] <= OWN_DEATH_WINDOW:
        return []
    symptoms.address_warning = False
    return [
        Notify(
            WarningCleared(
                member=state.local.name, kind=NETWORK_SETUP, subject=OWN_DEATHS
            )
        )
    ]


def _is_overloaded(state: MembershipState, now: float) -> bool:
    return now < state.symptoms.behind_at + OVERLOAD_PERIOD


def _has_just_lost_contact(state: MembershipState, now: float) -> bool:
    """Return whether some member fell silent, or returned, a moment ago."""
    lost = state.members.lost_since(now - LOST_CONTACT_PERIOD)
    silent = [each for each in lost if each.may_be_partitioned]
    times = [*(each.changed_at for each in silent), *state.healing.returned.values()]
    return any(now - time < LOST_CONTACT_PERIOD for time in times)


def _identify_sender(
    state: MembershipState, source: Address, count: int
) -> MemberRecord | None:
    """Return the member that is using an unknown key, if it can be identified."""
    on_host = [
        member
        for member in state.members.others()
        if member.address.host == source.host
    ]
    for member in on_host:
        if member.address == source:
            return member if count >= WARNING_THRESHOLD else None
    # A TCP stream comes from an ephemeral port, so only its host identifies the sender.
    # One failed stream is evidence enough.
    return on_host[0] if len(on_host) == 1 else None
