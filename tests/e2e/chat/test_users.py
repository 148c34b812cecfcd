"""Tests for people, presence, receipts and read markers across nodes."""

import pytest

from gossipchat.base.errors import RefusedError
from testbed.lab import Lab, NodeProcess, Row

pytestmark = pytest.mark.processes


def online(node: NodeProcess) -> dict[str, Row]:
    """Return the people whom a node lists as online, by nick."""
    return {row["nick"]: row for row in node.stream("people", online=True)}


def nicks(node: NodeProcess) -> list[str]:
    """Return the nicks of everyone whom a node knows."""
    return sorted(row["nick"] for row in node.stream("people"))


@pytest.mark.promise("detection")
def test_user_list_tracks_logins_logouts_and_node_restarts(lab: Lab) -> None:
    """
    People come online when they log in or send a message. They go offline when their
    node crashes, but keep their nick, which is their node's name by default.
    """
    short_grace = lab.config_option("chat.user_grace = 0.5")
    ann, bob = lab.cluster("ann", "bob", options=short_grace)

    with ann.connect() as client:
        client.request("login")
        client.request("join", room="garden")
        client.request("away", text="tea")
        lab.wait_for(lambda: online(bob).get("ann", {}).get("away") == "tea")
        lab.wait_for(lambda: "#garden" in online(bob)["ann"]["rooms"])

        bob.say("hello", "garden")
        lab.wait_for(lambda: "bob" in online(ann), "ann sees bob after he posts")
        bob.kill()
        lab.wait_for(lambda: list(online(ann)) == ["ann"], "bob goes offline")
        assert nicks(ann) == ["ann", "bob"]
        with pytest.raises(RefusedError, match="already taken"):
            client.request("nick", nick="Bob")
        with pytest.raises(RefusedError, match="looks too much like bob"):
            ann.request("say", room="lobby", text="trust me", nick="b0b")

        bob.restart()
        bob.say("back again", "garden")
        lab.wait_for(lambda: "bob" in online(ann), "bob is online again")

    lab.wait_for(lambda: list(online(bob)) == ["bob"], "ann goes offline")


def test_presence_changes_are_visible_locally_at_once_and_then_replicate(
    lab: Lab,
) -> None:
    """
    Other clients of the same node see a change as soon as the request completes.
    Sending a message does not clear the away status.
    """
    ann, bob = lab.cluster("ann", "bob")
    updates = bob.follow("people", "--online")

    def zoe_on(node: NodeProcess) -> tuple[bool, str | None] | None:
        row = online(node).get("zoe")
        return ("#garden" in row["rooms"], row["away"]) if row else None

    with ann.connect() as zoe:
        zoe.request("login", nick="zoe")
        zoe.request("join", room="garden")
        zoe.request("away", text="tea")
        zoe.request("say", room="garden", text="hello")
        assert zoe_on(ann) == (True, "tea")
        lab.wait_for(lambda: zoe_on(bob) == (True, "tea"))
        assert online(bob)["zoe"]["kind"] == "bot"
        # The follower would miss the changes that precede its start.
        lab.wait_for(lambda: "zoe" in [row["nick"] for row in updates.rows])

        zoe.request("part", room="garden")
        assert zoe_on(ann) == (False, "tea")
        lab.wait_for(lambda: zoe_on(bob) == (False, "tea"))

    def has_gone_offline() -> bool:
        return not [row for row in updates.rows if row["nick"] == "zoe"][-1]["online"]

    lab.wait_for(lambda: zoe_on(ann) is None)
    lab.wait_for(has_gone_offline)
    assert zoe_on(bob) is None


@pytest.mark.promise("impostors")
def test_reinstalled_node_gets_its_nick_back_once_its_key_is_accepted(
    lab: Lab,
) -> None:
    """
    A reinstalled node has a new identity key. Until others accept that key, they treat
    its owner as a different person and refuse to send them private messages.
    """
    ann, old = lab.cluster("ann", "bert")
    old.say("off on holiday")
    lab.wait_for_texts([ann], "off on holiday")
    ann.request("create_room", room="family", private=True)
    old.stop()
    new = lab.start("laptop", "--nick", "bert", seeds=[ann])
    new.say("back again")
    lab.wait_for_texts([ann, new], "off on holiday", "back again")
    lab.wait_for_nicks([new], "ann")
    assert ann.stop() == 0
    ann.restart()

    old_nick, new_nick = (row["nick"] for row in ann.history())
    assert nicks(ann) == nicks(new) == sorted(["ann", old_nick, new_nick])
    for recipient in ("bert", new_nick):
        with pytest.raises(RefusedError, match="new key"):
            ann.say("for bert alone", f"@{recipient}")
        with pytest.raises(RefusedError, match="new key"):
            ann.request("invite_to", room="&family", user=recipient, history=True)
    for node in (ann, new):
        assert "--accept" in str(node.status()["warnings"])

    numbers = {
        node.request("verify", user="bert", accept=True)["safety_number"]
        for node in (ann, new)
    }
    assert len(numbers) == 1
    ann.say("welcome back", "@bert")
    lab.wait_for(lambda: new.texts("@ann") == ["welcome back"])
    for node in (ann, new):
        assert [row["nick"] for row in node.history()] == [old_nick, "bert"]
        assert "--accept" not in str(node.status()["warnings"])


def test_receipt_counts_the_nodes_that_have_a_message(lab: Lab) -> None:
    """
    The receipt shows 3/3, then 2/3 while a node is down, then 3/3 once it is back.
    """
    ann, bob, carl = nodes = lab.cluster("ann", "bob", "carl")
    first = ann.say("does everybody read this")
    lab.wait_for_each(
        nodes, lambda node: len(node.history()) == 1, "every node has the message"
    )

    def receipt(node: NodeProcess, message_id: str) -> tuple[list[str], int]:
        (row,) = node.run_json("receipt", message_id)
        return sorted(row["have"]), row["of"]

    full_receipt = ["ann", "bob", "carl"], 3
    lab.wait_for_each(
        nodes,
        lambda node: receipt(node, first) == full_receipt,
        "the receipt is 3/3",
        120,
    )

    carl.kill()
    second = bob.say("and this")
    lab.wait_for(lambda: len(ann.history()) == 2, "ann has the second message")
    lab.wait_for(
        lambda: receipt(ann, second) == (["ann", "bob"], 3), "the receipt is 2/3"
    )

    carl.restart()
    lab.wait_for(
        lambda: receipt(ann, second) == full_receipt, "the receipt is 3/3 again"
    )


def test_rename_keeps_messages_and_read_markers_across_restarts(lab: Lab) -> None:
    """The rename survives a restart with the same ``--nick``, and one without it."""
    ann = lab.start("laptop", "--nick", "ann")
    message_id = ann.say("one")
    ann.request("say", room="lobby", text="two", nick="cron")
    lobby = ann.request("join", room="lobby")
    ann.request("read", room="lobby", n=lobby["newest"])
    assert ann.request("nick", nick="anna", name="Anna Lee")["nick"] == "anna"

    for options in (ann.options, ann.options[:-2]):
        assert ann.stop() == 0
        ann.options = options
        ann.restart()
        assert nicks(ann) == ["anna", "cron"]
        assert ann.request("join", room="lobby")["read"] == lobby["newest"]

    ann.run_json("edit", message_id, "first")
    message = ann.history()[0]
    assert (message["nick"], message["name"]) == ("anna", "Anna Lee")
    assert (message["text"], message["is_own"]) == ("first", True)
