"""A cut heals: both halves are whole at once, for what the missing runs weigh."""

import sqlite3

import pytest

from tests.e2e.harness import NodeProcess
from tests.e2e.harness.namespaces import OPEN, NamespaceLab

pytestmark = pytest.mark.processes

LINE = "line {} of {}, about as long as what people write in a chat room"

MAX_OVERHEAD = 1.1
"""Headers of Ethernet, IP, TCP and TLS, acknowledgements; no run goes twice."""

NEW_LINKS = 60_000
"""Bytes: new links with their handshakes, vectors and digests, and membership. There
are four, and at most as many that were dialled from both sides at once."""

MOST_AGAIN = 0.1
"""Of all runs so many may come twice on a busy machine; on a quiet one those do that
are at the border of what was asked for together, one in a hundred."""


def test_halves_with_2000_messages_each_are_whole_after_the_heal(
    wired: NamespaceLab,
) -> None:
    """
    Everywhere, nobody speaking; no run crosses more often than somebody lacks it.
    First after a cut so short that links outlive it, then after one that ends them.
    """
    nodes = four_who_talked(wired)
    heal_with(wired, nodes, 2000, links_end=False)
    heal_with(wired, nodes, 2000, links_end=True)


@pytest.mark.soak
@pytest.mark.parametrize("links_end", [False, True])
def test_so_are_halves_with_10000(wired: NamespaceLab, links_end: bool) -> None:
    heal_with(wired, four_who_talked(wired), 10_000, links_end=links_end)


def four_who_talked(lab: NamespaceLab) -> list[NodeProcess]:
    """
    Two pairs; the first of each has talked before, so links are eager or lazy for it.
    (A new author's lines go over all links at once.)
    """
    options = (*OPEN, *lab.no_rate_limit())
    nodes = lab.cluster("anna", "ben", "cleo", "dan", options=options)
    for count, node in enumerate(nodes[::2] * 4, 1):
        node.say("about to be cut off")
        lab.wait_for_texts(nodes, *["about to be cut off"] * count)
    return nodes


def heal_with(
    lab: NamespaceLab, nodes: list[NodeProcess], lines: int, *, links_end: bool
) -> None:
    """
    *lines* on each side of a cut, which heals when no link is left across it, or
    (unless *links_end*) as soon as these are said.
    """
    sides = nodes[:2], nodes[2:]
    before = nodes[0].entries()
    lab.partition(*([node.name for node in side] for side in sides))
    for side in sides:
        side[0].say_many(LINE.format(number, side[0].name) for number in range(lines))
    lab.wait_for(lambda: fewest(nodes) >= before + lines, "each side is whole", 120)
    if links_end:
        lab.wait_for_each(nodes, lambda node: node.links() == 1, "no link is left", 120)
    runs = [run for side in sides for run in runs_bytes(side[0], before)]
    missing = 2 * sum(runs)
    held = max(map(NodeProcess.entries, nodes))
    assert held < before + 2 * lines, "nothing has passed the cut"
    again = duplicates(nodes)
    lab.heal()
    sent = sum(lab.bytes_sent().values())
    lab.wait_for(lambda: any(node.entries() > held for node in nodes), "contact", 60)
    patience = max(25, 10 + missing / 200_000)  # bytes a second, on a busy machine
    lab.wait_for(lambda: fewest(nodes) >= before + 2 * lines, "all are whole", patience)
    cost = sum(lab.bytes_sent().values()) - sent
    again = duplicates(nodes) - again
    lab.record_timing(f"of {2 * len(runs)} missing runs came twice", again)
    lab.record_timing(
        f"bytes on the wire, in % of the {missing} missing", 100 * cost / missing
    )
    lab.wait_for(lambda: len({tuple(node.ids()) for node in nodes}) == 1)
    # Who waits for a run too long, as on a busy machine, asks somebody else as well.
    assert again <= MOST_AGAIN * 2 * len(runs)
    assert 0 < cost <= MAX_OVERHEAD * (missing + again * max(runs)) + NEW_LINKS


def runs_bytes(node: NodeProcess, before: int) -> list[int]:
    """What each run of a side weighs."""
    with sqlite3.connect(
        f"file:{node.data_dir}/gossipchat.db?mode=ro", uri=True
    ) as store:
        found = store.execute("SELECT length(encoded) FROM runs WHERE n > ?", [before])
        return [size for (size,) in found]


def duplicates(nodes: list[NodeProcess]) -> int:
    return sum(node.counter("batches.duplicate") for node in nodes)


def fewest(nodes: list[NodeProcess]) -> int:
    return min(map(NodeProcess.entries, nodes))
