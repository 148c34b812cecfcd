"""Tests of how devices choose, share and retire cluster keys."""

import pytest

from gossipchat.base.errors import DecodeError
from gossipchat.chat.team.roster.evaluation import TeamRoster
from gossipchat.chat.team.sync.events import PersistTeam, UseKeys
from gossipchat.chat.team.sync.keys import (
    MAX_OLD_KEYS,
    OLD_KEY_LIFETIME,
    SECRET_BYTES,
    SETTLE_DELAY,
    ClusterKey,
)
from gossipchat.cluster.effects import CloseLink, LinkMade, SendOverLinks
from gossipchat.cluster.wire.frames import SignedKey
from testbed.team_builder import TeamBuilder
from tests.unit.chat.team.network import Device, TeamNetwork


def start_mesh(team: TeamBuilder) -> tuple[TeamNetwork, list[Device]]:
    """Start three fully connected devices, and clear their recorded effects."""
    network = TeamNetwork(team)
    devices = [network.start(name) for name in ("anna", "bert", "carl")]
    network.link(*devices, devices[0])
    network.settle()
    for device in devices:
        device.effects.clear()
    return network, devices


def make_keys(
    team: TeamBuilder, maker: str, roster: TeamRoster, count: int
) -> list[ClusterKey]:
    """Sign new cluster keys, and return them in descending order of hash."""
    keys = [
        ClusterKey.sign(
            roster, team.identities[maker], team.rng.randbytes(SECRET_BYTES)
        )
        for _ in range(count)
    ]
    return sorted(keys, key=lambda key: key.id, reverse=True)


def key_recipients(device: Device) -> set[bytes]:
    return {
        peer
        for effect in device.effects
        if isinstance(effect, SendOverLinks) and isinstance(effect.frame, SignedKey)
        for peer in effect.to
    }


@pytest.mark.promise("removal")
def test_new_cluster_key_is_never_sent_to_the_removed_device() -> None:
    team = TeamBuilder.of("anna", "bert", "carl")
    network, (anna, bert, carl) = start_mesh(team)
    (old_key,) = anna.machine.keys

    anna.add(team.remove("carl"))
    network.settle()

    assert key_recipients(anna) == {team.device("bert")}
    assert key_recipients(bert) == {team.device("anna")}
    assert anna.machine.keys == bert.machine.keys != (old_key,)
    assert carl.machine.is_removed
    assert carl.peers == []
    assert carl.disk.keys == ()
    assert not {old_key, *anna.machine.keys} & set(carl.machine.keys)


def test_link_to_a_device_off_the_roster_is_closed_without_sending_a_key() -> None:
    team = TeamBuilder.of("anna", "bert")
    network = TeamNetwork(team)
    bert = network.start("bert")
    team.remove("bert")
    anna = network.start("anna")
    anna.peers.append(bert)

    effects = anna.handle(LinkMade(team.device("bert")))

    assert CloseLink(team.device("bert"), "removed") in effects
    assert key_recipients(anna) == set()


def test_new_cluster_key_is_accepted_immediately_and_old_one_for_10_more_seconds() -> (
    None
):
    team = TeamBuilder.of("anna", "bert", "carl")
    network, (anna, bert, _) = start_mesh(team)
    (old_key,) = bert.machine.keys

    anna.add(team.remove("carl"))
    network.run(SETTLE_DELAY - 0.01)
    new_key = ClusterKey.parse(team.team, bert.machine.stored().keys[0]).secret
    assert bert.machine.keys[:2] == (old_key, new_key)

    network.run(OLD_KEY_LIFETIME)
    latest = [effect for effect in bert.effects if isinstance(effect, UseKeys)][-1]
    assert latest.keys[0] == new_key
    assert latest.retired == {old_key}

    network.run(0.2)
    assert bert.machine.keys == (new_key,)


def test_new_cluster_key_is_adopted_even_if_it_arrives_before_the_removal() -> None:
    team = TeamBuilder.of("anna", "bert", "carl")
    network = TeamNetwork(team)
    anna = network.start("anna")
    bert = network.start("bert")
    bert.handle(LinkMade(team.device("anna")))
    removal = team.remove("carl")
    # This key has the highest of many hashes, so it would lose to any key that Bert
    # created.
    key = make_keys(team, "anna", team.roster, 100)[0]

    bert.receive(anna, SignedKey(encoded=key.encoded))
    assert key.secret not in bert.machine.keys
    bert.offer([removal.encoded])
    network.run(1)

    assert bert.machine.keys[0] == key.secret


