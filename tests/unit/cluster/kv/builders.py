"""Rows and state machines for the tests of the key-value store."""

from collections.abc import Hashable
from dataclasses import dataclass, field
from typing import TypeVar

from gossipchat.base.errors import RefusedError
from gossipchat.base.types import AuthorKey
from gossipchat.cluster.effects import (
    LinkMade,
    Moment,
    RequestCompleted,
    SendOverLinks,
    Started,
    StartTimer,
    TimerFired,
)
from gossipchat.cluster.kv import events
from gossipchat.cluster.kv.config import KvConfig
from gossipchat.cluster.kv.fetching import LoadReport, summarize
from gossipchat.cluster.kv.machine import KeyValue
from gossipchat.cluster.kv.table import Table
from gossipchat.cluster.membership.member_list import MemberList
from gossipchat.cluster.wire.frames import (
    FOREVER,
    KeyValueFrame,
    Row,
    Rows,
    RowsKind,
    Summary,
)
from testbed.member_list import ManualMemberList

T = TypeVar("T")

START_MS = 1_790_000_000_000

LOADED = LoadReport(is_loaded=True)

LOCAL = AuthorKey(b"l" * 32)
ALICE = AuthorKey(b"a" * 32)
BOB = AuthorKey(b"b" * 32)


def row(
    key: str = "key",
    value: bytes = b"value",
    *,
    order_key: int = 1,
    expires_ms: int = FOREVER,
) -> Row:
    return Row(
        key=key,
        value=value,
        order_key=order_key,
        run=7,
        expires_ms=expires_ms,
        horizon_ms=expires_ms,
    )


@dataclass
class FakeCluster:
    local_key: AuthorKey = LOCAL
    members: MemberList = ManualMemberList(LOCAL).view
    is_trying_seeds: bool = False
    is_linking: bool = False
    has_joined: bool = True
    seeds: list[AuthorKey] = field(default_factory=list)
    is_alone: bool = False
    live: list[AuthorKey] = field(default_factory=lambda: [ALICE, BOB])

    def live_members(self) -> list[AuthorKey]:
        return self.live

    def live_seeds(self) -> list[AuthorKey]:
        return self.seeds


class Member:
    """A started state machine with links, whose effects are collected."""

    def __init__(
        self,
        *peers: AuthorKey,
        config: KvConfig | None = None,
        saved: events.SavedRows | None = None,
        members: MemberList = FakeCluster.members,
    ) -> None:
        self.now = 0.0
        self.timer_key: Hashable = None
        self.cluster = FakeCluster(members=members)
        self.machine = KeyValue(
            config or KvConfig(), 1, saved or events.SavedRows(), self.cluster
        )
        self.effects: list[events.Effect] = []
        self.handle(Started())
        for peer in peers:
            self.handle(LinkMade(peer))
        self.effects.clear()

    def handle(self, event: events.Event) -> None:
        moment = Moment(self.now, START_MS + round(self.now * 1000))
        for effect in self.machine.handle(event, moment):
            self.effects.append(effect)
            if isinstance(effect, StartTimer):
                self.timer_key = effect.key

    def receive(self, peer: AuthorKey, frame: KeyValueFrame) -> None:
        self.handle(events.KeyValueFrameReceived(peer, frame))

    def receive_rows(self, peer: AuthorKey, *rows: Row, serial: int = 1) -> None:
        self.receive(peer, Rows(serial=serial, rows=rows, kind=RowsKind.CHANGED))

    def write(self, key: str, value: bytes | None, ttl: float | None = None) -> None:
        write = events.Write(key=key, value=value, ttl=ttl)
        self.handle(events.WriteRequest(request_id=key, writes=[write]))

    def refusals(self) -> list[tuple[Hashable, str]]:
        """Return the request and the reason for each write that was refused."""
        return [
            (each.request_id, str(result))
            for each in self.all_of(RequestCompleted)
            for result in each.result
            if isinstance(result, RefusedError)
        ]

    def finish_save(self, error: str | None = None) -> None:
        self.handle(events.SaveFinished(error))

    def values(self) -> dict[str, bytes | None]:
        return {key: each.value for key, each in self.machine.table.live.items()}

    def all_of(self, kind: type[T]) -> list[T]:
        return [each for each in self.effects if isinstance(each, kind)]

    def sent(self, peer: AuthorKey, kind: type[T]) -> list[T]:
        return [
            each.frame
            for each in self.all_of(SendOverLinks)
            if each.to == (peer,) and isinstance(each.frame, kind)
        ]


def pass_time(member: Member, seconds: float) -> None:
    member.now += seconds
    member.handle(TimerFired(member.timer_key))


def summary_of(*rows: Row, report: LoadReport = LOADED) -> Summary:
    table = Table()
    for each in rows:
        table.store(each)
    return summarize(table, report, wall_ms=START_MS)
