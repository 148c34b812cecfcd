"""What a node notifies a person about, and when."""

import pytest
from twisted.internet.defer import Deferred

from gossipchat.base.errors import RefusedError
from gossipchat.chat.model import notifier
from gossipchat.chat.model.notification_info import NotificationInfo
from gossipchat.chat.node.services.alerts.push import TEST_NOTIFICATION
from gossipchat.chat.node.services.alerts.web_push import is_private
from gossipchat.chat.node.services.messaging.attention import ATTENTION_SPAN
from gossipchat.chat.node.services.messaging.notifications import (
    ANNOUNCEMENT_RETRY_DELAY,
)
from testbed.team_builder import TeamBuilder
from tests.fakes import FakeNode
from tests.inline_team import InlineTeam
from tests.multinode.phones import Phone
from tests.unit.chat.node.builders import logging_failures
from tests.unit.server.api.builders import InMemoryClient, items


@pytest.fixture
def node() -> FakeNode:
    return FakeNode()


@pytest.fixture
def api(node: FakeNode) -> InMemoryClient:
    return InMemoryClient(node)


def test_mentions_replies_and_followed_threads_notify_but_other_messages_do_not(
    node: FakeNode, api: InMemoryClient
) -> None:
    bob = InMemoryClient(node.remote("bob").node)
    own = api.call("say", room="ops", text="@here who is on call?")["id"]
    other = bob.call("say", room="ops", text="chatter")["id"]
    phone = Phone(node)

    bob.call("reply", target=other, text="more chatter", thread=True)
    bob.call("reply", target=other, text="even more")
    bob.call("react", target=own, text="👍")
    api.call("say", room="@bob", text="my own")
    assert phone.after() == []

    bob.call("say", room="ops", text="@alice look")
    assert phone.after() == [("bob in #ops", "@alice look")]
    bob.call("reply", target=own, text="I am")
    assert phone.after() == [("bob in #ops", "I am")]
    first = bob.call("reply", target=own, text="in a thread", thread=True)["id"]
    assert phone.after() == [("bob in #ops", "in a thread")]
    bob.call("reply", target=first, text="to myself")
    assert phone.after() == [("bob in #ops", "to myself")]


@pytest.mark.parametrize(
    ("do", "fields"),
    [
        ("mute", {"room": "#ops"}),
        ("mute", {"room": "@bob"}),
        ("set_notifications", {"room": "#ops", "level": "none"}),
        ("do_not_disturb", {"state": "on"}),
    ],
)
def test_setting_silences_a_mention(
    node: FakeNode, api: InMemoryClient, do: str, fields: dict[str, str]
) -> None:
    node.receive_message("ops", "bob", "hello")
    phone = Phone(node)
    api.call(do, **fields)
    node.receive_message("ops", "bob", "@alice look")
    assert phone.after(600) == []


def test_private_text_is_quoted_only_for_a_recipient_that_asked_for_it(
    node: FakeNode,
) -> None:
    discreet = Phone(node, shows_private_text=False)
    frank = Phone(node)
    node.receive_message("@alice", "bob", "the password")
    assert discreet.after() == [("bob", "New message")]
    assert frank.after() == [("bob", "the password")]

    node.receive_message("ops", "bob", "@alice in public")
    assert discreet.after() == [("bob in #ops", "@alice in public")]


@pytest.mark.full
def test_message_that_is_read_or_deleted_in_time_causes_no_notification(
    node: FakeNode, api: InMemoryClient
) -> None:
    """Each message is read a second after it arrives, for longer than any wait."""
    api.request(1, "notifications")
    reader = InMemoryClient(node)
    for _ in range(20):
        message = node.receive_message("@alice", "bob", "hello")
        node.clock.advance(1)
        reader.call("read", room="@bob", seen=[message.n])
    deleted = node.receive_message("@alice", "bob", "oops")
    InMemoryClient(node.remote("bob").node).call("redact", target=str(deleted.id))
    node.clock.pump([1] * 10)
    assert api.receive() == []

    node.clock.advance(ATTENTION_SPAN)
    unread = node.receive_message("@alice", "bob", "hello")
    node.clock.pump([1] * 10)
    (notification,) = items(api.receive())
    assert (notification["message"], notification["count"]) == (str(unread.id), 1)