@pytest.mark.promise("removal")
@pytest.mark.parametrize("flaw", ["removed maker", "earlier label"])
def test_cluster_key_that_a_removed_device_could_know_is_ignored(
    flaw: str,
) -> None:
    """The key has a lower hash than the current key, so it would otherwise win."""
    team = TeamBuilder.of("anna", "bert", "carl", "dora")
    before = team.roster
    team.remove("dora")
    network, (anna, bert, _) = start_mesh(team)
    keys = anna.machine.keys
    if flaw == "removed maker":
        key = make_keys(team, "dora", team.roster, 100)[-1]
    else:
        key = make_keys(team, "bert", before, 100)[-1]
    assert key.id < team.cluster_key().id

    anna.receive(bert, SignedKey(encoded=key.encoded))
    network.run(1)

    assert anna.machine.keys == keys


def test_peer_that_sends_a_forged_cluster_key_loses_its_link() -> None:
    team = TeamBuilder.of("anna", "bert", "carl")
    _, (anna, bert, _) = start_mesh(team)
    keys = anna.machine.keys

    effects = anna.receive(
        bert, SignedKey(encoded=TeamBuilder(seed=1).cluster_key().encoded)
    )

    assert CloseLink(team.device("bert"), "error") in effects
    assert anna.counts["dropped.invalid_key"] == 1
    assert anna.machine.keys == keys


def test_signed_cluster_key_is_valid_only_in_its_team_and_cannot_be_altered() -> None:
    team = TeamBuilder()
    encoded = team.cluster_key().encoded

    with pytest.raises(DecodeError):
        ClusterKey.parse(TeamBuilder(seed=1).team, encoded)
    for resized in (encoded[:-1], encoded + b"x"):
        with pytest.raises(DecodeError, match=f"{len(encoded)} bytes"):
            ClusterKey.parse(team.team, resized)
    for position in (0, 32, 64, 96):
        altered = bytearray(encoded)
        altered[position] ^= 1
        with pytest.raises(DecodeError):
            ClusterKey.parse(team.team, bytes(altered))


@pytest.mark.full
@pytest.mark.promise("team-members")
def test_flood_of_ever_higher_priority_cluster_keys_causes_limited_work() -> None:
    """
    The cluster key with the lowest hash wins, so each of the 1,000 keys that arrive
    within one second beats the previous key. Disk writes, frames and timers must stay
    bounded.
    """
    team = TeamBuilder.of("anna", "bert", "carl")
    network, (anna, bert, carl) = start_mesh(team)
    (old_key,) = anna.machine.keys
    keys = make_keys(team, "carl", team.roster, 1000)

    for key in keys:
        anna.receive(carl, SignedKey(encoded=key.encoded))
        network.run(0.001)
        assert len(anna.machine.keys) <= MAX_OLD_KEYS + 2
        assert anna.machine.keys[0] == old_key
        assert len(network.timers) <= 15
    network.settle()

    assert sum(isinstance(effect, PersistTeam) for effect in anna.effects) <= 6
    assert sum(isinstance(effect, SendOverLinks) for effect in anna.effects) <= 2 * 52
    assert anna.machine.keys == bert.machine.keys == (keys[-1].secret,)


@pytest.mark.full
@pytest.mark.promise("team-members")
def test_member_who_keeps_forcing_key_rotations_can_still_be_removed() -> None:
    team = TeamBuilder.of("anna", "bert", "carl")
    network, (anna, bert, carl) = start_mesh(team)

    for number in range(30):
        carl.add(team.link(f"phone{number}", to="carl"))
        carl.add(team.unlink(f"phone{number}", by="carl"))
        network.run(SETTLE_DELAY + 0.1)
        assert len(anna.machine.keys) <= 2 * MAX_OLD_KEYS + 2
    assert anna.counts["keys.rotated"] > 2 * MAX_OLD_KEYS
    anna.add(team.remove("carl"))
    network.settle()

    assert carl.machine.is_removed
    assert anna.machine.keys == bert.machine.keys


def test_cluster_key_does_not_appear_in_the_repr_of_any_effect() -> None:
    team = TeamBuilder.of("anna", "bert", "carl")
    network, (anna, _, _) = start_mesh(team)

    anna.add(team.remove("carl"))
    network.settle()

    secret = anna.machine.keys[0]
    # Whether ``repr`` escapes quotes depends on the surrounding bytes.
    assert repr(secret)[2:-1].replace("\\'", "'") not in repr(anna.effects).replace(
        "\\'", "'"
    )
