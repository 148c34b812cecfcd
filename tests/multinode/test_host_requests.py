"""Tests for the requests with which one node of a team asks another to do something."""

from functools import partial
from types import SimpleNamespace
from typing import Any, TypeVar, cast

import pytest
from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from gossipchat.base.errors import DecodeError, RefusedError
from gossipchat.base.types import AuthorKey
from gossipchat.chat.data_files import WEBHOOKS_FILE
from gossipchat.chat.node.services.team import host_requests
from gossipchat.chat.node.services.team.host_requests import (
    Asker,
    HostRequest,
    HostRequests,
)
from gossipchat.cluster.membership.events import Status
from testbed.team_builder import TeamBuilder
from tests.inline_team import InlineTeam
from tests.multinode.echo import Echo, Echoed

T = TypeVar("T")


class Unknown(HostRequest[Echoed], frozen=True, kw_only=True, tag="unknown"):
    pass


class Scene:
    """A team in which cleo's node echoes the texts of admins."""

    def __init__(self) -> None:
        self.team = InlineTeam(TeamBuilder.of("anna", "bert", "cleo"))
        self.host = self.team["cleo"]
        self.handled: list[Asker] = []
        self.sent: list[bytes] = []
        self.lost_responses = 0
        self.host.host_requests.register(Echo, self._echo)
        self.team["anna"].host_requests.deliver = self._deliver

    def ask(self, name: str, request: HostRequest[Echoed]) -> Echoed:
        return self.result(self.team[name].host_requests.ask(self.host.key, request))

    def repeat(self, payload: bytes) -> None:
        self.result(Deferred.fromCoroutine(self.host.host_requests.respond(payload)))

    def result(self, pending: Deferred[T]) -> T:
        results: list[Any] = []
        pending.addBoth(results.append)
        if not results:
            self.team.run(2)
        if isinstance(results[0], Failure):
            results[0].raiseException()
        return cast(T, results[0])

    async def _echo(self, asker: Asker, request: Echo) -> Echoed:
        asker.require_admin("echo")
        self.handled.append(asker)
        return Echoed(request.text)

    async def _deliver(self, host: AuthorKey, payload: bytes) -> bytes | None:
        self.sent.append(payload)
        response = await self.team.deliver("anna", host, payload)
        assert b"secret" not in payload + (response or b"")
        if self.handled and self.lost_responses:
            self.lost_responses -= 1
            return None
        return response


@pytest.fixture
def scene() -> Scene:
    return Scene()


def test_handler_learns_who_is_asking(scene: Scene) -> None:
    anna = scene.team["anna"]

    assert scene.ask("anna", Echo(text="secret")) == Echoed("secret")
    assert scene.handled == [Asker(anna.people.owner, anna.key, is_admin=True)]
    for name in ("bert", "cleo"):
        with pytest.raises(RefusedError, match="only the team's owner and admins"):
            scene.ask(name, Echo(text="x"))
    with pytest.raises(RefusedError, match="does not support"):
        scene.ask("anna", Unknown())


def test_request_is_carried_out_once_if_its_response_is_lost(scene: Scene) -> None:
    scene.lost_responses = 2

    assert scene.ask("anna", Echo(text="x")) == Echoed("x")
    assert len(scene.handled) == 1


def test_recorded_request_cannot_be_repeated(
    scene: Scene, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(host_requests, "MAX_REMEMBERED", 2)
    scene.ask("anna", Echo(text="first"))
    recorded = scene.sent[-1]

    scene.repeat(recorded)
    for _ in range(3):
        scene.ask("anna", Echo(text="later"))
        scene.repeat(recorded)

    assert len(scene.handled) == 4


def test_host_cannot_ask_with_the_key_of_an_admin_whom_it_hosts(scene: Scene) -> None:
    builder = scene.team.builder
    builder.host("phone", on="bert", to="anna")
    scene.host.learn(builder.roster)
    bert = scene.team["bert"].member
    as_phone: Any = SimpleNamespace(
        key=builder.device("phone"),
        transport=SimpleNamespace(identity=builder.hosted["phone"].signing_key),
        peer=bert.peer,
        reactor=bert.reactor,
    )
    forger = HostRequests(as_phone)
    forger.deliver = partial(scene.team.deliver, "bert")

    with pytest.raises(RefusedError, match="cannot be reached"):
        scene.result(forger.ask(scene.host.key, Echo(text="x")))


def test_live_host_that_does_not_answer_is_not_called_offline(scene: Scene) -> None:
    bert = scene.team["bert"]
    bert.update_member(bert.make_member("cleo", Status.ALIVE))
    with_membership: Any = SimpleNamespace(
        key=bert.key,
        transport=bert.member.transport,
        peer=SimpleNamespace(machines=bert.peer.machines, name_of=lambda key: "cleo"),
        members=bert.member.members,
        reactor=bert.member.reactor,
    )
    requests = HostRequests(with_membership)
    requests.deliver = partial(scene.team.deliver, "bert")
    scene.team.disconnect("cleo")

    with pytest.raises(RefusedError, match="is online, but did not answer"):
        scene.result(requests.ask(scene.host.key, Echo(text="x")))


def test_removed_device_and_altered_request_get_no_answer(scene: Scene) -> None:
    scene.ask("anna", Echo(text="x"))
    with pytest.raises(DecodeError):
        scene.repeat(scene.sent[-1][:-1] + bytes([scene.sent[-1][-1] ^ 1]))

    scene.team.remove("bert")
    scene.host.learn(scene.team.builder.roster)

    with pytest.raises(RefusedError, match="cleo-host cannot be reached"):
        scene.ask("bert", Echo(text="x"))


def test_webhook_is_not_reported_as_gone_until_its_server_has_saved_the_removal(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The first attempt removes it from memory, so a restart would bring it back."""
    builder = TeamBuilder.of("anna")
    builder.add_server("hub")
    team = InlineTeam(builder)
    anna = team["anna"].api
    hub = team["hub"]
    # These nodes have no membership, from which the list of servers is built.
    server = SimpleNamespace(
        id=hub.people.owner, key=hub.key, name="hub", web_url=None, is_online=True
    )
    monkeypatch.setattr(team["anna"].servers, "all", lambda: [server])
    monkeypatch.setattr(team["anna"].host_requests, "is_online", lambda key: True)
    hub.member.frontends["web"] = "http://127.0.0.1:8080/"
    added = anna.call("add_webhook", room="#ops", nick="alerts", server="hu")
    # No file can replace a directory.
    saved = hub.member.settings.data / WEBHOOKS_FILE
    saved.unlink()
    saved.mkdir()

    for _ in range(2):
        assert "may be lost" in anna.error("remove_webhook", webhook=added["id"])

    saved.rmdir()
    assert "no webhook" in anna.error("remove_webhook", webhook=added["id"])
    assert added["id"] not in saved.read_text()
