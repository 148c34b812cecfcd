"""Tests for link admission, the check that a new peer is on the team's roster."""

from collections import deque
from random import Random
from typing import TypeVar

import pytest

from gossipchat.base.types import Address, relayed_address
from gossipchat.chat.team.admission.events import (
    BeaconReceived,
    DialSeed,
    Event,
    Release,
    TrustLink,
)
from gossipchat.chat.team.admission.machine import (
    ADMISSION_TIMEOUT,
    KEY_TIMEOUT,
    MAX_APPLICANTS_PER_DEVICE,
    EvidenceOffer,
    LinkAdmission,
)
from gossipchat.chat.team.roster.events import RosterChanged
from gossipchat.chat.team.roster.statements import TeamRank
from gossipchat.chat.team.sync import events as team_events
from gossipchat.chat.team.sync.budgets import (
    DEFAULT_LIMITS,
    StatementClass,
    StatementLimits,
)
from gossipchat.chat.team.sync.machine import TeamMachine
from gossipchat.cluster.effects import (
    Notify,
    RequestCompleted,
    RequestRejected,
    StartTimer,
    TimerFired,
)
from gossipchat.cluster.membership.events import JoinClusterRequest, JoinFailed
from gossipchat.cluster.replication.events import (
    DialFailed,
    EndLink,
    FrameReceived,
    LinkEnded,
    LinkOpened,
    SeedNotReached,
    SeedReached,
    SendFrames,
)
from gossipchat.cluster.wire.frames import Evidence, Frame, Verdict
from testbed.team_builder import TeamBuilder

T = TypeVar("T")

SEED = Address("192.0.2.1", 7946)
LINK = 1


class Device:
    """
    A simulated device that starts with all of the team's roster statements so far.
    """

    def __init__(
        self, team: TeamBuilder, name: str, limits: StatementLimits = DEFAULT_LIMITS
    ) -> None:
        identity = team.identities[name]
        self.team = TeamMachine(
            identity, team.stored(name), Random(name).randbytes, limits
        )
        self.admission = LinkAdmission(self.team)
        self.now = 0.0
        self.sent: list[Frame] = []
        self.outbox: deque[FrameReceived | LinkEnded] = deque()
        self.effects: list[object] = []
        self.timers: list[StartTimer] = []

    def handle(self, event: Event) -> None:
        for effect in self.admission.handle(event, self.now):
            self.effects.append(
                effect.event if isinstance(effect, Release | Notify) else effect
            )
            match effect:
                case SendFrames(link, frames):
                    self.sent += frames
                    self.outbox += [FrameReceived(link, frame) for frame in frames]
                case EndLink(link, reason):
                    self.outbox.append(LinkEnded(link, reason))
                case StartTimer():
                    self.timers.append(effect)
                case team_events.OfferStatementsRequest():
                    self._run_team(effect)

    def fire_timers(self, after: float) -> None:
        self.now += after
        timers = self.timers
        self.timers = []
        for timer in timers:
            self.handle(TimerFired(timer.key))

    def of(self, kind: type[T]) -> list[T]:
        return [effect for effect in self.effects if isinstance(effect, kind)]

    @property
    def is_linked(self) -> bool:
        return bool(self.of(LinkOpened))

    def _run_team(self, event: team_events.Event) -> None:
        for effect in self.team.handle(event, self.now):
            match effect:
                case team_events.VerifyStatements(task):
                    self._run_team(team_events.StatementsVerified(task.run()))
                case RosterChanged() | RequestCompleted() | RequestRejected():
                    self.handle(effect)
                case StartTimer(key) if not isinstance(key, float):
                    self._run_team(TimerFired(key))


