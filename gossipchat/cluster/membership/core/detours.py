"""
Remember which helper reaches a member that this node cannot reach directly.

SWIM draws new helpers for every probe. In a partial partition, it therefore rarely
finds the only member that can help, and forgets that member at once. This module keeps
the answer in ``MemberRecord.helper``, and everything else reads it there: probes and
checks ask that helper first, and routing sends it a copy of each packet for the member.
That path is a *detour*. A helper is recorded when it forwards an ack or a packet from
the member, and is forgotten when the member acks a direct ping.

Probes take minutes to visit every member of a large cluster. Whatever waits for an
answer therefore reports a member's silence, which starts a *search* for a helper.

The direct ping may just have been lost, so a new detour starts a *path check* with more
direct pings. If all of them go unanswered, and the helper then still reaches the
member, the member is marked as *indirect* for people to see. The pings continue slowly
until one is acked.
"""

from functools import partial

from msgspec.structs import replace

from gossipchat.cluster.membership.core import round_trips
from gossipchat.cluster.membership.core.members import MemberFilter, MemberRecord
from gossipchat.cluster.membership.core.packet_loss import REPEATS
from gossipchat.cluster.membership.core.state import (
    AckWaiter,
    Check,
    HelperPing,
    MembershipState,
    PathCheck,
    after,
    on_ack,
)
from gossipchat.cluster.membership.core.workload import Limit
from gossipchat.cluster.membership.events import Detour, Effect, Path, SendPacket
from gossipchat.cluster.membership.member_list import MAX_PATH_CHECKS
from gossipchat.cluster.wire.memberlist import NO_NAME, IndirectPing, Ping, State

MAX_SEARCHED_MEMBERS = 32
"""Largest cluster in which a node asks every member for help before a verdict or in a
search, and sends a query to everybody along the detours."""

SEARCH_COOLDOWN = 5.0
"""Minimum seconds between searches for one member. It may be silent only because it has
a slow handler for a query, or none."""

SEARCH_ROUNDS = 2
"""Number of times that a search asks helpers. By the second, the search for another
member may have found the only helper."""

SEARCHES = Limit(name="searches", per_second=8.0, burst=MAX_SEARCHED_MEMBERS)
"""The rate of searches, so that a partition or overload causes no flood."""

THOROUGH_SEARCHES = Limit(name="thorough searches", per_second=1.0, burst=3)
"""The rate at which searches ask every member. The others ask only the usual few."""

CONFIRMING_PINGS = 8
"""Number of unanswered pings before a mark, not counting copies. With 10% loss in each
direction, they are lost together with a probe's first ping once in three million."""

CONFIRMING_INTERVAL = 0.25
"""Seconds between those pings. Concurrent checks take turns at this pace."""

SURVEY_BUDGET = 128 * 128
"""Maximum number of pings in all the members' surveys together. One helper may have to
forward them all, so each survey covers only a sample of a cluster of over 128."""


# --- Using the memory -----------------------------------------------------------------


def choose_helpers(
    state: MembershipState,
    check: Check,
    count: int,
    where: MemberFilter = lambda member: True,
    *,
    is_thorough: bool = False,
) -> list[MemberRecord]:
    """
    Choose the members that are asked to ping the target of a check.

    The helper that last reached the target comes first, and then the one that last
    reached anybody. Either may have failed, so at least one more is drawn at random.

    Args:
        state: The membership state.
        check: The check whose pings have gone unanswered.
        count: The usual number of helpers.
        where: A filter for the helpers that are drawn.
        is_thorough: Whether to exceed ``count`` in a small cluster and choose every
            member, because there may be only one that can help.
    """
    if not count:
        return []
    members = state.members

    def can_help(member: MemberRecord) -> bool:
        is_suitable = member.name != check.name and check.is_known_to(member)
        return is_suitable and members.can_reach(member)

    known = list(filter(can_help, _remembered_helpers(state, check)))

    def can_be_drawn(member: MemberRecord) -> bool:
        return member not in known and can_help(member) and where(member)

    if is_thorough and members.live_count <= MAX_SEARCHED_MEMBERS:
        return known + members.choose_live(members.live_count, can_be_drawn)
    return known + members.choose_alive(
        max(1, count - len(known)),
        lambda member: member.helper is None and can_be_drawn(member),
    )


