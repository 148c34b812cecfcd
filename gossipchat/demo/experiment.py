"""
What happens in a demo, and how long it takes until every node knows.

``Experiment`` has all that the demo can do to its nodes. Each of them says on its
socket whom it sees and what it has in #lobby; nothing here knows better than they do.
"""

from __future__ import annotations

import select
import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from typing import Any

from msgspec import Struct

from gossipchat.client.connection import Client, JsonObject, connect
from gossipchat.demo.nodes import DemoCluster, DemoNode, ProcessState
from gossipchat.errors import NodeStoppedError, RefusedError

ROOM = "lobby"
MAX_LINES = 100
"""Of the room's newest lines, as many are compared and shown."""

LOOK_FOR_IT_EVERY = 0.05
"""Seconds between looks for a node that is being started."""

FRESH_FOR = 1.5
"""Seconds for which one sees that a line has just come."""

ALIVE, GONE = "alive", ("dead", "left", None)
"""None: nobody has told it of that member yet."""


class View:
    """What one node knows, as it says itself."""

    def __init__(self, client: Client) -> None:
        self.client = client
        self.members: dict[str, str] = {}
        """Each member's status."""
        self.lines: list[JsonObject] = []
        """What it has in the room, in the one order."""
        self.is_current = False
        """Nothing has come that ``lines`` lacks."""
        self._came: dict[str, float] = {}
        """When each of them came here, by its id, on the monotonic clock."""
        self._members = client.send("members", follow=True)
        self._tail = client.send("tail", room=ROOM, since=0, follow=True)
        self._page: list[JsonObject] = []
        self._history: int | None = None
        self._ask_for_lines()

    def is_fresh(self, line: JsonObject) -> bool:
        """Whether *line* has just come."""
        return self._came[line["id"]] > time.monotonic() - FRESH_FOR

    def read(self) -> None:
        """Take in what has arrived. Raises NodeStoppedError, or what it refuses."""
        for message in self.client.receive():
            number, item = message.get("id"), message.get("item")
            if "error" in message:
                raise RefusedError(message["error"]["text"])
            if number == self._members and item:
                self.members[item["name"]] = item["status"]
            elif number == self._tail:
                self.is_current = False
                if self._history is None:
                    self._ask_for_lines()
            elif number == self._history and item:
                self._page.append(item)
            elif number == self._history:
                self.lines, self._history = self._page, None
                now = time.monotonic()
                ids = [line["id"] for line in self.lines]
                self._came = {each: self._came.get(each, now) for each in ids}
                if not self.is_current:
                    self._ask_for_lines()

    def _ask_for_lines(self) -> None:
        self.is_current, self._page = True, []
        self._history = self.client.send("history", room=ROOM, limit=MAX_LINES)


class Comment(Struct, frozen=True):
    """Something that has happened, or has become true."""

    at: float
    """Seconds since the demo began."""
    text: str
    speaker: str = ""
    """Who says it in the room; empty: the demo itself."""
    is_action: bool = False
    """Somebody did it; else it followed."""
    is_quote: bool = False
    """What nodes print."""


def in_words(comment: Comment) -> str:
    """*comment* on one row, with its time unless nodes have said it."""
    if comment.speaker:
        return f"{'':11}{comment.speaker}: {comment.text}"
    if comment.is_quote:
        return f"{'':11}{comment.text}"
    return f"{comment.at:6.1f} s {'>' if comment.is_action else ' '} {comment.text}"


class Expected(Struct, frozen=True):
    """What will be true of all nodes soon, and is told when it is."""

    what: str
    is_true: Callable[[], bool]


