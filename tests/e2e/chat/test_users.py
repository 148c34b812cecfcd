"""Tests for presence, nicks, receipts and read markers across nodes."""

import pytest

from tests.e2e.harness import Lab, NodeProcess, Row
from tests.e2e.harness.terminal import PtyProcess

pytestmark = pytest.mark.processes


def users(node: NodeProcess) -> list[tuple[str, str]]:
    """Return the node's user list as sorted ``(nick, node name)`` pairs."""
    return sorted((row["nick"], row["node"]) for row in node.run_json("users"))


def test_user_list_tracks_logins_logouts_and_node_restarts(lab: Lab) -> None:
    """
    Users appear when they open a terminal or run ``say``. They disappear when their
    node crashes and can return after it restarts.
    """
    short_grace = lab.config_option("chat.user_grace = 0.5")
    ann = lab.start("ann", "--nick", "ann", *short_grace)
    bob = lab.start("bob", "--nick", "bob", *short_grace, seeds=[ann])
    lab.wait_for_all_alive([ann, bob])

    terminal = PtyProcess(lab, "gossipchat", "chat", "--data", str(ann.data_dir))
    lab.wait_for(lambda: users(bob) == [("ann", "ann")], "bob sees ann log in")
    # Presence updates are sent once a second, so the join may lag behind the login.
    lab.wait_for(lambda: bob.run_json("users")[0]["rooms"] == ["#lobby"])
    (row,) = bob.run_json("users")
    assert (row["rooms"], row["away"], row["reachable"]) == (["#lobby"], None, True)

    bob.say("hello", "garden")
    terminal.type("/join garden")
    terminal.type("/away tea")
    lab.wait_for(lambda: bob.run_json("users")[0]["away"] == "tea")
    lab.wait_for(lambda: len(users(ann)) == 2, "ann sees bob after he posts")
    counts = {"#garden": 2, "#lobby": 1}
    lab.wait_for(
        lambda: {row["room"]: row["users"] for row in ann.run_json("rooms")} == counts
    )

    bob.kill()
    lab.wait_for(
        lambda: users(ann) == [("ann", "ann")], "the crashed node's user is removed"
    )
    bob.restart()
    bob.say("back again", "garden")
    lab.wait_for(lambda: len(users(ann)) == 2, "bob is listed again")
    terminal.wait_for("bob (on bob) joined")

    terminal.type(":q")
    lab.wait_for(
        lambda: users(bob) == [("bob", "bob")], "ann is removed after logging out"
    )
    terminal.close()


def test_presence_changes_are_visible_locally_at_once_and_then_replicate(
    lab: Lab,
) -> None:
    """
    Other clients of the same node see a change as soon as the request completes.
    Sending a message does not clear the away status.
    """
    ann, bob = lab.cluster("ann", "bob")
    user_updates = bob.follow("users")
    with ann.connect() as zoe, ann.connect() as other:

        def zoe_record() -> Row:
            (row,) = [row for row in other.stream("users") if row["nick"] == "zoe"]
            return row

        zoe.request("login", nick="zoe", real_name="Zoe Lee", bot=True)
        assert zoe_record()["nick"] == "zoe"
        zoe.request("join", room="lobby")
        zoe.request("away", text="tea")
        assert (zoe_record()["rooms"], zoe_record()["away"]) == (["#lobby"], "tea")
        lab.wait_for(
            lambda: bob.run_json("users") == [zoe_record()],
            "bob has the same record for zoe",
        )
        assert (zoe_record()["real_name"], zoe_record()["bot"]) == ("Zoe Lee", True)

        lab.wait_for(
            lambda: (
                bob.run_in_process("say", "@zoe", "psst", "--nick=b").returncode == 0
            )
        )
        for command in ("me", "notice"):
            bob.run_json(command, "@zoe", "psst", "--nick=b")

        zoe.request("say", room="lobby", text="hello")
        assert zoe_record()["away"] == "tea"

        zoe.request("part", room="lobby", text="too loud")
        lab.wait_for(lambda: zoe_record() in bob.run_json("users"))
        assert (zoe_record()["rooms"], zoe_record()["away"]) == ([], "tea")

        zoe.request("logout", text="good night")
        assert "zoe" not in {row["nick"] for row in other.stream("users")}

    kinds = ["private", "emote", "notice"]
    reasons = ["too loud", "good night"]
    lab.wait_for(lambda: [row["kind"] for row in ann.history("@b")] == kinds)
    lab.wait_for(
        lambda: (
            [row["reason"] for row in user_updates.rows if row.get("reason")] == reasons
        )
    )
    assert "zoe" not in {row["nick"] for row in bob.run_json("users")}


def test_nick_collision_is_resolved_the_same_way_on_both_nodes(lab: Lab) -> None:
    """
    The earlier user keeps the nick. The later one is shown with a suffix, in both the
    user list and the history, and is not disconnected.
    """
    ann = lab.start("ann", "--nick", "zoe")
    ann.say("first")
    bob = lab.start("bob", "--nick", "zoe", seeds=[ann])
    lab.wait_for_all_alive([ann, bob])
    bob.say("second")

    suffixed_nick = f"zoe~{bob.status()['id'][:4]}"
    expected = [("zoe", "ann"), (suffixed_nick, "bob")]
    lab.wait_for_each([ann, bob], lambda node: users(node) == expected)
    lab.wait_for_each([ann, bob], lambda node: len(node.history()) == 2)
    for node in (ann, bob):
        text = node.run_cli("history", "lobby").stdout
        assert "<zoe> first" in text
        assert f"<{suffixed_nick}> second" in text
        assert [row["nick"] for row in node.history()] == ["zoe", "zoe"]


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


def test_nick_and_read_marker_persist_across_clients_and_restarts(
    lab: Lab,
) -> None:
    """The saved nick takes precedence over the ``--nick`` option."""
    ann = lab.start("ann", "--nick", "ann")
    ann.say("one")
    with ann.connect() as web_client, ann.connect() as terminal:
        for client in (web_client, terminal):
            client.request("login")
        assert terminal.request("nick", nick="anna") == {"nick": "anna"}
        assert web_client.request("join", room="garden") == {"nick": "anna"}
        assert users(ann) == [("anna", "ann")]

        (mark,) = web_client.stream("marks")
        terminal.request("read", room="lobby", n=mark["newest"])
        assert next(web_client.stream("marks"))["n"] == mark["newest"]

    assert ann.stop() == 0
    ann.restart()
    with ann.connect() as web_client:
        assert web_client.hello["nick"] == "anna"
        assert next(web_client.stream("marks"))["n"] == mark["newest"]