def choose_direct(state: MembershipState, count: int) -> list[MemberRecord]:
    """Randomly choose alive members for a stream, which cannot take a detour."""
    return state.members.choose_alive(count, lambda member: member.helper is None)


def build_request(
    state: MembershipState,
    check: Check,
    helper: MemberRecord,
    *,
    seq_no: int,
    nack: bool,
) -> IndirectPing:
    """
    Build a ping-req, which asks a helper to ping the target of a check.

    Each request has a sequence number of its own, which shows whose ack has arrived.
    The ack's source would not, if the helper's host has several addresses.

    Args:
        state: The membership state.
        check: The check that the request is part of.
        helper: The member that the caller sends the request to.
        seq_no: The number of the pending ping that the helper's ack will answer.
        nack: Whether the helper should report that it got no ack.
    """
    waiter = HelperPing(name=check.name, helper=helper, seq_no=seq_no)
    return IndirectPing(
        seq_no=state.ping(check.name, waiter).seq_no,
        target=check.address,
        node=check.name,
        nack=nack,
        source=state.local.address,
        source_node=state.local.name,
    )


def ask_helpers(
    state: MembershipState, check: Check, helpers: list[MemberRecord], *, seq_no: int
) -> list[Effect]:
    """Send each helper a ping-req, whose ack answers the pending ping ``seq_no``."""
    effects: list[Effect] = []
    for helper in helpers:
        request = build_request(state, check, helper, seq_no=seq_no, nack=False)
        packet = replace(helper.packet(request), path=Path.DIRECT)
        effects += [packet] * copies_for(state, check, helper)
    return effects


def copies_for(state: MembershipState, check: Check, helper: MemberRecord) -> int:
    """Return how often to send a ping-req. Only a likely helper is worth copies."""
    is_likely = helper in _remembered_helpers(state, check)
    return state.loss.copies if is_likely else 1


def _remembered_helpers(state: MembershipState, check: Check) -> list[MemberRecord]:
    target = state.members.get(check.name)
    helpers = [target.helper if target else None, state.members.last_helper]
    return [each for each in dict.fromkeys(helpers) if each and each.is_live]


def with_likely_helper(state: MembershipState, packet: SendPacket) -> SendPacket:
    """Let a packet try the latest helper, if this node seems to be partly cut off."""
    helper = state.members.last_helper
    if helper is None or not state.probing.is_partly_cut_off:
        return packet
    return replace(packet, helper=helper.key)


# --- Searches -------------------------------------------------------------------------
#
# Unlike a probe, a search accuses nobody. Late answers are most common under overload,
# when more suspicions would do the most harm.


def search(
    state: MembershipState, member: MemberRecord | None, waited: float, now: float
) -> list[Effect]:
    """
    Ping a member that has been silent for ``waited`` seconds, then look for a helper.

    The caller repeats its own packet later, and that copy takes the detour.
    """
    # A suspect is being verified on every path, and a Serf agent has no detours.
    if member is None or member.state is not State.ALIVE or member.key is None:
        return []
    timeout = round_trips.ack_timeout(state, member) * state.pace.slowdown(now)
    if waited < timeout or state.is_quiet(now):
        return []
    action = ("search", member.name)
    # Under packet loss, silence is common, and each search takes more pings.
    cooldown = SEARCH_COOLDOWN * state.loss.copies
    if state.cooldowns.happened_within(action, cooldown, now):
        return []
    if not state.pace.allows(SEARCHES, now):
        return []
    state.cooldowns.put(action, now)
    check = Check(
        name=member.name,
        address=member.address,
        incarnation=member.incarnation,
        started_at=now,
    )
    ping = _anonymous(state.ping(member.name, check))
    # Packet loss is the likelier cause of silence on a network that is known for it.
    rounds = 1 + REPEATS if state.loss.is_heavy else 1
    return _ping_silent_member(state, check, ping, timeout, rounds, now)


