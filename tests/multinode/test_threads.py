"""Tests for threads: where replies appear, who follows them, and what they survive."""

from collections.abc import Iterator

import pytest
from twisted.trial.unittest import SynchronousTestCase

from gossipchat.base.errors import RefusedError
from gossipchat.base.types import EntryId
from gossipchat.chat.model.bodies import Invitation, Kick, Say
from gossipchat.chat.model.conversation import Conversation, PublicRoom
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.room_names import RoomName
from gossipchat.chat.storage.config import RetentionConfig
from gossipchat.chat.storage.messages.rows import Level
from gossipchat.chat.storage.reading.unread import MIN_SKIPPED_ROWS
from testbed.deferreds import result_of
from tests.multinode.devices import Device, Devices

LOBBY = PublicRoom(RoomName("#lobby"))


@pytest.fixture
def team() -> Iterator[Devices]:
    """Anna's laptop, Bert and Cara, who all have the lobby open."""
    devices = Devices()
    devices.team.invite("cara")
    devices.spread_roster()
    devices.all.append(Device(devices.team, "cara"))
    for device in devices.all:
        result_of(device.owner.sidebar.open(LOBBY))
    yield devices
    for device in devices.all:
        device.stop()


def sync(team: Devices) -> None:
    for device in team.all:
        device.pull(*team.all)


def reply(device: Device, target: EntryId, text: str) -> EntryId:
    return result_of(device.owner.sending.reply(target, Say(text=text), in_thread=True))


def timeline(device: Device, room: Conversation = LOBBY) -> list[ChatMessage]:
    return result_of(device.owner.history.page(room, limit=1000, within=Level.TOP))


def thread(device: Device, id: EntryId) -> list[ChatMessage]:
    found = result_of(device.owner.threads.find(id))
    return result_of(
        device.owner.history.page(found.conversation, limit=1000, within=found)
    )


def texts(messages: list[ChatMessage]) -> list[str]:
    return [message.text for message in messages]


def see(device: Device, messages: list[ChatMessage]) -> None:
    numbers = [message.n for message in messages]
    result_of(device.owner.reading.mark_seen(messages[0].conversation, numbers))


def listed(device: Device) -> list[tuple[EntryId, int]]:
    threads = result_of(device.owner.threads.recent(50))
    return [(each.thread.first.id, each.unread) for each in threads]


@pytest.mark.parametrize("kind", ["public", "private", "direct"])
def test_replies_leave_the_timeline_and_are_read_only_when_seen(
    team: Devices, kind: str
) -> None:
    anna, bert, cara = team.all
    room: Conversation = anna.direct(bert) if kind == "direct" else LOBBY
    if kind == "private":
        room = result_of(anna.owner.rooms.create_private("plans"))
        result_of(anna.owner.sending.send(room, Invitation(person=bert.owner.id)))
        sync(team)
        result_of(bert.owner.rooms.join_private(room))
        sync(team)
    first = anna.say(room, "lunch?")
    bert.pull(anna)
    answer = reply(bert, first, "yes")
    result_of(bert.owner.sending.reply(answer, Say(text="at noon")))
    bert.say(room, "something else")
    sync(team)

    start, _ = timeline(anna, room)
    assert start.replies is not None
    assert (start.replies.count, start.replies.people) == (2, (bert.owner.id,))
    assert texts(thread(anna, answer)) == ["lunch?", "yes", "at noon"]
    assert anna.state(room).unread == 1

    see(anna, timeline(anna, room))
    result_of(anna.owner.reading.mark_read(room))
    state = anna.state(room)
    assert (state.unread, state.mentions) == (0, 0)
    assert state.unread_threads == {str(first): 2}

    see(anna, thread(anna, first)[-1:])
    assert listed(anna) == [(first, 1)]
    assert listed(cara) == []
    if kind != "public":
        finding = cara.owner.threads.find(first)
        SynchronousTestCase().failureResultOf(finding, RefusedError)


@pytest.mark.parametrize(
    "way", ["first", "first edited", "reply", "edit", "here", "writing"]
)
def test_only_those_who_wrote_or_were_mentioned_get_unread_counts(
    team: Devices, way: str
) -> None:
    anna, bert, _ = team.all
    reply(bert, bert.say(LOBBY, "@here another thread"), "unrelated")
    first = bert.say(LOBBY, "@anna look" if way == "first" else "look")
    answer = reply(bert, first, {"reply": "@anna", "here": "@here"}.get(way, "hm"))
    if way in ("edit", "first edited"):
        result_of(bert.owner.sending.edit(answer if way == "edit" else first, "@anna"))
    anna.pull(bert)
    if way == "writing":
        reply(anna, first, "me too")
    reply(bert, first, "more")
    anna.pull(bert)

    assert listed(anna) == [(first, 2)]


