"""Test data and helpers for the tests of the chat state machine."""

from collections.abc import Iterable
from typing import Any, TypeVar

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from msgspec.msgpack import encode

from gossipchat.base.types import Address, AuthorKey, PersonId
from gossipchat.chat.model.bodies import Say, SendableBody
from gossipchat.chat.model.conversation import Conversation, PublicRoom
from gossipchat.chat.model.entries import EntryKind, MessagePayload
from gossipchat.chat.protocol.config import ChatConfig
from gossipchat.chat.protocol.core import events
from gossipchat.chat.protocol.core.events import SendRequest
from gossipchat.chat.room_names import RoomName
from gossipchat.chat.storage.messages.broadcasts import read_broadcasts
from gossipchat.chat.team.person import OWNER, person_id
from gossipchat.cluster.effects import RequestRejected
from gossipchat.cluster.log.batch import Batch
from gossipchat.cluster.log.entry import Entry
from gossipchat.cluster.log.feed import Author
from tests.multinode.room_nodes import WALL, Node, signing_key

ANN = signing_key("ann")
BOB = signing_key("bob")
CARL = signing_key("carl")
LOBBY = RoomName("#lobby")
LOBBY_ROOM = PublicRoom(LOBBY)
ADDRESS = Address("127.0.0.1", 7946)

Kind = TypeVar("Kind")


def key_of(private_key: Ed25519PrivateKey) -> AuthorKey:
    return AuthorKey(private_key.public_key().public_bytes_raw())


def owner_of(private_key: Ed25519PrivateKey) -> PersonId:
    return person_id(key_of(private_key), OWNER)


def of_type(kind: type[Kind], effects: Iterable[object]) -> list[Kind]:
    return [effect for effect in effects if isinstance(effect, kind)]


def say(
    content: str | SendableBody, conversation: Conversation = LOBBY_ROOM, **fields: Any
) -> SendRequest:
    """Build a send request from Ann. String ``content`` doubles as the request ID."""
    defaults: dict[str, Any] = {
        "request_id": content if isinstance(content, str) else "request",
        "sender": owner_of(ANN),
    }
    body = Say(text=content) if isinstance(content, str) else content
    return SendRequest(conversation=conversation, body=body, **(defaults | fields))


def raw_entry(kind: str, body: bytes, wall_ms: int = WALL) -> Entry:
    return Entry(order_key=wall_ms << 16, wall_ms=wall_ms, kind=kind, body=body)


def lobby_entry(body: SendableBody) -> Entry:
    return raw_entry(EntryKind.MESSAGE, encode(MessagePayload(body=body, room=LOBBY)))


def next_batch(author: Author, text: str, *, wall_ms: int = WALL) -> Batch:
    """Build an author's next batch, with one message."""
    entry = Entry(
        order_key=(wall_ms << 16) + author.next_seq,
        wall_ms=wall_ms,
        kind=EntryKind.MESSAGE,
        body=encode(MessagePayload(body=Say(text=text), room=LOBBY)),
    )
    return author.compose([entry])


def chat_node(handle: str = "ann", seed: str = "", **settings: Any) -> Node:
    """Start a node with a manual clock, and with the given fields of ``ChatConfig``."""
    config = ChatConfig(**{"speaker_linger": 0} | settings)
    return Node(handle, seed, config=config, is_clock_manual=True)


def catch_up(node: Node, *others: Node) -> None:
    """Let a node receive and decode the batches of other nodes."""
    for other in others:
        node.receive(other.batches())
    node.advance(0)


def is_idle(node: Node) -> bool:
    """Return whether a node has only the periodic timers that every node starts."""
    return len(node.timers) == len(chat_node().timers)


def rejection_of(
    node: Node,
    content: str | SendableBody,
    conversation: Conversation = LOBBY_ROOM,
    **fields: Any,
) -> str:
    """Send a message and return why it was rejected, or an empty string."""
    request = say(content, conversation, **{"sender": node.owner} | fields)
    rejections = of_type(RequestRejected, node.feed(request))
    return "".join(rejection.reason for rejection in rejections)


def broadcasts_on(node: Node) -> list[events.Broadcast]:
    """Return the first page of the broadcasts that a node can deliver."""
    return [each.broadcast for each in read_broadcasts(node.reader, after=0).broadcasts]
