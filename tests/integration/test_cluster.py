"""The library's face: several members in one program, on 127.0.0.1."""

import asyncio
import os
import signal
from collections.abc import AsyncIterator, Awaitable, Callable
from operator import methodcaller
from pathlib import Path
from typing import Any

import pytest
import pytest_twisted
from twisted.application.service import MultiService
from twisted.internet.defer import DeferredList

from gossipchat import (
    BroadcastMessage,
    Cluster,
    ClusterService,
    IncomingQuery,
    Status,
    UserEvent,
)
from gossipchat.errors import GossipChatError, RefusedError, UsageError
from tests.integration.support import wait_until

pytestmark = pytest.mark.loopback

KEY = "AAECAwQFBgcICQoLDA0ODw=="
OTHER_KEY = "EBESExQVFhcYGRobHB0eHw=="

Start = Callable[..., Awaitable[Cluster]]


@pytest_twisted.async_yield_fixture
async def start() -> AsyncIterator[Start]:
    """Starts a member, and waits until those named see it; all are gone afterwards."""
    made: list[Cluster] = []

    async def one(name: str, *seeds: Cluster, first: Any = id, **given: Any) -> Cluster:
        where = [str(seed.address) for seed in seeds]
        made.append(member := Cluster(seeds=where, name=name, **given))
        first(member)
        await member.start()
        await member.joined()
        assert not seeds or len(alive(member)) > 1
        await wait_until(lambda: all(alive(seed) == alive(member) for seed in seeds))
        return member

    yield one
    await DeferredList([member.stop() for member in made])


def alive(cluster: Cluster) -> set[str]:
    return {one.name for one in cluster.members() if one.status is Status.ALIVE}


async def test_a_member_is_told_of_from_its_join_to_its_goodbye(start: Start) -> None:
    """The reader's loop ends with its own member; no signal handler is touched."""
    handlers = list(map(signal.getsignal, (signal.SIGINT, signal.SIGTERM)))
    one = await start("one", tags={"role": "web"})
    changes, gone = one.changes(), one.gone()
    two = await start("two", one, tags={"role": "db", "zone": "b"})
    assert await two.join() == await two.join("no..name:1", str(one.address)) == 1
    assert [member.tags["role"] for member in two.members()] == ["web", "db"]
    assert (await two.set_tags({"role": "spare"}, ["zone"]))["role"] == "spare"
    with pytest.raises(RefusedError, match="512"):
        await two.set_tags({"role": "x" * 600})
    await wait_until(lambda: "zone" not in one.members()[1].tags)
    await two.leave()
    await wait_until(lambda: one.members()[1].status is Status.LEFT)
    assert handlers == list(map(signal.getsignal, (signal.SIGINT, signal.SIGTERM)))
    assert not gone.called
    await one.leave()
    told = [each.kind.value async for each in changes if each.member.name == "two"]
    assert (told, await gone) == (["joined", "updated", "left"], None)


async def test_who_stops_has_failed_and_the_status_says_so(start: Start) -> None:
    one, told = await start("one", profile="local"), list[str]()
    two = await start("two", one)
    assert (await one.status()).healthy
    for name, why in (
        ("one", "itself"),
        ("two", "only dead members"),
        ("x", "no member"),
    ):
        with pytest.raises(RefusedError, match=why):
            await one.membership.forget(name)
    one.subscribe(lambda change: told.append(change.kind.value))
    await two.stop()
    await wait_until(lambda: told == ["failed"])
    status = await one.status()
    assert (status.unreachable, status.healthy) == (("two",), False)


async def test_who_leaves_at_once_has_left_all_the_same(start: Start) -> None:
    """Even one that is just being taken in, and though nobody waits for its end."""
    one = await start("one")
    two = Cluster(seeds=[str(one.address)], name="two")
    await two.start()
    two.leave().addErrback(lambda _: None).cancel()
    await two.gone()
    await wait_until(lambda: all(m.status is Status.LEFT for m in one.members()[1:]))


