"""What people are told when a server, or a computer with a webhook, is unreachable."""

import re
from typing import Any, cast

import pytest
from msgspec.structs import replace
from twisted.internet.defer import Deferred

from gossipchat.base.types import Address, relayed_address
from gossipchat.base.warnings import (
    CLOCKS_DISAGREE,
    MEMBER_CANNOT_STORE,
    NOT_DELIVERING,
    RESTART_SECONDS,
    Problem,
    WarningKind,
)
from gossipchat.chat.node.services.alerts.webhooks import AddWebhook, Destination
from gossipchat.chat.team.identity.statements import MAX_WEBHOOKS_PER_BOT, ServerProfile
from gossipchat.chat.warnings import DEVICE_ADDED, SILENCE_SECONDS
from gossipchat.cluster.member.monitoring.flapping import FLAP_COUNT
from gossipchat.cluster.member.monitoring.status_watch import StatusWatch
from gossipchat.cluster.member.monitoring.warning_list import (
    CHECK_INTERVAL,
    IDLE_CHECK_INTERVAL,
)
from gossipchat.cluster.membership.events import Status
from gossipchat.cluster.membership.identity import RUN_TAG
from gossipchat.server.api.cluster_caller import ClusterCaller
from testbed.deferreds import result_of
from testbed.team_builder import TeamBuilder
from tests.inline_team import InlineTeam, TeamNode
from tests.multinode.phones import Phone
from tests.unit.server.api.builders import InMemoryClient, items
from tests.unit.server.irc.builders import Server

LOST = ("The server monitor is unreachable", "Alerts in #ops cannot arrive.")
FLAPPING = (
    "The server monitor is unreachable, on and off",
    "Alerts in #ops may be delayed or lost.",
)
PARTITIONED = "anna and the server monitor are unreachable"
UNROUTABLE = Address("fe80::1", 7946)


@pytest.fixture
def team() -> InlineTeam:
    builder = TeamBuilder.of("anna", "bert")
    builder.add_server("hub")
    builder.add_server("monitor")
    team = InlineTeam(builder)
    for node in team.nodes.values():
        node.member.frontends["web"] = "http://127.0.0.1:8080/"
        report(node, Status.ALIVE, *team.nodes.values())
        node.webhooks.start()
        start_watching(node)
    request = AddWebhook(destination=Destination(name="#ops"), nick="alerts")
    team["anna"].host_requests.ask(team["monitor"].key, request)
    team.run()
    return team


def report(node: TeamNode, status: Status, *others: TeamNode) -> None:
    for other in others:
        node.update_member(replace(node.make_member(other.name, status), key=other.key))


def lose(node: TeamNode, *others: TeamNode, at: float, **fields: Any) -> None:
    """Report members as dead. A time of 0 means that the node was asleep."""
    for other in others:
        dead = replace(node.make_member(other.name, Status.DEAD), key=other.key)
        node.update_member(replace(dead, changed_at=at, **fields))


def return_at(node: TeamNode, other: TeamNode, at: float) -> None:
    alive = node.make_member(other.name)
    node.update_member(replace(alive, key=other.key, changed_at=at))


def start_run(node: TeamNode, other: TeamNode, run: int) -> None:
    alive = node.make_member(other.name)
    node.update_member(replace(alive, key=other.key, tags={RUN_TAG: str(run)}))


def fail_once(node: TeamNode, other: TeamNode, *, run: int, next_run: int) -> None:
    """Report a member as dead for three seconds."""
    lose(node, other, at=100, tags={RUN_TAG: str(run)})
    node.clock.pump([1] * 3)
    start_run(node, other, next_run)


def shown_later(node: TeamNode) -> list[tuple[str, list[str]]]:
    """Return the warnings once their delays are over."""
    shown(node)
    node.clock.pump([1] * int(RESTART_SECONDS))
    return shown(node)


def start_watching(node: TeamNode) -> None:
    node.member.warnings.start()
    node.warning_notifications.start()


def shown(node: TeamNode) -> list[tuple[str, list[str]]]:
    warnings = node.api.call("status")["warnings"]
    return [(each["code"], each["rooms"]) for each in warnings]


