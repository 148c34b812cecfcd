"""A node on which several people have different rights."""

from typing import TypeVar

from twisted.internet.defer import Deferred

from gossipchat.chat.model.bodies import Invitation, RoleChange, Say
from gossipchat.chat.model.conversation import PrivateRoom
from gossipchat.chat.model.message import ChatMessage
from gossipchat.chat.node.services.messaging.person_view import PersonView
from testbed.deferreds import result_of
from tests.fakes import FakeNode

T = TypeVar("T")


class SharedNode:
    """Alice's node, on which she has sent a secret to a room that Eve is not in."""

    def __init__(self) -> None:
        self.node = FakeNode()
        self.alice = self.node.owner
        self.eve = self.add_bot("eve")
        self.room = self.wait(self.alice.rooms.create_private("&plans"))
        self.secret = self.wait(
            self.alice.sending.send(self.room, Say(text="old word @eve"))
        )

    def add_bot(self, handle: str) -> PersonView:
        return self.node.view(self.node.people.create_bot(handle).id)

    def wait(self, pending: Deferred[T]) -> T:
        self.node.clock.advance(0)
        return result_of(pending)

    def invite(self, by: PersonView, who: PersonView, *, history: bool) -> None:
        self.wait(
            by.sending.send(
                self.room, Invitation(person=who.id, shares_history=history)
            )
        )

    def promote(self, who: PersonView) -> None:
        change = RoleChange(person=who.id, is_admin=True)
        self.wait(self.alice.sending.send(self.room, change))

    def texts_for(self, view: PersonView) -> set[str]:
        """
        Return every text that a person can read by history, search or other queries.
        """
        room: PrivateRoom = self.room
        pages: list[Deferred[list[ChatMessage]]] = [
            view.history.page(room),
            view.history.span(room, None, None, limit=50, oldest=True, kinds=None),
            view.streams.messages(room, since=0, limit=50),
            view.streams.messages(None, since=0, limit=50),
            view.history.search("word", room, limit=50),
            view.history.search("word", None, limit=50),
        ]
        messages = [message for page in pages for message in self.wait(page)]
        messages += filter(view.access.can_see, self.node.stored_messages)
        messages += filter(None, [self.wait(view.history.message(self.secret))])
        return {message.text for message in messages if message.text}
