"""
The admission state machine, which holds back a link until each side accepts the other.

In a team, the hello frames prove only that a peer knows the team's ID, which a removed
device does too. The other state machines learn of a link after this exchange:

1. Each side sends a ``Verdict`` that says whether the peer is on its roster. Usually
   both are, and the link is ready.
2. A side that was not recognized sends ``Evidence``: the statements that lead from the
   recovery key to its device. The other side adds them to its roster, and then either
   sends a second ``Verdict`` or closes the link.

Evidence names people, so a node sends it only to a device on its own roster. If neither
side knows the other, the dialer sends its evidence first, but only to a seed, because
the user chose that address.

Another roster statement can invalidate a removal, so a device that believes that it was
removed keeps trying. It presents its removal as evidence, and a peer that has the
invalidating statements responds with them.

A join needs the cluster key, which travels over links. A node therefore links to a
seed, waits until the two share a key, and only then lets membership join through it.
"""

from msgspec import Struct

from gossipchat.base.types import Address, AuthorKey
from gossipchat.chat.team.admission import events
from gossipchat.chat.team.admission.events import (
    DialSeed,
    Effect,
    Event,
    Release,
    TrustLink,
)
from gossipchat.chat.team.roster.events import RosterChanged
from gossipchat.chat.team.roster.statements import statement_signer
from gossipchat.chat.team.sync.events import OfferStatementsRequest
from gossipchat.chat.team.sync.keys import SETTLE_DELAY
from gossipchat.chat.team.sync.machine import REMOVED_REASON, TeamMachine
from gossipchat.chat.team.sync.snapshot import MAX_EVIDENCE_STATEMENTS
from gossipchat.cluster import effects as shared
from gossipchat.cluster.effects import Count, Notify, StartTimer
from gossipchat.cluster.membership.events import JoinClusterRequest, JoinFailed
from gossipchat.cluster.replication.events import (
    DialFailed,
    EndLink,
    FrameReceived,
    Link,
    LinkEnded,
    LinkFault,
    LinkOpened,
    SeedNotReached,
    SeedReached,
    SendFrames,
)
from gossipchat.cluster.wire.frames import Evidence, Verdict

ADMISSION_TIMEOUT = 10.0
"""Seconds that the two ends of a new link have to confirm that each is on the team's
roster, including the time to verify any roster statements that they exchange."""

MAX_EVIDENCE_FRAMES = 2
"""Maximum number of frames with roster statements (``Evidence``) that are accepted on a
new link. A peer may need one to prove that it is on the roster, and one to show that
this node's removal is invalid."""

MAX_APPLICANTS_PER_DEVICE = 4
"""Maximum number of links to one roster device that can await admission. The
transport's limits do not cover these links. More than one is allowed because a dial, a
join and an identity check can overlap."""

KEY_POLL_INTERVAL = 0.02
"""Seconds between checks of whether this node shares a key with a seed."""

KEY_TIMEOUT = 5.0
"""Seconds after which a join is attempted even if no shared key is known."""

UNKNOWN_DEVICE = "unknown device"
"""The reason in the ``Close`` frame for a peer that has never been on the roster."""

THIS_DEVICE_REMOVED = "this device was removed from the team; ask for a new invite"

_OUR_REFUSALS = {
    REMOVED_REASON: "it was removed from the team",
    UNKNOWN_DEVICE: "it is not on the team's roster",
    "timeout": f"admission took more than {ADMISSION_TIMEOUT:g} s",
    "overloaded": "this node is busy checking other devices",
}

_THEIR_REFUSALS = {
    REMOVED_REASON: THIS_DEVICE_REMOVED,
    UNKNOWN_DEVICE: "it did not find this device on the team's roster",
}


class EvidenceOffer(Struct, frozen=True):
    """
    Identifies a request to add the roster statements that a new link's peer sent.

    A peer that this node does not recognize sends those statements as evidence that it
    belongs to the team.
    """

    link: Link
    number: int


