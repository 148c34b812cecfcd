"""Tests for validating, signing, persisting and publishing local messages."""

from collections.abc import Iterable

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from gossipchat.base.errors import UsageError
from gossipchat.base.types import EntryId, Reference
from gossipchat.chat.model.attachments import Attachment
from gossipchat.chat.model.bodies import (
    Edit,
    Emote,
    Kick,
    Notice,
    Reaction,
    Say,
    SendableBody,
    Topic,
    text_of,
)
from gossipchat.chat.model.conversation import DirectConversation, PublicRoom
from gossipchat.chat.model.entries import MAX_TEXT_BYTES, EntryKind
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.model.spans import Bold, Mention, Text
from gossipchat.chat.model.validation import validate_body
from gossipchat.chat.protocol.core import events
from gossipchat.chat.protocol.core.events import Persist
from gossipchat.chat.protocol.delivery import grouping
from gossipchat.chat.protocol.delivery.outgoing import MAX_WAITING_BYTES
from gossipchat.chat.room_names import RoomName
from gossipchat.chat.team.person import AccountId
from gossipchat.cluster import effects
from gossipchat.cluster.effects import RequestCompleted, RequestRejected
from gossipchat.cluster.log.batch import MAX_BATCH_ENTRIES
from gossipchat.cluster.replication.push_rate import PushPacer
from gossipchat.cluster.replication.state import TimerKey
from tests.multinode.room_nodes import Node
from tests.unit.chat.protocol.builders import (
    ANN,
    BOB,
    broadcasts_on,
    catch_up,
    chat_node,
    key_of,
    of_type,
    owner_of,
    rejection_of,
    say,
)

TARGET = Reference(EntryId(key_of(BOB), 2**64 - 1, 1), 2**64 - 1)
OWN_TARGET = Reference(EntryId(key_of(ANN), 2**64 - 1, 1), 2**64 - 1)


def completed_seqs(node: Node) -> dict[object, int]:
    return {
        effect.request_id: effect.result.seq
        for effect in of_type(RequestCompleted, node.effects)
        if isinstance(effect.result, EntryId)
    }


def test_message_is_published_and_acknowledged_only_after_it_is_persisted() -> None:
    """A feed starts with an introduction and a name, so the message is entry 3."""
    ann = chat_node()
    (write,) = ann.begin_writes(say("hello"))
    publish, response, *_ = ann.feed(write)
    assert write.is_local
    assert publish == effects.Publish(write.batches[0].batch)
    assert response == RequestCompleted("hello", ann.author.feed.entry(3))
    assert [(message.n, message.text) for message in ann.delivered] == [(3, "hello")]


def test_messages_sent_during_a_write_are_grouped_into_the_next_batch() -> None:
    ann = chat_node(max_pending=2)
    (first,) = ann.begin_writes(say("one"))
    assert ann.feed(say("two")) == ann.feed(say("three")) == []
    assert "already waiting" in rejection_of(ann, "four")
    (second,) = of_type(Persist, ann.feed(first))
    assert [message.text for message in second.batches[0].messages] == ["two", "three"]


def test_failed_write_rejects_both_in_flight_and_queued_requests() -> None:
    """The sequence numbers of the failed batch are reused."""
    ann = chat_node()
    (write,) = ann.begin_writes(say("one"))
    ann.feed(say("two"))
    assert ann.feed(events.PersistFailed(write.number, "full")) == [
        RequestRejected(request_id, "full", is_disk_failure=True)
        for request_id in ("one", "two")
    ]
    assert ann.feed(say("three")) and completed_seqs(ann) == {"three": 3}


def paced_node() -> Node:
    """Start a node whose batches wait for a push that is 0.1 s away."""
    ann = chat_node(say_rate=0)
    ann.replication.state.pacer = PushPacer(burst=1, interval=0.1)
    ann.feed(say("pushed at once"))
    return ann


def batch_sizes(writes: Iterable[Persist]) -> list[int]:
    return [write.batches[0].batch.count for write in writes]


def test_sender_that_waits_for_each_acknowledgment_waits_only_for_the_disk() -> None:
    ann = paced_node()

    for number in range(50):
        assert of_type(RequestCompleted, ann.feed(say("hi", request_id=number)))

    assert ann.replication.state.pacer.held[ann.author.feed].size == 50


def test_concurrent_senders_share_a_batch_as_soon_as_all_of_them_are_back() -> None:
    ann = paced_node()
    (first,) = ann.begin_writes(say("a"), say("b"), say("c"))
    assert not of_type(Persist, ann.feed(first))
    ann.feed(say("a again"))
    ann.advance(grouping.MAX_DELAY / 2)
    assert ann.batches()[-1].count == 3

    assert batch_sizes(ann.begin_writes(say("a"), say("b"), say("c"))) == [3]


