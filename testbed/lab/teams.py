"""Observe and change a team of real nodes."""

from collections.abc import Collection, Sequence

from testbed.lab import NodeProcess
from testbed.team_builder import TeamBuilder


def remove(
    remover: NodeProcess, team: TeamBuilder, name: str, *, out_of_date: bool = False
) -> None:
    """
    Remove the person who uses the named device from the team.

    That person must not have invited anyone. A remover that can reach nobody needs
    ``out_of_date``.
    """
    review = remover.request("remove", user=team.person(name), out_of_date=out_of_date)
    assert review["is_done"]


def key_of(node: NodeProcess) -> str:
    """Return the fingerprint of the cluster key that a node encrypts with."""
    return str(node.status()["team"]["key"])


def wait_for_common_key(
    nodes: Sequence[NodeProcess], other_than: Collection[str] = ()
) -> str:
    """Wait until the nodes have the same roster and key, and return its fingerprint."""

    def common_key() -> str | None:
        first, *others = (node.status()["team"] for node in nodes)
        is_agreed = all(other == first for other in others)
        return first["key"] if is_agreed and first["key"] not in other_than else None

    return nodes[0].lab.wait_for(common_key, "the nodes share a key")


def wait_for_exactly(nodes: Sequence[NodeProcess]) -> None:
    """Wait until each node lists these nodes as alive, and no other members at all."""
    expected = {node.name: "alive" for node in nodes}
    nodes[0].lab.wait_for_each(
        nodes, lambda node: node.members() == expected, "the member lists match"
    )