@pytest.mark.full
def test_linked_devices_agree_although_an_unread_thread_runs_through_the_room(
    team: Devices,
) -> None:
    laptop, bert, _ = team.all
    phone = team.link("phone")
    first = laptop.say(LOBBY, "status?")
    bert.pull(laptop)
    for number in range(20):
        bert.say(LOBBY, f"room {number}")
        reply(bert, first, f"thread {number}")
        bert.settle(1)
    laptop.pull(bert)

    see(laptop, timeline(laptop)[:-1])
    see(laptop, timeline(laptop)[-1:])
    see(laptop, thread(laptop, first)[1:-3])
    phone.pull(laptop)
    laptop.restart()
    for device in (laptop, phone):
        state = device.state(LOBBY)
        assert (state.unread, state.unread_threads) == (0, {str(first): 3})

    see(phone, thread(phone, first))
    result_of(phone.owner.reading.mark_unread(thread(phone, first)[5]))
    laptop.pull(phone)
    assert (laptop.state(LOBBY).unread, listed(laptop)) == (0, [(first, 1)])


def test_dismissing_a_thread_leaves_the_other_threads_unread(team: Devices) -> None:
    anna, bert, _ = team.all
    one, two = anna.say(LOBBY, "one"), anna.say(LOBBY, "two")
    bert.pull(anna)
    for first in (one, two, one, one, two):
        reply(bert, first, "answer")
    anna.pull(bert)

    found = result_of(anna.owner.threads.find(one))
    result_of(anna.owner.reading.mark_thread_read(found))
    assert listed(anna) == [(two, 2), (one, 0)]

    result_of(anna.owner.reading.mark_all_read())
    assert anna.state(LOBBY).unread_threads == {}


@pytest.mark.full
@pytest.mark.parametrize("way", ["seen", "dismissed"])
def test_unseen_reply_is_unread_once_an_edit_mentions_the_person(
    team: Devices, way: str
) -> None:
    laptop, bert, _ = team.all
    phone = team.link("phone")
    mine = laptop.say(LOBBY, "mine")
    bert.pull(laptop)
    other = bert.say(LOBBY, "other")
    for _ in range(6):
        question = reply(bert, other, "can you look?")
        reply(bert, mine, "answer")
    laptop.pull(bert)
    if way == "seen":
        see(laptop, thread(laptop, mine))
    else:
        found = result_of(laptop.owner.threads.find(mine))
        result_of(laptop.owner.reading.mark_thread_read(found))
    phone.pull(laptop)
    assert listed(laptop) == listed(phone) == [(mine, 0)]

    result_of(bert.owner.sending.edit(question, "can you look, @anna?"))
    sync(team)

    assert listed(laptop) == listed(phone) == [(other, 6), (mine, 0)]


def follow(device: Device, first: EntryId, *, is_followed: bool) -> None:
    found = result_of(device.owner.threads.find(first))
    result_of(device.owner.reading.set_following(found, is_followed=is_followed))


@pytest.mark.full
@pytest.mark.parametrize("way", ["following", "mention"])
def test_old_replies_are_unread_for_someone_who_comes_to_follow_their_thread(
    team: Devices, way: str
) -> None:
    """Counting has long since stopped looking at that thread."""
    laptop, bert, _ = team.all
    phone = team.link("phone")
    old = bert.say(LOBBY, "old")
    reply(bert, old, "never seen")
    for _ in range(MIN_SKIPPED_ROWS):
        reply(bert, bert.say(LOBBY, "newer"), "not followed")
        bert.clock.advance(1)
    sync(team)
    result_of(laptop.owner.reading.mark_all_read())
    assert listed(laptop) == listed(phone) == []

    if way == "following":
        follow(laptop, old, is_followed=True)
    reply(bert, old, "@anna" if way == "mention" else "more")
    sync(team)

    assert listed(laptop) == listed(phone) == [(old, 2)]


@pytest.mark.full
@pytest.mark.parametrize("way", ["writing", "mention", "late mention"])
def test_unfollowed_thread_is_quiet_on_all_devices_until_it_concerns_the_person(
    team: Devices, way: str
) -> None:
    laptop, bert, cara = team.all
    phone = team.link("phone")
    first = laptop.say(LOBBY, "lunch?")
    sync(team)
    if way == "late mention":
        reply(cara, first, "@anna")
    reply(bert, first, "dismissed by unfollowing")
    laptop.pull(bert)

    follow(laptop, first, is_followed=False)
    reply(bert, first, "unseen")
    laptop.pull(bert)
    phone.pull(laptop)
    assert listed(laptop) == listed(phone) == []

    if way != "late mention":
        reply(laptop if way == "writing" else bert, first, "@anna")
    sync(team)
    assert listed(laptop) == listed(phone) == [(first, 1 if way == "writing" else 2)]


