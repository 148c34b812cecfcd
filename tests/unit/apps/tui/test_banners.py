"""Tests for how the terminal reports the state of the network and the team."""

from types import SimpleNamespace
from typing import Any, cast

from msgspec.structs import replace

from gossipchat.api.warnings import UNENCRYPTED
from gossipchat.base import warnings
from gossipchat.base.types import AuthorKey
from gossipchat.chat.node.machines import TEAM
from gossipchat.chat.node.services.team.servers import Server
from gossipchat.chat.warnings import OFFLINE, WENT_OFFLINE
from gossipchat.cluster.membership.events import Status
from testbed.deferreds import result_of
from testbed.team_builder import TeamBuilder
from tests.fakes import FakeNode
from tests.inline_team import InlineTeam
from tests.unit.apps.tui.screen_driver import ScreenDriver
from tests.unit.apps.tui.session_driver import SessionDriver


def ui_with_colleagues(*nicks: str) -> ScreenDriver:
    """Open the UI with each colleague online, each on a node named after them."""
    node = FakeNode()
    for nick in nicks:
        node.add_user(nick, f"{nick}-pc", "lobby")
        node.update_member(node.make_member(f"{nick}-pc"))
    return ScreenDriver(node, size=(100, 24))


def set_status(ui: ScreenDriver, status: Status, *nicks: str, at: float = 1) -> None:
    for nick in nicks:
        member = ui.node.make_member(f"{nick}-pc", status)
        ui.node.update_member(replace(member, changed_at=at))
    ui.refresh()


def test_partition_shows_one_banner_that_disappears_after_recovery() -> None:
    ui = ui_with_colleagues("bob", "carol", "dave")

    set_status(ui, Status.DEAD, "bob", "carol")
    (banner,) = ui.body
    assert banner == ui.rows[1]
    assert banner.startswith(" Warning: bob and carol are unreachable. ")
    assert ui.status_bar == "1 #lobby 2 unreachable"
    ui.type("/query bob")
    assert ui.title_bar == " @bob  unreachable"

    ui.press("meta 1")
    set_status(ui, Status.ALIVE, "bob", "carol")
    assert "Warning" not in str(ui.body)
    assert ui.status_bar.endswith("4 online")


def test_nodes_that_die_at_different_times_are_shown_as_offline_not_partitioned() -> (
    None
):
    ui = ui_with_colleagues("bob", "carol", "dave")

    set_status(ui, Status.DEAD, "bob")
    set_status(ui, Status.DEAD, "carol", at=60)

    assert "Warning" not in str(ui.body)
    assert ui.status_bar == "1 #lobby 2 of 4 online"
    ui.press("meta p")
    listed = [row.split()[:2] for row in ui.body[1:4]]
    assert listed == [["dave", "online"], ["bob", "offline"], ["carol", "offline"]]


def test_no_network_warning_is_shown_when_the_only_colleague_goes_offline() -> None:
    ui = ui_with_colleagues("bob")

    ui.node.warn(warnings.MEMBERS_DEAD.problem("cannot reach bob"))
    set_status(ui, Status.DEAD, "bob")
    assert ui.body == []


def test_open_cluster_has_no_permanent_banner_but_is_listed() -> None:
    ui = ScreenDriver()

    ui.node.warn(UNENCRYPTED.problem("there is no key"))
    ui.refresh()

    assert ui.body == []
    ui.press("meta w")
    assert "open to its network" in str(ui.body)


def test_banner_shows_one_warning_at_a_time_and_each_can_be_dismissed() -> None:
    ui = ScreenDriver()
    long_text = "move the key " * 20 + "to the safe"
    ui.node.warn(
        warnings.NEAR_LIMIT.problem(long_text),
        warnings.CLOCKS_DISAGREE.problem("\x1b!"),
    )
    ui.refresh()
    assert len(ui.body) == 2
    assert ui.body[1].endswith("(+1: Alt-W)")

    ui.press("meta w")
    assert "to the safe" in " ".join(" ".join(ui.body).split())
    ui.press("enter")
    assert ui.body == [" Warning: Clocks disagree: \\x1b!."]

    ui.node.warn()
    ui.refresh()
    assert ui.body == []


def test_status_bar_does_not_say_online_while_no_messages_get_through() -> None:
    ui = ui_with_colleagues("bob")

    ui.node.warn(warnings.STORAGE_FAILING.problem("full"))
    set_status(ui, Status.ALIVE, "bob")

    assert ui.status_bar == "1 #lobby Not delivering"


