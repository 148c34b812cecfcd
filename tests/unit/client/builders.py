"""Build the API's results for tests of code that displays them."""

from gossipchat.api import schema
from gossipchat.base.types import PersonId
from gossipchat.chat.model.bodies import MessageKind
from gossipchat.chat.model.conversation import ConversationId
from gossipchat.chat.model.spans import Spans, Text


def api_message(nick: str, text: str, spans: Spans | None = None) -> schema.Message:
    """Build an ordinary message in #lobby. It has no formatting unless given spans."""
    return schema.Message(
        id=text,
        n=1,
        conversation=ConversationId("#lobby"),
        room="#lobby",
        sender=PersonId("a" * 32),
        nick=nick,
        kind=MessageKind.SAY,
        text=text,
        spans=spans or (Text(text),),
        time="2023-11-14T22:13:20.000Z",
        arrived="2023-11-14T22:13:20.000Z",
        sort_key="",
    )
