"""
The whole show: what breaks, in which order, and what has to come true each time.

It is one generator, so that it can be played in plain lines, and on a screen too.
"""

from __future__ import annotations

import time
from collections.abc import Iterator

from gossipchat.client.connection import JsonObject
from gossipchat.client.formatting import format_message
from gossipchat.demo.experiment import Expected, Experiment, View, listed
from gossipchat.demo.nodes import DemoNode
from gossipchat.errors import GossipChatError

LATEST = 60.0
"""Seconds until what is expected counts as broken. Five are enough on a machine that
has nothing else to do."""

READING = 0.9
"""Seconds that a line stands alone, for who reads along."""


class Broken(GossipChatError):
    """What the show promises has not come true."""


def show(experiment: Experiment) -> Iterator[Expected]:
    """
    Kill, start again, cut, talk on both sides, heal, compare. It is to be continued
    when what it yields is true. Raises Broken.
    """
    first, *_, last = experiment.nodes
    half = len(experiment.nodes) // 2
    left, right = experiment.nodes[:half], experiment.nodes[half:]
    spoken: list[tuple[str, str]] = []  # short: a screen has a column for each node

    def said(node: DemoNode, text: str) -> Iterator[Expected]:
        """Until all that *node* reaches have it, and it could be read."""
        spoken.append((node.name, text))
        experiment.say(node, text)
        yield experiment.pause(READING)
        yield Expected(
            f"all have what {node.name} said", experiment.all_have(node, text)
        )

    if experiment.make_whole():
        yield experiment.settled()
    before = ids_on(experiment, first)
    yield from said(first, "release?")
    yield from said(last, "all green")

    experiment.kill(first)
    yield experiment.settled()
    yield from said(last, "we go on")
    experiment.start(first)
    yield experiment.settled()
    yield experiment.pause(READING)

    shared = ids_on(experiment, first)
    experiment.cut(left, right)
    yield experiment.settled()
    experiment.tell(as_seen_by(experiment, first))
    experiment.tell(as_seen_by(experiment, last))
    yield from said(first, f"{last.name}?")
    yield from said(last, f"{first.name}?")
    yield from said(first, "we ship")
    yield from said(last, "we wait")
    for side in (left, right):
        names = {node.name for node in side}
        for node in side:
            heard = {line["nick"] for line in lines_since(experiment, node, shared)}
            if not heard <= names:
                raise Broken(f"{node.name} heard {listed(heard)} through the wall")
    experiment.tell("neither side has a line of the other")

    experiment.heal()
    yield experiment.settled()
    expected = printed(lines_since(experiment, first, before))
    for node in experiment.nodes:
        lines = lines_since(experiment, node, before)
        if sorted((line["nick"], line["text"]) for line in lines) != sorted(spoken):
            raise Broken(f"{node.name} has not each line once: {printed(lines)}")
        if printed(lines) != expected:
            raise Broken(f"{node.name} and {first.name} print different histories")
    all_nodes = f"all {len(experiment.nodes)} nodes"
    experiment.tell(f"{all_nodes} print these {len(spoken)} lines, in one order")
    for line in expected:
        experiment.tell(line, is_quote=True)


def as_seen_by(experiment: Experiment, node: DemoNode) -> str:
    """Whom *node* sees, as it says itself."""
    members = view_of(experiment, node).members
    others = [name for name in sorted(members) if name != node.name]
    there = [name for name in others if members[name] == "alive"]
    gone = [name for name in others if members[name] != "alive"]
    return f"{node.name} sees {listed(there)}, and has lost {listed(gone)}"


def ids_on(experiment: Experiment, node: DemoNode) -> set[str]:
    """The lines that *node* has now."""
    return {line["id"] for line in view_of(experiment, node).lines}


def lines_since(
    experiment: Experiment, node: DemoNode, before: set[str]
) -> list[JsonObject]:
    """What *node* has now and had not *before*."""
    lines = view_of(experiment, node).lines
    return [line for line in lines if line["id"] not in before]


def view_of(experiment: Experiment, node: DemoNode) -> View:
    """What *node* knows. Raises Broken when it does not run."""
    if view := experiment.views.get(node.name):
        return view
    raise Broken(f"{node.name} has ended, and nobody here has ended it")


def printed(lines: list[JsonObject]) -> list[str]:
    """*lines* as `gossipchat history` prints them."""
    return [format_message(line) or "" for line in lines]


class RunningShow:
    """A show that goes on by itself; call :meth:`go_on` all the time."""

    def __init__(self, steps: Iterator[Expected]) -> None:
        self._steps = steps
        self._next: Expected | None = None
        self._latest = 0.0

    def go_on(self) -> bool:
        """
        As far as it can go now; False when it is over. Raises Broken, also when what it
        waits for takes too long.
        """
        while self._next is None or self._next.is_true():
            self._next = next(self._steps, None)
            self._latest = time.monotonic() + LATEST
            if self._next is None:
                return False
        if time.monotonic() > self._latest:
            raise Broken(f"after {LATEST:.0f} s still not true: {self._next.what}")
        return True