@pytest.mark.full
@pytest.mark.parametrize("status", [Status.DEAD, Status.LEFT])
def test_lost_server_is_shown_after_seconds_and_notifies_once_after_a_minute(
    team: InlineTeam, status: Status
) -> None:
    bert = team["bert"]
    phone = Phone(bert)
    # Nobody else answers, so these losses do not add up to flapping.
    outages = [
        (4, 40, []),
        (4, 40, []),
        (4, 200, [LOST]),
        (4, 70, [LOST]),
        (64, 56, [LOST]),
    ]
    for recovery, seconds, expected in outages:
        report(bert, Status.ALIVE, team["monitor"])
        assert shown(bert) == []
        assert phone.after(recovery) == []
        report(bert, status, team["monitor"])
        assert shown(bert) == []
        assert phone.after(int(RESTART_SECONDS)) == []
        assert shown(bert) == [("server_unreachable", ["#ops"])]
        assert not bert.api.call("status")["healthy"]
        assert phone.after(seconds) == expected

    bert.restart()
    start_watching(bert)
    assert Phone(bert).after(100) == []
    assert shown(bert) == [("server_unreachable", ["#ops"])]


@pytest.mark.full
def test_laptop_that_is_offline_or_asleep_notifies_nobody_but_a_lone_server_does(
    team: InlineTeam,
) -> None:
    anna, bert, hub, monitor = team.nodes.values()
    laptop = Phone(bert)
    hosted = Phone(hub, team.host("wren", on="hub"))
    for other in (anna, hub, monitor):
        lost = bert.make_member(other.name, Status.DEAD)
        bert.update_member(replace(lost, key=other.key, address=UNROUTABLE))
    report(hub, Status.DEAD, anna, bert, monitor)
    assert laptop.after(100) == []
    assert hosted.after(100) == [LOST]

    report(bert, Status.ALIVE, hub)
    bert.clock.advance(3600)
    assert laptop.after(30) == []
    assert laptop.after(32 + int(RESTART_SECONDS)) == [LOST]


def test_lone_laptop_on_its_usual_network_notifies_the_first_client_that_connects(
    team: InlineTeam,
) -> None:
    anna, bert, hub, monitor = team.nodes.values()
    report(bert, Status.DEAD, anna, hub, monitor)
    bert.clock.pump([1] * 100)
    report(bert, Status.ALIVE, hub)

    ((title, body),) = Phone(bert).after()
    assert re.fullmatch("The servers hub.* monitor are unreachable", title)
    assert body == f"{LOST[1]} No other device is reachable."
    assert Phone(bert).after() == []


@pytest.mark.full
def test_notification_is_retried_only_while_the_outage_lasts(team: InlineTeam) -> None:
    phone = Phone(team["bert"])
    for status, expected in [(Status.ALIVE, []), (Status.DEAD, [LOST])]:
        phone.is_reachable = False
        report(team["bert"], Status.DEAD, team["monitor"])
        phone.after(100)
        report(team["bert"], status, team["monitor"])
        phone.is_reachable = True
        assert phone.after(100) == expected


@pytest.mark.full
def test_webhook_on_a_lost_laptop_is_only_shown_in_rooms_that_the_person_can_see(
    team: InlineTeam,
) -> None:
    anna, bert, *_ = team.nodes.values()
    anna.api.call("create_room", room="board", private=True)
    anna.api.call("add_webhook", room="&board", nick="ci", confirm=True)
    public = anna.api.call("add_webhook", room="#lobby", nick="ci")
    team.run()
    irc = Server(bert).sign_in("bert")
    phone = Phone(bert)

    report(bert, Status.LEFT, anna)

    assert phone.after(100) == []
    assert shown(bert) == [("webhook_host_unreachable", ["#lobby"])]
    report(bert, Status.LEFT, anna)  # A fake node reports its status only now.
    assert "NOTICE #lobby :Warning: The computer anna" in str(irc.receive())
    anna.api.call("remove_webhook", webhook=public["id"])
    anna.api.call("input", room="&board", text="/invite bert")
    team.run()
    bert.api.call("join", room="&board")
    assert shown(bert) == [("webhook_host_unreachable", ["&board"])]


@pytest.mark.full
def test_open_client_is_told_of_a_warning_that_only_its_person_can_see(
    team: InlineTeam,
) -> None:
    anna, bert, *_ = team.nodes.values()
    anna.api.call("create_room", room="board", private=True)
    anna.api.call("add_webhook", room="&board", nick="ci", confirm=True)
    anna.api.call("input", room="&board", text="/invite bert")
    team.run()
    bert.api.call("join", room="&board")
    # The fake member's own watch reports at once, without polling.
    bert.member.status_watch = StatusWatch(bert.clock, bert.member.health.status)
    client = InMemoryClient(bert)
    client.request(1, "watch_status")

    report(bert, Status.LEFT, anna)
    bert.clock.pump([1] * 2 * int(RESTART_SECONDS))

    assert bert.member.warnings.list() == ()
    latest = items(client.receive())[-1]
    assert [each["rooms"] for each in latest["warnings"]] == [["&board"]]