def test_both_sides_of_a_partition_continue_one_thread(team: Devices) -> None:
    anna, bert, cara = team.all
    first = bert.say(LOBBY, "the router is down")
    sync(team)
    anna.set_reachable(cara, is_reachable=True)
    anna.set_reachable(cara, is_reachable=False)
    reply(cara, first, "from the other side")
    anna.settle(60)
    reply(anna, first, "from this side")
    bert.pull(anna)
    reply(bert, first, "seen in time")
    anna.pull(bert)
    see(anna, thread(anna, first))

    anna.set_reachable(cara, is_reachable=True)
    sync(team)

    expected = ["from the other side", "from this side", "seen in time"]
    assert all(texts(thread(each, first))[1:] == expected for each in team.all)
    assert listed(anna) == [(first, 1)]
    (notice,) = result_of(anna.owner.partitions.refresh())
    page = result_of(anna.owner.partitions.messages(notice.id, LOBBY, None, 50))
    assert notice.has_unread
    assert texts(page) == ["from the other side"]


def test_thread_is_usable_before_its_first_message_arrives(team: Devices) -> None:
    anna, bert, cara = team.all
    first = cara.say(LOBBY, "@anna late")
    bert.pull(cara)
    reply(bert, first, "early")
    bert.settle()
    anna.receive([each for each in bert.batches() if each.feed.author == bert.key])
    anna.settle(60)

    assert timeline(anna) == []
    assert listed(anna) == [(first, 0)]
    assert texts(thread(anna, first)) == ["early"]

    anna.pull(cara)
    (start,) = timeline(anna)
    assert start.replies is not None
    assert texts(thread(anna, first)) == ["@anna late", "early"]
    assert listed(anna) == [(first, 1)]


@pytest.mark.parametrize("fate", ["deleted", "hidden", "expired"])
def test_thread_continues_without_its_first_message(team: Devices, fate: str) -> None:
    anna, bert, cara = team.all
    first = bert.say(LOBBY, "first")
    anna.pull(bert)
    bert.settle(1000)
    reply(anna, first, "before")
    bert.pull(anna)
    if fate == "deleted":
        result_of(bert.owner.sending.delete(first))
    elif fate == "hidden":
        result_of(anna.owner.sending.hide(first))
    else:
        bert.database.trimmer.enforce(
            RetentionConfig(max_age=500), bert.storage._floor_raised
        )
        bert.database.trimmer.trim(thread(bert, first)[-1].arrived_ms, lambda _: None)
    sync(team)

    after = Say(text="after")
    result_of(
        bert.owner.sending.reply(first, after, conversation=LOBBY, in_thread=True)
    )
    reply(anna, first, "again")
    sync(team)

    if fate == "expired":
        assert timeline(bert) == []
        assert sorted(texts(thread(bert, first))) == ["after", "again", "before"]
    else:
        (start,) = timeline(cara)
        assert start.redacted
        assert start.replies is not None
        assert start.replies.count == 3
    assert listed(bert) == [(first, 2)]
    assert listed(anna) == [(first, 1)]


@pytest.mark.full
def test_thread_continues_after_a_kick_voids_its_first_message(team: Devices) -> None:
    """Bert writes, and Cara answers, before either has heard that he was kicked."""
    anna, bert, cara = team.all
    room = result_of(anna.owner.rooms.create_private("plans"))
    for guest in (bert, cara):
        result_of(anna.owner.sending.send(room, Invitation(person=guest.owner.id)))
        sync(team)
        result_of(guest.owner.rooms.join_private(room))
        sync(team)
    result_of(anna.owner.sending.send(room, Kick(person=bert.owner.id)))
    first = bert.say(room, "first")
    cara.pull(bert)
    reply(cara, first, "before")
    sync(team)

    assert timeline(anna, room) == []
    assert listed(anna) == [(first, 0)]

    after = Say(text="after")
    result_of(anna.owner.sending.reply(first, after, conversation=room, in_thread=True))
    sync(team)
    assert texts(thread(cara, first)) == ["before", "after"]
    assert listed(cara) == [(first, 1)]

    found = result_of(cara.owner.threads.find(first, room))
    result_of(cara.owner.reading.mark_thread_read(found))
    assert listed(cara) == [(first, 0)]


def test_deleted_reply_stays_in_its_thread_even_if_it_never_arrived(
    team: Devices,
) -> None:
    anna, bert, cara = team.all
    first = anna.say(LOBBY, "first")
    bert.pull(anna)
    regretted = reply(bert, first, "oops")
    anna.pull(bert)
    result_of(bert.owner.sending.delete(regretted))
    sync(team)

    for device in (anna, cara):
        assert texts(timeline(device)) == ["first"]
        assert [each.redacted for each in thread(device, first)] == [False, True]
        assert listed(device) == []