def _ping_silent_member(
    state: MembershipState,
    check: Check,
    ping: Ping,
    timeout: float,
    rounds: int,
    now: float,
) -> list[Effect]:
    member = state.members.get(check.name)
    if check.answered or member is None:
        return []
    if not rounds:
        return _ask_for_help(state, check, ping, timeout, now)
    timer = after(timeout, _ping_silent_member, check, ping, timeout, rounds - 1)
    return [*[member.packet(ping)] * state.loss.copies, timer]


def _ask_for_help(
    state: MembershipState, check: Check, ping: Ping, timeout: float, now: float
) -> list[Effect]:
    if check.answered or check.pings == SEARCH_ROUNDS:
        return []
    check.pings += 1
    is_thorough = state.pace.allows(THOROUGH_SEARCHES, now)
    count = state.config.indirect_checks
    helpers = choose_helpers(state, check, count, is_thorough=is_thorough)
    requests = ask_helpers(state, check, helpers, seq_no=ping.seq_no)
    # A helper's ack takes two round trips.
    return [*requests, after(2 * timeout, _ask_for_help, check, ping, timeout)]


# --- Keeping it up to date ------------------------------------------------------------


def handle_detoured_packet(
    state: MembershipState, detour: Detour, now: float
) -> list[Effect]:
    """Remember the path on which a packet came, so that the answer can take it too."""
    member = state.members.with_key(detour.origin)
    helper = state.members.with_key(detour.helper)
    if member is None or helper is None:
        return []
    return _record_helper(state, member, helper, now)


def handle_helper_ack(
    state: MembershipState, request: HelperPing, now: float, *, is_first: bool
) -> list[Effect]:
    """Remember a helper if its ack is the first, or proves more than the first."""
    member = state.members.get(request.name)
    if member is None:
        return []
    if not is_first:
        rank = partial(_rank_helper, state, member)
        if member.helper is None or rank(request.helper) <= rank(member.helper):
            return []
    return _record_helper(state, member, request.helper, now)


def _rank_helper(
    state: MembershipState, member: MemberRecord, helper: MemberRecord
) -> int:
    """
    Rank how well a helper's ack proves that it can forward other packets to a member.

    A Serf agent forwards only pings. If any of the three is behind NAT, the ping may
    have passed through a relay as well, whereas other packets are forwarded only once.
    The first such ack has probably taken the fewest hops.
    """
    if helper.key is None:
        return 0
    is_relayed = any(each.address.is_relayed for each in (state.local, helper, member))
    return 1 if is_relayed else 2


def handle_direct_ack(state: MembershipState, check: Check, now: float) -> list[Effect]:
    """Stop using the detour, if there is one, to a member that has acked directly."""
    member = state.members.get(check.name)
    if member is None or member.address != check.address:
        return []
    member.answered_at = now
    return _end_detour(state, member) if member.name in state.members.detoured else []


def _record_helper(
    state: MembershipState, member: MemberRecord, helper: MemberRecord, now: float
) -> list[Effect]:
    """Record that a helper has reached a member, and start checking the direct path."""
    if not helper.is_live or state.members.get(helper.name) is not helper:
        return []
    is_new = member.helper is None
    state.members.set_helper(member, helper)
    checks = state.probing.path_checks
    # Routing chooses the path to a relayed member, and describes it.
    if member.name in checks or round_trips.is_relayed(state, member):
        return []
    check = PathCheck(
        name=member.name,
        address=member.address,
        incarnation=member.incarnation,
        started_at=now,
        member=member,
    )
    if len(checks) < MAX_PATH_CHECKS:
        checks[member.name] = check
        return _continue_pinging(state, check, now)
    # A single ping still shows whether the detour is needed at all.
    return [_direct_ping(state, member, check)] if is_new else []


def _end_detour(state: MembershipState, member: MemberRecord) -> list[Effect]:
    """Stop using a detour to a member, stop checking its path, and clear its mark."""
    state.members.set_helper(member, None)
    checks = state.probing.path_checks
    check = checks.pop(member.name, None)
    if check is None:
        return []
    if not checks:
        # The checks are a sample of the detours, so the others have probably ended too.
        state.members.forget_helpers()
        state.probing.unsurveyed = None
    return _set_mark(state, check.member, is_indirect=False)


