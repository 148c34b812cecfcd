"""Find the statements of a private room that have to be evaluated together."""

from collections import defaultdict
from collections.abc import Iterable, Mapping

from gossipchat.base.types import PersonId
from gossipchat.chat.protocol.core.room_roster import RoomStatement

_Vertex = PersonId | bytes
"""A person, or the ID of a statement, which need not have arrived."""


class StatementGraph:
    """
    Which people and statements can affect which others.

    A person's role follows from the statements about them, and those count only through
    their signers' roles or a ratification. Nothing else in the room matters, so
    evaluating just these gives the same result for that person as evaluating them all.
    """

    def __init__(self) -> None:
        self._causes: dict[_Vertex, list[_Vertex]] = defaultdict(list)
        self._effects: dict[_Vertex, list[_Vertex]] = defaultdict(list)

    def add(self, item: RoomStatement) -> None:
        """Link a statement to its person, and to every statement that it names."""
        grant = item.grant
        # Only a modified node lists a statement about someone else in these fields.
        related: list[_Vertex] = [*grant.replaces, *item.terms.continuations]
        related += [item.invitation, item.person]
        for cause in (grant.authority or item.id, *related):
            self._link(cause, item.id)
        for effect in (*grant.ratified, *related):
            self._link(item.id, effect)

    def around(self, changed: Iterable[_Vertex], *also: PersonId) -> set[_Vertex]:
        """Return whatever a change affects, and all that decides this or ``also``."""
        return _reachable([*_reachable(changed, self._effects), *also], self._causes)

    def _link(self, cause: _Vertex, effect: _Vertex) -> None:
        self._causes[effect].append(cause)
        self._effects[cause].append(effect)


def _reachable(
    start: Iterable[_Vertex], edges: Mapping[_Vertex, list[_Vertex]]
) -> set[_Vertex]:
    found = set(start)
    pending = list(found)
    while pending:
        new = set(edges.get(pending.pop(), ())) - found
        found |= new
        pending += new
    return found