async def test_a_user_event_reaches_all_and_no_disk(
    start: Start, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    monkeypatch.chdir(tmp_path)
    one = await start("one")
    followings = one.events(), (await start("two", one)).events()
    await one.event("deploy", b"\x00v1")
    for event in [await anext(each) for each in followings]:
        assert (event.name, event.payload) == ("deploy", b"\x00v1")
    with pytest.raises(RefusedError):
        await one.event("deploy", bytes(5000))
    assert os.listdir(tmp_path) == []


async def test_a_query_is_acked_by_all_and_answered_by_some(start: Start) -> None:
    one, asked = await start("one"), list[IncomingQuery]()

    async def none(question: IncomingQuery) -> None:
        asked.append(question)

    one.answer("upper", none)
    (await start("two", one)).answer("upper", lambda asked: asked.payload.upper())
    with pytest.raises(UsageError, match="3600 seconds"):
        await one.query("upper", timeout=10**400)
    replies = await one.query("upper", b"abc")
    assert {r.sender: r.payload for r in replies if not r.ack} == {"two": b"ABC"}
    assert {r.sender for r in replies if r.ack} == {"one", "two"}
    assert [question.source for question in asked] == ["one"]


async def test_a_broadcast_reaches_all_with_chat(start: Start, tmp_path: Path) -> None:
    """Those who come later, too: once, in its author's order."""
    one, casts = (
        await start("one", chat=True, data=tmp_path / "one"),
        list[BroadcastMessage](),
    )
    without = await start("without", one)
    await one.broadcast(b"\xff", "news")
    first = methodcaller("subscribe_broadcasts", casts.append)
    await start("two", one, first=first, chat=True, data=tmp_path / "two")
    await one.broadcast(b"late")
    await wait_until(lambda: len(casts) == 2)
    told = [(cast.key, cast.topic, cast.payload) for cast in casts]
    assert told == [(one.key, "news", b"\xff"), (one.key, "", b"late")]
    with pytest.raises(UsageError, match="8192"):
        await one.broadcast(bytes(9000))
    with pytest.raises(UsageError, match="a payload or a topic"):
        await one.broadcast(b"")
    assert (await one.status()).entries > 0 == (await without.status()).entries
    for call in first, methodcaller("broadcast", b""), methodcaller("broadcasts"):
        with pytest.raises(RefusedError, match="chat=True"):
            call(without)


async def test_a_folder_keeps_key_members_clocks(start: Start, tmp_path: Path) -> None:
    """So the others are found without a seed, and no event is obeyed twice."""
    two = await start("two", await start("one"), data=tmp_path)
    key, events = two.key, list[UserEvent]()
    await two.event("deploy")
    await two.leave()
    assert set(os.listdir(tmp_path)) == {"lock", "identity.json", "members.json"}
    first = methodcaller("subscribe_events", events.append)
    again = await start("two", first=first, data=tmp_path)
    await wait_until(lambda: alive(again) == {"one", "two"})
    assert (again.key, events) == (key, [])


async def test_keys_are_changed_on_all_while_they_run(start: Start) -> None:
    one = await start("one", keyring=[KEY])
    two = await start("two", one, keyring=[KEY])
    for operation in ("install", "use"):
        assert not (await one.membership.keys(operation, bytes(range(16, 32)))).problems
    for operation, why in ("melt", "install"), ("use", "16, 24 or 32"):
        with pytest.raises(UsageError, match=why):
            await one.membership.keys(operation)
    listed = await two.membership.keys("list")
    assert (listed.keys, listed.primary) == ({KEY: 2, OTHER_KEY: 2}, OTHER_KEY)


async def test_without_the_key_nobody_joins(start: Start) -> None:
    one = await start("one", keyring=[KEY])
    caller = Cluster(seeds=[str(one.address)], keyring=[OTHER_KEY])
    async with caller:
        with pytest.raises(RefusedError, match="could not join"):
            await caller.join()
        assert not (await caller.status()).healthy
        await start("three", caller, keyring=[OTHER_KEY])
        assert (await caller.status()).healthy, "a seed may be gone for ever"
    assert alive(one) == {"one"}


async def test_a_start_that_fails_names_arguments(start: Start, tmp_path: Path) -> None:
    """A member has no socket, so the path of its folder may be long."""
    one = await start("one", data=(folder := tmp_path / ("x" * 110)))
    for two, advice in (
        (Cluster(str(one.address)), "in use: choose another with listen=HOST:PORT"),
        (Cluster(advertise="0.0.0.0:1"), "^advertise=0.0.0.0:1: other members"),
        (
            Cluster(data=folder),
            "leave --data DIR`. or choose another directory with data=DIR",
        ),
        (Cluster("0.0.0.0:0", data=tmp_path / ("x" * 300)), "cannot use the data dir"),
    ):
        for why in advice, "once":
            with pytest.raises(GossipChatError, match=why):
                await two.start()
        with pytest.raises(UsageError, match="is gone"):
            two.members()
        with pytest.raises(RefusedError, match="gone"):
            await two.joined()


async def test_a_crash_is_told_though_the_member_was_leaving(start: Start) -> None:
    one = await start("one")
    one.leave()
    one.membership._fail()
    assert "a mistake in gossipchat" in str(await one.gone())


async def test_a_join_ends_with_its_member_during_a_look_up(start: Start) -> None:
    one = await start("one")
    joining = one.join("localhost:1")
    await one.stop()
    with pytest.raises(RefusedError, match="has stopped"):
        await joining


async def test_a_member_lives_as_long_as_its_service() -> None:
    services, one = MultiService(), Cluster(name="one")
    services.addService(ClusterService(one))
    services.startService()
    assert alive(one) == {"one"}
    taken = ClusterService(Cluster(str(one.address)))
    taken.startService()
    assert "in use" in str(await taken.cluster.gone())
    await services.stopService()
    assert await one.gone() is None


async def test_a_wrong_argument_is_named_and_changes_nothing(start: Start) -> None:
    one: Any = await start("one", tags={"role": "web"})
    calls: list[tuple[Callable[[], object], str]] = [
        (lambda: Cluster("127.0.0.1"), "HOST:PORT"),
        (lambda: Cluster("0.0.0.0:0"), "no keys"),
        (lambda: Cluster(keyring=["short"]), "base64"),
        (lambda: Cluster(tags={"gc": "x"}), "gc"),
        (lambda: Cluster(chat=True), "folder"),
        (lambda: Cluster(discover=True), "give keyring"),
        (lambda: Cluster(overrides={"membership": {"haste": 1}}), "unknown setting"),
        (lambda: Cluster(overrides={"kitchen": {}}), "membership, replication"),
        (lambda: Cluster(reactor=asyncio), "reactor is"),
        (lambda: one.set_tags({"http": 8080}), "put is"),
        (lambda: one.set_tags({}, "role"), "drop is"),
        (lambda: one.event(b"deploy"), "name is"),
        (lambda: one.query("load", 5), "payload is"),
        (lambda: one.subscribe(asyncio.sleep), "watcher is"),
        (lambda: one.answer("load", b"5"), "answerer is"),
        (lambda: one.broadcast("text"), "payload is"),
        (lambda: one.subscribe(None), "watcher is"),
        (lambda: one.set_tags({1: "x"}), "put is"),
        (lambda: one.set_tags([("a", "b")]), "put is"),
        (lambda: one.set_tags({}, [7]), "drop is"),
        (lambda: one.event("deploy", coalesce=1), "coalesce is"),
        (lambda: one.query("load", timeout=True), "timeout is"),
        (lambda: one.query("load", timeout=float("nan")), "^query: timeout is nan, "),
        (lambda: Cluster(keyring=KEY), "keyring is str, but"),  # it may be logged
        (lambda: one.join(7946), "seeds is"),
        (lambda: one.membership.member_named([]), "name is"),
        (lambda: Cluster("a:" + "9" * 5000), "65535"),
        (lambda: one.membership.forget(5), "name is"),
    ]
    for call, why in calls:
        with pytest.raises(UsageError, match=why):
            call()
    with pytest.raises(TypeError, match="nonsense"):
        one.query(nonsense=1)
    assert one.members()[0].tags["role"] == "web"
    assert one.membership.recent_events() == []
