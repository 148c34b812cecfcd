"""A team with an owner, an admin and members, and a node that exceeds its role."""

from msgspec import msgpack

from gossipchat.base.types import AuthorKey
from gossipchat.chat.model.bodies import (
    SendableBody,
)
from gossipchat.chat.model.conversation import PublicRoom
from gossipchat.chat.model.entries import EntryKind, MessagePayload
from gossipchat.chat.room_names import RoomName
from gossipchat.chat.team.roster.statements import TeamRank
from gossipchat.cluster.log.batch import Batch
from gossipchat.cluster.log.chains import CutoffTip
from gossipchat.cluster.log.entry import Entry
from gossipchat.cluster.log.feed import Author
from testbed.team_builder import TeamBuilder
from tests.multinode.room_nodes import WALL, Node, play, sync

LOBBY = PublicRoom(RoomName("#lobby"))

EPOCH = 1 << 40


class Forger:
    """A modified node, which signs whatever it likes in a feed of its own."""

    def __init__(self, team: TeamBuilder, name: str) -> None:
        self.person = team.person(name)
        self.author = Author(team.identities[name], EPOCH)
        self.batches: list[Batch] = []

    def sign(self, *bodies: SendableBody, order_key: int = 1) -> Batch:
        payloads = (MessagePayload(body=body, room=LOBBY.name) for body in bodies)
        entries = [
            Entry(
                order_key=order_key,
                wall_ms=WALL,
                kind=EntryKind.MESSAGE,
                body=msgpack.encode(payload),
            )
            for payload in payloads
        ]
        self.batches.append(self.author.compose(entries))
        return self.batches[-1]

    def cutoffs(self, count: int) -> dict[AuthorKey, tuple[CutoffTip, ...]]:
        """Return the cutoffs of a node that has received ``count`` of the batches."""
        tips = [CutoffTip(EPOCH, each.last, each.tip) for each in self.batches[:count]]
        return {self.author.feed.author: tuple(tips[-1:])}


class Office:
    """A team that Boss owns. Ann is an admin, and Boss has written in the lobby."""

    def __init__(self, script: str = "") -> None:
        self.team = TeamBuilder.of("boss", "ann", "bob", "cat", "new", admins=["ann"])
        names = ("boss", "ann", "bob", "cat")
        self.nodes = {name: Node(name, team=self.team) for name in names}
        self.play(f"boss say one; boss say two; sync; {script}")

    def __getitem__(self, name: str) -> Node:
        return self.nodes[name]

    def play(self, script: str) -> None:
        play(script, *self.nodes.values(), room=LOBBY)

    def tips_of(self, name: str) -> dict[AuthorKey, list[CutoffTip]]:
        """Return the last entries that Boss has received from a device."""
        key = self.team.device(name)
        return {key: self["boss"].replication.log.cutoff_tips(key)}

    def set_role(self, name: str, role: TeamRank) -> None:
        self.team.set_role(name, role, tips=self.tips_of(name))
        self.announce()

    def announce(self) -> None:
        for node in self.nodes.values():
            node.follow(self.team)

    def everyone(self) -> list[Node]:
        """Return the nodes after an exchange, with a newcomer and a restarted node."""
        self.nodes.setdefault("new", Node("new", team=self.team))
        sync(*self.nodes.values())
        self["cat"].start()
        return list(self.nodes.values())