def connect(dialer: Device, listener: Device, start: Event | None = None) -> None:
    """
    Link two devices and deliver all frames. With ``start``, the link is for a join.
    """
    opened = LinkOpened(LINK, listener.team.device, dialed=True)
    if start is None:
        dialer.handle(opened)
    else:
        dialer.handle(start)
        dialer.handle(SeedReached(address=SEED, opened=opened))
    listener.handle(LinkOpened(LINK, dialer.team.device, dialed=False))
    while dialer.outbox or listener.outbox:
        for sender, receiver in ((dialer, listener), (listener, dialer)):
            while sender.outbox:
                receiver.handle(sender.outbox.popleft())


def invited_by_different_admins() -> tuple[Device, Device]:
    """Return two devices that know nothing of each other or of each other's inviter."""
    devices = []
    team = TeamBuilder.of("anna")
    founding = list(team.statements)
    for admin, member in (("bert", "dora"), ("carl", "emil")):
        team.statements = list(founding)
        team.invite(admin, TeamRank.ADMIN)
        team.invite(member, by=admin)
        devices.append(Device(team, member))
    return devices[0], devices[1]


def test_devices_that_know_each_other_link_without_exchanging_statements() -> None:
    team = TeamBuilder.of("anna", "bert")
    anna, bert = Device(team, "anna"), Device(team, "bert")

    connect(anna, bert)

    for device in (anna, bert):
        assert device.is_linked
        assert device.sent == [Verdict(is_admitted=True)]
        assert device.of(TrustLink) == [TrustLink(LINK)]


@pytest.mark.parametrize("does_newcomer_dial", [True, False])
def test_new_device_is_admitted_by_a_peer_with_an_outdated_roster(
    does_newcomer_dial: bool,
) -> None:
    team = TeamBuilder.of("anna", "bert")
    stale = Device(team, "bert")
    team.invite("carl", TeamRank.ADMIN)
    team.invite("dora", by="carl")
    newcomer = Device(team, "dora")

    if does_newcomer_dial:
        connect(newcomer, stale)
    else:
        connect(stale, newcomer, JoinClusterRequest(SEED))

    assert stale.is_linked
    assert newcomer.is_linked


def test_devices_can_link_even_if_neither_knows_the_others_inviter() -> None:
    dora, emil = invited_by_different_admins()

    connect(dora, emil, JoinClusterRequest(SEED))

    assert dora.is_linked
    assert emil.is_linked


def test_beacon_does_not_make_a_node_reveal_roster_data_to_a_stranger() -> None:
    dora, emil = invited_by_different_admins()

    connect(dora, emil, BeaconReceived(SEED))

    assert dora.sent == emil.sent == [Verdict(is_admitted=False)]
    assert not dora.of(JoinFailed)


@pytest.mark.parametrize("claims_to_admit", [True, False])
def test_device_that_is_not_on_the_roster_learns_nothing_and_is_never_admitted(
    claims_to_admit: bool,
) -> None:
    team = TeamBuilder.of("anna", "bert")
    anna = Device(team, "anna")
    other_team = TeamBuilder("mallory", seed=1)
    forged = tuple(statement.encoded for statement in other_team.statements)

    anna.handle(LinkOpened(LINK, other_team.device("mallory"), dialed=False))
    anna.handle(FrameReceived(LINK, Verdict(is_admitted=claims_to_admit)))
    anna.handle(FrameReceived(LINK, Evidence(statements=forged)))

    assert anna.sent == [Verdict(is_admitted=False)]
    assert anna.of(EndLink) == [EndLink(LINK, "unknown device")]
    assert not anna.of(TrustLink)
    assert not anna.is_linked


@pytest.mark.promise("removal")
@pytest.mark.parametrize("does_removed_dial", [True, False])
def test_removed_device_learns_only_of_its_removal(does_removed_dial: bool) -> None:
    team = TeamBuilder.of("anna", "bert", "carl")
    carl = Device(team, "carl")
    known = set(carl.team.roster.retained)
    removal = team.remove("carl")
    team.invite("dora")
    dora = Device(team, "dora")
    dialer, listener = (carl, dora) if does_removed_dial else (dora, carl)

    connect(dialer, listener, JoinClusterRequest(SEED))

    assert not dora.is_linked
    assert not carl.is_linked
    assert "was removed from the team" in dialer.of(JoinFailed)[0].reason
    assert carl.team.is_removed
    assert set(carl.team.roster.retained) - known == {removal.id}