def test_senders_that_a_push_has_split_up_do_not_wait_for_others() -> None:
    estimate = grouping.Grouping()
    estimate.handle_signed(waiting=0, now=0.0)
    estimate.handle_written(completed=4, waiting=0, now=0.003)

    estimate.handle_signed(waiting=0, now=0.004)
    estimate.handle_written(completed=1, waiting=3, now=0.007)

    assert estimate.delay(waiting=3, now=0.007, until_push=0.1) > 0
    assert estimate.delay(waiting=4, now=0.008, until_push=0.1) == 0


def test_request_waits_only_briefly_for_a_sender_that_does_not_come_back() -> None:
    ann = paced_node()
    (first,) = ann.begin_writes(say("a"), say("b"))
    ann.feed(first)

    ann.advance(3 * grouping.DELAY_PER_REQUEST)

    assert "b" in completed_seqs(ann)
    assert of_type(RequestCompleted, ann.feed(say("c")))


def test_sender_that_fills_a_push_waits_for_it_and_loses_nothing() -> None:
    ann = paced_node()
    for number in range(200):
        ann.feed(say("hi", request_id=number))
    assert 50 < len(completed_seqs(ann)) < 70

    ann.feed(*ann.replication.handle(effects.TimerFired(TimerKey.PUSH), 0.1))
    ann.advance(0.1)

    assert list(completed_seqs(ann))[1:] == list(range(200))


@pytest.mark.parametrize("size", [1, 8000, MAX_TEXT_BYTES])
def test_large_burst_is_split_into_batches_within_the_size_limits(size: int) -> None:
    ann = chat_node(say_rate=0)
    (first,) = ann.begin_writes(say("x", request_id=0))
    ann.feed(*(say("x" * size, request_id=request_id) for request_id in range(1, 300)))
    ann.feed(first)
    assert completed_seqs(ann) == {
        request_id: request_id + 3 for request_id in range(300)
    }


@pytest.mark.parametrize(
    ("say_request", "reason"),
    [
        (say(""), "empty"),
        (say("x" * 30_001), "30001 bytes"),
        (say("🦆" * 7501), "30004 bytes"),
        (say("\0"), "NUL"),
        (say("\udc80"), "Unicode"),
        (say("hi", PublicRoom(RoomName("#a b"))), "cannot contain spaces"),
        (say("hi", PublicRoom(RoomName("#LOBBY"))), "canonical"),
        (say("hi", sender=owner_of(BOB)), "account"),
        *((say("hi", token=token), "token") for token in ("", "x" * 65, "\udc80")),
        (say(Edit(target=TARGET, text="")), "empty"),
        (say(Edit(target=Reference(OWN_TARGET.id), text="new")), "timestamp"),
        (say(Topic(text="x" * 30_001)), "the topic is too long"),
        *(
            (say(Reaction(target=TARGET, emoji=emoji)), "invalid reaction")
            for emoji in ("", "a b", "x" * 33)
        ),
    ],
)
def test_invalid_request_is_rejected_with_a_reason(
    say_request: events.Event, reason: str
) -> None:
    (rejection,) = chat_node().feed(say_request)
    assert isinstance(rejection, RequestRejected)
    assert reason in rejection.reason


def test_reply_whose_parent_has_no_order_key_is_rejected() -> None:
    reply = Say(text="yes", reply_to=Reference(TARGET.id))

    assert "order key" in rejection_of(chat_node(), reply)


def test_attachment_that_would_overfill_a_batch_goes_into_the_next_one() -> None:
    """An attachment takes two entries, and one more is kept for the introduction."""
    ann = chat_node(say_rate=0)
    file = Attachment(size=1, digest=bytes(32), key=bytes(32), name="a")
    fillers = [say(str(number)) for number in range(MAX_BATCH_ENTRIES - 2)]
    (write,) = ann.begin_writes(
        say("first"), *fillers, say(Say(text="", attachment=file))
    )

    ann.feed(write)
    ann.advance(1)

    assert [batch.count for batch in ann.batches()[-2:]] == [len(fillers), 2]


def test_reason_for_kicking_is_limited_to_400_bytes() -> None:
    body = Kick(person=chat_node().owner, reason="x" * 401)
    with pytest.raises(UsageError, match="reason is too long"):
        validate_body(body, max_text_bytes=1000)


