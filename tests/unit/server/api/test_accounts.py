"""Tests for the requests about accounts, sessions and keys."""

import pytest

from tests.fakes import FakeNode
from tests.unit.server.api.builders import InMemoryClient


def node_with_accounts(*handles: str) -> tuple[FakeNode, list[InMemoryClient]]:
    """Create a node that serves the web UI and IRC, and a client for each bot."""
    node = FakeNode()
    node.web_url = "http://127.0.0.1:8080/"
    node.member.frontends["irc"] = "127.0.0.1:6667"
    node.open_irc_port = lambda: None
    ids = [node.people.create_bot(handle).id for handle in handles]
    return node, [InMemoryClient(node, person=person) for person in ids]


def test_owner_removes_a_bot() -> None:
    node, _ = node_with_accounts("cara", "dan")
    owner = InMemoryClient(node, person=node.people.owner)

    owner.call("remove_account", account="dan")

    assert [person["nick"] for person in owner.items_of("people")] == ["alice", "cara"]


def test_sign_in_link_is_for_the_person_who_asks() -> None:
    node, (cara,) = node_with_accounts("cara")

    redeemed = node.accounts.redeem_link(cara.call("link")["url"].partition("#")[2])

    assert redeemed is not None
    assert redeemed.person == cara.hello["person"]


@pytest.mark.parametrize("victim", ["dan", "alice"])
@pytest.mark.parametrize("do", ["link", "sessions"])
def test_account_cannot_manage_anyone_elses_credentials(victim: str, do: str) -> None:
    _, (cara, _) = node_with_accounts("cara", "dan")

    assert "only the owner" in cara.error(do, account=victim)


def test_account_cannot_act_under_another_nick() -> None:
    _, (cara,) = node_with_accounts("cara")

    assert "only the" in cara.error("say", room="lobby", text="hi", nick="alice")
    assert "only the" in cara.error("login", nick="alice")


def test_node_outside_a_team_lets_no_second_person_sign_in() -> None:
    node, _ = node_with_accounts("cron")
    owner = InMemoryClient(node)

    assert "only a team" in owner.error("add_account", account="cara")
    assert "only a team" in owner.error("link", account="cron")
    assert owner.items_of("accounts") == []


def test_only_the_local_socket_can_get_a_password_for_a_bot() -> None:
    node, (cara,) = node_with_accounts("cara")

    assert "only the command line" in cara.error("irc_settings", nick="alice")
    assert InMemoryClient(node).call("irc_settings", nick="cron")["nick"] == "cron"


def test_password_is_neither_given_nor_saved_before_its_bot_is_on_disk() -> None:
    """After a crash, the password would be refused for lack of its bot."""
    node, _ = node_with_accounts()
    owner = InMemoryClient(node)
    node.database.is_stalled = True

    responses = owner.request(1, "irc_settings", nick="cron", new_password=True)
    node.restart()

    assert responses == []
    assert node.accounts.sessions() == []


def test_irc_password_is_created_on_request_and_another_account_cannot_revoke_it() -> (
    None
):
    _, (cara, dan) = node_with_accounts("cara", "dan")
    assert cara.call("irc_settings")["password"] == ""
    assert cara.items_of("sessions") == []

    lines = cara.call("input", room="lobby", text="/irc password")["lines"]
    (session,) = cara.items_of("sessions")
    assert any("Password" in line for line in lines)

    dan.error("revoke_session", session=session["id"])
    assert cara.items_of("sessions") == [session]
    cara.call("input", room="lobby", text=f"/sessions revoke {session['id']}")
    assert cara.items_of("sessions") == []


def test_requests_that_are_buffered_when_a_session_ends_are_not_carried_out() -> None:
    node, (cara,) = node_with_accounts("cara")

    cara.disconnect()
    cara.request(1, "say", room="lobby", text="too late")

    assert not node.stored_messages