@pytest.mark.parametrize(
    ("died_at", "has_crashed", "is_partition"),
    [
        pytest.param((100, 103), False, True, id="together"),
        pytest.param((100, 500), False, False, id="one-after-the-other"),
        pytest.param((100, 100), True, False, id="processes-have-exited"),
        pytest.param((-5, -5), False, False, id="before-this-node-started"),
    ],
)
def test_only_members_that_fall_silent_together_count_as_a_partition(
    team: InlineTeam, died_at: tuple[int, int], has_crashed: bool, is_partition: bool
) -> None:
    anna, bert, _, monitor = team.nodes.values()

    for other, time in zip((anna, monitor), died_at, strict=True):
        lose(bert, other, at=time, crash_confirmed=has_crashed)

    assert shown(bert) == []
    code = "partition" if is_partition else "server_unreachable"
    assert shown_later(bert) == [(code, ["#ops"])]


def test_laptops_that_go_together_are_only_listed_even_if_they_were_the_last(
    team: InlineTeam,
) -> None:
    anna, bert, hub, monitor = team.nodes.values()
    lose(hub, anna, bert, at=100)

    assert shown_later(hub) == [("went_offline", [])]
    (warning,) = hub.member.warnings.list()
    assert (warning.is_quiet, warning.is_outage) == (True, False)
    assert not warning.is_separation

    lose(hub, monitor, at=50, crash_confirmed=True)
    assert shown_later(hub) == [("server_unreachable", ["#ops"]), ("went_offline", [])]


@pytest.mark.parametrize(
    ("lost_at", "back_at", "expected"),
    [
        pytest.param(100, None, [("went_offline", [])], id="watched"),
        pytest.param(0, None, [], id="first-laptop-of-the-morning"),
        pytest.param(100, 200, [], id="after-a-commute"),
    ],
)
def test_node_says_that_colleagues_went_offline_only_if_it_saw_them_go(
    team: InlineTeam, lost_at: int, back_at: int | None, expected: object
) -> None:
    anna, bert, hub, monitor = team.nodes.values()

    lose(hub, anna, bert, at=lost_at)
    if back_at:
        lose(hub, monitor, at=lost_at)
        return_at(hub, monitor, at=back_at)

    assert shown_later(hub) == expected


@pytest.mark.full
def test_cut_cable_gives_one_warning_and_one_notification(team: InlineTeam) -> None:
    anna, bert, hub, monitor = team.nodes.values()
    phone = Phone(bert)

    lose(bert, anna, hub, monitor, at=100)

    assert shown_later(bert) == [("partition", ["#ops"])]
    ((title, body),) = phone.after(100)
    assert title.startswith("anna, the server hub")
    assert body.startswith(LOST[1])

    # After a sleep, the node knows only that the servers are missing.
    lose(bert, anna, hub, monitor, at=0)
    assert shown(bert) == [("server_unreachable", ["#ops"])]
    assert phone.after(100) == []


@pytest.mark.full
def test_crash_just_after_a_partition_has_its_own_notification(
    team: InlineTeam,
) -> None:
    anna, bert, _, monitor = team.nodes.values()
    phone = Phone(bert)
    lose(bert, anna, monitor, at=100)
    assert len(phone.after(70)) == 1
    report(bert, Status.ALIVE, anna, monitor)
    phone.after(4)

    lose(bert, monitor, at=200, crash_confirmed=True)

    assert phone.after(70) == [LOST]


def test_laptop_that_wakes_and_reaches_nobody_has_one_warning_for_all_lost_alerts(
    team: InlineTeam,
) -> None:
    anna, bert, hub, monitor = team.nodes.values()
    anna.api.call("add_webhook", room="#lobby", nick="ci")
    team.run()

    lose(bert, anna, hub, monitor, at=0)

    assert shown_later(bert) == [("server_unreachable", ["#lobby", "#ops"])]


@pytest.mark.full
def test_quick_restart_of_a_relay_gives_no_warning_about_those_behind_it(
    team: InlineTeam,
) -> None:
    anna, bert, hub, monitor = team.nodes.values()
    lose(bert, hub, at=100, crash_confirmed=True)
    lose(bert, anna, monitor, at=103, address=relayed_address(anna.key))

    for returning in (hub, monitor, anna):
        for _ in range(int(SILENCE_SECONDS) - 1):
            assert shown(bert) == []
            bert.clock.advance(1)
        return_at(bert, returning, at=110)