@pytest.mark.full
def test_backfill_causes_one_summary() -> None:
    team = InlineTeam(TeamBuilder.of("anna", "bert", "cara"))
    phone = Phone(team["bert"])
    team.disconnect("bert")
    for _ in range(3):
        team["anna"].say("@bert look", room="#ops")
        team["cara"].say("psst", room="@bert")
    team["cara"].say("@bert here too", room="#ops")
    team.connect("anna", "bert", "cara")
    team.run(10)
    assert phone.after(0) == [
        ("New messages: #ops (4), @cara (3)", "cara in #ops: @bert here too")
    ]


@pytest.mark.full
def test_message_in_a_duplicate_of_a_group_notifies() -> None:
    """Both sides of a partition start the group, and the two rooms show as one."""
    team = InlineTeam(TeamBuilder.of("anna", "bert", "cara"))
    phone = Phone(team["cara"])
    team.disconnect("bert")
    team["anna"].say("from anna", room="@bert,@cara")
    team["bert"].say("from bert", room="@anna,@cara")
    team.connect("anna", "bert", "cara")
    team.run(10)
    ((title, _),) = phone.after(0)
    assert title.endswith("in @anna,@bert (+1 more)")


def test_notification_waits_for_a_slow_backfill_but_not_forever() -> None:
    person = FakeNode().people.owner
    machine = notifier.Notifier(person, handled=0, shows_private_text=False)
    machine.handle(notifier.Resumed(newest=5), now=0)
    tick = notifier.Tick(is_backfilling=True)
    assert machine.handle(tick, now=30) == [notifier.StartTick(notifier.TICK)]
    assert machine.handle(tick, now=notifier.MAX_BACKFILL_WAIT) == [
        notifier.FindUnread(first={None: 1}, last=5)
    ]


def test_first_message_notifies_at_once_and_the_next_ones_are_combined(
    node: FakeNode,
) -> None:
    phone = Phone(node)
    for text in ("one", "two", "three"):
        node.receive_message("lobby", "bob", f"@here {text}")
        node.clock.advance(0.5)
    assert phone.after(1) == [("bob in #lobby", "@here one")]

    node.receive_message("@alice", "carol", "elsewhere")
    assert phone.after(4) == [("carol", "elsewhere")]
    assert phone.after(notifier.COMBINE_INTERVAL - 5) == []
    assert phone.after(1) == [("bob in #lobby (+1 more)", "@here three")]
    assert phone.after(600) == []


@pytest.mark.full
def test_earlier_alerts_never_silence_a_later_one(
    node: FakeNode, api: InMemoryClient
) -> None:
    phone = Phone(node)
    for number in range(20):
        text = f"@here fault {number}"
        api.call("say", room="#lobby", text=text, nick="monitor")
        assert phone.after(20) == [("monitor in #lobby", text)]


@pytest.mark.full
@pytest.mark.parametrize("level", ["all", "mentions"])
def test_more_alerts_than_are_counted_hide_neither_the_first_nor_a_mention_by_name(
    node: FakeNode, api: InMemoryClient, level: str
) -> None:
    api.call("set_notifications", room="#lobby", level=level)
    phone = Phone(node)
    node.receive_message("lobby", "monitor", "@here first")
    node.clock.advance(1)
    node.receive_message("lobby", "bob", "@alice help")
    for _ in range(notifier.MAX_SHOWN_COUNT + 10):
        node.receive_message("lobby", "monitor", "@here down")

    assert phone.after(60) == [
        ("monitor in #lobby", "@here first"),
        ("bob in #lobby (99+ more)", "@alice help"),
    ]