class _AdmissionDeadline(Struct, frozen=True):
    link: Link


class _KeyCheck(Struct, frozen=True):
    address: Address
    peer: AuthorKey
    deadline: float


class _JoinDue(Struct, frozen=True):
    address: Address


class _Applicant(Struct, kw_only=True):
    """The state of an open link whose two sides have not yet admitted each other."""

    opened: LinkOpened
    seed: Address | None
    """The address to join through afterward, if the link was opened for a join."""
    is_admitted: bool = False
    """Whether we have told the peer that it is on our roster."""
    has_admitted_us: bool | None = None
    """Whether the peer has said that we are on its roster, or None if it has not
    said."""
    needs_rebuttal: bool = False
    """Whether the peer believes that it was removed from the team, and we have yet to
    send it the roster statements that show otherwise."""
    signers: tuple[AuthorKey, ...] = ()
    """The keys that claim to have signed the roster statements that the peer last
    sent."""
    has_our_evidence: bool = False
    evidence_frames: int = 0


class LinkAdmission:
    """
    Hold back each new link until both ends find each other on the team's roster.

    This state machine performs no I/O.

    The transport limits the number of links that are awaiting admission.

    Args:
        team: The team state machine. Admission only queries it.
    """

    def __init__(self, team: TeamMachine) -> None:
        self._team = team
        self._applicants: dict[Link, _Applicant] = {}
        # The joins in progress. The value is False if only a beacon named the address.
        self._joins: dict[Address, bool] = {}

    def handle(self, event: Event, now: float) -> list[Effect]:
        """Process one event, and return the effects to carry out in order."""
        match event:
            case LinkOpened():
                return self._start(event, seed=None, now=now)
            case FrameReceived(link) if link in self._applicants:
                return self._handle_frame(self._applicants[link], event, now)
            case LinkEnded():
                return self._handle_link_ended(event)
            case RosterChanged():
                applicants = list(self._applicants.values())
                return [
                    effect
                    for applicant in applicants
                    for effect in self._advance(applicant, now)
                ]
            case shared.RequestCompleted(EvidenceOffer(link)) if (
                link in self._applicants
            ):
                return self._handle_evidence_checked(self._applicants[link], now)
            case shared.RequestRejected(EvidenceOffer(link)) if (
                link in self._applicants
            ):
                return self._refuse(self._applicants[link], "overloaded")
            case shared.TimerFired(_AdmissionDeadline(link)):
                applicant = self._applicants.get(link)
                return self._refuse(applicant, "timeout") if applicant else []
        return self._handle_join_event(event, now)

    # --- The exchange on a link -------------------------------------------------------

    def _start(
        self, opened: LinkOpened, seed: Address | None, now: float
    ) -> list[Effect]:
        timer = StartTimer(_AdmissionDeadline(opened.link), ADMISSION_TIMEOUT)
        effects: list[Effect] = [timer]
        earlier = [
            other
            for other in self._applicants.values()
            if other.opened.peer == opened.peer
        ]
        if len(earlier) >= MAX_APPLICANTS_PER_DEVICE:
            effects += self._refuse(earlier[0], "overloaded")

        applicant = _Applicant(opened=opened, seed=seed)
        self._applicants[opened.link] = applicant
        is_removed = self._team.is_removed
        if is_removed or opened.peer not in self._team.roster.devices:
            verdict = Verdict(is_admitted=False, is_removed=is_removed)
            effects.append(_send(applicant, verdict))
        return effects + self._advance(applicant, now)

    def _handle_frame(
        self, applicant: _Applicant, received: FrameReceived, now: float
    ) -> list[Effect]:
        match received.frame:
            case Verdict(is_admitted, is_removed) if not applicant.has_admitted_us:
                applicant.has_admitted_us = is_admitted
                applicant.needs_rebuttal = is_removed
                return self._advance(applicant, now)
            case Evidence(statements):
                applicant.evidence_frames += 1
                if applicant.evidence_frames > MAX_EVIDENCE_FRAMES:
                    return self._refuse(applicant, "error")
                signers = map(statement_signer, statements[:MAX_EVIDENCE_STATEMENTS])
                applicant.signers = tuple(dict.fromkeys(signers))
                offer = EvidenceOffer(received.link, applicant.evidence_frames)
                request = OfferStatementsRequest(
                    request_id=offer, peer=applicant.opened.peer, statements=statements
                )
                return [request]
        return []

    def _handle_evidence_checked(
        self, applicant: _Applicant, now: float
    ) -> list[Effect]:
        peer = applicant.opened.peer
        if peer not in self._team.roster.devices:
            return self._refuse_outsider(applicant)
        effects: list[Effect] = []
        if applicant.needs_rebuttal:
            applicant.needs_rebuttal = False
            rebuttal = self._team.evidence_for(peer, disputed=applicant.signers)
            effects.append(_send(applicant, Evidence(statements=rebuttal)))
        return effects + self._advance(applicant, now)

    def _advance(self, applicant: _Applicant, now: float) -> list[Effect]:
        """
        Take the next step in admitting a new link.

        Depending on our roster and on whether the peer has recognized us, this accepts
        the peer, closes the link, or sends proof that this device is in the team.
        """
        is_on_roster = applicant.opened.peer in self._team.roster.devices
        if applicant.is_admitted and not is_on_roster:
            return self._refuse_outsider(applicant)

        effects: list[Effect] = []
        is_removed = self._team.is_removed
        if is_on_roster and not is_removed and not applicant.is_admitted:
            applicant.is_admitted = True
            effects.append(TrustLink(applicant.opened.link))
            effects.append(_send(applicant, Verdict(is_admitted=True)))
        if applicant.is_admitted and applicant.has_admitted_us:
            return effects + self._put_into_service(applicant, now)
        is_evidence_due = is_removed or applicant.has_admitted_us is False
        if applicant.has_our_evidence or not is_evidence_due:
            return effects

        if is_on_roster or self._may_go_first(applicant):
            applicant.has_our_evidence = True
            evidence = self._team.evidence_for(self._team.device)
            effects.append(_send(applicant, Evidence(statements=evidence)))
        elif applicant.opened.dialed and applicant.has_admitted_us is False:
            # The side that accepted the link never sends its roster statements first,
            # so both sides would wait for the timeout.
            effects += self._refuse_outsider(applicant)
        return effects

    def _may_go_first(self, applicant: _Applicant) -> bool:
        if applicant.seed is None or not self._joins[applicant.seed]:
            return False
        return not self._was_removed(applicant.opened.peer)

    def _was_removed(self, peer: AuthorKey) -> bool:
        """Return whether the roster explains why an outsider is not on it."""
        return bool(self._team.evidence_for(peer))

    def _put_into_service(self, applicant: _Applicant, now: float) -> list[Effect]:
        opened = applicant.opened
        del self._applicants[opened.link]
        effects: list[Effect] = [Release(opened)]
        if applicant.seed is not None:
            check = _KeyCheck(applicant.seed, opened.peer, deadline=now + KEY_TIMEOUT)
            effects.append(StartTimer(check, KEY_POLL_INTERVAL))
        return effects

    def _refuse_outsider(self, applicant: _Applicant) -> list[Effect]:
        """
        Close the link to a peer that is not on the roster.

        A removed device is first sent the roster statements that prove its removal.
        """
        peer = applicant.opened.peer
        if not self._was_removed(peer):
            return self._refuse(applicant, UNKNOWN_DEVICE)
        evidence = Evidence(statements=self._team.evidence_for(peer))
        return [_send(applicant, evidence), *self._refuse(applicant, REMOVED_REASON)]

    def _refuse(self, applicant: _Applicant, reason: str) -> list[Effect]:
        problem = _OUR_REFUSALS.get(reason, "it broke the admission protocol")
        fault = _fault_for(reason)
        return [
            EndLink(applicant.opened.link, reason),
            Count("links.refused.admission"),
            *self._abandon(applicant, problem, fault),
        ]

    def _handle_link_ended(self, event: LinkEnded) -> list[Effect]:
        applicant = self._applicants.get(event.link)
        if applicant is None:
            return [Release(event)]
        problem = _THEIR_REFUSALS.get(event.reason or "", "it closed the connection")
        return self._abandon(applicant, problem, _fault_for(event.reason))

    def _abandon(
        self, applicant: _Applicant, problem: str, fault: LinkFault
    ) -> list[Effect]:
        """
        Forget a link that closed before admission, and report the failed dial or join.
        """
        opened = applicant.opened
        del self._applicants[opened.link]
        if self._team.is_removed:
            problem = THIS_DEVICE_REMOVED
        if applicant.seed is not None:
            reason = f"cannot link to {applicant.seed}: {problem}"
            return self._fail_join(applicant.seed, reason)
        if opened.dialed:
            return [Release(DialFailed(peer=opened.peer, reason=problem, fault=fault))]
        return []

    # --- Joining ----------------------------------------------------------------------

    def _handle_join_event(self, event: Event, now: float) -> list[Effect]:
        match event:
            case JoinClusterRequest(address) if address.is_relayed:
                return [Release(event)]
            case JoinClusterRequest(address):
                return self._start_join(address, is_seed=True)
            case events.BeaconReceived(address):
                return self._start_join(address, is_seed=False)
            case SeedReached():
                return self._handle_seed_reached(event, now)
            case SeedNotReached(is_local=True):
                # A seed that is this node is not an error, because every host may be
                # given the same list of seeds.
                return self._finish_join(event.address)
            case SeedNotReached():
                return self._fail_join(event.address, event.reason)
            case shared.TimerFired(_KeyCheck() as check):
                if now < check.deadline and not self._team.shares_key_with(check.peer):
                    return [StartTimer(check, KEY_POLL_INTERVAL)]
                # The peer may have only just chosen the key, and would still respond
                # with another one.
                return [StartTimer(_JoinDue(check.address), SETTLE_DELAY)]
            case shared.TimerFired(_JoinDue(address)):
                return self._finish_join(address)
        return []

    def _start_join(self, address: Address, *, is_seed: bool) -> list[Effect]:
        if address in self._joins:
            self._joins[address] |= is_seed
            return []
        self._joins[address] = is_seed
        return [DialSeed(address)]

    def _handle_seed_reached(self, event: SeedReached, now: float) -> list[Effect]:
        if self._team.shares_key_with(event.opened.peer):
            # A link to this peer already exists. A second link would replace it on
            # every retry.
            ending = EndLink(event.opened.link, "spare")
            return [ending, StartTimer(_JoinDue(event.address), SETTLE_DELAY)]
        return self._start(event.opened, seed=event.address, now=now)

    def _finish_join(self, address: Address) -> list[Effect]:
        if self._team.is_removed:
            return self._fail_join(address, THIS_DEVICE_REMOVED)
        del self._joins[address]
        return [Release(JoinClusterRequest(address))]

    def _fail_join(self, address: Address, reason: str) -> list[Effect]:
        is_seed = self._joins.pop(address)
        return [Notify(JoinFailed(address=address, reason=reason))] if is_seed else []


def _send(applicant: _Applicant, frame: Verdict | Evidence) -> SendFrames:
    return SendFrames(link=applicant.opened.link, frames=(frame,))


def _fault_for(close_reason: str | None) -> LinkFault:
    is_stalled = close_reason in (None, "timeout")
    return LinkFault.STALLED if is_stalled else LinkFault.REJECTED
