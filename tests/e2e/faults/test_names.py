"""Names and keys: who has them again, and who can't take them."""

import shutil
import signal

import pytest

from gossipchat.types import NodeName
from gossipchat.wire.memberlist import Dead
from tests.e2e.harness import Lab, NodeProcess
from tests.e2e.harness.serf import SerfAgent, random_key
from tests.e2e.usage.test_library import Program
from tests.interop.fake_member import FakeMember

pytestmark = pytest.mark.processes


@pytest.mark.daily
@pytest.mark.parametrize("moves", [False, True], ids=["same address", "another"])
def test_who_lost_its_folder_has_its_name_again(lab: Lab, moves: bool) -> None:
    """Killed, its folder deleted, started again: no command is needed anywhere."""
    nodes = lab.cluster("anna", "victim", "ben", "carl", "dora")
    victim, others = nodes[1], [nodes[0], *nodes[2:]]
    victim.kill()
    shutil.rmtree(victim.data_dir)
    if not moves:
        victim.listen = victim.address
    victim.launch()
    others[0].say("meanwhile")
    victim.wait_until_up()
    new_key = victim.status()["id"]
    lab.wait_for_member(others, "victim", address=victim.address, id=new_key)
    lab.wait_for(lambda: victim.status()["name"] == "victim", "and it knows")


def test_a_name_goes_to_a_serf_agent_and_back(lab: Lab) -> None:
    """Each time at another address, and killed, not ended."""
    anna, ben, victim = lab.cluster("anna", "ben", "victim")
    victim.kill()
    agent = SerfAgent(lab, "victim")
    agent.join(anna)
    lab.wait_for_member([anna, ben], "victim", address=agent.address)
    agent.kill()
    victim.start()
    lab.wait_for_member([anna, ben], "victim", address=victim.address)


def test_who_comes_second_says_so_and_has_the_name_when_it_is_free(lab: Lab) -> None:
    """
    The first one keeps it as long as it lives, though somebody forges its goodbye;
    neither process ends.
    """
    anna, ben = lab.cluster("anna", "ben")
    second = lab.start("second", "--name", "anna", seeds=[ben])
    lab.wait_for(lambda: second.status()["refused_name"] == "anna", "it says so")
    other = str(second.status()["name"])
    assert other.startswith("anna-")
    lab.wait_for(lambda: ben.member(other), "it is a member all the same")
    second.say("I am here, too")
    lab.wait_for(lambda: other in [one["node"] for one in second.run_json("users")])
    goodbye = Dead(1000, NodeName("anna"), NodeName("anna"))
    with FakeMember() as forger:
        for _ in range(20):
            for node in (ben, second):
                forger.send_packet(node.address, goodbye)
            lab.wait_for_member([ben], "anna", address=anna.address)
    assert second.status()["refused_name"] == "anna"
    anna.kill()
    lab.wait_for_member([ben], "anna", address=second.address)


def test_a_program_without_a_folder_is_back_each_time(lab: Lab) -> None:
    """Ten times killed and started again under one name."""
    anna, ben = lab.cluster("anna", "ben")
    for _ in range(10):
        program = Program(lab, "web-2", "--seed", anna.address)
        lab.wait_for_member([anna, ben], "web-2", address=program.address)
        program.end(signal.SIGKILL)


def read(node: NodeProcess) -> set[str]:
    """All that the user there can read."""
    return {row["text"] for row in node.run_json("tail")}


def test_who_takes_a_name_reads_nothing_that_was_meant_for_the_one_before(
    lab: Lab,
) -> None:
    """Who wrote is told what is lost, and asked before more is said to the new key."""
    anna, bert = lab.cluster("anna", "bert")
    first = ("say", "@bert", "for bert")
    lab.wait_for(
        lambda: anna.run_in_process(*first).returncode == 0, "bert's key is there"
    )
    lab.wait_for(lambda: "for bert" in read(bert), "bert has read it")
    bert.kill()
    anna.wait_for_status("bert", "dead")
    for text in ("secret one", "secret two"):
        anna.say(text, room="@bert")
    shutil.rmtree(bert.data_dir)
    bert.start()
    lab.wait_for(lambda: "2 messages to the old key" in str(anna.status()["warnings"]))
    # The first message is refused, with the reason.
    lab.wait_for(
        lambda: "new key" in anna.run_in_process("say", "@bert", "is it you?").stderr
    )
    anna.say("it is you", room="@bert")
    lab.wait_for(lambda: "it is you" in read(bert), "the new one reads that")
    assert not {"for bert", "secret one", "secret two"} & read(bert)


def test_a_new_key_that_is_copied_shuts_out_who_stole_the_old(lab: Lab) -> None:
    """A key that is gossiped is told to the thief; one that is copied is not."""
    stolen, gossiped, copied = (random_key() for _ in range(3))
    lab.install_key(stolen, "anna", "ben", "thief")
    anna, ben, thief = lab.cluster("anna", "ben", "thief")
    ring = thief.data_dir / "keyring.json"
    ran = anna.run_cli("keys", "install", gossiped)
    assert "if the old one was stolen, copy a new key ring" in ran.stderr
    lab.wait_for(lambda: gossiped in ring.read_text(), "the thief has been told")

    for node in (anna, ben):  # one after the other, while the thief listens
        assert node.stop() == 0
        lab.install_key(copied, node.name)
        node.restart()
    lab.wait_for_all_alive([anna, ben])
    anna.say("only for us")
    lab.wait_for(lambda: ben.texts() == ["only for us"], "ben has it")
    assert thief.stop() == 0
    thief.restart()  # it dials all that it remembers
    lab.wait_for(lambda: "another cluster key" in thief.output(), "nobody lets it in")
    assert "thief" not in anna.names("alive") | ben.names("alive")
    assert copied not in ring.read_text()
    assert thief.texts() == []