def test_failed_delivery_is_retried_with_whatever_is_unread_by_then(
    node: FakeNode,
) -> None:
    phone = Phone(node)
    phone.is_reachable = False
    node.receive_message("@alice", "bob", "one")
    assert phone.after(3600) == []
    node.receive_message("@alice", "bob", "two")
    phone.is_reachable = True
    assert phone.after(2 * notifier.MAX_RETRY_DELAY) == [("bob (+1 more)", "two")]


def test_only_addresses_on_the_public_internet_count_as_public() -> None:
    private = ["127.0.0.1", "169.254.169.254", "100.64.0.1", "224.0.0.1", "fd00::1"]
    private += ["::", "::ffff:10.0.0.1", "64:ff9b::a00:1"]
    private += ["fec0::1", "::127.0.0.1", "2002:7f00:1::", "64:ff9b:1::a00:1"]
    public = ["34.107.243.93", "2600:1901:0:47fc::", "64:ff9b::808:808"]
    assert list(filter(is_private, private + public)) == private


@pytest.mark.parametrize(("room", "verb"), [("#db", "Added"), ("&db", "Invited")])
def test_person_who_is_added_during_a_partition_is_notified_when_it_heals(
    room: str, verb: str
) -> None:
    team = InlineTeam(TeamBuilder.of("anna", "bert", "carl"))
    phone = Phone(team["bert"])
    team.disconnect("bert")
    team["anna"].api.call("create_room", room=room, private=room == "&db")
    team["anna"].api.call("invite_to", room=room, user="bert")
    team["anna"].api.call("invite_to", room=room, user="carl")

    team.connect("anna", "bert")

    assert phone.after() == [(f"anna in {room}", f"{verb} you to the room")]


@pytest.mark.parametrize("in_thread", [False, True])
@pytest.mark.parametrize("was_read", [False, True])
def test_corrected_mention_notifies_once(
    node: FakeNode, in_thread: bool, was_read: bool
) -> None:
    bob = InMemoryClient(node.remote("bob").node)
    phone = Phone(node)
    first = bob.call("say", room="ops", text="disk full")["id"]
    typo = bob.call("reply", target=first, text="@alcie lok", thread=in_thread)["id"]
    assert phone.after() == []
    if was_read:
        alice = InMemoryClient(node)
        seen = [alice.call("message", target=id)["n"] for id in (first, typo)]
        alice.call("read", room="ops", seen=seen)
        node.clock.advance(ATTENTION_SPAN)

    bob.call("edit", target=typo, text="@alice lok")
    assert phone.after() == [("bob in #ops", "@alice lok")]
    bob.call("edit", target=typo, text="@alice look")
    assert phone.after(20) == []


def test_announcement_waits_for_do_not_disturb_to_end(node: FakeNode) -> None:
    phone = Phone(node)
    node.owner.do_not_disturb.change("on")

    node.owner.notifications.announce(TEST_NOTIFICATION, is_current=lambda: True)
    assert phone.after(2 * ANNOUNCEMENT_RETRY_DELAY) == []

    node.owner.do_not_disturb.change("off")
    assert len(phone.after(2 * ANNOUNCEMENT_RETRY_DELAY)) == 1


def test_bug_in_a_delivery_is_logged_and_retried_until_the_recipient_is_stopped(
    node: FakeNode,
) -> None:
    deliveries: list[Deferred[None]] = []

    def deliver(notification: NotificationInfo) -> Deferred[None]:
        deliveries.append(Deferred())
        return deliveries[-1]

    recipient = node.owner.notifications.add_recipient(deliver, shows_private_text=True)
    node.receive_message("@alice", "bob", "one")
    node.clock.pump([1] * 10)
    with logging_failures(ZeroDivisionError):
        deliveries[0].errback(ZeroDivisionError())
    node.clock.pump([notifier.MAX_RETRY_DELAY] * 3)
    assert len(deliveries) == 2

    recipient.stop()
    deliveries[1].errback(RefusedError("the push service is down"))
    node.clock.pump([notifier.MAX_RETRY_DELAY] * 3)
    assert len(deliveries) == 2
