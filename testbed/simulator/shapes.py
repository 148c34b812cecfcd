"""
The shapes of partial partitions, for simulated and real networks.

In each shape, the first member cannot reach the last directly, and any two members that
are cut off from each other have a common neighbor. Each needs at least three members.
"""

from collections.abc import Callable, Sequence
from itertools import combinations, permutations
from random import Random
from typing import TypeVar

MemberT = TypeVar("MemberT")

Route = tuple[int, int]
"""One direction between two members, as their positions in a list."""

SITE_COUNT = 4

MESH_CUT_SHARE = 0.6
"""Share of all pairs that the shape ``mesh`` tries to cut."""


def blocked_routes(
    shape: str, members: Sequence[MemberT], rng: Random
) -> list[tuple[MemberT, MemberT]]:
    """Return the source and target of each route that one of ``SHAPES`` blocks."""
    routes = SHAPES[shape](len(members), rng)
    return [(members[source], members[target]) for source, target in routes]


def middle_of(members: Sequence[MemberT]) -> MemberT:
    """Return the member that reaches all the others in every shape except ``mesh``."""
    return members[len(members) // 2]


def _link(size: int, rng: Random) -> list[Route]:
    """Cut only the first member off from the last."""
    return [(0, size - 1), (size - 1, 0)]


def _one_way(size: int, rng: Random) -> list[Route]:
    """Drop only what the first member sends to the last."""
    return [(0, size - 1)]


def _bridge(size: int, rng: Random) -> list[Route]:
    """Split the members into halves, which only the member in the middle joins."""
    return _between_sites(size, lambda member: member < size // 2)


def _spur(size: int, rng: Random) -> list[Route]:
    """Let the last member reach only the member in the middle."""
    return _between_sites(size, lambda member: member == size - 1)


def _sites(size: int, rng: Random) -> list[Route]:
    """Split the members into several sites, which only the one in the middle joins."""
    return _between_sites(size, lambda member: member * SITE_COUNT // size)


def _star(size: int, rng: Random) -> list[Route]:
    """Let every member reach only the one in the middle, as on a guest Wi-Fi."""
    return _between_sites(size, lambda member: member)


def _mesh(size: int, rng: Random) -> list[Route]:
    """Cut random pairs, so that each member keeps different neighbors."""
    # Each member counts as its own neighbor here.
    neighbors = [set(range(size)) for _ in range(size)]
    pairs = list(combinations(range(size), 2))
    for first, second in [(0, size - 1), *rng.sample(pairs, len(pairs))]:
        cut_count = sum(size - len(each) for each in neighbors) / 2
        if cut_count >= MESH_CUT_SHARE * len(pairs):
            break
        ends = (neighbors[first], neighbors[second])
        neighbors[first].discard(second)
        neighbors[second].discard(first)
        if any(end.isdisjoint(other) for end in ends for other in neighbors):
            neighbors[first].add(second)
            neighbors[second].add(first)
    routes = permutations(range(size), 2)
    return [
        (source, target) for source, target in routes if target not in neighbors[source]
    ]


def _between_sites(size: int, site_of: Callable[[int], int]) -> list[Route]:
    others = [member for member in range(size) if member != size // 2]
    return [
        (source, target)
        for source, target in permutations(others, 2)
        if site_of(source) != site_of(target)
    ]


SHAPES: dict[str, Callable[[int, Random], list[Route]]] = {
    "link": _link,
    "one-way": _one_way,
    "bridge": _bridge,
    "spur": _spur,
    "sites": _sites,
    "star": _star,
    "mesh": _mesh,
}