def test_warning_that_gives_way_to_another_is_not_called_resolved() -> None:
    chat = SessionDriver()
    no_relay = warnings.NO_RELAY.problem("none", delay=0)
    chat.node.warn(no_relay)
    chat.refresh()

    chat.node.warn(no_relay, OFFLINE.problem("no route", delay=0))
    (line,) = chat.refresh()
    assert line.startswith("-- Warning: This computer is offline")


def test_screen_without_its_node_says_so_and_shows_nobody_as_online() -> None:
    ui = ui_with_colleagues("bob")
    ui.press("meta p")
    assert "online" in ui.body[1]

    ui.session.handle_disconnect()
    ui.refresh()

    assert "Your node is not responding" in ui.body[0]
    assert not any("bob" in row for row in ui.body)


def test_plain_mode_prints_each_warning_once() -> None:
    chat = SessionDriver()

    chat.node.warn(warnings.NEAR_LIMIT.problem("full"))
    assert chat.refresh() == ["-- Warning: Storage limit: full."]
    chat.node.update_member(chat.node.make_member("desk"))
    assert chat.refresh() == []


def test_removal_of_a_colleague_is_not_reported_as_going_offline() -> None:
    team = InlineTeam(TeamBuilder.of("anna", "bert"))
    chat = SessionDriver(team["anna"])

    team.remove("bert")
    team.announce("anna")

    assert chat.refresh() == ["-- bert is no longer in the team."]


def node_with_server(team: TeamBuilder, name: str) -> FakeNode:
    """Return a node with the server ``hub``. A fake node has no team layer."""
    node: Any = FakeNode(name, nick=None, team=team)
    hub = Server(
        id=team.person("hub"),
        key=team.device("hub"),
        name="hub",
        is_online=False,
        address="",
        web_url=None,
        warnings=(),
        is_local=False,
    )
    node.servers = SimpleNamespace(all=lambda: [hub], names=lambda: {hub.key: hub.name})
    node.peer.machines[TEAM] = SimpleNamespace(roster=team.roster)
    node.member.team_device = SimpleNamespace(roster=team.roster)
    node.team_admin = SimpleNamespace(
        roster=team.roster,
        stored_recovery_key=lambda: None,
        void_changes=list,
        leaving=list,
        watch=lambda watcher: lambda: None,
    )
    return cast(FakeNode, node)


def report_members(node: FakeNode, status: Status, **keys: AuthorKey) -> None:
    changed_at = 0 if status is Status.ALIVE else 1
    for name, key in keys.items():
        member = node.make_member(name, status)
        node.update_member(replace(member, key=key, changed_at=changed_at))


def test_device_that_fails_and_returns_gets_no_line_in_a_team() -> None:
    team = TeamBuilder.of("anna", "bert")
    team.add_server("hub")
    ui = SessionDriver(node_with_server(team, "bert"))
    for status in (Status.ALIVE, Status.DEAD, Status.ALIVE):
        report_members(ui.node, status, anna=team.device("anna"))
        ui.node.wait(15)
        assert ui.refresh() == []


def test_server_is_not_reported_offline_until_the_node_has_had_time_to_find_it() -> (
    None
):
    team = TeamBuilder.of("anna", "bert")
    team.add_server("hub")
    node = node_with_server(team, "bert")
    report_members(node, Status.DEAD, hub=team.device("hub"))
    ui = SessionDriver(node)
    assert "server" not in str(ui.first_output)

    node.clock.advance(warnings.RESTART_SECONDS)
    report_members(node, Status.ALIVE, anna=team.device("anna"))
    assert "The server hub is unreachable" in str(ui.refresh())

    # The session has no members until the node has listed them again.
    report_members(node, Status.ALIVE, hub=team.device("hub"))
    node.wait(1)
    assert "Resolved: The server hub" in str(ui.refresh())
    ui.disconnect()
    ui.reconnect()
    assert "server" not in str(ui.session.take_output() + ui.refresh())


def test_partition_banner_names_a_lost_server_and_those_who_have_only_it() -> None:
    team = TeamBuilder.of("anna", "bert", "cleo")
    team.add_server("hub")
    team.host("wren", on="hub")
    team.host("bert-phone", on="hub", to="bert")
    node = node_with_server(team, "anna")
    report_members(node, Status.ALIVE, bert=team.device("bert"))
    report_members(node, Status.DEAD, cleo=team.device("cleo"), hub=team.device("hub"))

    node.member.warnings.problems()
    node.clock.advance(warnings.RESTART_SECONDS)

    assert "cleo, the server hub and wren are unreachable." in str(
        SessionDriver(node).first_output
    )
    assert ScreenDriver(node, size=(100, 24)).status_bar.endswith(" 3 unreachable")


