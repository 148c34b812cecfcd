"""
The people as IRC shows them, and what one client has been told about them.

Every client hears of every other, so a table for each would make signing in take time
that is quadratic in their number. The gateway therefore describes a person once.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import cached_property
from itertools import islice

from twisted.internet.interfaces import IReactorTime

from gossipchat.api import schema
from gossipchat.base.status import NodeStatus
from gossipchat.base.types import PersonId
from gossipchat.chat.model.presence_types import Presence
from gossipchat.chat.node.chat_node import ChatNode
from gossipchat.chat.team.identity.handles import casefold_handle
from gossipchat.chat.team.person import PersonChanged, PersonKind
from gossipchat.cluster.member.async_utils import CoalescedCall, Unsubscribe, deferred
from gossipchat.server.api.handlers.people import public_person_info
from gossipchat.server.api.streams import call_all
from gossipchat.server.api.turns import Pacer
from gossipchat.server.irc.output import Output
from gossipchat.server.irc.protocol import Capability, Reply
from gossipchat.server.irc.rendering import source_of

CHANGES_PER_STEP = 100

CLIENTS_PER_DELAY = 16

ABSENCE_DELAY = 0.025
"""Seconds for which absences are collected, for every ``CLIENTS_PER_DELAY`` clients.
When many people reconnect, each client then gets a few writes instead of hundreds."""


@dataclass(frozen=True, kw_only=True)
class IrcPerson:
    """What IRC shows of a person, which is the same for every client."""

    id: PersonId
    nick: str
    name: str
    kind: PersonKind
    reachable: bool
    absence: str | None
    """The away message, or None if the person is present. People stay in their rooms
    while they are offline, so IRC shows them as away."""
    is_gone: bool

    @classmethod
    def of(cls, info: schema.PersonInfo) -> IrcPerson:
        """Convert the API's description of a person."""
        absence = None if info.away is None else info.away or "Away"
        if info.absence:
            absence = f"{info.absence.capitalize()}; will see your messages later"
        return cls(
            id=info.id,
            nick=info.nick,
            name=info.name,
            kind=info.kind,
            reachable=info.reachable,
            absence=absence,
            # A person whom the node has unloaded has no devices.
            is_gone=info.is_removed or not info.devices,
        )

    @cached_property
    def away_line(self) -> bytes:
        """The line that tells a client whether the person is away."""
        params = [self.absence] if self.absence else []
        return Reply("AWAY", params, source_of(self.id, self.nick)).encode(())


class PeopleTable:
    """
    Follow the node's people for as long as any client has signed in.

    Attributes:
        by_id: Everyone who is not gone.
    """

    def __init__(self, node: ChatNode, reactor: IReactorTime, pacer: Pacer) -> None:
        self._node = node
        self._pacer = pacer
        self.by_id: dict[PersonId, IrcPerson] = {}
        self._ids_by_nick: dict[str, PersonId] = {}
        self._stale: dict[PersonId, None] = {}
        self._clients: dict[KnownPeople, None] = {}
        self._devices: object = None
        self._unsubscribe: Unsubscribe = lambda: None
        self._next_refresh = CoalescedCall(reactor, self._refresh_in_background)
        self._next_absences = CoalescedCall(reactor, self._wake_for_absences)

    def add(self, client: KnownPeople) -> None:
        """Report changes to a client, until ``remove``."""
        if not self._clients:
            self._start()
        self._clients[client] = None

    def remove(self, client: KnownPeople) -> None:
        """Stop reporting to a client."""
        del self._clients[client]
        if not self._clients:
            self._unsubscribe()
            self._next_refresh.cancel()
            self._next_absences.cancel()
            self._stale.clear()
            self.by_id.clear()
            self._ids_by_nick.clear()

    def id_of(self, nick: str) -> PersonId | None:
        """Return the ID of the person with a nick, ignoring case."""
        return self._ids_by_nick.get(casefold_handle(nick))

    async def refresh(self) -> None:
        """Describe the people who may have changed, and tell the clients."""
        while self._stale:
            for id in list(islice(self._stale, CHANGES_PER_STEP)):
                del self._stale[id]
                person = self._node.people.table.get(id)
                self._update(IrcPerson.of(public_person_info(self._node, person)))
            await self._pacer.step()

    def _start(self) -> None:
        people = self._node.people
        self._devices = None
        self._unsubscribe = call_all(
            people.watch(Presence, lambda new: self._mark_stale(new.person)),
            people.watch(PersonChanged, lambda new: self._mark_stale(new.person.id)),
            self._node.member.status_watch.add(self._handle_status),
        )
        self._node.member.warnings.problems()  # They say whose devices are cut off.
        self._mark_everyone_stale()

    def _handle_status(self, status: NodeStatus) -> None:
        """Notice when a device comes or goes, which is no event about its person."""
        cut_off = [each.members for each in status.warnings if each.is_separation]
        live = sum(status.members.get(each, 0) for each in ("alive", "suspect"))
        devices = (live, status.unreachable, cut_off)
        if devices != self._devices:
            self._devices = devices
            self._mark_everyone_stale()

    def _mark_everyone_stale(self) -> None:
        self._stale |= dict.fromkeys(each.id for each in self._node.people.table.all())
        self._next_refresh.schedule(0)

    def _mark_stale(self, person: PersonId) -> None:
        self._stale[person] = None
        self._next_refresh.schedule(0)

    @deferred
    async def _refresh_in_background(self) -> None:
        await self.refresh()

    def _update(self, person: IrcPerson) -> None:
        previous = self.by_id.get(person.id)
        if person == previous:
            return
        if previous is not None:
            del self.by_id[person.id]
            if self.id_of(previous.nick) == person.id:
                del self._ids_by_nick[casefold_handle(previous.nick)]
        if not person.is_gone:
            self.by_id[person.id] = person
            self._ids_by_nick[casefold_handle(person.nick)] = person.id
        for client in self._clients:
            client.queue(person)
        if previous is None or person.is_gone or person.nick != previous.nick:
            for client in self._clients:
                client.wake()
        elif person.absence != previous.absence:
            steps = len(self._clients) // CLIENTS_PER_DELAY
            self._next_absences.schedule(steps * ABSENCE_DELAY)

    def _wake_for_absences(self) -> None:
        for client in self._clients:
            if client.follows_absences:
                client.wake()