def test_computer_without_a_network_says_only_that_and_nothing_once_it_is_back(
    team: InlineTeam,
) -> None:
    anna, bert, hub, monitor = team.nodes.values()
    lose(bert, anna, hub, monitor, at=100, address=UNROUTABLE)
    assert shown_later(bert) == [("offline", ["#ops"])]

    lose(bert, anna, hub, monitor, at=100)
    assert shown(bert) == []
    return_at(bert, hub, at=200)
    assert shown(bert) == []
    return_at(bert, monitor, at=201)
    assert shown_later(bert) == []


def test_computer_without_a_network_says_so_before_every_member_is_dead(
    team: InlineTeam,
) -> None:
    anna, bert, hub, monitor = team.nodes.values()
    lose(bert, anna, at=100, address=UNROUTABLE, status=Status.SUSPECT)
    lose(bert, hub, monitor, at=100, address=UNROUTABLE)
    assert shown_later(bert) == [("offline", ["#ops"])]


def test_server_with_lost_alerts_is_listed_before_one_with_only_phones(
    team: InlineTeam,
) -> None:
    _, bert, hub, monitor = team.nodes.values()
    team.host("wren", on="hub")

    lose(bert, hub, at=100)
    lose(bert, monitor, at=500)

    assert [rooms for _, rooms in shown_later(bert)] == [["#ops"], []]


def test_phone_gets_advice_for_a_phone_and_hears_nothing_of_clocks(
    team: InlineTeam,
) -> None:
    *_, hub, monitor = team.nodes.values()
    wren = team.host("wren", on="hub")
    hub.warn(CLOCKS_DISAGREE.problem("its clock is 2 minutes ahead"))
    lose(hub, monitor, at=100)
    shown_later(hub)

    (on_phone,) = hub.member.warnings.list(hub.warning_reader(wren, is_owner=False))
    on_server, _ = hub.api.call("status")["warnings"]

    assert "gossipchat server remove" in on_server["advice"]
    assert "tell whoever runs the server" in on_phone.advice


@pytest.mark.full
def test_webhook_whose_room_could_not_be_announced_is_refused(team: InlineTeam) -> None:
    client = team["anna"].api
    for number in range(MAX_WEBHOOKS_PER_BOT):
        client.call("add_webhook", room=f"#r{number}", nick="ci")

    assert "different nick" in client.error("add_webhook", room="#more", nick="ci")
    client.call("add_webhook", room="#more", nick="cd")


def test_waiting_to_notify_does_not_check_the_warnings_more_often(
    team: InlineTeam,
) -> None:
    bert = team["bert"]
    report(bert, Status.DEAD, team["monitor"])
    assert shown_later(bert) == [("server_unreachable", ["#ops"])]
    checked_at: list[float] = []

    def source() -> list[Problem]:
        checked_at.append(bert.clock.seconds())
        return []

    bert.member.warnings.add_source(source)
    bert.clock.pump([1] * 30)

    assert len(checked_at) <= 30 / CHECK_INTERVAL + 1


def test_computer_says_that_a_server_cannot_notify_its_persons_phone(
    team: InlineTeam,
) -> None:
    failing = (team.builder.person("bert"),)
    team["hub"].people.announce(ServerProfile(failing_push=failing))
    team.run()

    assert shown(team["bert"]) == [("push_failing", [])]
    assert shown(team["anna"]) == []


def test_delivery_to_servers_and_computers_with_webhooks_is_checked_in_every_round(
    team: InlineTeam,
) -> None:
    anna, bert, hub, monitor = team.nodes.values()
    request = AddWebhook(destination=Destination(name="#builds"), nick="ci")
    anna.host_requests.ask(anna.key, request)
    team.run()
    for node in (anna, bert):
        node.clock.advance(IDLE_CHECK_INTERVAL)
        health = node.member.peer.replication.health
        assert health.servers == {hub.key, monitor.key}
        assert health.alert_hosts == {anna.key, monitor.key}


@pytest.mark.full
def test_warning_for_one_person_notifies_nobody_else_on_their_node(
    team: InlineTeam,
) -> None:
    hub = team["hub"]
    wren, fay = (team.host(name, on="hub") for name in ("wren", "fay"))
    wrens_phone = Phone(hub, wren)
    fays_phone = Phone(hub, fay)

    hub.warn(DEVICE_ADDED.problem("a phone was added", person=fay.id))

    assert len(fays_phone.after(200)) == 1
    assert wrens_phone.after() == []