class Experiment:
    """
    The nodes of *cluster*, what is done to them, and what they say of it.

    Each action is one of the methods up to :meth:`say`; call :meth:`look` all the time.
    *told* takes each comment.
    """

    def __init__(self, cluster: DemoCluster, told: Callable[[Comment], None]) -> None:
        self.cluster = cluster
        self.nodes = cluster.nodes
        self.views: dict[str, View] = {}
        """By the node's name; of those that run, once they are up."""
        self._told = told
        self.expected: list[Expected] = []
        """One after the other, the next one first."""
        self._began = self._acted = time.monotonic()
        self._poll = select.epoll()
        self._started: set[str] = set()
        """Names of those that nobody has ended here."""

    def fileno(self) -> int:
        """Readable when a node has something to say."""
        return self._poll.fileno()

    @property
    def is_cut(self) -> bool:
        return len({node.side for node in self.nodes}) > 1

    # --- what one can do ------------------------------------------------------

    def begin(self) -> None:
        """Start all nodes."""
        for node in self.nodes:
            self._start(node)
        names = listed(node.name for node in self.nodes)
        self._act(f"{names} start", ("each sees all others", self.all_know))

    def start(self, node: DemoNode) -> None:
        """Start a node again that has ended."""
        self._start(node)
        self._came_back(f"{node.name} is started again", node)

    def kill(self, node: DemoNode) -> None:
        """End its process; it can't tell anybody."""
        self._started.discard(node.name)
        self.cluster.kill(node)
        self._leave_view(node.name)
        self._act(f"kill -9 {node.name}", ("the others know", self.all_know))

    def freeze(self, node: DemoNode) -> None:
        """Have its process stand still."""
        self.cluster.freeze(node)
        self._act(f"{node.name} is frozen", ("the others know", self.all_know))

    def thaw(self, node: DemoNode) -> None:
        """Have its process go on."""
        self.cluster.freeze(node, frozen=False)
        self._came_back(f"{node.name} goes on", node)

    def cut(self, *sides: Sequence[DemoNode]) -> None:
        """Cut the network between *sides*."""
        self.cluster.cut(*sides)
        shown = " | ".join(" ".join(node.name for node in side) for side in sides)
        self._act(f"the network is cut: {shown}", ("both sides know", self.all_know))

    def heal(self) -> None:
        """Join the network again."""
        self.cluster.cut(self.nodes)
        self._act(
            "the network is whole again",
            ("each sees all others", self.all_know),
            ("one history on all", self.all_agree),
        )

    def make_whole(self) -> bool:
        """Undo all that was done to the nodes; False when that is nothing."""
        frozen = [node for node in self.nodes if node.state is ProcessState.FROZEN]
        ended = [node for node in self.nodes if node.state is ProcessState.ENDED]
        for node in frozen:
            self.thaw(node)
        for node in ended:
            self.start(node)
        if self.is_cut:
            self.heal()
        return bool(self.expected)

    def say(self, node: DemoNode, text: str) -> None:
        """Have its user say *text*; nothing when it can't."""
        if node.runs and (view := self.views.get(node.name)):
            with suppress(NodeStoppedError):  # the next look finds that it has ended
                view.client.send("say", room=ROOM, text=text)
                self.tell(text, speaker=node.name)

    def _start(self, node: DemoNode) -> None:
        self._started.add(node.name)
        self.cluster.start(node)

    def _came_back(self, how: str, node: DemoNode) -> None:
        self._act(
            how,
            (f"the others see {node.name} again", self.all_know),
            (f"{node.name} has what was said meanwhile", self.all_agree),
        )

    def _act(self, what: str, *expected: tuple[str, Callable[[], bool]]) -> None:
        self._acted = time.monotonic()
        self.tell(what, is_action=True)
        self.expected = [Expected(*one) for one in expected]

    def tell(self, text: str, **how: Any) -> None:
        """Comment on what goes on; *how*: fields of ``Comment``."""
        self._told(Comment(time.monotonic() - self._began, text, **how))

    # --- what the nodes make of it --------------------------------------------

    def all_know(self) -> bool:
        """Whether each node that runs sees exactly those it can reach."""
        return all(
            self._sees_rightly(node, other)
            for node in self.nodes
            if node.runs
            for other in self.nodes
        )

    def _sees_rightly(self, node: DemoNode, other: DemoNode) -> bool:
        view = self.views.get(node.name)
        status = view.members.get(other.name) if view else "unasked"
        is_there = other.runs and other.side == node.side
        return status == ALIVE if is_there else status in GONE

    def all_agree(self) -> bool:
        """Whether all that reach each other have the same lines in the same order."""
        histories: dict[int, set[tuple[str, ...]]] = {}
        for node in self.nodes:
            view = self.views.get(node.name)
            if node.runs and (view is None or not view.is_current):
                return False
            if node.runs and view:
                ids = tuple(line["id"] for line in view.lines)
                histories.setdefault(node.side, set()).add(ids)
        return all(len(different) == 1 for different in histories.values())

    def all_have(self, speaker: DemoNode, text: str) -> Callable[[], bool]:
        """Whether all that *speaker* reaches have that line."""

        def have() -> bool:
            listeners = [
                self.views.get(node.name)
                for node in self.nodes
                if node.runs and node.side == speaker.side
            ]
            return all(
                view is not None and any(line["text"] == text for line in view.lines)
                for view in listeners
            )

        return have

    def settled(self) -> Expected:
        """All that followed from the last action."""
        next_one = self.expected[0].what if self.expected else ""
        return Expected(next_one, lambda: not self.expected)

    def pause(self, seconds: float) -> Expected:
        """Nothing but time."""
        until = time.monotonic() + seconds
        return Expected("a pause", lambda: time.monotonic() >= until)

    def look(self, within: float) -> None:
        """
        Take in what the nodes say in *within* seconds, until something comes. Raises
        Refused when a node can't be started.
        """
        for node in self.nodes:
            if node.state is ProcessState.ENDED and node.name in self._started:
                self._has_ended(node)
            elif node.runs and node.name not in self.views:
                within = min(within, LOOK_FOR_IT_EVERY)
                if node.is_up:
                    self._connect(node)
        ready = {number for number, _ in self._poll.poll(within)}
        for name, view in list(self.views.items()):
            if view.client.fileno() in ready or view.client.has_buffered_responses:
                try:
                    view.read()
                except NodeStoppedError:
                    self._leave_view(name)
        while self.expected and self.expected[0].is_true():
            took = time.monotonic() - self._acted
            self.tell(f"{self.expected.pop(0).what} ({took:.1f} s)")

    def _connect(self, node: DemoNode) -> None:
        try:
            client = connect(node.data)
            view = View(client)
        except RefusedError:
            return  # it has ended meanwhile, or stands still
        self._poll.register(client, select.EPOLLIN)
        self.views[node.name] = view

    def _leave_view(self, name: str) -> None:
        if view := self.views.pop(name, None):
            self._poll.unregister(view.client)
            view.client.close()

    def _has_ended(self, node: DemoNode) -> None:
        """Somebody else has killed it, or it could not start."""
        self._started.discard(node.name)
        self._leave_view(node.name)
        if not node.is_up:
            raise RefusedError(f"{node.name} did not start: {node.last_words()}")
        self._act(f"{node.name} has ended", ("the others know", self.all_know))


def listed(names: Iterable[str]) -> str:
    """``anna, bert and clara``."""
    *most, last = names
    return f"{', '.join(most)} and {last}" if most else last
