"""Tests for name conflicts, name reuse and key replacement."""

import shutil
import signal

import pytest

from gossipchat.base.types import NodeName
from gossipchat.cluster.wire.memberlist import Dead
from testbed.lab import Lab, NodeProcess
from testbed.lab.fake_member import FakeMember
from testbed.lab.serf import SerfAgent, random_key
from tests.e2e.usage.examples import Program

pytestmark = pytest.mark.processes


@pytest.mark.promise("names")
@pytest.mark.daily
@pytest.mark.parametrize("moves", [False, True], ids=["same-address", "new-address"])
def test_node_that_lost_its_data_directory_reclaims_its_name(
    lab: Lab, moves: bool
) -> None:
    """The node restarts with a new identity key, and no operator action is needed."""
    nodes = lab.cluster("anna", "victim", "ben", "carl", "dora")
    victim = nodes[1]
    others = [node for node in nodes if node is not victim]

    victim.kill()
    shutil.rmtree(victim.data_dir)
    if not moves:
        victim.listen = victim.address
    victim.launch()
    others[0].say("meanwhile")
    victim.wait_until_up()
    new_key = victim.status()["id"]
    lab.wait_for_member(others, "victim", address=victim.address, id=new_key)
    lab.wait_for(
        lambda: victim.status()["name"] == "victim", "the victim reports its name"
    )


def test_name_can_be_reused_by_a_serf_agent_and_then_by_a_node(lab: Lab) -> None:
    """Each holder of the name is killed, and the next one uses a different address."""
    anna, ben, victim = lab.cluster("anna", "ben", "victim")
    victim.kill()
    agent = SerfAgent(lab, "victim")
    agent.join(anna)
    lab.wait_for_member([anna, ben], "victim", address=agent.address)
    agent.kill()
    victim.start()
    lab.wait_for_member([anna, ben], "victim", address=victim.address)


@pytest.mark.promise("names")
def test_node_with_conflicting_name_uses_a_fallback_until_the_name_is_free(
    lab: Lab,
) -> None:
    """
    The first node keeps the name while it is alive, even if an attacker forges its
    leave message. Neither process exits because of the conflict.
    """
    anna, ben = lab.cluster("anna", "ben")
    second = lab.start("second", "--name", "anna", seeds=[ben])
    lab.wait_for(
        lambda: second.status()["refused_name"] == "anna", "the conflict is reported"
    )
    fallback_name = str(second.status()["name"])
    assert fallback_name.startswith("anna-")
    lab.wait_for(lambda: ben.member(fallback_name), "it joins under a fallback name")
    second.say("I am here, too")
    lab.wait_for(
        lambda: (
            fallback_name
            in [user["node"] for user in second.run_json("people", "--online")]
        )
    )

    forged_leave = Dead(1000, NodeName("anna"), NodeName("anna"))
    with FakeMember() as forger:
        for _ in range(20):
            for node in (ben, second):
                forger.send_packet(node.address, forged_leave)
            lab.wait_for_member([ben], "anna", address=anna.address)
    assert second.status()["refused_name"] == "anna"

    anna.kill()
    lab.wait_for_member([ben], "anna", address=second.address)


@pytest.mark.promise("names")
def test_program_without_a_data_directory_rejoins_under_the_same_name(lab: Lab) -> None:
    anna, ben = lab.cluster("anna", "ben")
    for _ in range(10):
        program = Program(lab, "web-2", "--seed", anna.address)
        lab.wait_for_member([anna, ben], "web-2", address=program.address)
        program.end(signal.SIGKILL)


def readable_texts(node: NodeProcess) -> set[str]:
    """Return the text of every message that the node's user can read."""
    return {row["text"] for row in node.run_json("tail")}


@pytest.mark.promise("key-holders")
def test_new_holder_of_a_name_cannot_read_earlier_direct_messages(
    lab: Lab,
) -> None:
    """The sender is warned about the lost messages and must accept the new key."""
    anna, bert = lab.cluster("anna", "bert")
    say_command = ("say", "@bert", "for bert")
    lab.wait_for(
        lambda: anna.run_in_process(*say_command).returncode == 0,
        "anna knows bert's key",
    )
    lab.wait_for(
        lambda: "for bert" in readable_texts(bert), "bert receives the message"
    )

    bert.kill()
    anna.wait_for_status("bert", "dead")
    for text in ("secret one", "secret two"):
        anna.say(text, room="@bert")
    shutil.rmtree(bert.data_dir)
    bert.start()
    lab.wait_for(lambda: "to the old key" in str(anna.status()["warnings"]))

    for _ in range(2):  # Repeating a message does not count as accepting the key.
        assert "new key" in anna.run_in_process("say", "@bert", "is it you?").stderr
    anna.run_json("verify", "bert", "--accept")
    anna.say("it is you", room="@bert")
    lab.wait_for(
        lambda: "it is you" in readable_texts(bert), "the new bert receives the message"
    )
    assert not {"for bert", "secret one", "secret two"} & readable_texts(bert)


def test_key_rotation_names_the_dead_members_that_it_leaves_out(lab: Lab) -> None:
    lab.install_key(random_key(), "anna", "ben")
    anna, ben = lab.cluster("anna", "ben")
    assert "absent" not in anna.run_cli("keys", "install", random_key()).stderr

    ben.kill()
    anna.wait_for_status("ben", "dead")

    result = anna.run_cli("keys", "install", random_key())
    assert result.returncode == 0
    assert "absent and were not asked: ben;" in result.stderr


@pytest.mark.promise("key-holders")
def test_stolen_cluster_key_is_revoked_by_copying_a_new_key_to_each_host(
    lab: Lab,
) -> None:
    """A key installed through gossip also reaches the thief. A copied key does not."""
    stolen, gossiped, copied = (random_key() for _ in range(3))
    lab.install_key(stolen, "anna", "ben", "thief")
    anna, ben, thief = lab.cluster("anna", "ben", "thief")
    thief_keyring = thief.data_dir / "keyring.json"
    result = anna.run_cli("keys", "install", gossiped)
    assert "if the old key was stolen, copy a new keyring" in result.stderr
    lab.wait_for(
        lambda: gossiped in thief_keyring.read_text(), "the thief receives the key"
    )

    for node in (anna, ben):  # A rolling restart, with the thief still online.
        assert node.stop() == 0
        lab.install_key(copied, node.name)
        node.restart()
    lab.wait_for_all_alive([anna, ben])
    anna.say("only for us")
    lab.wait_for(lambda: ben.texts() == ["only for us"], "ben receives the message")

    assert thief.stop() == 0
    thief.restart()  # On startup, it dials every member that it remembers.
    lab.wait_for(
        lambda: "another cluster key" in thief.output(), "the thief is rejected"
    )
    assert "thief" not in anna.names("alive") | ben.names("alive")
    assert copied not in thief_keyring.read_text()
    assert thief.texts() == []