@pytest.mark.full
@pytest.mark.parametrize("failure", ["crash", "hang", "unnoticed restart"])
def test_server_that_keeps_failing_has_one_warning_until_it_has_stayed_for_a_minute(
    team: InlineTeam, failure: str
) -> None:
    _, bert, hub, monitor = team.nodes.values()
    phone = Phone(bert)
    changes: list[bool] = []
    bert.member.warnings.changes.add(lambda each: changes.append(each.has_ended))
    start_run(bert, monitor, 0)
    if failure == "hang":
        bert.member.members.answering.add(hub.name)

    notified = []
    for number in range(8):
        assert shown(bert) == ([("server_unreachable", ["#ops"])] if number > 2 else [])
        if failure == "crash":
            fail_once(bert, monitor, run=number, next_run=number + 1)
        elif failure == "hang":
            fail_once(bert, monitor, run=0, next_run=0)
        else:
            start_run(bert, monitor, number + 1)
        notified += phone.after(10)

    assert notified == [FLAPPING]
    assert phone.after(49) == []
    assert changes == [False]
    assert not bert.api.call("status")["healthy"]
    bert.clock.advance(1)
    assert shown(bert) == []


@pytest.mark.full
@pytest.mark.parametrize(("period", "expected"), [(140, [FLAPPING]), (160, [])])
def test_slow_crash_loop_notifies_once_if_three_crashes_fit_into_five_minutes(
    team: InlineTeam, period: int, expected: object
) -> None:
    _, bert, _, monitor = team.nodes.values()
    phone = Phone(bert)

    notified = []
    for number in range(6):
        start_run(bert, monitor, number)
        notified += phone.after(period)

    assert notified == expected


def restart_monitor(team: InlineTeam, *, at: float, end: str = "kill") -> None:
    """End that server's run, and start the next at a time in seconds."""
    server = team["monitor"]
    if end != "kill":
        server.member.has_failed = end == "bug"
        result_of(Deferred.fromCoroutine(server.member.close()))
    server.restart()
    report(server, Status.ALIVE, *team.nodes.values())
    server.vital_nodes.own_crashes.start(round(1000 * at))
    server.member.warnings.start()
    server.warning_notifications.start()


def test_server_that_keeps_crashing_warns_and_notifies_its_own_phones_once(
    team: InlineTeam,
) -> None:
    monitor = team["monitor"]
    notified = {}

    for run, at in enumerate([0, 10, 20, 30, 50, 70, 72, 74]):
        restart_monitor(team, at=at)
        assert shown(monitor) == ([("server_unreachable", ["#ops"])] if run > 2 else [])
        if notifications := Phone(monitor).after(1):
            notified[at] = notifications

    assert notified == {70: [FLAPPING]}
    assert Phone(monitor).after(58) == []
    assert shown(monitor) == [("server_unreachable", ["#ops"])]
    monitor.clock.advance(1)
    assert shown(monitor) == []


@pytest.mark.parametrize(
    ("starts", "end", "is_warned"),
    [
        pytest.param([0, 10, 20, 30], "stop", False, id="clean stops"),
        pytest.param([0, 10, 20, 30], "bug", True, id="internal errors"),
        pytest.param([0, 10, 170, 330], "kill", False, id="rare crashes"),
        pytest.param([0, 900, 910, 20], "kill", False, id="clock set back"),
        pytest.param([0, 10, 20, 305, 330], "kill", True, id="not yet steady"),
        pytest.param([0, 10, 20, 30, 325], "kill", False, id="steady in between"),
    ],
)
def test_server_warns_of_itself_only_after_three_crashes_in_five_minutes(
    team: InlineTeam, starts: list[int], end: str, is_warned: bool
) -> None:
    monitor = team["monitor"]

    for at in starts:
        restart_monitor(team, at=at, end=end)

    assert shown(monitor) == ([("server_unreachable", ["#ops"])] if is_warned else [])


@pytest.mark.parametrize("others", ["unprobed", "suspected", "first to answer"])
def test_bad_wifi_does_not_count_against_a_server(
    team: InlineTeam, others: str
) -> None:
    anna, bert, hub, monitor = team.nodes.values()

    for _ in range(4):
        report(bert, Status.SUSPECT, monitor)
        if others == "suspected":
            report(bert, Status.SUSPECT, anna, hub)
            bert.member.members.answering.add(anna.name)
        lose(bert, monitor, at=100)
        if others == "first to answer":
            bert.member.members.answering.add(anna.name)
        bert.clock.pump([1] * 3)
        report(bert, Status.ALIVE, anna, hub, monitor)
        bert.member.members.answering.clear()
        assert shown(bert) == []


def test_loss_counts_if_a_witness_answers_only_after_the_verdict(
    team: InlineTeam,
) -> None:
    anna, bert, _, monitor = team.nodes.values()

    for _ in range(3):
        lose(bert, monitor, at=100)
        bert.member.members.answering.add(anna.name)
        bert.clock.pump([1] * 4)
        bert.member.members.answering.clear()
        report(bert, Status.ALIVE, monitor)

    assert shown(bert) == [("server_unreachable", ["#ops"])]


