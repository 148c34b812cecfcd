"""What helps when somebody else has the cluster's key, and what does not."""

import json

import pytest

from tests.processes.lab import Lab, Node
from tests.processes.lab.serf import fresh_key

pytestmark = pytest.mark.processes


def keys_of(node: Node) -> list[str]:
    return list(json.loads((node.data / "keyring.json").read_text(encoding="ascii")))


def test_a_new_key_that_is_copied_shuts_out_who_stole_the_old(lab: Lab) -> None:
    """A key that is gossiped is told to the thief; one that is copied is not."""
    stolen, gossiped, copied = (fresh_key() for _ in range(3))
    lab.give_key(stolen, "anna", "ben", "thief")
    anna, ben, thief = lab.cluster("anna", "ben", "thief")

    ran = anna.command_line("keys", "install", gossiped)
    assert "if the old one was stolen, copy a new key ring" in ran.errors
    lab.wait_for(lambda: gossiped in keys_of(thief), "the thief has been told")

    for node in (anna, ben):  # one after the other, while the thief listens
        assert node.stop() == 0
        lab.give_key(copied, node.name)
        node.restart()
    lab.wait_for_all_alive([anna, ben])
    anna.say("only for us")
    lab.wait_for(lambda: ben.texts() == ["only for us"], "ben has it")
    assert thief.stop() == 0
    thief.restart()  # it dials all that it remembers
    lab.wait_for(lambda: "another cluster key" in thief.said(), "nobody lets it in")
    assert "thief" not in anna.names("alive") | ben.names("alive")
    assert copied not in keys_of(thief)
    assert thief.texts() == []
