"""Tests for validating, signing, persisting and publishing local messages."""

from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from gossipchat import effects
from gossipchat.chat import events
from gossipchat.chat.events import OrderKey, Persist
from gossipchat.chat.messages import REFERRING_KINDS, ROOM_KINDS
from gossipchat.chat.outgoing import MAX_SLOWDOWN, SINGLE_MESSAGE_COST, TokenBucket
from gossipchat.effects import RequestCompleted, RequestRejected
from gossipchat.log.feed import Author
from gossipchat.types import EntryId, Reference
from tests.unit.chat.builders import (
    ANN,
    BOB,
    FakeChatNode,
    key_of,
    next_batch,
    of_type,
    say,
)

INTERVAL = 0.1
TARGET = Reference(EntryId(key_of(BOB), 2**64 - 1, 1), 2**64 - 1)


def completed_seqs(node: FakeChatNode) -> dict[object, int]:
    return {
        effect.request_id: effect.result.seq
        for effect in of_type(RequestCompleted, node.effects)
    }


def test_message_is_published_and_acknowledged_only_after_it_is_persisted() -> None:
    """An epoch starts with an ``open`` entry, so the first message is number 2."""
    ann = FakeChatNode()
    write = ann.begin_write(say("hello"))
    batch, (publish, response, _) = write.batches[0].batch, ann.finish_write(write)
    assert write.is_local and publish == effects.Publish(batch)
    assert response == RequestCompleted("hello", EntryId(key_of(ANN), 7, 2))
    assert [(message.n, message.text) for message in ann.messages] == [(2, "hello")]


def test_messages_sent_during_a_write_are_grouped_into_the_next_batch() -> None:
    ann = FakeChatNode(max_pending=2)
    first = ann.begin_write(say("one"))
    assert ann.feed(say("two")) == ann.feed(say("three")) == []
    assert "already waiting" in ann.rejection("four")
    (second,) = of_type(Persist, ann.finish_write(first))
    assert [message.text for message in second.batches[0].messages] == ["two", "three"]


def test_failed_write_rejects_both_in_flight_and_queued_requests() -> None:
    """The sequence numbers of the failed batch are reused."""
    ann = FakeChatNode()
    write = ann.begin_write(say("one"))
    ann.feed(say("two"))
    assert ann.fail_write(write) == [
        RequestRejected(request_id, "full") for request_id in ("one", "two")
    ]
    assert ann.feed(say("three")) and completed_seqs(ann) == {"three": 2}


def test_messages_are_signed_immediately_until_the_burst_is_used_up() -> None:
    ann = FakeChatNode(signing_burst=3)
    published_counts = [
        len(of_type(effects.Publish, ann.feed(say(text)))) for text in "abcde"
    ]
    assert published_counts == [1, 1, 1, 0, 0]
    (write,) = of_type(Persist, ann.fire_next_timer())
    assert [message.text for message in write.batches[0].messages] == ["d", "e"]
    assert ann.now == pytest.approx(0.1 * (1 - 3 * (1 - SINGLE_MESSAGE_COST)))


@pytest.mark.parametrize("size", [1, 8000])
def test_large_burst_is_split_into_batches_within_the_size_limits(size: int) -> None:
    ann = FakeChatNode(signing_burst=1000, say_rate=0)
    first = ann.begin_write(say("x", request_id=0))
    ann.feed(*(say("x" * size, request_id=request_id) for request_id in range(1, 300)))
    ann.finish_write(first)
    assert completed_seqs(ann) == {
        request_id: request_id + 2 for request_id in range(300)
    }


@pytest.mark.parametrize(
    ("say_request", "reason"),
    [
        (say(""), "empty"),
        (say("x" * 8193), "8193 bytes"),
        (say("\0"), "NUL"),
        (say("\udc80"), "Unicode"),
        (say("hi", room="a b"), "cannot contain spaces"),
        (say("hi", nick="a b"), "nick"),
        (say("hi", nick="x" * 33), "1 to 32"),
        (say("hi", "open"), "invalid message kind"),
        *((say("hi", token=token), "token") for token in ("", "x" * 65, "\udc80")),
        (say("hi", tags="x" * 4095), "at most"),
        (say("hi", tags="a\nb"), "line breaks"),
        (say("hi", "edit"), "needs a target"),
        (say("hi", target=TARGET), "cannot have a target"),
        (say("", "edit", target=TARGET), "empty"),
        *(
            (say(message, "react", target=TARGET), "invalid reaction")
            for message in ("", "a b", "x" * 33)
        ),
        (say("hi", room="@zoe"), "no user or node named @zoe"),
        (say("hi", room="@bob@nowhere"), "no user or node named @bob@nowhere"),
        (say("hi", room="@"), "invalid recipient"),
        (say("hi", room="@a\u200b"), "invisible"),
        (say("hi", "topic", "@node"), "cannot set a topic"),
    ],
)
def test_invalid_request_is_rejected_with_a_reason(
    say_request: events.Event, reason: str
) -> None:
    (rejection,) = FakeChatNode().feed(say_request)
    assert isinstance(rejection, RequestRejected) and reason in rejection.reason


def test_invitation_with_an_oversized_account_is_rejected() -> None:
    ann, who = (
        FakeChatNode(max_text_bytes=16384),
        f"x={key_of(BOB).hex()}/" + "%" * 16000,
    )
    ann.feed(say("", "found", "&club"))
    assert "invalid recipient" in ann.rejection(who, "invite", room="&club")