@pytest.mark.full
def test_queue_of_long_messages_is_limited_by_size() -> None:
    ann = chat_node(say_rate=0)
    text = "x" * MAX_TEXT_BYTES
    (write,) = ann.begin_writes(say("first"))
    ann.feed(*[say(text)] * (MAX_WAITING_BYTES // MAX_TEXT_BYTES + 1))
    assert "already waiting" in rejection_of(ann, text)

    ann.feed(events.PersistFailed(write.number, "full"))
    assert not rejection_of(ann, text)


def received_by(node: Node) -> list[ChatMessage]:
    """Return the delivered messages without their arrival numbers."""
    return [replace(message, n=0) for message in node.delivered]


@pytest.mark.parametrize(
    "request_",
    [
        say("x" * MAX_TEXT_BYTES, token="🦆" * 64),
        say("```python\nprint(1)\n```\nsee https://example.com"),
        say(Edit(target=OWN_TARGET, text="*better*")),
        say(Reaction(target=TARGET, emoji="\N{OK HAND SIGN}")),
        *(say(Topic(text=text)) for text in ("", " ", "\n")),
    ],
)
def test_receiver_sees_the_same_message_as_the_sender(
    request_: events.SendRequest,
) -> None:
    ann = chat_node()
    bob = chat_node("bob")
    ann.feed(request_)
    catch_up(bob, ann)

    (message,) = received_by(bob)
    assert [message] == received_by(ann)
    assert message.text == text_of(request_.body).strip()


WORDS = st.text(st.characters(exclude_categories=["C", "Z"]), min_size=1, max_size=6)
ANYTHING = WORDS | st.text(st.characters(), max_size=3)
BODIES = st.one_of(
    *(st.builds(kind, text=ANYTHING) for kind in (Say, Emote, Notice, Topic)),
    st.builds(Edit, target=st.just(OWN_TARGET), text=ANYTHING),
    st.builds(Reaction, target=st.just(TARGET), emoji=ANYTHING),
)


@given(BODIES, st.none() | WORDS, ANYTHING)
def test_any_accepted_message_decodes_identically_on_another_node(
    body: SendableBody, room: str | None, extra: str
) -> None:
    ann = chat_node()
    bob = chat_node("bob")
    catch_up(ann, bob)
    direct = DirectConversation.between(ann.owner, bob.owner)
    conversation = PublicRoom(RoomName(f"#{room}")) if room else direct

    ann.feed(say(body, conversation, token=extra))
    catch_up(bob, ann)

    assert received_by(ann) == received_by(bob)


def test_sending_node_resolves_mentions_and_ignores_those_supplied_by_the_client() -> (
    None
):
    """Carl has never heard of Bob, but still learns whom the message mentions."""
    ann = chat_node()
    bob = chat_node("bob")
    carl = chat_node("carl")
    catch_up(ann, bob)

    ann.feed(say(Say(text="**hi** @bob", mentions={"bob": carl.owner})))
    catch_up(carl, ann)

    (message,) = carl.delivered
    mention = Mention(person=bob.owner, text="@bob")
    assert message.spans == (Bold((Text("hi"),)), Text(" "), mention)


def test_broadcast_is_delivered_once_everywhere_and_is_not_a_chat_message() -> None:
    """The rate limit for people does not apply, because programs pace themselves."""
    ann = chat_node()
    bob = chat_node("bob")
    for number in range(30):
        payload = bytes([number, 255])
        ann.feed(events.BroadcastRequest(request_id=number, messages=(("t", payload),)))
    catch_up(bob, ann)

    assert [each.payload[0] for each in broadcasts_on(bob)] == list(range(30))
    assert broadcasts_on(bob) == broadcasts_on(ann)
    assert [[each.id] for each in broadcasts_on(bob)] == [
        completed.result for completed in of_type(RequestCompleted, ann.effects)
    ]
    assert ann.delivered == bob.delivered == []


def test_oversized_broadcast_is_rejected() -> None:
    payload = bytes(MAX_TEXT_BYTES)
    request = events.BroadcastRequest(request_id=1, messages=(("t", payload),))
    (rejection,) = of_type(RequestRejected, chat_node().feed(request))
    assert "30001 bytes" in rejection.reason


def test_person_can_send_a_burst_of_twenty_and_then_five_per_second() -> None:
    """Invalid messages are not counted, and each person has a limit of their own."""
    ann = chat_node()
    zoe = ann.chat.people.local.create_bot(AccountId("1"), "zoe")
    assert "empty" in rejection_of(ann, "")
    assert not any(rejection_of(ann, "hi") for _ in range(20))
    (rejection,) = of_type(RequestRejected, ann.feed(say("hi")))
    assert rejection.retry_after == pytest.approx(0.2)
    assert not rejection_of(ann, "hi", sender=zoe.id)
    ann.advance(0.2)
    assert not rejection_of(ann, "hi")
    assert "too fast" in rejection_of(ann, "hi")


def test_new_node_publishes_its_first_log_entry_together_with_its_owners_name() -> None:
    (batch,) = chat_node().batches()
    kinds = [entry.kind for entry in batch.entries()]
    assert kinds == [EntryKind.INTRODUCTION, EntryKind.PERSON]