class KnownPeople:
    """
    Tell one client of renames and absences, as fast as it reads.

    Call ``load`` first, and ``close`` at the end.

    Attributes:
        own_id: The ID of the person who has signed in.
        wake: Called when ``send_changes`` has something to do.
    """

    def __init__(
        self,
        table: PeopleTable,
        output: Output,
        own: schema.PersonInfo,
        wake: Callable[[], None],
    ) -> None:
        self._table = table
        self._output = output
        self.own_id = own.id
        self.wake = wake
        self._by_id = {own.id: IrcPerson.of(own)}
        self._changes: dict[PersonId, IrcPerson] = {}
        table.add(self)

    async def load(self) -> None:
        """Start from the current people."""
        await self._table.refresh()
        own = self._table.by_id.get(self.own_id, self._by_id[self.own_id])
        self._by_id = {**self._table.by_id, self.own_id: own}
        self._output.nick = own.nick
        self._changes.clear()

    def close(self) -> None:
        """Stop following the people."""
        self._table.remove(self)

    @property
    def own_source(self) -> str:
        """The ``nick!user@host`` of the person who has signed in."""
        return source_of(self.own_id, self._output.nick)

    @property
    def follows_absences(self) -> bool:
        """Whether the client has asked to be told who is away."""
        return Capability.AWAY_NOTIFY in self._output.capabilities

    def get(self, person: PersonId) -> IrcPerson | None:
        """Return a person, unless they are unknown or have been removed."""
        return self._by_id.get(person)

    def find(self, nick: str) -> IrcPerson | None:
        """Return the person with a nick, ignoring case."""
        id = self._table.id_of(nick)
        return None if id is None else self._by_id.get(id)

    def queue(self, person: IrcPerson) -> None:
        """Note that a person is new or has changed."""
        # Renames keep their order, because a nick can pass from one person to another.
        self._changes.pop(person.id, None)
        if not person.is_gone or person.id in self._by_id:
            self._changes[person.id] = person

    async def send_changes(self, on_new: Callable[[PersonId], None]) -> None:
        """
        Bring the client up to date.

        Args:
            on_new: Called for each person whom the client did not know.
        """
        await self._table.refresh()
        while self._changes:
            ids = list(islice(self._changes, CHANGES_PER_STEP))
            new = [id for id in ids if id not in self._by_id]
            people = map(self._changes.pop, ids)
            lines = b"".join(line for each in people for line in self._apply(each))
            self._output.send_encoded(lines)
            for id in new:
                on_new(id)
            await self._output.pace()

    def announce_absence(self, person: IrcPerson) -> None:
        """Say whether a person is away, if the client has asked to be told."""
        if self.follows_absences:
            self._output.send_encoded(person.away_line)

    def _apply(self, person: IrcPerson) -> Iterator[bytes]:
        """Record a change, and yield the lines that announce it."""
        previous = self._by_id.get(person.id)
        self._by_id[person.id] = person
        if previous is None:
            return
        is_self = person.id == self.own_id
        if person.is_gone and not is_self:
            del self._by_id[person.id]
            source = source_of(person.id, previous.nick)
            yield Reply("QUIT", ["Removed"], source).encode(())
            return
        if person.nick != previous.nick:
            source = source_of(person.id, previous.nick)
            yield Reply("NICK", [person.nick], source).encode(())
        if is_self:
            self._output.nick = person.nick
        elif person.absence != previous.absence and self.follows_absences:
            yield person.away_line