@pytest.mark.parametrize(
    "say_request",
    [
        say("x" * 8192, tags="x" * 4094, token="🦆" * 64, nick="🦆" * 32),
        say("better", "edit", target=TARGET),
        say("", "redact", target=TARGET),
        say("\N{OK HAND SIGN}", "react", target=TARGET),
        say("AAEC", "x-cast", "a topic"),
        *(say(text, "topic") for text in ("", " ", "\n")),
    ],
)
def test_receiver_sees_the_same_message_as_the_sender(
    say_request: events.SayRequest,
) -> None:
    ann, bob = FakeChatNode(), FakeChatNode(BOB)
    bob.receive(
        *(effect.batch for effect in of_type(effects.Publish, ann.feed(say_request)))
    )
    (message,) = bob.messages
    assert [message] == ann.messages
    assert (message.text, message.target) == (
        say_request.text.strip(),
        say_request.target,
    )


WORDS = st.text(st.characters(exclude_categories=["C", "Z"]), min_size=1, max_size=6)
ANYTHING = WORDS | st.text(st.characters(), max_size=3)


@given(st.sampled_from(ROOM_KINDS), st.none() | WORDS, ANYTHING, WORDS, ANYTHING)
def test_any_accepted_message_decodes_identically_on_another_node(
    kind: str, room: str | None, text: str, nick: str, extra: str
) -> None:
    ann, bob = FakeChatNode(), FakeChatNode(BOB)
    overrides = {"nick": nick, "token": extra, "tags": extra, "peer": key_of(BOB)}
    target = TARGET if kind in REFERRING_KINDS else None
    request = say(
        text, kind, f"#{room}" if room else "@bob", target=target, **overrides
    )
    bob.receive(
        *(effect.batch for effect in of_type(effects.Publish, ann.feed(request)))
    )
    for sent, read in zip(ann.messages, bob.messages, strict=True):
        assert sent == (read if room else replace(read, room=sent.room, peer=sent.peer))


def test_only_the_first_reply_references_a_remote_message() -> None:
    ann = FakeChatNode()
    ann.receive(next_batch(Author(BOB, 9), "a question"))
    published = of_type(
        effects.Publish, ann.feed(say("yes")) + ann.feed(say("and more"))
    )
    references = [effect.batch.entries()[-1].after for effect in published]
    assert references == [((key_of(BOB), 9, 1),), ()]


def test_first_message_after_restart_references_the_head_of_each_recent_feed() -> None:
    """
    The authors may not have seen each other's messages.

    The new message must therefore reference the latest message in each feed.
    """
    positions = (9, 2), (8, 1), (9, 1)
    last = [OrderKey(9 - age, key_of(BOB), *at) for age, at in enumerate(positions)]
    ann = FakeChatNode(stored={"rooms": {"#lobby": last}})
    (published,) = of_type(effects.Publish, ann.feed(say("yes")))
    assert published.batch.entries()[-1].after == (last[1].id, last[0].id)


def test_user_can_send_a_burst_of_twenty_and_then_five_per_second() -> None:
    ann = FakeChatNode()
    assert not any(ann.rejection("hi") for _ in range(20))
    (rejection,) = of_type(RequestRejected, ann.feed(say("hi", nick="ANN")))
    assert rejection.retry_after == pytest.approx(0.2)
    assert not ann.rejection("hi", nick="zoe")
    ann.now = 0.2
    assert not ann.rejection("hi")
    assert "too fast" in ann.rejection("hi")


def test_node_introduces_itself_only_if_it_has_no_earlier_entries() -> None:
    (write,) = of_type(Persist, FakeChatNode().feed(effects.Started()))
    assert [message.kind for message in write.batches[0].messages] == ["open"]
    assert (
        FakeChatNode(stored={"last": (1, 2, bytes(32))}).feed(effects.Started()) == []
    )


@pytest.mark.parametrize(("authors", "rate"), [(1, 10), (16, 35), (24, 45)])
def test_total_signing_rate_grows_with_square_root_of_author_count(
    authors: int, rate: int
) -> None:
    buckets, signed = [TokenBucket(20, INTERVAL) for _ in range(authors)], 0
    for now in (tick / 100 for tick in range(6000)):
        for bucket in (
            bucket for bucket in buckets if bucket.time_until_token(now) == 0
        ):
            bucket.spend(now)
            signed += now >= 30
            for other in set(buckets) - {bucket}:
                other.record_remote_spending(1, now)
    assert signed / 30 == pytest.approx(rate, rel=0.15 if authors > 1 else 0.05)


def test_sender_at_exactly_the_signing_rate_soon_stops_being_delayed() -> None:
    """Send 10 messages per second with 30 ms of jitter, starting with no tokens."""
    bucket, rng, waited = TokenBucket(20, INTERVAL), Random(1), []
    bucket.spend(0.0, 20)
    for now in (n * INTERVAL + rng.uniform(-0.03, 0.03) for n in range(300)):
        waited.append(bucket.time_until_token(now))
        bucket.spend(now + waited[-1], SINGLE_MESSAGE_COST)
    assert sum(waited[:20]) > sum(waited[20:]) == 0


def test_flood_of_remote_batches_slows_signing_by_a_bounded_factor() -> None:
    """The delay is at most six signing intervals, and it ends with the flood."""
    bucket = TokenBucket(1, INTERVAL)
    bucket.spend(0.0)
    bucket.record_remote_spending(100_000, 0.0)
    assert bucket.time_until_token(0.0) == pytest.approx(MAX_SLOWDOWN * INTERVAL)
    bucket.spend(30.0)
    assert bucket.time_until_token(30.0) == pytest.approx(INTERVAL, rel=0.001)