def test_colleagues_who_go_together_without_a_server_get_no_banner() -> None:
    team = TeamBuilder.of("anna", "bert", "cleo")
    node = InlineTeam(team)["anna"]
    others = {name: team.device(name) for name in ("bert", "cleo")}
    report_members(node, Status.ALIVE, **others)
    report_members(node, Status.DEAD, **others)
    node.member.warnings.problems()
    node.clock.advance(WENT_OFFLINE.delay)

    ui = ScreenDriver(node, size=(100, 24))

    assert "offline" not in str(ui.body)
    assert "2 went offline at " in ui.status_bar
    assert "went offline. They get your" in str(SessionDriver(node).first_output)


def listed_states(ui: ScreenDriver) -> dict[str, str]:
    """Open the member panel, and return the first word of each device's status."""
    ui.press("meta c")
    rows = [row.split() for row in ui.body]
    first = [row[0] for row in rows].index("MEMBER") + 1
    return {row[0]: row[1].rstrip(",") for row in rows[first:]}


def test_servers_are_counted_and_listed_like_other_devices() -> None:
    team = TeamBuilder.of("anna")
    team.add_server("hub")
    node = node_with_server(team, "anna")
    report_members(node, Status.ALIVE, anna=team.device("anna"), hub=team.device("hub"))
    ui = ScreenDriver(node, size=(100, 24))

    assert ui.status_bar == "1 #lobby 2 online"
    assert listed_states(ui) == {"anna": "This", "hub": "Online"}

    ui.press("esc")
    report_members(node, Status.DEAD, hub=team.device("hub"))
    ui.refresh()
    assert listed_states(ui) == {"anna": "This", "hub": "Unreachable"}
    assert "2 members, 1 unreachable" in ui.title_bar


def test_member_panel_lists_every_device_that_the_status_bar_counts() -> None:
    """Bert's node has exited, and this node has not seen Cleo's since it started."""
    team = TeamBuilder.of("anna", "bert", "cleo")
    team.add_server("hub")
    node = node_with_server(team, "anna")
    report_members(node, Status.ALIVE, anna=team.device("anna"), hub=team.device("hub"))
    report_members(node, Status.LEFT, bert=team.device("bert"))
    ui = ScreenDriver(node, size=(100, 24))
    assert ui.status_bar == "1 #lobby 2 of 4 online"

    states = listed_states(ui)

    assert sorted(states.values()) == ["Offline", "Offline", "Online", "This"]
    assert "4 members, 2 offline" in ui.title_bar


def test_devices_and_people_stay_unreachable_while_a_partition_lasts() -> None:
    """The node lists the people of a dead member as offline after half a minute."""
    ui = ui_with_colleagues("bob", "carol", "dave")
    set_status(ui, Status.DEAD, "bob", "carol")
    ui.node.clock.advance(60)
    ui.refresh()

    ui.type("/query bob")
    assert ui.title_bar == " @bob  unreachable"
    assert listed_states(ui)["bob-pc"] == "Unreachable"
    assert "4 members, 2 unreachable" in ui.title_bar


def test_member_panel_drops_a_member_that_the_node_has_forgotten() -> None:
    ui = ui_with_colleagues("bob", "carol")
    set_status(ui, Status.DEAD, "bob")
    result_of(ui.node.member.members.forget("bob-pc"))

    assert "bob-pc" not in listed_states(ui)
    assert ui.status_bar == "1 #lobby 2 online"


def test_people_panel_has_a_row_for_each_of_a_persons_devices() -> None:
    team = TeamBuilder.of("anna", "bert")
    team.link("desk", to="bert")
    ui = ScreenDriver(InlineTeam(team)["anna"], size=(100, 24))

    ui.press("meta p", "down", "enter")

    assert ui.input_box == "@bert>"


def test_title_of_an_open_member_panel_follows_the_members() -> None:
    ui = ui_with_colleagues("bob", "carol")
    ui.press("meta c")
    assert "3 members, all online" in ui.title_bar

    set_status(ui, Status.DEAD, "bob")
    ui.refresh()

    assert "3 members, 1 offline" in ui.title_bar
