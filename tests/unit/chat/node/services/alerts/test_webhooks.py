"""Tests for the conditions under which a webhook is added, and may post."""

import json
from base64 import b64encode
from collections.abc import Iterator
from contextlib import contextmanager
from unittest.mock import patch

import pytest
from twisted.internet.defer import Deferred

from gossipchat.base.errors import NotPersistedError, RefusedError, StorageError
from gossipchat.chat.data_files import WEBHOOKS_FILE
from gossipchat.chat.model.bodies import Invitation, Kick, Notice, RoleChange
from gossipchat.chat.node.services.alerts.webhooks import (
    MAX_WEBHOOKS,
    AddWebhook,
    Destination,
    ListWebhooks,
    RemoveWebhook,
    Webhook,
)
from testbed.deferreds import result_of
from testbed.team_builder import TeamBuilder
from tests.fakes import FakeNode
from tests.inline_team import InlineTeam
from tests.unit.chat.node.builders import outcome
from tests.unit.chat.node.services.builders import SharedNode
from tests.unit.server.api.builders import InMemoryClient, stall_requests

OPS = Destination(name="#ops")
WEB_URL = "http://127.0.0.1:8080/"


def add(node: FakeNode, nick: str = "alerts", asker: FakeNode | None = None) -> Webhook:
    node.member.frontends["web"] = WEB_URL
    request = AddWebhook(destination=OPS, nick=nick)
    return result_of((asker or node).host_requests.ask(node.key, request)).webhook


def add_to_private_room(node: FakeNode, room: str) -> Webhook:
    node.member.frontends["web"] = WEB_URL
    InMemoryClient(node).call("add_webhook", room=room, nick="alerts", confirm=True)
    return listed(node)[-1]


def listed(node: FakeNode) -> tuple[Webhook, ...]:
    return result_of(node.host_requests.ask(node.key, ListWebhooks())).webhooks


def remove(node: FakeNode, webhook: Webhook) -> None:
    result_of(node.host_requests.ask(node.key, RemoveWebhook(id=webhook.id)))


def post(node: FakeNode, webhook: Webhook) -> None:
    result_of(Deferred.fromCoroutine(node.webhooks.post(webhook, Notice(text="down"))))


@contextmanager
def failing_disk(node: FakeNode) -> Iterator[None]:
    # No file can replace a directory.
    path = node.member.settings.data / WEBHOOKS_FILE
    path.unlink(missing_ok=True)
    path.mkdir()
    yield
    path.rmdir()


def test_alert_that_was_accepted_before_its_webhook_was_removed_is_refused() -> None:
    node = FakeNode()
    webhook = add(node)
    post(node, webhook)

    remove(node, webhook)

    with pytest.raises(RefusedError, match="removed while the alert was waiting"):
        post(node, webhook)


@pytest.mark.parametrize("is_private", [False, True])
def test_webhook_whose_bot_has_been_removed_is_refused_and_reported(
    is_private: bool,
) -> None:
    node = SharedNode().node
    webhook = add_to_private_room(node, "&plans") if is_private else add(node)

    result_of(node.accounts.remove_bot(webhook.bot))

    with pytest.raises(RefusedError, match="bot has been removed"):
        post(node, webhook)
    (problem,) = node.webhooks.warnings()
    assert "bot has been removed" in problem.detail


def test_only_admins_can_list_the_webhooks_of_a_server() -> None:
    builder = TeamBuilder.of("anna", "bert", "cleo", admins=["bert"])
    builder.add_server("hub")
    team = InlineTeam(builder)
    hub = team["hub"]
    webhook = add(hub, asker=team["bert"])

    for_admin = result_of(team["bert"].host_requests.ask(hub.key, ListWebhooks()))

    assert [each.id for each in for_admin.webhooks] == [webhook.id]
    with pytest.raises(RefusedError, match="admins can list webhooks"):
        result_of(team["cleo"].host_requests.ask(hub.key, ListWebhooks()))