def test_relay_that_keeps_crashing_explains_the_members_behind_it(
    team: InlineTeam,
) -> None:
    anna, bert, hub, monitor = team.nodes.values()
    for run in range(4):
        start_run(bert, hub, run)
    (before,) = bert.member.warnings.list()

    lose(bert, hub, at=100, crash_confirmed=True)
    lose(bert, anna, monitor, at=103, address=relayed_address(anna.key))

    assert shown_later(bert) == [("server_unreachable", ["#ops"])]
    assert [each.id for each in bert.member.warnings.list()] == [before.id]


def summaries(node: TeamNode) -> list[str]:
    return [each.summary for each in node.member.warnings.list()]


@pytest.mark.full
@pytest.mark.parametrize("is_behind_nat", [False, True])
@pytest.mark.parametrize("drops", [(), (5, 5), (20, 20, 20, 20), (70,), (70, 70, 70)])
def test_uplink_that_stays_down_is_a_notified_partition_whatever_came_before(
    team: InlineTeam, drops: tuple[int, ...], is_behind_nat: bool
) -> None:
    anna, bert, hub, monitor = team.nodes.values()
    phone = Phone(bert)
    bert.member.members.answering.add(hub.name)
    fields = {"address": relayed_address(anna.key)} if is_behind_nat else {}

    def now() -> float:
        return 1 + bert.clock.seconds()

    for seconds in drops:
        lose(bert, anna, monitor, at=now(), **fields)
        phone.after(seconds)
        return_at(bert, monitor, at=now())
        return_at(bert, anna, at=now())
        phone.after(3)
    lose(bert, anna, monitor, at=now(), **fields)

    phone.after(RESTART_SECONDS)
    assert summaries(bert) == [PARTITIONED]
    assert phone.after(45) == []
    assert [title for title, _ in phone.after(10)] == [PARTITIONED]
    report(bert, Status.ALIVE, anna, monitor)
    assert phone.after(70) == []
    assert shown(bert) == []


@pytest.mark.parametrize("is_server_first", [True, False])
def test_flapping_uplink_prints_one_warning_that_stays_until_it_is_steady(
    team: InlineTeam, is_server_first: bool
) -> None:
    anna, bert, hub, monitor = team.nodes.values()
    bert.member.members.answering.add(hub.name)
    lines = follow_notices(bert)
    banners: list[list[tuple[str, str]]] = []

    def watch(seconds: int) -> None:
        for _ in range(seconds):
            bert.clock.advance(1)
            status = result_of(bert.member.health.status())
            banners.append([(each.id, each.summary) for each in status.warnings])

    for drop in range(6):
        if drop == FLAP_COUNT:
            del banners[:-5]
        lose(bert, anna, monitor, at=1 + bert.clock.seconds())
        watch(15)
        for each in (monitor, anna) if is_server_first else (anna, monitor):
            return_at(bert, each, at=1 + bert.clock.seconds())
            watch(2)
    since_flapping = {tuple(each) for each in banners}
    watch(60)

    assert since_flapping == {
        (("partition//", PARTITIONED),),
        (("partition//", f"{PARTITIONED}, on and off"),),
    }
    assert banners[-1] == []
    # The third drop shows that the uplink is flapping.
    assert lines == 3 * [f"Warning: {PARTITIONED}", f"Resolved: {PARTITIONED}"]


def test_uplink_with_brief_drops_is_notified_as_a_partition_and_not_as_a_server(
    team: InlineTeam,
) -> None:
    anna, bert, hub, monitor = team.nodes.values()
    phone = Phone(bert)
    bert.member.members.answering.add(hub.name)

    notified = []
    for _ in range(8):
        lose(bert, anna, monitor, at=1 + bert.clock.seconds())
        notified += phone.after(5)
        for each in (anna, monitor):
            return_at(bert, each, at=1 + bert.clock.seconds())
        notified += phone.after(10)

    assert notified == [(f"{PARTITIONED}, on and off", FLAPPING[1])]

    # The uplink is repaired, but the server goes on to hang by itself.
    for _ in range(8):
        fail_once(bert, monitor, run=1, next_run=1)
        phone.after(10)
    assert summaries(bert) == [FLAPPING[0]]


def test_crash_loop_right_after_a_partition_is_not_blamed_on_the_network(
    team: InlineTeam,
) -> None:
    anna, bert, _, monitor = team.nodes.values()
    lose(bert, anna, monitor, at=100)
    assert shown_later(bert) == [("partition", ["#ops"])]
    report(bert, Status.ALIVE, anna)

    for run in range(FLAP_COUNT + 1):
        start_run(bert, monitor, run)

    assert summaries(bert) == [FLAPPING[0]]


