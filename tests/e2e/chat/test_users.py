"""Who is logged in where, on real nodes."""

import pytest

from tests.e2e.harness import Lab, NodeProcess, Row
from tests.e2e.harness.terminal import PtyProcess

pytestmark = pytest.mark.processes


def users(node: NodeProcess) -> list[tuple[str, str]]:
    """(nick, node) as *node* lists them."""
    return sorted((row["nick"], row["node"]) for row in node.run_json("users"))


def test_who_talks_is_seen_everywhere_and_comes_back_with_the_node(lab: Lab) -> None:
    """At a terminal or by `say`; a killed node's users go, and come back with it."""
    quick = lab.config_option("chat.user_grace = 0.5")
    ann = lab.start("ann", "--nick", "ann", *quick)
    bob = lab.start("bob", "--nick", "bob", *quick, seeds=[ann])
    lab.wait_for_all_alive([ann, bob])
    terminal = PtyProcess(lab, "gossipchat", "chat", "--data", str(ann.data_dir))
    lab.wait_for(lambda: users(bob) == [("ann", "ann")], "the other sees who logs in")
    # a batch a second: who logs in and joins at once is in no room for that long
    lab.wait_for(lambda: bob.run_json("users")[0]["rooms"] == ["#lobby"])
    (row,) = bob.run_json("users")
    assert (row["rooms"], row["away"], row["reachable"]) == (["#lobby"], None, True)
    bob.say("hello", "garden")
    terminal.type("/join garden")
    terminal.type("/away tea")
    lab.wait_for(lambda: bob.run_json("users")[0]["away"] == "tea")
    lab.wait_for(lambda: len(users(ann)) == 2, "who speaks is seen")
    counts = {"#garden": 2, "#lobby": 1}
    lab.wait_for(
        lambda: {x["room"]: x["users"] for x in ann.run_json("rooms")} == counts
    )
    bob.kill()
    lab.wait_for(lambda: users(ann) == [("ann", "ann")], "a dead node's user is gone")
    bob.restart()
    bob.say("back again", "garden")
    lab.wait_for(lambda: len(users(ann)) == 2, "it is back with its node")
    terminal.wait_for("bob (on bob) joined")
    terminal.type(":q")
    lab.wait_for(lambda: users(bob) == [("bob", "bob")], "who logs out is gone")
    terminal.close()


def test_what_a_user_does_is_seen_at_once_here_and_soon_elsewhere(lab: Lab) -> None:
    """
    Whoever looks at the same node sees it when the answer is there. Speaking changes
    nothing, and after the last words they are gone, but can be written to.
    """
    ann, bob = lab.cluster("ann", "bob")
    news = bob.follow("users")
    with ann.connect() as zoe, ann.connect() as other:

        def seen() -> Row:
            (row,) = [row for row in other.stream("users") if row["nick"] == "zoe"]
            return row

        zoe.request("login", nick="zoe", real_name="Zoe Lee", bot=True)
        assert seen()["nick"] == "zoe"
        zoe.request("join", room="lobby")
        zoe.request("away", text="tea")
        assert (seen()["rooms"], seen()["away"]) == (["#lobby"], "tea")
        lab.wait_for(lambda: bob.run_json("users") == [seen()], "bob sees the same")
        assert (seen()["real_name"], seen()["bot"]) == ("Zoe Lee", True)
        lab.wait_for(
            lambda: (
                bob.run_in_process("say", "@zoe", "psst", "--nick=b").returncode == 0
            )
        )
        for do in ("me", "notice"):
            bob.run_json(do, "@zoe", "psst", "--nick=b")
        zoe.request("say", room="lobby", text="hello")
        assert seen()["away"] == "tea"
        zoe.request("part", room="lobby", text="too loud")
        lab.wait_for(lambda: seen() in bob.run_json("users"))
        assert (seen()["rooms"], seen()["away"]) == ([], "tea")
        zoe.request("logout", text="good night")
        assert "zoe" not in {row["nick"] for row in other.stream("users")}
    kinds, words = ["private", "emote", "notice"], ["too loud", "good night"]
    lab.wait_for(lambda: [row["kind"] for row in ann.history("@b")] == kinds)
    lab.wait_for(lambda: [x["reason"] for x in news.rows if x.get("reason")] == words)
    assert "zoe" not in {row["nick"] for row in bob.run_json("users")}


def test_a_clash_of_nicks_is_shown_alike_by_both(lab: Lab) -> None:
    """The earlier claim keeps it; nobody is killed; lines say so too."""
    ann = lab.start("ann", "--nick", "zoe")
    ann.say("first")
    bob = lab.start("bob", "--nick", "zoe", seeds=[ann])
    lab.wait_for_all_alive([ann, bob])
    bob.say("second")
    marked = f"zoe~{bob.status()['id'][:4]}"
    expected = [("zoe", "ann"), (marked, "bob")]
    lab.wait_for_each([ann, bob], lambda node: users(node) == expected)
    lab.wait_for_each([ann, bob], lambda node: len(node.history()) == 2)
    for node in (ann, bob):
        text = node.run_cli("history", "lobby").stdout
        assert "<zoe> first" in text
        assert f"<{marked}> second" in text
        assert [row["nick"] for row in node.history()] == ["zoe", "zoe"]


def test_a_receipt_counts_who_has_a_message(lab: Lab) -> None:
    """3/3 once all have it; 2/3 with one down; 3/3 again after."""
    ann, bob, carl = nodes = lab.cluster("ann", "bob", "carl")
    first = ann.say("does everybody read this")
    lab.wait_for_each(nodes, lambda node: len(node.history()) == 1, "all have it")

    def have(node: NodeProcess, id: str) -> tuple[list[str], int]:
        (row,) = node.run_json("receipt", id)
        return sorted(row["have"]), row["of"]

    all_have = ["ann", "bob", "carl"], 3
    lab.wait_for_each(nodes, lambda node: have(node, first) == all_have, "3/3", 120)
    carl.kill()
    second = bob.say("and this")
    lab.wait_for(lambda: len(ann.history()) == 2, "the others have it")
    lab.wait_for(lambda: have(ann, second) == (["ann", "bob"], 3), "2/3")
    carl.restart()
    lab.wait_for(lambda: have(ann, second) == all_have, "the receipt is 3/3 again")


def test_a_new_nick_and_what_was_read_hold_everywhere_and_tomorrow(lab: Lab) -> None:
    """In all programs of the user; the nick that was typed at the start gives way."""
    ann = lab.start("ann", "--nick", "ann")
    ann.say("one")
    with ann.connect() as page, ann.connect() as terminal:
        for program in (page, terminal):
            program.request("login")
        assert terminal.request("nick", nick="anna") == {"nick": "anna"}
        assert page.request("join", room="garden") == {"nick": "anna"}
        assert users(ann) == [("anna", "ann")]
        (mark,) = page.stream("marks")
        terminal.request("read", room="lobby", n=mark["newest"])
        assert next(page.stream("marks"))["n"] == mark["newest"]
    assert ann.stop() == 0
    ann.restart()
    with ann.connect() as page:
        assert page.hello["nick"] == "anna"
        assert next(page.stream("marks"))["n"] == mark["newest"]
