"""Tests for the requests that a person's view refuses, delays or gets twice."""

from collections.abc import Callable
from typing import Any

import pytest
from twisted.internet.defer import Deferred, maybeDeferred

from gossipchat.base.errors import RefusedError, UsageError
from gossipchat.base.types import EntryId, Reference
from gossipchat.chat.model.bodies import Invitation, Say, Topic
from gossipchat.chat.model.conversation import PublicRoom
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.room_names import RoomName
from tests.fakes import FakeNode
from tests.unit.chat.node.builders import outcome
from tests.unit.chat.node.services.builders import SharedNode


class Scene(SharedNode):
    """Alice's room with entries of several kinds, and a direct message from Eve."""

    def __init__(self) -> None:
        super().__init__()
        self.sending = self.alice.sending
        self.topic = self.wait(self.sending.send(self.room, Topic(text="launch")))
        self.edit = self.wait(self.sending.edit(self.secret, "new word"))
        self.deleted = self.wait(self.sending.send(self.room, Say(text="oops")))
        self.wait(self.sending.delete(self.deleted))
        direct = self.eve.names.direct(self.alice.id)
        self.from_eve = self.wait(self.eve.sending.send(direct, Say(text="psst")))

    def message(self, id: EntryId) -> ChatMessage:
        return self.wait(Deferred.fromCoroutine(self.alice.history.require_message(id)))


REFUSALS: dict[str, Callable[[Scene], object]] = {
    "cannot react to .* 'edit'": lambda s: s.sending.react(s.edit, "+"),
    "cannot delete .* 'topic'": lambda s: s.sending.delete(s.topic),
    "cannot hide .* 'topic'": lambda s: s.sending.hide(s.topic),
    "cannot pin .* 'topic'": lambda s: s.sending.pin(s.topic),
    "only they can delete it$": lambda s: s.sending.delete(s.from_eve),
    "does not accept a reply": lambda s: s.sending.send(
        s.room, Say(text="hi", reply_to=Reference(s.secret))
    ),
    "use reply": lambda s: s.sending.send(
        s.room, Say(text="hi", thread=Reference(s.secret))
    ),
    "has no text": lambda s: s.alice.reading.mark_unread(s.message(s.topic)),
    "no text to read": lambda s: s.alice.reading.mark_unread(s.message(s.deleted)),
    "cannot mute yourself": lambda s: s.alice.mutes.mute(s.alice.id),
    "eve is not muted": lambda s: s.alice.mutes.unmute(s.eve.id),
    "@eve is a person, not a room": lambda s: s.alice.names.resolve_room("@eve"),
    "already have a room named &plans": lambda s: s.alice.rooms.create_private("plans"),
    "cannot be negative": lambda s: s.alice.files.start_upload(s.room, "a", -1),
    "has no attachment": lambda s: s.alice.files.status(s.message(s.secret)),
    "applies to quiet hours": lambda s: s.alice.do_not_disturb.change(time_zone="UTC"),
}
"""Each invalid request, by a pattern for its error."""


@pytest.mark.parametrize("reason", REFUSALS)
def test_invalid_request_is_refused_with_its_reason_and_sends_nothing(
    reason: str,
) -> None:
    scene = Scene()
    sent_before = len(scene.node.stored_messages)

    with pytest.raises((RefusedError, UsageError), match=reason):
        scene.wait(maybeDeferred(REFUSALS[reason], scene))

    assert len(scene.node.stored_messages) == sent_before


def test_retry_with_the_same_token_succeeds_although_the_change_is_already_made() -> (
    None
):
    shared = SharedNode()
    sending = shared.alice.sending

    for change in (sending.hide, sending.unhide, sending.delete):
        token = change.__name__
        first = shared.wait(change(shared.secret, token))

        assert shared.wait(change(shared.secret, token)) == first
        (error,) = outcome(change(shared.secret, "another token"))
        assert isinstance(error, RefusedError)


def test_bare_name_is_refused_only_if_a_private_room_has_that_name() -> None:
    names = SharedNode().alice.names

    names.refuse_ambiguous("lobby")
    with pytest.raises(UsageError, match="ambiguous"):
        names.refuse_ambiguous("plans")


def test_retry_of_an_interrupted_group_invites_the_rest_to_the_same_room() -> None:
    shared = SharedNode()
    people = frozenset({shared.alice.id, shared.eve.id, shared.add_bot("fay").id})
    groups = shared.alice.access.groups
    shared.node.next_error = RefusedError("the disk is full")
    outcome(groups.start(people))
    rooms = shared.alice.access.private_rooms()
    assert groups.find(people) is None

    group = shared.wait(groups.start(people))

    assert groups.find(people) == group
    assert shared.alice.access.private_rooms() == rooms


@pytest.mark.parametrize("change", ["join", "group", "invitation"])
def test_change_of_members_waits_for_the_one_in_progress(change: str) -> None:
    shared = SharedNode()
    alice = shared.alice
    fay = shared.add_bot("fay")
    people = frozenset({alice.id, shared.eve.id, fay.id})
    invitation = Invitation(person=fay.id)
    requests: dict[str, Callable[[], Deferred[Any]]] = {
        "join": lambda: alice.sidebar.open(PublicRoom(RoomName("#ops"))),
        "group": lambda: alice.access.groups.start(people),
        "invitation": lambda: alice.sending.send(shared.room, invitation),
    }
    shared.node.driver.stalled = []
    first, second = (outcome(requests[change]()) for _ in range(2))
    (write,) = shared.node.driver.stalled

    shared.node.driver.stalled = None
    write.errback(RefusedError("the disk is full"))

    assert len(first) == len(second) == 1


def test_sender_is_told_that_a_mentioned_nick_is_ambiguous() -> None:
    node = FakeNode()
    node.remote("bob", "first")
    node.remote("bob", "second")

    warning = node.owner.sending.mention_warning(PublicRoom(RoomName("#ops")), "@bob")

    assert "several people share that nick" in warning
