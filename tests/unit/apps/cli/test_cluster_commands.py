"""Tests for the commands that inspect and manage the cluster."""

import base64
import json
import re
import stat
from pathlib import Path

import pytest
from msgspec.structs import replace

from gossipchat.base.types import NodeName
from gossipchat.client.formatting.cluster import format_status
from gossipchat.cluster.membership.events import QueryReply, Status
from tests.fakes import FakeNode
from tests.unit.apps.cli.builders import run, run_on, start_on
from tests.unit.server.conftest import ServedNode

KEY = base64.b64encode(bytes(range(32))).decode()
KEY_PATTERN = re.compile(r"[A-Za-z0-9+/]{43}=")
BOB = NodeName("bob")


# --- Status and members ---------------------------------------------------------------


async def test_status_prints_the_documented_fields(served: ServedNode) -> None:
    (status,) = (await run_on(served, "status", "--json")).rows

    fields = (
        "name refused_name id members healthy unreachable links linked"
        " entries behind storage memory warnings frontends uptime_s counts"
        " started_ms checks"
        " relayed relays relay_clients proxy team files backfill is_leaving"
    )
    assert set(status) == set(fields.split())
    assert set(status["members"]) == {"alive", "suspect", "dead", "left"}
    assert set(status["storage"]) == {"ok", "bytes"}
    assert (await run_on(served, "status")).lines[0].startswith("alice has been up")


async def test_members_command_prints_a_table_without_the_identity_tag(
    served: ServedNode,
) -> None:
    served.node.update_member(
        FakeNode.make_member("bartholomew", role="web", gc="secret")
    )

    assert (await run_on(served, "members")).lines == [
        "NAME         STATUS  ADDRESS         RTT      TAGS",
        "alice        alive   127.0.0.1:1534  12.5 ms",
        "bartholomew  alive   127.0.0.1:2212  12.5 ms  role=web",
    ]
    members = (await run_on(served, "members", "--json")).rows
    fields = (
        "name id address relayed route via status is_responding incarnation rtt_ms"
        " tags since cause"
        " time is_server parent has_seen_go"
    )
    assert [set(member) for member in members] == [set(fields.split())] * 2


async def test_member_filters_match_entire_values_as_in_serf(
    served: ServedNode,
) -> None:
    """A missing tag counts as empty, and Serf's "failed" is a synonym for "dead"."""
    served.node.update_member(FakeNode.make_member("bob", role="web"))
    served.node.update_member(
        FakeNode.make_member("bobby", Status.DEAD, role="webmail")
    )

    async def names(*options: str) -> list[str]:
        members = await run_on(served, "members", "--json", *options)
        return [member["name"] for member in members.rows]

    assert await names("--tag", "role=web") == ["bob"]
    assert await names("--tag", "role=", "--name", "[a-z]+") == ["alice"]
    assert await names("--status", "failed") == ["bobby"]
    assert await names("--status", "alive|dead", "--name", "bob.*") == ["bob", "bobby"]

    invalid = await run_on(served, "members", "--name", "(")
    assert invalid.status == 2
    assert "--name (" in invalid.error_line


@pytest.mark.full
async def test_members_command_with_follow_prints_the_list_and_then_each_change(
    served: ServedNode,
) -> None:
    follower = start_on(served, "members", "--follow", "--json")
    await follower.wait_for_lines(1)

    served.node.update_member(FakeNode.make_member("bob"))
    await follower.wait_for_lines(2)
    served.node.update_member(FakeNode.make_member("bob", Status.DEAD))
    await follower.wait_for_lines(3)

    assert [row["status"] for row in follower.rows] == ["alive", "alive", "dead"]
    assert [bool(row["time"]) for row in follower.rows] == [False, True, True]
    assert await follower.interrupt() == 130
    assert follower.errors == b""


@pytest.mark.full
async def test_members_command_with_follow_prints_only_visible_changes(
    served: ServedNode,
) -> None:
    follower = start_on(served, "members", "--follow")
    await follower.wait_for_lines(1)
    bob = FakeNode.make_member("bob")

    served.node.update_member(bob)
    await follower.wait_for_lines(2)
    served.node.update_member(replace(bob, tags={**bob.tags, "gc-run": "2"}))
    served.node.update_member(FakeNode.make_member("carol"))
    await follower.wait_for_lines(3)

    assert "carol" in follower.lines[2]
    assert await follower.interrupt() == 130


async def test_reachability_command_fails_if_a_member_does_not_respond(
    served: ServedNode,
) -> None:
    assert (await run_on(served, "reachability")).lines == ["alice responded"]
    served.node.update_member(FakeNode.make_member("bob", Status.SUSPECT))

    command = await run_on(served, "reachability", "--json")

    assert command.rows == [
        {"acked": ["alice"], "unresponsive": ["bob"], "indirect": []}
    ]
    assert command.status == 1
    assert "1 of 2 live members did not respond directly: bob" in command.error_line


