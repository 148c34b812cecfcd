"""
Tell a paused process from a dead one. See ``verdicts`` for the verdict itself.

A process can stop for seconds because of swapping, a debugger or a slow disk. It then
ignores pings, just like a host that has vanished. Its kernel keeps running, however, so
the outcome of a TCP ping differs:

    Process killed    The connection is refused, or a proxy accepts and closes it.
    Host vanished     The connection is never accepted.
    Process paused    The connection is accepted, and then nothing happens.

A suspect whose host accepts a connection and stays silent is considered *paused*. It
remains a suspect until ``pause_limit`` expires, whatever other members report. A proxy
in front of a vanished host looks the same, which only delays the verdict.

Each connection stays in the paused process's accept queue, and a host whose queue is
full looks as if it had vanished. Only the verifiers therefore connect, once each, and
they flood the result over the links.

Source: Leners et al., "Detecting failures in distributed systems with the Falcon spy
network" (SOSP 2011), which also asks the layer below the process.
"""

from gossipchat.cluster.effects import Count
from gossipchat.cluster.membership.core import round_trips
from gossipchat.cluster.membership.core.members import MemberRecord
from gossipchat.cluster.membership.core.probe_timeouts import MIN_PROBE_DURATION
from gossipchat.cluster.membership.core.state import Check, MembershipState, PauseCheck
from gossipchat.cluster.membership.events import Effect, Spread, StreamFailed, Suspected
from gossipchat.cluster.membership.extensions import check_pings
from gossipchat.cluster.membership.swim import probe
from gossipchat.cluster.membership.swim.suspicion import apply_suspect
from gossipchat.cluster.wire.memberlist import Suspect


def check_agent(
    state: MembershipState, suspect: MemberRecord, now: float
) -> list[Effect]:
    """
    Ping a suspected Serf agent over TCP, once per suspicion, to see if it is paused.

    A gossipchat node needs no such check, because its verification includes a TCP ping.
    """
    config = state.config
    suspicion = suspect.suspicion
    if suspicion is None or suspicion.pause_checked or not config.pause_limit:
        return []
    if not config.tcp_pings or suspect.max_protocol < probe.TCP_PING_PROTOCOL:
        return []
    if state.pause_checks >= config.max_verifications:
        return [Count("verifications.skipped")]

    state.pause_checks += 1
    suspicion.pause_checked = True
    check = PauseCheck(
        name=suspect.name,
        address=suspect.address,
        incarnation=suspect.incarnation,
        started_at=now,
    )
    timeout = round_trips.verification_window(state, suspect)
    return [check_pings.ping_over_tcp(state, check, timeout)]


def looks_paused(state: MembershipState, check: Check, failure: StreamFailed) -> bool:
    """
    Return whether the way a TCP ping failed suggests that a suspect is paused.

    TCP waits a second before it retransmits a handshake, so two lost segments are
    enough to make a paused process look like a vanished host. The TCP ping of the probe
    that raised the suspicion therefore counts as evidence too.
    """
    if failure.silent:
        return True
    probe = state.probing.last_silent
    if probe is None or failure.refused:
        return False
    if probe.address.is_relayed:
        # Such a ping uses an existing link, and a probe ends before anyone could notice
        # that the host at the other end has vanished.
        return False
    is_same_process = (
        probe.name == check.name
        and probe.address == check.address
        and probe.incarnation == check.incarnation
    )
    probe_ended_at = probe.started_at + probe.duration
    is_recent = check.started_at - probe_ended_at <= state.config.probe_interval
    return is_same_process and is_recent


def handle_pause_report(
    state: MembershipState, claim: Suspect, now: float
) -> list[Effect]:
    """
    Apply and forward a linked peer's report that a suspect is paused.

    The report is not checked. If it is false, a running member refutes it, and a dead
    member is still declared dead once the pause limit expires.
    """
    effects = apply_suspect(state, claim, now)
    suspect = state.members.suspects.get(claim.node)
    if suspect is None or suspect.incarnation != claim.incarnation:
        return effects
    return effects + mark_paused(state, suspect, now)


def mark_paused(
    state: MembershipState, suspect: MemberRecord, now: float
) -> list[Effect]:
    """
    Postpone the verdict on a paused suspect, and tell the other nodes to do the same.

    This happens at most once per suspicion, which also ends the flood.
    """
    config = state.config
    suspicion = suspect.suspicion
    if suspicion is None or suspect.is_paused or not config.pause_limit:
        return []

    # This node may have learned of the suspicion late, but a verifier has already spent
    # a whole window on it. Before that, a probe had to fail.
    window_started_at = now - config.verification_window
    suspicion.raised_at = min(suspicion.raised_at, window_started_at)
    silent_since = suspicion.raised_at - MIN_PROBE_DURATION
    # Gossip takes longer in a large cluster, and memberlist's timeout allows for that.
    limit = max(config.pause_limit, 2 * suspicion.min_timeout(config))
    if now >= silent_since + limit:
        return []

    suspicion.paused_until = silent_since + limit
    suspicion.was_paused = True
    claim = state.suspicion_of(suspect)
    return [Count("pauses.detected"), Suspected(claim), Spread(claim)]