@pytest.mark.parametrize("does_removed_dial", [True, False])
def test_device_whose_removal_is_undone_is_admitted_again(
    does_removed_dial: bool,
) -> None:
    """
    Bert removes Carl during a partition, while Anna removes Bert. Anna's change
    overrules Bert's, so Carl is still in the team.
    """
    team = TeamBuilder.of("anna", "bert", "carl", admins=["bert"])
    before = list(team.statements)
    team.remove("carl", by="bert")
    carl = Device(team, "carl")
    assert carl.team.is_removed
    team.statements = before
    team.remove("bert")
    anna = Device(team, "anna")

    connect(*((carl, anna) if does_removed_dial else (anna, carl)))

    assert not carl.team.is_removed
    assert carl.is_linked
    assert anna.is_linked


@pytest.mark.promise("admins")
def test_peer_with_a_full_roster_still_tells_a_device_that_its_removal_was_undone() -> (
    None
):
    """
    Bert removes Carl, but Anna overrules that by removing Bert. Carl must learn this
    from Anna, although her node has no space to store overruled statements.
    """
    team = TeamBuilder.of("anna", "bert", "carl", admins=["bert"])
    before = list(team.statements)
    removal = team.remove("carl", by="bert")
    carl = Device(team, "carl")
    team.statements = before
    team.remove("bert")
    anna = Device(team, "anna", {**DEFAULT_LIMITS, StatementClass.VOID: 0})

    connect(carl, anna)

    assert removal.id not in anna.team.roster.retained
    assert not carl.team.is_removed
    assert carl.is_linked


@pytest.mark.promise("removal")
def test_node_does_not_store_what_a_removed_admin_signs_and_delivers() -> None:
    team = TeamBuilder.of("anna", "bert", "carl", admins=["bert"])
    forgery = team.forge_removal("carl", by="bert", view=team.roster)
    team.remove("bert")
    anna = Device(team, "anna")

    anna.handle(LinkOpened(LINK, team.device("bert"), dialed=False))
    anna.handle(FrameReceived(LINK, Evidence(statements=(forgery.encoded,))))

    assert anna.team.roster == team.roster


@pytest.mark.promise("removal")
@pytest.mark.parametrize("victim", ["carl", "hub"])
@pytest.mark.parametrize("does_carl_dial", [True, False])
def test_member_who_was_fooled_by_a_removed_admin_recovers(
    victim: str, does_carl_dial: bool
) -> None:
    """Carl has missed Bert's removal, and believes that he or the server is out."""
    team = TeamBuilder.of("anna", "bert", "carl", admins=["bert"])
    team.add_server("hub")
    team.statements.append(team.forge_removal(victim, by="bert", view=team.roster))
    carl = Device(team, "carl")
    forgery = team.statements.pop()
    team.remove("bert")
    hub = Device(team, "hub")
    pair = (carl, hub) if does_carl_dial else (hub, carl)

    connect(*pair)
    if victim == "hub":
        # Carl's refusal has told the server what it has to refute.
        connect(*pair)

    assert carl.is_linked
    assert hub.is_linked
    assert carl.team.roster.devices == team.roster.devices
    assert [void.statement for void in hub.team.roster.void] == [forgery]