def test_brief_drops_get_a_line_although_a_laptop_stays_closed_and_so_does_a_long_one(
    team: InlineTeam,
) -> None:
    anna, bert, hub, monitor = team.nodes.values()
    bert.member.members.answering.add(hub.name)
    lines = follow_notices(bert)

    def watch(seconds: int) -> None:
        bert.clock.pump([1] * seconds)

    lose(bert, anna, at=1 + bert.clock.seconds())
    for _ in range(FLAP_COUNT + 1):
        lose(bert, monitor, at=1 + bert.clock.seconds())
        watch(5)
        return_at(bert, monitor, at=1 + bert.clock.seconds())
        watch(3)
    lose(bert, monitor, at=1 + bert.clock.seconds())
    watch(15)

    assert lines == [f"Warning: {PARTITIONED}, on and off", f"Warning: {PARTITIONED}"]


def follow_notices(node: TeamNode) -> list[str]:
    """Return a list that gets the first sentence of each line that a client prints."""
    lines: list[str] = []
    caller = ClusterCaller(node.member, lambda: node.wall_ms, lambda: cast(Any, None))
    caller.watch_notices(lambda each: lines.append(each.text.partition(".")[0]))
    return lines


def test_client_learns_that_only_the_server_is_still_missing(team: InlineTeam) -> None:
    anna, bert, hub, monitor = team.nodes.values()
    bert.member.members.answering.add(hub.name)
    lines = follow_notices(bert)

    lose(bert, anna, monitor, at=1)
    bert.clock.pump(30 * [1])
    return_at(bert, anna, at=1 + bert.clock.seconds())
    bert.clock.pump(30 * [1])

    assert lines == [
        f"Warning: {PARTITIONED}",
        f"Partly resolved: {PARTITIONED}",
    ]


def test_partition_is_not_called_resolved_while_one_of_its_laptops_stays_offline(
    team: InlineTeam,
) -> None:
    """The node has no warning about a single laptop, so its list becomes empty."""
    anna, bert, hub, monitor = team.nodes.values()
    bert.member.members.answering.add(hub.name)
    lines = follow_notices(bert)

    lose(bert, anna, monitor, at=1)
    bert.clock.pump(30 * [1])
    return_at(bert, monitor, at=1 + bert.clock.seconds())
    bert.clock.pump(30 * [1])
    assert lines == [f"Warning: {PARTITIONED}", f"Partly resolved: {PARTITIONED}"]

    return_at(bert, anna, at=1 + bert.clock.seconds())
    bert.clock.pump(2 * [1])
    assert lines[2:] == [f"Resolved: {PARTITIONED}"]


@pytest.mark.parametrize("has_crashed", [False, True])
def test_loss_of_two_servers_is_not_called_resolved_when_only_one_returns(
    team: InlineTeam, has_crashed: bool
) -> None:
    _, bert, hub, monitor = team.nodes.values()
    lines = follow_notices(bert)

    lose(bert, hub, monitor, at=1, crash_confirmed=has_crashed)
    bert.clock.pump(30 * [1])
    return_at(bert, hub, at=1 + bert.clock.seconds())
    bert.clock.pump(30 * [1])
    return_at(bert, monitor, at=1 + bert.clock.seconds())
    bert.clock.pump(30 * [1])

    both = lines[0].removeprefix("Warning: ")
    assert both.endswith("monitor are unreachable")
    assert lines[1:] == [
        f"Partly resolved: {both}",
        f"Resolved: {both}",
    ]


def test_warning_says_in_one_sentence_who_gets_messages_later(team: InlineTeam) -> None:
    _, bert, hub, monitor = team.nodes.values()
    team.host("phone", on="hub", to="anna")
    lose(bert, hub, monitor, at=100)
    shown_later(bert)

    (warning,) = result_of(bert.member.health.status()).warnings
    assert warning.text.endswith(
        "People on other networks and phones that use hub get your messages later."
    )


def test_partition_names_a_member_that_had_no_time_to_return_between_two_drops(
    team: InlineTeam,
) -> None:
    anna, bert, _, monitor = team.nodes.values()
    lose(bert, anna, monitor, at=100)
    return_at(bert, monitor, at=130)
    lose(bert, monitor, at=135)

    assert shown_later(bert) == [("partition", ["#ops"])]


