"""Private rooms on real nodes, by the commands that people type."""

from collections.abc import Sequence

import pytest

from tests.processes.lab import Lab, Node
from tests.processes.lab.wires import OPEN, WiredLab

pytestmark = pytest.mark.processes

ROOM = "&family"


def people(lab: Lab, *names: str, options: Sequence[str] = ()) -> list[Node]:
    """A node for each, called as its user; all have heard of all."""
    first = lab.start(names[0], "--nick", names[0], *options)
    rest = [lab.begin(one, "--nick", one, *options, seeds=[first]) for one in names[1:]]
    for node in rest:
        node.wait_until_up()
    nodes = [first, *rest]
    lab.wait_for_all_alive(nodes)
    for node in nodes:
        node.say("hello")
    lab.wait_for_each(nodes, lambda node: len(node.texts()) == len(names), "all met")
    return nodes


def readers(node: Node, room: str = ROOM) -> dict[str, str]:
    """The rank of each member, as *node* has it."""
    ran = node.asked("room", room, "--json")
    return {one["nick"]: one["rank"] for row in ran.rows for one in row["members"]}


def said(node: Node) -> list[str]:
    ran = node.asked("history", ROOM, "--json")
    return [
        row.get("edited") or row["text"] for row in ran.rows if row["kind"] == "say"
    ]


def have(lab: Lab, nodes: Sequence[Node], *texts: str) -> None:
    lab.wait_for_each(nodes, lambda node: said(node) == list(texts), "members read", 90)


def carry_the_same(lab: Lab, nodes: Sequence[Node]) -> None:
    def entries() -> set[int]:
        return {node.ask("status")[0]["entries"] for node in nodes}

    lab.wait_for(lambda: len(entries()) == 1, "all carry all", 90)


def test_three_of_five_have_a_room_through_kills_splits_and_absence(
    wired: WiredLab,
) -> None:
    nodes = people(wired, "anna", "bert", "cleo", "dan", "eve", options=OPEN)
    anna, bert, cleo, *others = nodes
    cleo.stop()
    anna.ask("room", "family", "--private", "--topic", "hushed topic")
    anna.ask("invite-to", ROOM, "bert")
    anna.ask("invite-to", ROOM, "cleo")
    anna.ask("mode", ROOM, "+b", "hushed-mask")
    anna.say("hushed one", ROOM)
    anna.kill()
    anna.restart()
    have(wired, [anna, bert], "hushed one")
    carry_the_same(wired, [anna, *others])

    wired.cut(["anna", "bert", "dan"], ["cleo", "eve"])
    cleo.restart()  # all that she learns comes from a node that can't read it
    have(wired, [cleo], "hushed one")
    (room,) = cleo.ask("room", ROOM)
    assert (room["state"], room["invited_by"]["nick"]) == ("invited", "anna")
    assert room["topic"] == "hushed topic"
    cleo.say("hushed two", ROOM)
    bert.say("hushed three", ROOM)
    wired.heal()
    have(wired, [anna, bert, cleo], "hushed one", "hushed two", "hushed three")

    carry_the_same(wired, nodes)
    for node in others:
        assert node.asked("history", ROOM).status != 0
        asked = (["rooms"], ["users"], ["tail"], ["search", "hushed"])
        seen = repr([node.ask(*words) for words in asked]).encode()
        node.kill()
        files = [path for path in [node.log, *node.data.rglob("*")] if path.is_file()]
        seen += b"".join(path.read_bytes() for path in files)
        assert b"hello" in seen
        assert b"hushed" not in seen
        assert b"family" not in seen


def test_members_removed_on_both_sides_of_a_split_are_both_out(wired: WiredLab) -> None:
    anna, bert, cleo, dan = nodes = people(
        wired, "anna", "bert", "cleo", "dan", options=OPEN
    )
    anna.ask("room", "family", "--private")
    for name in ("bert", "cleo", "dan"):
        anna.ask("invite-to", ROOM, name)
    anna.ask("mode", ROOM, "+o", "bert")
    wired.wait_for_each(nodes, lambda n: readers(n).get("bert") == "operator", "ranked")
    wired.cut(["anna", "dan"], ["bert", "cleo"])
    anna.ask("kick", ROOM, "cleo")
    cleo.say("she has not heard", ROOM)
    have(wired, [bert], "she has not heard")
    bert.ask("kick", ROOM, "dan")
    wired.heal()
    wired.wait_for_each([anna, bert], lambda n: len(readers(n)) == 2, "both out", 90)
    bert.say("among us", ROOM)
    have(wired, [anna, bert], "among us")
    carry_the_same(wired, nodes)
    assert "she has not heard" in repr(bert.ask("history", ROOM, "--all"))
    for node in (cleo, dan):
        assert "among us" not in repr(node.ask("history", ROOM, "--all"))
        assert node.asked("say", ROOM, "let me in").status != 0


def test_all_of_chat_works_in_a_private_room(lab: Lab) -> None:
    anna, bert, cleo = people(lab, "anna", "bert", "cleo")
    assert anna.asked("room", "#lobby", "--private").status != 0
    assert anna.ask("room", "ops", "--topic", "on") == [{"room": "#ops", "topic": "on"}]
    anna.ask("room", "family", "--private", "--topic", "Sunday")
    first, second = anna.say("cake", ROOM), anna.say("oops", ROOM)
    anna.ask("invite-to", ROOM, "bert", "--history")
    anna.ask("edit", first, "apple pie")
    anna.ask("redact", second)
    have(lab, [anna, bert], "apple pie", "")
    assert bert.ask("room", ROOM, "--join")[0]["state"] == "joined"
    assert [row["id"] for row in bert.ask("search", "pie")] == [first]
    bert.ask("react", first, "👍")
    lab.wait_for(lambda: "👍" in repr(anna.history(ROOM)), "the reaction")
    receipt = [{"have": ["anna", "bert"], "of": 2, "members": 2}]
    lab.wait_for(lambda: anna.ask("receipt", first) == receipt, "members have it")
    anna.ask("mode", ROOM, "+m")
    lab.wait_for(lambda: bert.ask("mode", ROOM)[0]["modes"] == "+imns", "moderated")
    assert bert.asked("say", ROOM, "but").status != 0

    bert.ask("invite-to", ROOM, "cleo")
    (new,) = bert.ask("room", ROOM, "--again", "cleo")
    assert (new["room"][:8], new["topic"]) == ("&family~", "Sunday")
    ranks = {"bert": "founder", "cleo": "member"}
    lab.wait_for(lambda: readers(cleo, new["room"]) == ranks, "the new room")
    assert new["room"] not in repr(anna.ask("rooms"))
    assert new["room"] in repr(bert.asked("say", ROOM, "by habit"))
