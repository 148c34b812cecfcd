"""Tests for the member list in a team, which follows the roster."""

import pytest
from msgspec.structs import replace

from gossipchat.base.types import Address, NodeName
from gossipchat.chat.team.roster.evaluation import TeamRoster
from gossipchat.chat.team.roster.events import RosterChanged
from gossipchat.cluster.effects import RequestRejected, WantLink
from gossipchat.cluster.membership import events
from gossipchat.cluster.membership.config import MembershipConfig
from gossipchat.cluster.membership.core.admission import MAX_NAMES_PER_DEVICE
from gossipchat.cluster.membership.events import Status
from gossipchat.cluster.membership.extensions.heal import REMOVED_DIAL_INTERVAL
from gossipchat.cluster.membership.remembered import MAX_DEPARTED, worth_remembering
from gossipchat.cluster.membership.swim.updates import DEFERRED_CLAIM_TTL
from gossipchat.cluster.wire import serf as wire
from gossipchat.cluster.wire.frames import Claims
from gossipchat.cluster.wire.memberlist import Alive, encode
from testbed.team_builder import TeamBuilder
from tests.unit.cluster.membership.builders import (
    ME,
    MY_ADDRESS,
    Effects,
    Harness,
    address_of,
    alive,
    dead,
    key_of,
    listed,
    local_node,
    numbered_names,
    private_key_of,
    serf,
    signed_alive,
    signed_meta,
)

TEMPLATE = TeamBuilder.of("anna")

DEAD_TIMEOUT = 20.0


def roster_of(*names: str, includes_us: bool = True) -> TeamRoster:
    """Return a roster with the named devices. Membership uses no other roster field."""
    keys = [key_of(name) for name in names]
    if includes_us:
        keys.append(local_node().key)
    person = TEMPLATE.person("anna")
    return replace(TEMPLATE.roster, devices=dict.fromkeys(keys, person))


def team_node(*names: str) -> Harness:
    node = Harness(MembershipConfig(), roster=roster_of(*names), auto_ack=True)
    return node.start().add_nodes(*names)


def change_roster(node: Harness, roster: TeamRoster) -> Effects:
    return node.handle(RosterChanged(roster=roster, previous=roster))


def restarted_with(*names: str, roster: TeamRoster) -> Harness:
    """Start a node that remembers members, and therefore considers them dead."""
    stored = tuple(
        events.PersistMember(NodeName(name), address_of(name), key=key_of(name))
        for name in names
    )
    config = MembershipConfig(dead_timeout=DEAD_TIMEOUT)
    return Harness(config, stored_members=stored, roster=roster).start()


def alias(name: str, of: str, incarnation: int = 1) -> Alive:
    return alive(name, incarnation, meta=signed_meta(name, private_key_of(of)))


def test_every_device_is_remembered_however_many_have_left() -> None:
    names = numbered_names(MAX_DEPARTED + 1)
    node = Harness(MembershipConfig(), roster=roster_of(*names)).start()
    for port, name in enumerate(names, start=1):
        address = Address("10.2.0.1", port)
        node.receive(alive(name, address=address, meta=signed_meta(name)))

    effects = node.receive(*(dead(name, by=name) for name in names))

    remembered = worth_remembering(effects.of(events.PersistMember))
    assert [member.name for member in remembered] == names


@pytest.mark.promise("team-members")
def test_members_whose_key_is_not_on_the_roster_are_ignored() -> None:
    node = team_node("bert")

    node.receive(alive("agent"), signed_alive("mallory"))
    node.receive_push_pull(listed("agent"), listed("eve", meta=signed_meta("eve")))
    effects = node.receive(alive(ME, 99, address=address_of("mallory")))

    assert node.membership.names() == sorted(["bert", ME])
    assert effects.counters() == ["dropped.not_on_roster"]


@pytest.mark.promise("removal")
def test_removed_device_is_permanently_forgotten_instead_of_being_declared_dead() -> (
    None
):
    node = team_node("bert", "carl")

    effects = change_roster(node, roster_of("bert"))
    assert effects.forgotten() == ["carl"]
    assert effects.of(events.ForgetMember) == [events.ForgetMember(NodeName("carl"))]

    node.effects.clear()
    node.receive(signed_alive("carl", 5))
    node.receive_push_pull(listed("carl", incarnation=6, meta=signed_meta("carl")))
    claims = Claims(messages=(encode(signed_alive("carl", 7)),))
    node.receive_frame(key_of("bert"), claims)
    node.advance(60)
    assert node.status("carl") is None
    assert node.effects.status_changes() == []
    assert address_of("carl") not in node.effects.destinations()


def test_early_alive_message_is_applied_once_its_device_joins_the_roster() -> None:
    node = team_node("bert")
    node.receive(signed_alive("dora"))

    change_roster(node, roster_of("bert", "dora"))

    assert node.status("dora") is Status.ALIVE