def test_return_of_a_relay_that_crashed_long_before_does_not_hide_a_partition(
    team: InlineTeam,
) -> None:
    anna, bert, hub, monitor = team.nodes.values()
    lose(bert, hub, at=100, crash_confirmed=True)
    lose(bert, anna, monitor, at=1000, address=relayed_address(anna.key))

    return_at(bert, hub, at=1100)

    assert shown_later(bert) == [("partition", ["#ops"])]


@pytest.mark.parametrize("next_run", [1, 2])
def test_node_that_was_cut_off_claims_no_partition_even_if_its_server_restarted(
    team: InlineTeam, next_run: int
) -> None:
    anna, bert, hub, monitor = team.nodes.values()
    lose(bert, anna, hub, monitor, at=100, tags={RUN_TAG: "1"})

    start_run(bert, hub, next_run)

    assert shown_later(bert) == [("server_unreachable", ["#ops"])]


@pytest.mark.parametrize("first_crash_at", [98, 200])
def test_server_that_keeps_crashing_does_not_hide_a_partition_elsewhere(
    team: InlineTeam, first_crash_at: int
) -> None:
    anna, bert, hub, monitor = team.nodes.values()
    lose(bert, anna, monitor, at=100)

    for at in range(first_crash_at, first_crash_at + 60, 20):
        lose(bert, hub, at=at, crash_confirmed=True)
        assert shown_later(bert) == [
            ("partition", ["#ops"]),
            ("server_unreachable", []),
        ]
        return_at(bert, hub, at=at + 10)
        assert PARTITIONED in summaries(bert)


@pytest.mark.full
def test_crash_loop_with_slow_restarts_has_one_warning_and_its_end_is_notified(
    team: InlineTeam,
) -> None:
    _, bert, _, monitor = team.nodes.values()
    phone = Phone(bert)
    changes: list[bool] = []
    bert.member.warnings.changes.add(lambda each: changes.append(each.has_ended))
    for run in range(4):
        start_run(bert, monitor, run)

    notified = []
    for run in range(3, 12):
        lose(bert, monitor, at=100, crash_confirmed=True, tags={RUN_TAG: str(run)})
        notified += phone.after(15)
        assert summaries(bert) == [LOST[0]]
        start_run(bert, monitor, run + 1)
        assert summaries(bert) == [FLAPPING[0]]
    assert notified == [FLAPPING]

    lose(bert, monitor, at=100, crash_confirmed=True)
    assert phone.after(65) == [LOST]
    assert phone.after(400) == []
    assert not any(changes)


def test_unstable_server_that_stays_away_does_not_hide_another_unstable_one(
    team: InlineTeam,
) -> None:
    _, bert, hub, monitor = team.nodes.values()
    for run in range(4):
        start_run(bert, hub, run)
        start_run(bert, monitor, run)

    lose(bert, hub, at=100)

    assert len(shown_later(bert)) == 2
    assert FLAPPING[0] in summaries(bert)


def test_computer_with_a_webhook_that_keeps_crashing_is_shown_in_its_room(
    team: InlineTeam,
) -> None:
    anna, bert, *_ = team.nodes.values()
    anna.api.call("add_webhook", room="#lobby", nick="ci")
    team.run()

    for run in range(3):
        fail_once(bert, anna, run=run, next_run=run + 1)

    assert shown(bert) == [("webhook_host_unreachable", ["#lobby"])]


@pytest.mark.full
def test_server_that_comes_and_goes_does_not_hide_one_that_stays_away(
    team: InlineTeam,
) -> None:
    _, bert, hub, monitor = team.nodes.values()
    phone = Phone(bert)
    lose(bert, monitor, at=0)
    notified = phone.after(30)

    for _ in range(5):
        lose(bert, hub, at=0)
        notified += phone.after(3)
        report(bert, Status.ALIVE, hub)
        assert shown(bert) == [("server_unreachable", ["#ops"])]
        notified += phone.after(8)

    assert [body for _, body in notified] == [LOST[1]]


@pytest.mark.full
@pytest.mark.parametrize("kind", [NOT_DELIVERING, MEMBER_CANNOT_STORE])
def test_problem_that_never_lasts_a_minute_but_keeps_returning_notifies_once(
    team: InlineTeam, kind: WarningKind
) -> None:
    bert = team["bert"]
    phone = Phone(bert)

    notified = []
    for number in range(5):
        bert.warn(kind.problem("", summary="It fails"))
        notified += phone.after(20)
        bert.warn()
        assert shown(bert) == ([(kind.code, [])] if number >= 2 else [])
        notified += phone.after(10)

    assert notified == [("It fails, on and off", "")]
    assert phone.after(50) == []
    assert shown(bert) == []

    bert.warn(kind.problem("", summary="It fails"))
    assert phone.after(65) == [("It fails", "")]
