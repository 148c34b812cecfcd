"""Tests for the requests about accounts, sessions and keys."""

import pytest

from gossipchat.identity.person import PersonId
from tests.fakes import FakeNode
from tests.unit.api.builders import InMemoryClient


def node_with_accounts(*handles: str) -> tuple[FakeNode, list[InMemoryClient]]:
    """Create a node that serves the web UI and IRC, and a client for each account."""
    node = FakeNode()
    node.web_url = "http://127.0.0.1:8080/"
    node.member.frontends["irc"] = "127.0.0.1:6667"
    owner = InMemoryClient(node)
    ids = [owner.call("add_account", account=handle)["id"] for handle in handles]
    return node, [InMemoryClient(node, person=PersonId(person)) for person in ids]


def test_owner_lists_and_removes_accounts() -> None:
    node, _ = node_with_accounts("cara", "dan")
    owner = InMemoryClient(node, person=node.people.owner)

    owner.call("remove_account", account="dan")

    assert [account["nick"] for account in owner.items_of("accounts")] == ["cara"]


def test_sign_in_link_can_be_created_by_the_account_itself_or_the_node_owner() -> None:
    node, (cara,) = node_with_accounts("cara")

    for link in (cara.call("link"), InMemoryClient(node).call("link", account="cara")):
        secret = link["url"].partition("#")[2]
        redeemed = node.accounts.redeem_link(secret)
        assert redeemed is not None
        assert redeemed.person == cara.hello["person"]


@pytest.mark.parametrize("victim", ["dan", "alice"])
@pytest.mark.parametrize(
    ("do", "fields"),
    [("link", {}), ("sessions", {}), ("set_password", {"password": "long enough"})],
)
def test_account_cannot_manage_anyone_elses_credentials(
    victim: str, do: str, fields: dict[str, str]
) -> None:
    _, (cara, _) = node_with_accounts("cara", "dan")

    assert "only the owner" in cara.error(do, account=victim, **fields)


def test_account_cannot_act_under_another_nick() -> None:
    _, (cara,) = node_with_accounts("cara")

    assert "only the" in cara.error("say", room="lobby", text="hi", nick="alice")
    assert "only the" in cara.error("login", nick="alice")


def test_local_socket_cannot_act_as_an_account() -> None:
    node, _ = node_with_accounts("cara")

    assert "cara" in InMemoryClient(node).error("login", nick="cara")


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