# --- Path checks ----------------------------------------------------------------------


def _continue_check(
    state: MembershipState, check: PathCheck, now: float
) -> list[Effect]:
    member = check.member
    if not _is_running(state, check):
        return []
    is_listed = state.members.get(member.name) is member
    if not is_listed or not member.is_live or member.address != check.address:
        return _end_detour(state, member)
    return _survey_next(state) + _continue_pinging(state, check, now)


def _continue_pinging(
    state: MembershipState, check: PathCheck, now: float
) -> list[Effect]:
    member = check.member
    waiter = on_ack(_handle_check_ack, check, now)
    effects: list[Effect] = [_direct_ping(state, member, waiter)]
    check.pings += 1
    if check.pings <= _confirming_pings(state):
        interval = max(CONFIRMING_INTERVAL, round_trips.ack_timeout(state, member))
        interval /= state.loss.copies
    else:
        interval = state.probe_period(now)
        if not member.is_indirect:
            effects += _ask_helper(state, check)
    delay = interval * len(state.probing.path_checks)
    return [*effects, after(delay, _continue_check, check)]


def _confirming_pings(state: MembershipState) -> int:
    return CONFIRMING_PINGS * state.loss.copies


def _direct_ping(
    state: MembershipState, member: MemberRecord, waiter: AckWaiter
) -> SendPacket:
    ping = _anonymous(state.ping(member.name, waiter))
    return replace(member.packet(ping), path=Path.DIRECT)


def _anonymous(ping: Ping) -> Ping:
    """Leave out the sender's name, as a measurement does, so that no heal starts."""
    return replace(ping, source_node=NO_NAME)


def _ask_helper(state: MembershipState, check: PathCheck) -> list[Effect]:
    """Ping through the helper again, because the member may have failed meanwhile."""
    helper = check.member.helper
    if helper is None:
        return []
    seq_no = state.ping(check.name, on_ack(_mark_indirect, check)).seq_no
    return ask_helpers(state, check, [helper], seq_no=seq_no)


def _mark_indirect(
    state: MembershipState, check: PathCheck, now: float
) -> list[Effect]:
    if not _is_running(state, check):
        return []
    check.member.rtt = None
    state.members.on_revised(check.name)
    return _set_mark(state, check.member, is_indirect=True)


def _handle_check_ack(
    state: MembershipState, check: PathCheck, sent_at: float, now: float
) -> list[Effect]:
    if not _is_running(state, check):
        return []
    state.members.set_helper(check.member, None)
    effects = round_trips.handle_sample(state, check.member, now - sent_at, now)
    return effects + _end_detour(state, check.member)


def _is_running(state: MembershipState, check: PathCheck) -> bool:
    return state.probing.path_checks.get(check.name) is check


def _set_mark(
    state: MembershipState, member: MemberRecord, *, is_indirect: bool
) -> list[Effect]:
    previous = member.as_member()
    member.is_indirect = is_indirect
    is_listed = state.members.get(member.name) is member
    if not is_listed or member.as_member() == previous:
        return []
    return [member.changed_from(previous)]


# --- Surveys --------------------------------------------------------------------------
#
# Whatever cuts two paths often cuts others, and probes would take minutes to find them
# all. Once packet loss cannot explain its unanswered checks, a node pings each other
# member once, both directly and through the latest helper. Where the direct path is
# cut, both ends thus learn the detour, without a suspicion.


def _survey_next(state: MembershipState) -> list[Effect]:
    """Ping the next member of the survey. The path checks set the pace."""
    probing = state.probing
    if probing.unsurveyed is None:
        checks = probing.path_checks.values()
        unanswered = sum(check.pings for check in checks)
        if len(checks) == 1 or unanswered < _confirming_pings(state):
            return []
        probing.unsurveyed = state.members.choose_alive(
            SURVEY_BUDGET // state.members.live_count,
            lambda member: member.key is not None,
        )
    if not probing.unsurveyed:
        return []
    member = probing.unsurveyed.pop()
    if not member.is_live or round_trips.is_relayed(state, member):
        return []
    ping = _anonymous(state.ping(member.name))
    return [with_likely_helper(state, member.packet(ping))]
