"""Tests for removals from a team of real nodes."""

import shutil

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from gossipchat.base.errors import KeyMismatchError
from gossipchat.cluster.wire import frames
from gossipchat.cluster.wire.memberlist import PushPull
from testbed.lab import NO_FRONTENDS, Lab, NodeProcess
from testbed.lab.namespaces import NamespaceLab
from testbed.lab.nat import PROXY_PASSWORD, PROXY_PORT, PROXY_USER, NatLab
from testbed.lab.remote_team import count_reports, deliver
from testbed.lab.teams import key_of, remove, wait_for_common_key, wait_for_exactly
from testbed.team_builder import TeamBuilder
from tests.e2e.hostile.removed import RemovedDevice

pytestmark = pytest.mark.processes


@pytest.mark.promise("removal")
def test_removed_device_cannot_rejoin_or_read_even_with_a_modified_program(
    lab: Lab,
) -> None:
    team = TeamBuilder.of("anna", "bert", "carl")
    anna, bert, carl = lab.start_team(team)
    old_key = wait_for_common_key([anna, bert, carl])
    deliver(anna, [bert, carl])
    shutil.copytree(carl.data_dir / "team", lab.home / "copy" / "team")
    refusal = anna.run_in_process("keys", "list")
    assert refusal.returncode != 0
    assert "a team manages its cluster key" in refusal.stderr

    with RemovedDevice("carl", carl.data_dir) as thief:
        assert isinstance(thief.push_pull(bert.address), PushPull)
        remove(anna, team, "carl")
        wait_for_common_key([anna, bert], other_than=[old_key])
        # The old key still decrypts at this point, unless the host is very slow.
        thief.gossip_lies(anna, victim="bert")
        with pytest.raises(KeyMismatchError):
            thief.push_pull(bert.address)
        secret = deliver(anna, [bert])
        as_itself = thief.force_link(bert, thief.identity)
        in_disguise = thief.force_link(bert, Ed25519PrivateKey.generate())

    handshake = [frames.Hello, frames.Verdict, frames.Clock]
    assert list(map(type, in_disguise)) == [*handshake, frames.Close]
    assert list(map(type, as_itself)) == [*handshake, frames.Evidence, frames.Close]
    assert as_itself[-1] == frames.Close(reason="removed")

    # The real program does no better if it is restored to before the removal.
    lab.wait_for(lambda: carl.status()["team"]["removed"])
    carl.kill()
    shutil.copytree(
        lab.home / "copy" / "team", carl.data_dir / "team", dirs_exist_ok=True
    )
    carl.restart()
    lab.wait_for(lambda: carl.status()["team"]["removed"])
    assert secret not in carl.ids()
    assert carl.run_in_process("stop").stdout == "Stopped carl.\n"

    for node in (anna, bert):
        assert node.members().keys() == {"anna", "bert"}
        assert node.links() <= 1
    assert count_reports([anna, bert], "dead") == 0
    assert count_reports([anna, bert], "left") == 0


def test_removals_on_both_sides_of_a_partition_cause_a_new_key_after_the_heal(
    wired: NamespaceLab,
) -> None:
    """
    Each side of the partition removes a device that is on the other side. Both removed
    devices therefore learn a new cluster key, and neither key may be used after the
    heal.
    """
    team = TeamBuilder.of("anna", "bert", "carl", "dora", admins=["bert"])
    anna, bert, carl, dora = wired.start_team(team)
    seen = [wait_for_common_key([anna, bert, carl, dora])]

    wired.partition(["anna", "carl"], ["bert", "dora"])
    remove(anna, team, "dora")
    remove(bert, team, "carl")
    seen.append(wait_for_common_key([anna, carl], other_than=seen))
    seen.append(wait_for_common_key([bert, dora], other_than=seen))
    wired.wait_for(lambda: anna.status()["linked"] == ["carl"])
    wired.wait_for(lambda: bert.status()["linked"] == ["dora"])
    anna.wait_for_status("bert", "dead")
    bert.wait_for_status("anna", "dead")
    wired.heal()

    wait_for_exactly([anna, bert])
    new_key = wait_for_common_key([anna, bert], other_than=seen)
    deliver(anna, [bert])
    wired.wait_for_each([carl, dora], lambda node: node.status()["team"]["removed"])
    assert new_key not in (key_of(carl), key_of(dora))


def test_device_that_missed_three_removals_is_found_on_the_lan_by_a_new_device(
    wired: NamespaceLab,
) -> None:
    """
    Bert returns with an outdated cluster key, no seed and no stored members. He must
    reconnect through LAN discovery with Fred, whose device he has never heard of.
    """
    team = TeamBuilder.of("anna", "bert", "carl", "dora", "emil")
    team.install("bert", wired.home / "bert")
    for name in ("carl", "dora", "emil"):
        team.remove(name)
    team.invite("fred")
    team.install("fred", wired.home / "fred")

    nodes = [NodeProcess(wired, name, NO_FRONTENDS) for name in ("fred", "bert")]
    for node in nodes:
        wired.host_of(node.name)
        wired.nodes.append(node)
        node.listen = "0.0.0.0:7946"
        node.start()

    wait_for_exactly(nodes)
    wait_for_common_key(nodes)


def test_device_behind_a_proxy_returns_after_being_offline_through_three_removals(
    internet: NatLab,
) -> None:
    team = TeamBuilder.of("anna", "bert", "carl", "dora", "emil")
    team.install("anna", internet.home / "anna")
    team.install("bert", internet.home / "bert", has_key=False)
    anna = internet.launch("anna", port=443)
    office = internet.add_router("office")
    office.allow_only_tcp(PROXY_PORT)
    proxy = internet.start_proxy("proxy")
    internet.set_https_proxy("bert", f"http://{PROXY_USER}:{PROXY_PASSWORD}@{proxy}")
    anna.wait_until_up()
    bert = internet.start_behind(office, "bert", seed=anna)
    wait_for_exactly([anna, bert])
    keys = [wait_for_common_key([anna, bert])]
    assert bert.status()["relays"] == ["anna"]

    bert.kill()
    for name in ("carl", "dora", "emil"):
        remove(anna, team, name, out_of_date=True)
        keys.append(wait_for_common_key([anna], other_than=keys))
    missed = deliver(anna, [anna])
    anna.wait_for_status("bert", "dead")
    bert.start()

    wait_for_exactly([anna, bert])
    wait_for_common_key([anna, bert], other_than=keys[:-1])
    internet.wait_for(lambda: missed in bert.ids())