def test_device_that_is_removed_during_admission_is_refused() -> None:
    team = TeamBuilder.of("anna", "bert")
    anna = Device(team, "anna")
    anna.handle(LinkOpened(LINK, team.device("bert"), dialed=True))

    removal = Evidence(statements=(team.remove("bert").encoded,))
    anna.handle(FrameReceived(LINK, removal))
    anna.handle(FrameReceived(LINK, Verdict(is_admitted=True)))

    assert anna.of(EndLink) == [EndLink(LINK, "removed")]
    assert [failure.peer for failure in anna.of(DialFailed)] == [team.device("bert")]
    assert not anna.is_linked


def test_links_that_never_finish_admission_are_limited_and_time_out() -> None:
    team = TeamBuilder.of("anna", "bert")
    anna = Device(team, "anna")
    for link in range(10):
        anna.handle(LinkOpened(link, team.device("bert"), dialed=False))
    assert len(anna.of(EndLink)) == 10 - MAX_APPLICANTS_PER_DEVICE

    anna.fire_timers(after=ADMISSION_TIMEOUT)

    assert [end.link for end in anna.of(EndLink)] == list(range(10))


def test_link_is_closed_if_an_unadmitted_peer_keeps_sending_statements() -> None:
    team = TeamBuilder.of("anna", "bert")
    anna = Device(team, "anna")
    anna.handle(LinkOpened(LINK, team.device("bert"), dialed=False))

    for _ in range(10):
        anna.handle(FrameReceived(LINK, Evidence(statements=())))

    assert len(anna.of(team_events.OfferStatementsRequest)) == 2
    assert anna.of(EndLink) == [EndLink(LINK, "error")]


def test_link_is_closed_if_there_is_no_room_to_verify_its_statements() -> None:
    team = TeamBuilder.of("anna", "bert")
    anna = Device(team, "anna")
    anna.handle(LinkOpened(LINK, team.device("bert"), dialed=False))

    anna.handle(RequestRejected(EvidenceOffer(LINK, 1), "busy"))

    assert anna.of(EndLink) == [EndLink(LINK, "overloaded")]


def test_peer_cannot_withdraw_its_admission_of_this_node() -> None:
    team = TeamBuilder.of("anna")
    anna = Device(team, "anna")
    invitation = team.invite("bert")
    anna.handle(LinkOpened(LINK, team.device("bert"), dialed=False))
    anna.handle(FrameReceived(LINK, Verdict(is_admitted=True)))

    anna.handle(FrameReceived(LINK, Verdict(is_admitted=False)))
    anna.handle(FrameReceived(LINK, Evidence(statements=(invitation.encoded,))))

    assert anna.is_linked


def test_relayed_seed_is_joined_without_being_dialed() -> None:
    team = TeamBuilder.of("anna", "bert")
    anna = Device(team, "anna")
    request = JoinClusterRequest(relayed_address(team.device("bert")))

    anna.handle(request)

    assert anna.effects == [request]


def test_join_waits_a_limited_time_for_the_teams_cluster_key() -> None:
    team = TeamBuilder.of("anna", "bert")
    bert = Device(team, "bert")
    connect(bert, Device(team, "anna"), JoinClusterRequest(SEED))
    bert.handle(JoinClusterRequest(SEED))

    for _ in range(3):
        bert.fire_timers(after=1)
    assert not bert.of(JoinClusterRequest)
    bert.fire_timers(after=KEY_TIMEOUT)
    bert.fire_timers(after=1)

    assert bert.of(DialSeed) == [DialSeed(SEED)]
    assert bert.of(JoinClusterRequest) == [JoinClusterRequest(SEED)]


def test_join_fails_if_the_seed_is_unreachable_unless_it_is_our_own_address() -> None:
    anna = Device(TeamBuilder.of("anna"), "anna")

    for is_local in (False, True):
        anna.handle(JoinClusterRequest(SEED))
        anna.handle(SeedNotReached(address=SEED, reason="no", is_local=is_local))

    assert anna.of(JoinFailed) == [JoinFailed(address=SEED, reason="no")]
    assert anna.of(JoinClusterRequest) == [JoinClusterRequest(SEED)]