async def test_reachability_command_says_who_responds_only_via_others(
    served: ServedNode,
) -> None:
    bob = FakeNode.make_member("bob", Status.ALIVE)
    served.node.update_member(replace(bob, is_indirect=True))

    command = await run_on(served, "reachability")

    assert command.lines[-1] == "bob did not respond directly, only via others"
    assert command.status == 1


@pytest.mark.parametrize(
    ("alive", "links", "expected"),
    [
        (1, 0, "no one else is online"),
        (2, 0, "no links to others"),
        (2, 1, "messages are getting through"),
    ],
)
async def test_status_says_that_messages_get_through_only_if_there_is_a_link(
    served: ServedNode, alive: int, links: int, expected: str
) -> None:
    status = await served.node.member.health.status()

    lines = format_status(replace(status, members={"alive": alive}, links=links))

    assert f"healthy      {expected}" in lines


async def test_status_stays_short_when_hundreds_of_members_are_dead(
    served: ServedNode,
) -> None:
    status = await served.node.member.health.status()
    names = tuple(NodeName(f"web-{number}") for number in range(500))

    lines = format_status(replace(status, unreachable=names))

    assert max(map(len, lines)) < 120
    assert any("and 496 more" in line for line in lines)


async def test_rtt_command_uses_the_local_node_if_the_second_member_is_omitted(
    served: ServedNode,
) -> None:
    served.node.update_member(FakeNode.make_member("bob"))

    to_local = await run_on(served, "rtt", "bob", "--json")
    between_two = await run_on(served, "rtt", "alice", "bob")

    assert to_local.rows == [{"from": "bob", "to": "alice", "ms": 12.5}]
    assert between_two.lines == ["alice to bob: 12.500 ms"]


# --- Membership and tags --------------------------------------------------------------


async def test_join_succeeds_if_any_address_responds(served: ServedNode) -> None:
    one_responds = await run_on(served, "join", "a:7946", "b:1", "--json")
    none_respond = await run_on(served, "join", "b:1")

    assert one_responds.rows == [{"joined": 1}]
    assert none_respond.status == 1
    assert "no seed responded" in none_respond.error_line


async def test_forget_removes_a_dead_member(served: ServedNode) -> None:
    served.node.update_member(FakeNode.make_member("bob", Status.DEAD))

    command = await run_on(served, "cluster", "forget", "bob")

    assert command.lines == ["Removed bob from the member list."]
    assert served.node.member.members.names() == ["alice"]


@pytest.mark.parametrize("name", ["leave", "stop"])
async def test_leave_and_stop_commands_make_the_node_leave(
    served: ServedNode, name: str
) -> None:
    command = await run_on(served, name)

    assert command.lines == ["Stopped alice. It will rejoin when you start it again."]
    assert served.node.has_left


async def test_tags_command_prints_the_resulting_tags(served: ServedNode) -> None:
    after_set = await run_on(served, "tags", "set", "role=web", "a=b=c")
    after_remove = await run_on(served, "tags", "remove", "a", "--json")

    assert after_set.lines == ["a=b=c role=web"]
    assert after_remove.rows == [{"tags": {"role": "web"}}]


# --- The owner of a key ---------------------------------------------------------------


@pytest.mark.parametrize("version", ["1.0.0", "1.1.0"])
async def test_owner_through_an_earlier_release_says_that_the_node_is_too_old(
    served: ServedNode, monkeypatch: pytest.MonkeyPatch, version: str
) -> None:
    monkeypatch.setattr("gossipchat.server.api.connection.__version__", version)

    command = await run_on(served, "cluster", "owner", "k")

    assert command.status == 1
    assert f"the node runs gossipchat {version}" in command.error_line


async def test_owner_rejects_a_key_that_is_not_utf8_as_request_does(
    served: ServedNode,
) -> None:
    owner = start_on(served, "cluster", "owner", "\udcff")
    request = start_on(served, "request", "echo", "--key", "\udcff")

    assert await owner.ended == await request.ended == 2
    assert owner.error_line == request.error_line


# --- Keys -----------------------------------------------------------------------------


async def test_keys_command_rotates_keys_but_cannot_remove_the_primary_key(
    served: ServedNode,
) -> None:
    for operation in ("install", "use"):
        assert (await run_on(served, "keys", operation, KEY)).status == 0

    (result,) = (await run_on(served, "keys", "list", "--json")).rows
    assert (result["primary"], result["keys"][KEY], result["members"]) == (KEY, 1, 1)
    assert f"{KEY}  1/1      primary" in (await run_on(served, "keys", "list")).lines

    removal = await run_on(served, "keys", "remove", KEY)
    assert removal.status == 1
    assert "switch to another key first" in removal.error_line


async def test_keys_command_reads_the_key_from_standard_input(
    served: ServedNode,
) -> None:
    await run_on(served, "keys", "install", KEY)

    assert (await run_on(served, "keys", "use", "-", stdin=f"{KEY}\n")).status == 0
    assert (await run_on(served, "keys", "use", "-", stdin="")).status == 2


