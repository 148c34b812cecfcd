"""Tests that a person with modified software cannot keep a team from removing them."""

import os
import threading
from contextlib import ExitStack, suppress
from itertools import cycle

import pytest

from gossipchat.base.types import MAX_SEQ
from gossipchat.chat.team.sync.exchange import FIRST_ID, LAST_ID
from gossipchat.chat.team.sync.keys import ClusterKey
from gossipchat.cluster.wire import frames
from testbed.lab import Lab, NodeProcess
from testbed.lab.metrics import http_request
from testbed.lab.teams import key_of, remove, wait_for_common_key
from testbed.team_builder import TeamBuilder
from tests.e2e.faults.attackers import in_background
from tests.e2e.hostile.link import LinkClosedError
from tests.e2e.hostile.statements import HostileSigner

pytestmark = [pytest.mark.processes, pytest.mark.cold_start]

MANY_FEEDS = [(2**40 + epoch, 1) for epoch in range(1000)]
"""Enough (epoch, seq) feed positions to make a roster statement about 50 kB long."""

EXTREME_FEEDS = [(0, 1), (2**63, MAX_SEQ), (2**64 - 1, MAX_SEQ)]

FLOOD_INTERVAL = 0.003
"""Seconds between the attacker's statements, which is far less than a node needs to
process one."""

MEMORY_LIMIT = 200_000_000


def nicks_on(node: NodeProcess) -> set[str]:
    return {row["nick"] for row in node.stream("people")}


@pytest.mark.promise("team-members")
def test_member_can_be_removed_while_flooding_every_node_with_team_frames(
    lab: Lab,
) -> None:
    """
    The attacker's fake history makes the removal too large to be flooded.

    The nodes therefore have to fetch it from each other, while the attacker gives each
    of them different statements to pass on.
    """
    team = TeamBuilder.of("anna", "bert", "cara", "evil")
    evil = HostileSigner(team, "evil")
    former = map(evil.invent_former_device, (MANY_FEEDS, EXTREME_FEEDS))
    team.statements.append(evil.device_list(list(former)))
    nodes = lab.start_team(team, "anna", "bert", "cara")
    anna = nodes[0]
    roster = team.roster
    old_key = key_of(anna)

    with ExitStack() as stack:
        links = [stack.enter_context(evil.link_to(node)) for node in nodes]

        def flood(stop: threading.Event) -> None:
            for link in cycle(links):
                if stop.wait(FLOOD_INTERVAL):
                    return
                statements = (evil.device_list().encoded,)
                key = ClusterKey.sign(roster, team.identities["evil"], os.urandom(32))
                attack: list[frames.Frame] = [
                    frames.SignedKey(encoded=key.encoded),
                    frames.InviteQuery(inviter=bytes(16), payload=os.urandom(100)),
                    frames.RosterStatements(statements=statements),
                    frames.RosterDigest(digest=os.urandom(32)),
                    frames.RosterQuery(after=FIRST_ID, through=LAST_ID, held=b""),
                ]
                with suppress(LinkClosedError):
                    link.send(b"".join(map(frames.encode_frame, attack)))

        stack.enter_context(in_background(flood))
        lab.wait_for_each(nodes, lambda node: node.counter("roster.changes") >= 10)
        anna.say("during the flood")
        lab.wait_for_texts(nodes, "during the flood")

        remove(anna, team, "evil")
        lab.wait_for_each(nodes, lambda node: "evil" not in nicks_on(node))

    wait_for_common_key(nodes, other_than=[old_key])
    assert all(node.peak_memory() < MEMORY_LIMIT for node in nodes)


@pytest.mark.promise("limits")
def test_flooder_is_paused_and_named_and_removing_them_makes_the_nodes_healthy(
    lab: Lab,
) -> None:
    team = TeamBuilder.of("anna", "bert", "evil")
    settings = "replication.allowance_bytes = 2_000_000\nchat.say_rate = 0"
    options = (*lab.config_option(settings), "--metrics", "tcp:0")
    anna, bert, evil = lab.start_team(team, "anna", "bert", "evil", options=options)
    honest = (anna, bert)
    anna.say("before the flood")

    evil.say_many([f"{number} {'x' * 20_000}" for number in range(60)])

    lab.wait_for_each(honest, lambda node: "messages_refused" in node.warning_codes())
    status = anna.status()
    assert not status["healthy"]
    assert "messages from evil are paused" in status["warnings"][0]["text"]
    assert http_request(anna, "/readyz")[0] == 200
    assert "used up their allowance" in str(evil.status()["warnings"])
    assert not evil.status()["healthy"]
    bert.say("during the flood")
    lab.wait_for(lambda: "during the flood" in anna.texts())
    assert "before the flood" in anna.texts()
    assert len(anna.texts()) < 40

    remove(anna, team, "evil")

    lab.wait_for_each(honest, lambda node: "evil" not in nicks_on(node))
    lab.wait_for_each(honest, lambda node: node.status()["healthy"])


@pytest.mark.promise("admins")
def test_removing_fake_people_who_ask_to_leave_does_not_exhaust_the_roster_budget(
    lab: Lab,
) -> None:
    """
    A malicious admin invites fake people who ask to leave. Each removal has to list the
    person's former devices and takes about 1 MB, so the owner's node must not remove
    them automatically while the roster is nearly full.
    """
    team = TeamBuilder.of("anna", "bert", "evil", admins=["evil"])
    feeds = [(2**40 + epoch, 1) for epoch in range(5500)]
    for number in range(14):
        team.invite(f"puppet{number}", by="evil")
        puppet = HostileSigner(team, f"puppet{number}")
        former = [puppet.invent_former_device(feeds)]
        team.statements.append(puppet.device_list(former, is_leaving=True))
    (anna,) = lab.start_team(team, "anna")

    # An edit waits for any automatic removal that is in progress.
    assert anna.request("role", user="bert", role="admin", out_of_date=True)["is_done"]
    assert len(anna.stream("team")[0]["leaving"]) == 14
    assert "roster is nearly full" in str(anna.request("status")["warnings"])

    anna.run_json("team", "remove", "evil", "--discard", "all", "--out-of-date")
    assert nicks_on(anna) == {"anna", "bert"}
    assert "roster is nearly full" not in str(anna.request("status")["warnings"])


def test_person_with_too_many_feeds_is_removed_after_a_warning(lab: Lab) -> None:
    team = TeamBuilder.of("anna", "evil")
    evil = HostileSigner(team, "evil")
    feeds = [(2**40 + epoch, 1) for epoch in range(3000)]
    for _ in range(2):
        team.statements.append(evil.device_list([evil.invent_former_device(feeds)]))
    (anna,) = lab.start_team(team, "anna")

    assert not anna.request("remove", user="evil", keep=[], out_of_date=True)["is_done"]
    assert "evil" in nicks_on(anna)

    result = anna.run_in_process("team", "remove", "evil", "--out-of-date")
    assert "would discard up to" in result.stderr
    assert nicks_on(anna) == {"anna"}


@pytest.mark.promise("theft")
def test_removal_by_id_ignores_a_device_that_is_named_after_that_id(lab: Lab) -> None:
    team = TeamBuilder.of("anna", "bert")
    team.link("stolen", to="bert")
    stolen = team.device("stolen").hex()
    team.link(stolen, to="bert")
    anna, _ = lab.start_team(team, "anna", stolen)

    assert anna.request("remove", user="bert", device=stolen)["is_done"]

    (bert,) = (row for row in anna.stream("people") if row["nick"] == "bert")
    remaining = {device["id"] for device in bert["devices"]}
    assert remaining == {team.device(name).hex() for name in ("bert", stolen)}
