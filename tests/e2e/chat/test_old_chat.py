"""
The four questions that the authors of the old chat left open, turned round.

Theirs was a chain of peers: each knew who it had joined by, and passed messages on.
"""

from collections.abc import Callable

import pytest

from tests.e2e.harness import Lab, NodeProcess

pytestmark = pytest.mark.processes


@pytest.mark.parametrize(
    ("go", "status"), [(NodeProcess.leave, "left"), (NodeProcess.kill, "dead")]
)
def test_when_the_first_node_quits_all_others_stay_one_network(
    lab: Lab, go: Callable[[NodeProcess], None], status: str
) -> None:
    """And a newcomer joins by any of them, and learns what the first one said."""
    first, ben, cleo = lab.cluster("first", "ben", "cleo")
    first.say("from the first")
    lab.wait_for(lambda: ben.texts() == cleo.texts() == ["from the first"])
    go(first)
    ben.say("and now?")
    lab.wait_for(lambda: "and now?" in cleo.texts(), "the others talk")
    for node in (ben, cleo):
        node.wait_for_status("first", status, 60)
    newcomer = lab.start("newcomer", seeds=[cleo])
    lab.wait_for_all_alive([ben, cleo, newcomer])
    history = ["from the first", "and now?"]
    lab.wait_for(lambda: newcomer.texts() == history, "the newcomer has the history")


def test_in_a_chain_whose_middle_is_killed_both_ends_talk_on(lab: Lab) -> None:
    """What A sent the instant before reaches D and E, long before C is called dead."""
    nodes: list[NodeProcess] = []
    for name in "abcde":
        nodes.append(lab.start(name, seeds=nodes[-1:]))
    lab.wait_for_all_alive(nodes)
    a, b, c, d, e = nodes
    rest = [a, b, d, e]
    watching = [node.follow("tail", "lobby", "--since", "0") for node in rest]
    with a.connect() as ours:
        number = ours.send("say", room="lobby", text="the last that c saw")
        c.kill()
        lab.wait_for(
            lambda: any(answer.get("id") == number for answer in ours.receive()),
            "a's message is on a's disk",
        )
    said = {"the last that c saw", "a to e", "e to a"}
    a.say("a to e")
    e.say("e to a")
    lab.wait_for_each(watching, lambda seen: set(seen.texts) == said)
    assert all(len(watcher.texts) == len(said) for watcher in watching)
    lab.wait_for_each(rest, lambda node: node.status_of("c") == "dead", timeout=60)
    for node in (a, e):  # B and D were told of A and C alone
        node.kill()
    b.say("is anybody there?")
    lab.wait_for(lambda: "is anybody there?" in d.texts(), "d hears b")
    d.kill()
    d.restart()
    d.say("I am")
    lab.wait_for(lambda: "I am" in b.texts(), "b hears d, whose seed is dead")


def test_with_links_to_several_nothing_is_shown_twice_and_nothing_circles(
    lab: Lab,
) -> None:
    """
    More nodes than all link with all, so lines are relayed. Copies do arrive: they are
    known by their place, counted and go no further.
    """
    nodes = lab.cluster("ann", "ben", "cleo", "dan", "eve", "fay")
    lab.wait_for_each(nodes, lambda node: node.links() >= 2, "all have several links")
    watching = [node.follow("tail", "lobby", "--since", "0") for node in nodes]
    said = [f"{node.name} {line}" for line in range(10) for node in nodes]
    for node, text in zip(nodes * 10, said, strict=True):
        node.say(text)
    lab.wait_for_each(watching, lambda seen: len(seen.rows) >= len(said))
    looks: list[int] = []

    def total(what: str) -> int:
        return sum(node.counter(f"batches.{what}") for node in nodes)

    def nothing_moves() -> bool:
        looks.append(total("sent"))
        return looks[-4:] == looks[-1:] * 4

    lab.wait_for(nothing_moves, "nothing circles")
    assert all(sorted(watcher.texts) == sorted(said) for watcher in watching)
    lab.wait_for_texts(nodes, *said)
    # in this order: so nothing has come that was not sent
    taken, again, sent = map(total, ("accepted", "duplicate", "sent"))
    lab.record_timing("copies that were not needed, for each that was", again / taken)
    # were everyone linked to everyone, each link would carry a message once each way
    ways = len(nodes) * (len(nodes) - 1)
    assert again + taken <= sent <= ways * (len(said) + len(nodes))
