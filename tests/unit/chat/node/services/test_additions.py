"""Tests for the order of invitations that a person sends without waiting."""

import pytest
from twisted.internet.defer import CancelledError, Deferred

from gossipchat.base.errors import RefusedError
from gossipchat.base.types import EntryId
from gossipchat.chat.model.bodies import Invitation, Kick, Say, SendableBody
from gossipchat.chat.node.services.messaging.person_view import PersonView
from gossipchat.chat.protocol.core.events import SendRequest
from tests.unit.chat.node.services.builders import SharedNode


class BusyRoom(SharedNode):
    """A room whose first invitation is slow to read the topic, so requests queue up."""

    def __init__(self) -> None:
        super().__init__()
        self._topic: Deferred[str] = Deferred()
        service = self.node.room_service
        service.topic = lambda room, **_: self._topic  # type: ignore[method-assign]
        self.send(Invitation(person=self.eve.id))
        del service.topic

    def send(self, body: SendableBody) -> Deferred[EntryId]:
        return self.alice.sending.send(self.room, body, out_of_date=True)

    def send_invitation(self, who: PersonView) -> Deferred[EntryId]:
        return self.send(Invitation(person=who.id))

    def resume(self) -> None:
        self._topic.callback("")
        self.node.clock.advance(0)

    def has_member(self, who: PersonView) -> bool:
        return who.id in self.node.room_service.access.known(self.room).roster.members


def test_message_between_two_invitations_is_only_for_the_first_invitee() -> None:
    room = BusyRoom()
    early, late = map(room.add_bot, ("early", "late"))

    room.send_invitation(early)
    room.send(Say(text="between"))
    room.send_invitation(late)
    room.send(Say(text="after"))
    room.resume()

    assert room.texts_for(early) == {"between", "after"}
    assert room.texts_for(late) == {"after"}


def test_invitation_does_not_overtake_a_removal() -> None:
    room = BusyRoom()

    room.send(Kick(person=room.eve.id))
    invited_back = room.send_invitation(room.eve)
    room.resume()

    room.wait(invited_back)
    assert room.has_member(room.eve)


def test_invitation_does_not_overtake_the_inviters_departure() -> None:
    room = BusyRoom()
    late = room.add_bot("late")

    room.node.room_service.leave(room.alice.id, room.room, out_of_date=True)
    invited = room.send_invitation(late)
    room.resume()

    with pytest.raises(RefusedError, match="not a member"):
        room.wait(invited)


def test_each_invitation_in_a_turn_has_its_own_outcome() -> None:
    room = BusyRoom()
    canceled, wanted = map(room.add_bot, ("canceled", "wanted"))

    results = [room.send_invitation(who) for who in (room.eve, canceled, wanted)]
    results[1].cancel()
    room.resume()

    with pytest.raises(RefusedError, match="already a member"):
        room.wait(results[0])
    with pytest.raises(CancelledError):
        room.wait(results[1])
    room.wait(results[2])
    assert room.has_member(wanted)
    assert not room.has_member(canceled)


def test_waiting_invitations_do_not_wait_for_each_other(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    room = BusyRoom()
    bots = [room.add_bot(f"bot{index}") for index in range(3)]
    unwritten: list[SendableBody] = []

    def send_slowly(request: SendRequest) -> Deferred[EntryId]:
        unwritten.append(request.body)
        return Deferred()

    monkeypatch.setattr(room.node.message_service, "send_once", send_slowly)
    for bot in bots:
        room.send_invitation(bot)
    room.resume()

    assert unwritten == [Invitation(person=each.id) for each in (room.eve, *bots)]