def test_early_alive_message_expires_if_its_device_joins_the_roster_too_late() -> None:
    node = team_node("bert")
    node.receive(signed_alive("dora"))
    node.now += DEFERRED_CLAIM_TTL + 1

    change_roster(node, roster_of("bert", "dora"))

    assert node.status("dora") is None


def test_new_name_of_a_device_at_its_limit_replaces_its_longest_dead_name() -> None:
    node = team_node("bert")
    node.receive(
        *(
            alias(f"bert{number}", of="bert")
            for number in range(1, MAX_NAMES_PER_DEVICE)
        )
    )
    for name in ("bert1", "bert"):
        node.receive(dead(name, by=name))
        node.now += 1

    effects = node.receive(alias("robert", of="bert"))

    assert node.status("robert") is Status.ALIVE
    assert effects.forgotten() == ["bert1"]


def test_device_cannot_take_over_this_nodes_address_even_after_a_handshake() -> None:
    node = team_node("mallory")
    claim = replace(alias("decoy", of="mallory"), address=MY_ADDRESS)

    (check,) = node.receive(claim).of(events.CheckIdentity)
    node.handle(events.IdentityChecked(check.key, check.address, found=True))

    assert node.membership.names() == ["mallory", ME]


def test_stored_member_that_is_not_on_the_roster_is_not_restored() -> None:
    node = restarted_with("bert", "carl", roster=roster_of("bert"))

    assert node.membership.names() == sorted(["bert", ME])


@pytest.mark.promise("team-members")
def test_number_of_member_names_per_device_key_is_limited() -> None:
    node = team_node("bert")

    node.receive(*(alias(f"bert{number}", of="bert") for number in range(50)))

    assert len(node.membership.names()) == 1 + MAX_NAMES_PER_DEVICE


@pytest.mark.promise("team-members")
def test_device_cannot_claim_the_address_of_another_live_device() -> None:
    node = team_node("bert", "mallory")

    for address in (address_of("bert"), MY_ADDRESS):
        claim = replace(alias("decoy", of="mallory"), address=address)
        (check,) = node.receive(claim).of(events.CheckIdentity)
        node.handle(events.IdentityChecked(check.key, check.address, found=False))

    assert node.status("decoy") is None
    assert node.status("bert") is Status.ALIVE


@pytest.mark.promise("team-members")
def test_device_that_proves_its_address_evicts_a_member_that_falsely_uses_it() -> None:
    node = restarted_with("bert", roster=roster_of("bert", "mallory"))
    node.receive(replace(signed_alive("mallory"), address=address_of("bert")))

    (check,) = node.receive(signed_alive("bert")).of(events.CheckIdentity)
    node.handle(events.IdentityChecked(check.key, check.address, found=True))

    assert node.status("bert") is Status.ALIVE
    assert node.status("mallory") is None


def test_dead_devices_are_dialed_at_a_constant_rate_and_never_reaped() -> None:
    names = [f"n{number}" for number in range(40)]
    node = restarted_with(*names, roster=roster_of(*names))
    node.advance(DEAD_TIMEOUT + 2 * MembershipConfig().reap_interval)

    dials = node.advance(100).of(WantLink)

    assert {dial.peer for dial in dials} == set(map(key_of, names))
    assert len(dials) <= 101 / MembershipConfig().probe_interval


def test_removed_device_keeps_trying_to_open_links_at_a_low_rate() -> None:
    node = restarted_with("bert", roster=roster_of("bert", includes_us=False))

    dials = node.advance(60).of(WantLink)

    assert 10 <= len(dials) <= 1 + 60 / REMOVED_DIAL_INTERVAL


def test_removed_device_with_no_live_peers_gives_no_network_warning() -> None:
    node = team_node("bert")
    change_roster(node, roster_of("bert", includes_us=False))

    effects = node.receive(dead("bert", by=ME))

    assert node.status("bert") is Status.DEAD
    assert not effects.warnings()


def test_undecryptable_packets_from_a_device_cause_one_dial_and_no_warning() -> None:
    node = team_node("bert")

    for source in ("stranger", "bert", "bert", "bert"):
        node.handle(events.PacketRejected(address_of(source), "", unknown_key=True))
        node.advance(0.2)

    assert node.effects.of(WantLink) == [WantLink(key_of("bert"), address_of("bert"))]
    assert not node.effects.warnings()


def test_key_queries_are_refused_locally_and_from_other_members() -> None:
    node = team_node("bert")
    query = wire.Query(
        ltime=5,
        id=1,
        source=address_of("bert"),
        source_node=NodeName("bert"),
        filters=(),
        flags=0,
        relay_factor=0,
        timeout_ns=10**9,
        name="_serf_list-keys",
        payload=b"",
    )

    request = events.KeysRequest(request_id=1, operation="list", key=None)
    (rejection,) = node.handle(request).of(RequestRejected)
    (response,) = node.receive(serf(query)).serf_sent(wire.QueryResponse)

    assert "a team manages its cluster key" in rejection.reason
    assert b"a team manages its cluster key" in (response.payload or b"")
    assert not node.effects.of(events.KeyTask)
