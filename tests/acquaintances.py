"""A stand-in for what a node without a key knows about its cluster."""

from collections.abc import Iterable
from dataclasses import dataclass, field

from gossipchat.base.types import Address, AuthorKey
from gossipchat.cluster.wire.memberlist import NodeState


@dataclass
class FakeAcquaintances:
    seed_addresses: list[Address] = field(default_factory=list)
    keys: set[AuthorKey] = field(default_factory=set)
    live: dict[Address, float] = field(default_factory=dict)
    called_back: list[Address] = field(default_factory=list)

    def seeds(self) -> list[Address]:
        return self.seed_addresses

    def has_member(self, key: AuthorKey) -> bool:
        return key in self.keys

    def has_any_of(self, nodes: Iterable[NodeState]) -> bool:
        return False

    def live_since(self, address: Address) -> float | None:
        return self.live.get(address)

    def call_back(self, address: Address) -> None:
        self.called_back.append(address)