def test_webhook_is_refused_once_its_creator_has_left_the_team() -> None:
    builder = TeamBuilder.of("anna", "bert", admins=["bert"])
    builder.add_server("hub")
    team = InlineTeam(builder)
    hub = team["hub"]
    webhook = add(hub, asker=team["bert"])
    post(hub, webhook)

    team.remove("bert")
    hub.learn(builder.roster)

    with pytest.raises(RefusedError, match="creator is no longer in the team"):
        post(hub, webhook)


def test_webhook_is_refused_once_its_creator_has_left_its_private_room() -> None:
    shared = SharedNode()
    alice = shared.alice
    eve = shared.eve
    room = shared.wait(eve.rooms.create_private("&board"))
    shared.wait(eve.sending.send(room, Invitation(person=alice.id)))
    shared.wait(eve.sending.send(room, RoleChange(person=alice.id, is_admin=True)))
    shared.wait(alice.rooms.join_private(room))
    webhook = add_to_private_room(shared.node, room.name)
    post(shared.node, webhook)

    shared.wait(eve.sending.send(room, Kick(person=alice.id)))

    with pytest.raises(RefusedError, match="creator is not in its private room"):
        post(shared.node, webhook)


def test_number_of_webhooks_on_a_node_is_limited() -> None:
    node = FakeNode()
    add(node)
    path = node.member.settings.data / WEBHOOKS_FILE
    content = json.loads(path.read_text())
    (row,) = content["webhooks"]
    content["webhooks"] = [
        row | {"secret_hash": b64encode(number.to_bytes(32)).decode()}
        for number in range(MAX_WEBHOOKS - 1)
    ]
    path.write_text(json.dumps(content))
    node.restart()

    add(node, "last")
    with pytest.raises(RefusedError, match=f"at most {MAX_WEBHOOKS} webhooks"):
        add(node, "excess")


def test_webhook_that_cannot_be_saved_is_not_added() -> None:
    node = FakeNode()

    with failing_disk(node), pytest.raises(StorageError):
        add(node)

    assert listed(node) == ()


def test_webhook_is_neither_confirmed_nor_saved_before_its_bot_is_on_disk() -> None:
    """After a crash, the webhook would refuse every alert for lack of its bot."""
    node = FakeNode()
    node.member.frontends["web"] = WEB_URL
    node.database.is_stalled = True

    request = AddWebhook(destination=OPS, nick="alerts")
    results = outcome(node.host_requests.ask(node.key, request))
    node.restart()

    assert results == []
    assert listed(node) == ()


def test_repeated_removal_fails_until_the_first_one_has_been_saved() -> None:
    node = FakeNode()
    webhook = add(node)

    with failing_disk(node):
        for _ in range(2):
            with pytest.raises(StorageError):
                remove(node, webhook)

    with pytest.raises(RefusedError, match="there is no webhook"):
        remove(node, webhook)
    node.restart()
    assert listed(node) == ()


def test_removal_says_so_if_the_bot_cannot_leave_its_private_room() -> None:
    node = SharedNode().node
    webhook = add_to_private_room(node, "&plans")
    node.clock.advance(0)
    writes = stall_requests(node)
    results = outcome(node.host_requests.ask(node.key, RemoveWebhook(id=webhook.id)))

    revocation = writes.pop()
    revocation.callback(None)
    departure = writes.pop()
    departure.errback(NotPersistedError("the disk is full"))

    assert "was removed, but its bot could not leave" in str(results[0])
    assert listed(node) == ()


def test_adding_a_webhook_revises_no_other_bots_statement() -> None:
    node = FakeNode()
    for index in range(5):
        add(node, f"alerts{index}")
    local = node.people.table.local

    with patch.object(local, "_revise", wraps=local._revise) as revise:
        webhook = add(node, "last")

    assert {call.args[0] for call in revise.call_args_list} == {webhook.bot}
