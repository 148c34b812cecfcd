"""Groups of nodes that share a private room, with and without a team."""

from gossipchat.cluster.log.chains import TipsByDevice
from testbed.team_builder import TeamBuilder
from tests.multinode.room_nodes import Node, play


def family(script: str = "") -> list[Node]:
    """
    Create five nodes and Ann's private room, then run the given ``play`` steps.

    Bob and Cat are invited to the room. Dan and Eve are not.
    """
    nodes = [Node(nick) for nick in ("ann", "bob", "cat", "dan", "eve")]
    play(f"sync; ann found; ann invite bob; ann invite cat; sync; {script}", *nodes)
    return nodes


class Office:
    """
    A test team with one private room, which Ann has created and invited Bob and Cat to.

    Attributes:
        nodes: The devices that take part in ``play`` and learn of roster changes.
    """

    def __init__(self, script: str = "") -> None:
        self.team = TeamBuilder.of("boss", "ann", "bob", "cat", "dan", admins=["cat"])
        names = ("ann", "bob", "cat", "dan")
        self.nodes = {name: Node(name, team=self.team) for name in names}
        self.play(f"sync; ann found; ann invite bob; ann invite cat; sync; {script}")

    def __getitem__(self, name: str) -> Node:
        return self.nodes[name]

    def play(self, script: str) -> None:
        play(script, *self.nodes.values())

    def link(self, name: str, to: str) -> Node:
        self.team.link(name, to=to)
        self.announce()
        return self.start(name)

    def start(self, name: str) -> Node:
        self.nodes[name] = Node(name, team=self.team)
        return self.nodes[name]

    def tips_of(self, name: str) -> TipsByDevice:
        """Return the last entry that Cat's node has in each of a device's feeds."""
        key = self.team.device(name)
        return {key: self["cat"].replication.log.cutoff_tips(key)}

    def remove(
        self,
        name: str,
        *,
        by_primary: str | None = None,
        tips: TipsByDevice | None = None,
    ) -> Node:
        """
        Remove a person or a linked device from the team.

        By default, the removal preserves the entries that Cat's node has (``tips_of``).
        """
        tips = tips or self.tips_of(name)
        removed = self.nodes.pop(name)
        if by_primary is None:
            self.team.remove(name, tips=tips)
        else:
            self.team.unlink(name, by=by_primary, tips=tips)
        self.announce()
        return removed

    def announce(self) -> None:
        for node in self.nodes.values():
            node.follow(self.team)
