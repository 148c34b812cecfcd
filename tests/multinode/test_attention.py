"""What counts as read on a screen, and how input delays notifications."""

import pytest

from gossipchat.chat.model.notifier import INPUT_WAIT
from gossipchat.chat.node.services.messaging.attention import ATTENTION_SPAN
from testbed.team_builder import TeamBuilder
from tests.fakes import FakeNode
from tests.inline_team import InlineTeam
from tests.multinode.phones import Phone
from tests.unit.server.api.builders import InMemoryClient, items


class Desk:
    """Alice's client, which shows #lobby and reports as the web UI does."""

    def __init__(self) -> None:
        self.node = FakeNode()
        self.api = InMemoryClient(self.node)
        self.newest = self.node.receive_message("lobby", "bob", "hello").n
        self.give_input()

    def give_input(self) -> None:
        self._input_at = self.node.clock.seconds()
        self._newest_at_input = self.newest
        self.api.call("read", room="lobby", seen=[self.newest])

    def receive(self, text: str) -> bool:
        """Show a new message, and return whether it awaits input."""
        return self.show(self.node.receive_message("lobby", "bob", text).n)

    def show(self, n: int) -> bool:
        self.newest = n
        result = self.api.call(
            "read",
            room="lobby",
            seen=[n],
            idle_ms=int(1000 * (self.node.clock.seconds() - self._input_at)),
            newest_at_input=self._newest_at_input,
        )
        return bool(result["awaits_input"])


def unread(node: FakeNode, room: str = "lobby") -> list[str]:
    return [each["text"] for each in InMemoryClient(node).items_of("unread", room=room)]


@pytest.mark.parametrize(
    ("level", "text", "notifies"),
    [
        ("mentions", "@alice look", True),
        ("mentions", "@here look", True),
        ("mentions", "chatter", False),
        ("all", "chatter", True),
        ("none", "@alice look", False),
    ],
)
def test_message_just_after_the_last_input_stays_unread_only_if_it_notifies(
    level: str, text: str, notifies: bool
) -> None:
    desk = Desk()
    desk.api.call("set_notifications", room="#lobby", level=level)
    desk.node.clock.advance(1)

    assert desk.receive(text) == notifies
    assert unread(desk.node) == ([text] if notifies else [])

    desk.give_input()
    assert unread(desk.node) == []


def test_reply_in_a_followed_thread_awaits_input() -> None:
    desk = Desk()
    bob = InMemoryClient(desk.node.remote("bob").node)
    own = desk.api.call("say", room="lobby", text="who is on call?")["id"]
    first = bob.call("reply", target=own, text="let me see", thread=True)["id"]
    second = bob.call("reply", target=first, text="I am")["id"]

    assert desk.show(desk.api.call("message", target=second)["n"])


def test_other_messages_are_read_only_within_a_minute_of_the_last_input() -> None:
    desk = Desk()
    desk.node.clock.advance(ATTENTION_SPAN - 1)
    desk.receive("in time")
    desk.node.clock.advance(1)
    desk.receive("too late")

    assert unread(desk.node) == ["too late"]


@pytest.mark.parametrize(("idle_ms", "is_read"), [(300, True), (20_000, False)])
def test_mention_is_read_if_the_input_has_brought_it_onto_the_screen(
    idle_ms: int, is_read: bool
) -> None:
    node = FakeNode()
    n = node.receive_message("lobby", "bob", "@alice look").n

    InMemoryClient(node).call(
        "read", room="lobby", seen=[n], idle_ms=idle_ms, newest_at_input=n
    )

    assert unread(node) == ([] if is_read else ["@alice look"])


@pytest.mark.parametrize("idle", [1, ATTENTION_SPAN - 5])
def test_push_waits_only_in_the_conversation_that_had_input(idle: float) -> None:
    desk = Desk()
    phone = Phone(desk.node)
    desk.node.clock.advance(idle)

    desk.receive("@alice here")
    desk.node.receive_message("ops", "bob", "@alice elsewhere")

    assert phone.after(INPUT_WAIT - 1) == [("bob in #ops", "@alice elsewhere")]
    assert phone.after(6) == [("bob in #lobby", "@alice here")]


def test_push_does_not_wait_for_a_screen_that_shows_messages_without_input() -> None:
    desk = Desk()
    phone = Phone(desk.node)
    for _ in range(2):
        desk.receive("chatter")
        desk.node.clock.advance(ATTENTION_SPAN / 2)

    desk.receive("@alice look")

    assert phone.after(4) == [("bob in #lobby", "@alice look")]


@pytest.mark.full
def test_phone_stays_quiet_during_a_chat_until_an_answer_is_left_unread() -> None:
    """Each message gets the whole wait, even if an earlier one's ends meanwhile."""
    desk = Desk()
    phone = Phone(desk.node)
    for _ in range(4):
        desk.receive("@alice well?")
        assert phone.after(INPUT_WAIT - 5) == []
        desk.give_input()

    desk.receive("@alice still there?")
    assert phone.after(INPUT_WAIT + 5) == [("bob in #lobby", "@alice still there?")]


def test_input_does_not_put_off_the_push_of_a_message_that_is_not_visible() -> None:
    desk = Desk()
    phone = Phone(desk.node)
    desk.node.receive_message("lobby", "bob", "@alice below the window")

    pushed = []
    for _ in range(7):
        desk.give_input()
        pushed += phone.after(5)

    assert pushed == [("bob in #lobby", "@alice below the window")]


@pytest.mark.parametrize("is_shown", [True, False])
def test_client_that_had_the_input_waits_only_while_it_shows_the_message(
    is_shown: bool,
) -> None:
    desk = Desk()
    other = InMemoryClient(desk.node)
    for client in (desk.api, other):
        client.request(1000, "notifications")

    message = desk.node.receive_message("lobby", "bob", "@alice look")
    if is_shown:
        desk.show(message.n)
    desk.node.clock.pump([1] * 10)

    assert len(items(desk.api.receive())) == (0 if is_shown else 1)
    assert items(other.receive()) == []


@pytest.mark.full
def test_input_on_a_laptop_delays_or_cancels_a_push_from_the_phones_server() -> None:
    builder = TeamBuilder.of("anna", "bert")
    builder.add_server("hub")
    team = InlineTeam(builder)
    phone = Phone(team["hub"], team.host("phone", on="hub", to="bert"))
    laptop = team["bert"].api

    laptop.call("read", room="#lobby")
    team.run(1)
    team["anna"].say("@bert read later")
    team["anna"].say("elsewhere", room="@bert")
    team.run(10)
    assert phone.after(0) == [("anna", "elsewhere")]

    laptop.call("read", room="#lobby", n=1000)
    team.run(1)
    team["anna"].say("@bert never read")
    team.run(INPUT_WAIT - 2)
    assert phone.after(0) == []
    team.run(10)
    assert phone.after(0) == [("anna in #lobby", "@bert never read")]
