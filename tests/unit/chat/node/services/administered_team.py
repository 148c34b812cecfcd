"""An ``InlineTeam`` whose nodes can change the roster, as admins and hosts do."""

from __future__ import annotations

from itertools import permutations
from typing import Any, TypeVar

from msgspec.structs import replace
from twisted.internet.defer import Deferred

from gossipchat.base.system.data_files import TEAM_DIRECTORY
from gossipchat.base.types import AuthorKey
from gossipchat.chat.node.machines import TEAM, chat_of
from gossipchat.chat.node.services.team.hosting import Hosting
from gossipchat.chat.node.services.team.team_admin import TeamAdmin
from gossipchat.chat.storage.startup import StoredState
from gossipchat.chat.team.roster.evaluation import TeamRoster
from gossipchat.chat.team.roster.events import RosterChanged
from gossipchat.chat.team.roster.statements import StatementId
from gossipchat.chat.team.sync.events import AddStatementsRequest
from gossipchat.cluster.effects import Moment, Notify, RequestCompleted
from gossipchat.cluster.membership.events import Status
from testbed.deferreds import result_of
from testbed.inline import LogPeer
from testbed.team_builder import TeamBuilder
from tests.inline_team import InlineTeam, TeamNode

T = TypeVar("T")

MAX_WAIT_SECONDS = 30


class AdministeredTeam(InlineTeam):
    """A team in which a signed change to the roster reaches all linked nodes."""

    def start(self, name: str, nick: str | None = None) -> TeamNode:
        node = self.nodes[name] = _Node(self, name, nick)
        (node.member.settings.data / TEAM_DIRECTORY).mkdir()
        return node

    def connect(self, *names: str) -> None:
        for local, remote in permutations(names, 2):
            self._list(remote, Status.ALIVE, on=local)
        super().connect(*names)

    def disconnect(self, name: str) -> None:
        for other in self.nodes.keys() - {name}:
            self._list(name, Status.DEAD, on=other)
            self._list(other, Status.DEAD, on=name)
        super().disconnect(name)

    def _list(self, name: str, status: Status, *, on: str) -> None:
        member = replace(self[on].make_member(name, status), key=self[name].key)
        self[on].member.members.by_name[name] = member

    def admin(self, name: str) -> TeamAdmin:
        admin = self[name].team_admin
        assert admin is not None
        return admin

    def hosting(self, name: str) -> Hosting:
        hosting = self[name].hosting
        assert hosting is not None
        return hosting

    def wait(self, pending: Deferred[T]) -> T:
        """Run until a request ends, and return its result or raise its exception."""
        results: list[Any] = []
        pending.addBoth(results.append)
        for _ in range(MAX_WAIT_SECONDS):
            if not results:
                self.run(1)
        finished: Deferred[T] = Deferred()
        finished.callback(results[0])
        return result_of(finished)


def team_with_server() -> AdministeredTeam:
    """Start the owner Anna, the member Bert, and a server that accepts browsers."""
    builder = TeamBuilder.of("anna", "bert")
    builder.add_server("hub")
    team = AdministeredTeam(builder)
    team["hub"].web_url = "https://hub.example/"
    return team


class _Node(TeamNode):
    def _make_peer(self, stored: StoredState) -> Any:
        return _Peer(super()._make_peer(stored), self, self._inline_team)


class _Peer(LogPeer):
    """A ``LogPeer`` with stand-ins for the team and membership state machines."""

    membership: Any

    def __init__(self, peer: LogPeer, node: TeamNode, team: InlineTeam) -> None:
        super().__init__(peer.replication, chat_of(peer), lambda: node.wall_ms)
        self._node = node
        self._inline_team = team
        self.machines[TEAM] = _TeamMachine(node, team.builder)
        self.membership = self

    def live_keys(self) -> list[AuthorKey]:
        return list(self.replication.links())

    def handle(self, event: Any, moment: Moment) -> list[Any]:
        if isinstance(event, RosterChanged):
            return [*super().handle(event, moment), Notify(event)]
        if not isinstance(event, AddStatementsRequest):
            return super().handle(event, moment)
        builder = self._inline_team.builder
        builder.statements += event.statements
        change = RosterChanged(roster=builder.roster, previous=self._node.roster)
        self._node.roster = change.roster
        for other in self._inline_team.nodes.values():
            if other.key in self.live_keys():
                other.clock.callLater(0, other.learn, change.roster)
        completed = RequestCompleted(request_id=event.request_id, result=None)
        return [*self.handle(change, moment), completed]


class _TeamMachine:
    is_nearly_full = False

    def __init__(self, node: TeamNode, builder: TeamBuilder) -> None:
        self._node = node
        self.person = builder.person(node.name)

    @property
    def roster(self) -> TeamRoster:
        return self._node.roster

    def arrival_of(self, statement: StatementId) -> None:
        return None

    def is_shared(self, statement: StatementId) -> bool:
        return bool(self._node.peer.replication.links())

    def evidence_for(self, device: AuthorKey) -> tuple[bytes, ...]:
        return tuple(each.encoded for each in self.roster.retained.values())