async def test_keygen_prints_a_new_32_byte_key_each_time() -> None:
    (text_key,) = (await run("keygen")).lines
    (result,) = (await run("keygen", "--json")).rows

    assert KEY_PATTERN.fullmatch(text_key)
    assert KEY_PATTERN.fullmatch(result["key"])
    assert text_key != result["key"]


async def test_keygen_writes_a_private_keyring_and_never_overwrites_it(
    tmp_path: Path,
) -> None:
    data_dir = tmp_path / "new"
    keyring = data_dir / "keyring.json"

    command = await run("keygen", "--write", "--data", str(data_dir))
    assert command.status == 0
    assert "restart" in command.lines[0]
    (key,) = json.loads(keyring.read_text(encoding="ascii"))
    assert KEY_PATTERN.fullmatch(key)
    assert stat.S_IMODE(keyring.stat().st_mode) == 0o600
    assert stat.S_IMODE(data_dir.stat().st_mode) == 0o700

    second_attempt = await run("keygen", "--write", "--data", str(data_dir))
    assert second_attempt.status == 1
    assert str(keyring) in second_attempt.error_line
    assert json.loads(keyring.read_text(encoding="ascii")) == [key]


async def test_keygen_reports_an_unwritable_path_in_one_line(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("not a directory", encoding="ascii")

    command = await run("keygen", "--write", "--data", str(tmp_path / "file" / "data"))

    assert command.status == 1
    assert "keyring.json" in command.error_line


# --- Events and queries ---------------------------------------------------------------


async def test_event_command_sends_an_optional_payload(served: ServedNode) -> None:
    (event,) = (await run_on(served, "event", "deploy", "grün", "--json")).rows
    assert list(event) == ["name", "payload", "ltime", "time"]
    assert base64.b64decode(event["payload"]).decode() == "grün"

    without_payload = await run_on(served, "event", "restart")
    assert without_payload.lines == ["Sent event restart."]
    assert served.node.received_events[1].payload == b""


@pytest.mark.full
async def test_events_command_lists_past_events_or_follows_new_ones(
    served: ServedNode,
) -> None:
    served.node.receive_event("early", b"1")
    assert (await run_on(served, "events")).lines == ["2023-11-14 22:13 early 1"]

    follower = start_on(served, "events", "--follow", "--json")
    while not served.node.watchers:
        await run("version")  # Let the reactor run until the follower has subscribed.
    served.node.receive_event("late", b"\xff\x1b[31m")

    await follower.wait_for_lines(1)
    assert follower.rows[0]["name"] == "late"
    assert await follower.interrupt() == 130


async def test_query_prints_escaped_replies_followed_by_totals(
    served: ServedNode,
) -> None:
    served.node.replies = [
        QueryReply(BOB, None, ack=True),
        QueryReply(BOB, b"\x1b[31m", ack=False),
    ]

    as_text = await run_on(served, "query", "uptime", "--timeout", "1")
    as_json = await run_on(served, "query", "uptime", "--json")

    assert as_text.lines == [
        "bob acknowledged",
        "bob: \\x1b[31m",
        "1 acknowledged, 1 responded",
    ]
    assert as_json.rows[0] == {"from": "bob", "payload": None, "ack": True}
    assert len(as_json.rows) == 2


async def test_query_names_the_members_that_it_asked_in_vain_and_still_succeeds(
    served: ServedNode,
) -> None:
    for name, role in (("bob", "web"), ("cara", "web-2"), ("dan", "db")):
        served.node.update_member(FakeNode.make_member(name, role=role))
    dead = replace(FakeNode.make_member("eve", role="web"), status=Status.DEAD)
    served.node.update_member(dead)
    served.node.replies = [QueryReply(BOB, None, ack=True)]

    by_tag = await run_on(served, "query", "deploy", "--tag", "role=^web", "--json")
    by_name = await run_on(served, "query", "deploy", "--node", "eve", "--node", "zed")

    assert (by_tag.status, by_name.status) == (0, 0)
    assert by_tag.errors.decode().splitlines() == [
        "gossipchat: acknowledged, but did not respond: bob",
        "gossipchat: stayed silent: cara",
    ]
    assert by_name.errors == b"gossipchat: stayed silent: eve and zed\n"


async def test_query_can_be_filtered_by_member_name_and_tag(served: ServedNode) -> None:
    served.node.replies = [QueryReply(BOB, None, ack=True)]
    query = ("query", "uptime", "--timeout", "1", "--tag", "role=^web$")

    with_bob = await run_on(served, *query, "--node", "bob", "--node", "eve")
    assert with_bob.lines == ["bob acknowledged", "1 acknowledged, 0 responded"]
    assert served.node.query_filters[-1] == (("bob", "eve"), {"role": "^web$"})

    without_bob = await run_on(served, *query, "--node", "eve")
    assert without_bob.lines == ["0 acknowledged, 0 responded"]

    assert (await run_on(served, "query", "uptime", "--tag", "web")).status == 2
