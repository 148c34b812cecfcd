"""Tests that the clients which are sent an entry share the reads that it needs."""

from collections.abc import Callable
from typing import Any

import pytest
from twisted.internet.defer import Deferred

from gossipchat.chat.storage.messages.reader import Reader
from tests.fakes import FakeNode
from tests.unit.server.api.builders import InMemoryClient, items


def test_clients_share_the_read_of_a_target_but_not_an_earlier_one(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    node = FakeNode()
    sender = InMemoryClient(node)
    target = sender.call("say", room="lobby", text="hello")["id"]
    clients = [InMemoryClient(node) for _ in range(5)]
    for client in clients:
        client.request(1, "tail", follow=True)
    read = node.message_service.read
    gates: list[Deferred[None]] = []

    def slow_read(query: Callable[[Reader], Any]) -> Deferred[Any]:
        result = read(query)
        if "target_of" not in query.__qualname__:
            return result
        gates.append(Deferred())
        return gates[-1].addCallback(lambda _: result)

    monkeypatch.setattr(node.message_service, "read", slow_read)
    for emoji in "👍🎉":
        sender.call("react", target=target, text=emoji)
    received = [client.receive() for client in clients]
    for gate in gates:
        gate.callback(None)
        for client, responses in zip(clients, received, strict=True):
            responses += client.receive()

    assert len(gates) == 2
    for responses in received:
        counts = [len(each["updated"]["reactions"]) for each in items(responses)]
        assert counts == [1, 2]
