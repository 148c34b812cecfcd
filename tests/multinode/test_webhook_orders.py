"""A node obeys an order to remove a webhook only if it comes from an admin."""

import pytest
from msgspec.structs import replace

from gossipchat.base.warnings import RESTART_SECONDS
from gossipchat.chat.team.roster.statements import TeamRank
from gossipchat.cluster.membership.events import Status
from testbed.team_builder import TeamBuilder
from tests.inline_team import InlineTeam, TeamNode

pytestmark = pytest.mark.full


@pytest.fixture
def team() -> InlineTeam:
    """Bert has a webhook for a public room, and one for a private room."""
    team = InlineTeam(TeamBuilder.of("anna", "bert", "cleo", admins=["bert"]))
    team["bert"].member.frontends["web"] = "http://127.0.0.1:8080/"
    team["bert"].webhooks.start()
    team.ask("bert", "create_room", room="board", private=True)
    for room in ("#ops", "&board"):
        team.ask("bert", "add_webhook", room=room, nick=room[1:], confirm=True)
    return team


def order_removal_of_all(team: InlineTeam, *, by: str) -> None:
    bert = team["bert"]
    for id in bert.webhooks.credentials():
        team[by].webhooks.team.order_removal(bert.key, id)
    team.run()


def rooms_with_webhooks(team: InlineTeam) -> list[str]:
    known = team["bert"].webhooks.team.all()
    assert len(known) == len(team["bert"].webhooks.credentials())
    return sorted(each.room or "private" for each in known)


def shown_later(node: TeamNode) -> list[tuple[str, list[str]]]:
    node.api.call("status")
    node.clock.pump([1] * int(RESTART_SECONDS))
    warnings = node.api.call("status")["warnings"]
    return [(each["code"], each["rooms"]) for each in warnings]


def test_admins_order_removes_only_a_public_rooms_webhook(team: InlineTeam) -> None:
    order_removal_of_all(team, by="anna")

    assert rooms_with_webhooks(team) == ["private"]


@pytest.mark.promise("revocation")
def test_members_order_counts_only_once_they_are_an_admin(team: InlineTeam) -> None:
    """An order can also overtake the change to the roster that has promoted them."""
    order_removal_of_all(team, by="cleo")
    assert rooms_with_webhooks(team) == ["#ops", "private"]

    team.builder.set_role("cleo", TeamRank.ADMIN, by="anna")
    team.announce(*team.nodes)

    assert rooms_with_webhooks(team) == ["private"]


def test_archive_command_warns_of_webhooks_first(team: InlineTeam) -> None:
    bert = team["bert"].api
    for room in ("#ops", "&board"):
        error = bert.error("input", room=room, text="/archive")
        assert error.startswith(f"Webhooks post to {room} as {room[1:]}.")
        assert not bert.call("room", room=room)["is_archived"]

        team.ask("bert", "input", room=room, text=f"/archive {room} anyway")
        assert bert.call("room", room=room)["is_archived"]


def test_webhook_whose_removal_is_pending_is_not_warned_about(team: InlineTeam) -> None:
    anna, bert, cleo = team.nodes.values()
    team.ask("bert", "add_webhook", room="#lobby", nick="ci")
    team.run()
    team.disconnect("bert")
    for node in (anna, cleo):
        node.member.warnings.start()
        node.update_member(replace(node.make_member("bert", Status.LEFT), key=bert.key))
        assert shown_later(node) == [("webhook_host_unreachable", ["#lobby", "#ops"])]

    order_removal_of_all(team, by="anna")

    for node in (anna, cleo):
        assert shown_later(node) == []
        assert not node.api.call("room", room="#lobby").get("archive_warning")


@pytest.mark.parametrize(("version", "obeys"), [("1.0.0", False), ("1.1.0", True)])
def test_removal_on_an_offline_node_is_refused_if_its_release_ignores_orders(
    team: InlineTeam, version: str, obeys: bool
) -> None:
    anna, bert = team["anna"], team["bert"]
    team.run()
    team.disconnect("bert")
    devices = anna.people.table.devices
    announced = devices.version_of(bert.key)
    assert announced is not None
    devices.set_version(replace(announced, version=version))
    id = next(each.id for each in bert.webhooks.team.all() if each.room)

    if obeys:
        assert anna.api.call("remove_webhook", webhook=id)["is_pending"]
    else:
        error = anna.api.error("remove_webhook", webhook=id)
        assert "is unreachable, and runs 1.0.0, which cannot be told later" in error
