"""A team member with modified software, who sends entries of every kind."""

from collections.abc import Callable
from copy import copy
from functools import partial
from random import Random

from msgspec import msgpack

from gossipchat.base.types import PersonId, Reference
from gossipchat.chat.model import bodies
from gossipchat.chat.model.bodies import MessageKind, SendableBody
from gossipchat.chat.model.conversation import PublicRoom
from gossipchat.chat.model.entries import (
    AuthorIntroduction,
    BroadcastPayload,
    EntryKind,
    MessagePayload,
    Revocation,
)
from gossipchat.chat.node.machines import chat_of
from gossipchat.chat.room_names import room_name
from gossipchat.chat.team.identity.statements import MAX_STATEMENT_NUMBER, NameStatement
from gossipchat.chat.team.person import OWNER, AccountId, PersonKind
from gossipchat.cluster.log.batch import Batch
from gossipchat.cluster.log.entry import MAX_ORDER_KEY, Entry
from gossipchat.cluster.log.feed import Author
from testbed.attachments import send_file
from tests.inline_team import InlineTeam

WORD = "graffiti"
"""A word in every text that the vandal writes, for searches."""

ROOMS = ("#lobby", "#ops", "#hideout")
PRIVATE_ROOM = "&plans"
HANDLES = ("anna", "bert", "erik", "evil")
ACCOUNTS = (OWNER, OWNER, OWNER, AccountId("puppet"))
YEAR_MS = 365 * 86_400_000


class Vandal:
    """
    Misbehaves with Carl's key.

    Public entries are forged, with any date, target and claim of authority. Encrypted
    ones go through Carl's own node, so that their recipients can read them.

    Attributes:
        forged: The forged batches that have yet to be delivered.
    """

    def __init__(self, team: InlineTeam, rng: Random) -> None:
        self.forged: list[Batch] = []
        self._team = team
        self._rng = rng
        self._node = team["carl"]
        self._writers = [self._new_writer()]
        self._fork_points = [copy(self._writers[0])]
        self._real_feed = team.thief("carl")
        self._count = 0

    def fork(self) -> None:
        """Also continue a feed from an earlier point, from now on."""
        forged_feed = self._rng.choice(self._fork_points)
        self._writers.append(copy(self._rng.choice([forged_feed, self._real_feed])))

    def send_junk(self) -> None:
        """Forge an entry of a random kind with a body that makes no sense."""
        kind = self._rng.choice([*EntryKind, "from-the-future"])
        self._forge(kind, self._rng.randbytes(40))

    # --- Forged entries ---------------------------------------------------------------

    def send_message(self, kind: MessageKind) -> None:
        room, target = self._choose_target()
        payload = MessagePayload(
            account=self._rng.choice(ACCOUNTS), body=self._body(kind, target), room=room
        )
        self._forge(EntryKind.MESSAGE, msgpack.encode(payload))

    def begin_feed(self) -> None:
        self._writers.append(self._new_writer())
        body = msgpack.encode(AuthorIntroduction(name="anna-host"))
        self._forge(EntryKind.INTRODUCTION, body, self._writers[-1])

    def rename(self) -> None:
        rng = self._rng
        account = rng.choice(ACCOUNTS[-2:])
        statement = NameStatement(
            account=account,
            number=rng.choice([rng.randint(1, 9), MAX_STATEMENT_NUMBER]),
            handle=rng.choice(HANDLES),
            name=self._text(),
            kind=PersonKind.OWNER if account == OWNER else PersonKind.BOT,
        )
        self._forge(EntryKind.PERSON, statement.encode())

    def broadcast(self) -> None:
        payload = BroadcastPayload(messages=((WORD, b""),))
        self._forge(EntryKind.BROADCAST, msgpack.encode(payload))

    def revoke(self) -> None:
        revocation = Revocation((self._rng.randbytes(32).hex(),))
        self._forge(EntryKind.REVOCATION, msgpack.encode(revocation))

    def hand_over(self) -> None:
        """Treat Bert's devices as Carl's own."""
        chat = chat_of(self._node.peer)
        readers = chat.people.devices.encryption_keys_of(
            self._team.builder.person("bert")
        )
        body = chat.private_rooms.cipher.encrypt(self._rng.randbytes(40), readers)
        self._forge(EntryKind.HANDOVER, body)

    # --- Entries from Carl's node -----------------------------------------------------

    def write_to_bert(self) -> None:
        self._write_in(f"@{self._team.builder.person('bert')}")

    def write_in_private_room(self) -> None:
        self._write_in(PRIVATE_ROOM)
        self._request("topic", room=PRIVATE_ROOM, text=self._text())

    def create_private_room(self) -> None:
        self._count += 1
        room = f"&trap{self._count}"
        bert = self._team.builder.person("bert")
        self._request("create_room", room=room, private=True)
        self._request("say", room=room, text=self._text())
        self._request("invite_to", room=room, user=bert, history=True)

    def attach_file(self) -> None:
        self._count += 1
        room = PublicRoom(room_name(f"#files{self._count}"))
        send_file(self._node.owner, room, self._text().encode(), f"{WORD}.txt")

    def go_online(self) -> None:
        people = self._node.people
        people.go_online(people.owner).away(self._text())

    # --- Helpers ----------------------------------------------------------------------

    def _write_in(self, room: str) -> None:
        self._request("say", room=room, text=self._text())
        history = self._node.api.items_of("history", room=room)
        own = [message for message in history if message.get("is_own")]
        self._request("edit", target=self._rng.choice(own)["id"], text=self._text())
        self._request("react", target=self._rng.choice(history)["id"], text="💩")

    def _request(self, do: str, **fields: object) -> None:
        """Make a request, which the rules that Carl has forged may refuse."""
        self._node.api.request(1, do, **fields)

    def _new_writer(self) -> Author:
        return Author(self._team.builder.identities["carl"], next(self._team.epochs))

    def _forge(self, kind: str, body: bytes, writer: Author | None = None) -> None:
        rng = self._rng
        writer = writer or rng.choice(self._writers)
        wall_ms = self._node.wall_ms + rng.choice([0, 0, 0, -YEAR_MS, 50 * YEAR_MS])
        plausible = (wall_ms << 16) + rng.getrandbits(16)
        order_key = (
            MAX_ORDER_KEY - rng.getrandbits(16) if rng.random() < 0.25 else plausible
        )
        entry = Entry(order_key=order_key, wall_ms=wall_ms, kind=kind, body=body)
        self.forged.append(writer.compose([entry]))
        self._fork_points.append(copy(writer))

    def _text(self) -> str:
        self._count += 1
        return f"{WORD} {self._count}"

    def _person(self) -> PersonId:
        return self._team.builder.person(self._rng.choice(["bert", "carl", "dora"]))

    def _choose_target(self) -> tuple[str, Reference]:
        """Return a public room, and a message that is usually in that room."""
        messages = [
            message
            for message in self._team["anna"].stored_messages
            if message.conversation.id in ROOMS
            and isinstance(message.body, bodies.Written | bodies.Reaction)
        ]
        own = [each for each in messages if each.id.author == self._node.key]
        message = self._rng.choice(self._rng.choice([own, messages]))
        is_elsewhere = self._rng.random() < 0.2
        room = self._rng.choice(ROOMS) if is_elsewhere else message.conversation.id
        return room, Reference(message.id, message.order_key)

    def _authority(self) -> bytes:
        """Return the claim of authority that suits Carl's role, or a false one."""
        people = self._node.roster.people
        own = people[self._team.builder.person("carl")].grant
        owners = people[self._team.builder.person("anna")].grant
        return self._rng.choice([own, own, own, owners, b""])

    def _body(self, kind: MessageKind, target: Reference) -> SendableBody:
        text = self._text()
        mentions = {"bert": self._team.builder.person("bert")}
        authority = self._authority()
        is_set = self._rng.random() < 0.7
        every_body: list[SendableBody] = [
            bodies.Say(text=f"@bert {text}", mentions=mentions, reply_to=target),
            bodies.Emote(text=text),
            bodies.Notice(text=text),
            bodies.Topic(text=text),
            bodies.Edit(target=target, text=f"@bert {text}", mentions=mentions),
            bodies.Reaction(target=target, emoji="💩"),
            bodies.Redaction(target=target),
            bodies.Hide(target=target, authority=authority),
            bodies.Unhide(target=target, authority=authority),
            bodies.Pin(target=target, is_pinned=True),
            bodies.Restrict(is_restricted=is_set, authority=authority),
            bodies.Join(is_member=is_set),
            bodies.RoleChange(person=self._person(), is_admin=is_set),
            bodies.Addition(person=self._person()),
            bodies.Invitation(person=self._person()),
            bodies.Kick(person=self._person()),
            bodies.Archive(is_archived=is_set),
        ]
        return {body.kind: body for body in every_body}[kind]


MOVES: dict[str, Callable[[Vandal], None]] = {
    EntryKind.INTRODUCTION: Vandal.begin_feed,
    EntryKind.PERSON: Vandal.rename,
    EntryKind.PRESENCE: Vandal.go_online,
    EntryKind.DIRECT_MESSAGE: Vandal.write_to_bert,
    EntryKind.BROADCAST: Vandal.broadcast,
    EntryKind.ROOM_MESSAGE: Vandal.write_in_private_room,
    EntryKind.ROOM_CHANGE: Vandal.create_private_room,
    EntryKind.HANDOVER: Vandal.hand_over,
    EntryKind.FILE: Vandal.attach_file,
    EntryKind.REVOCATION: Vandal.revoke,
    **{
        kind: partial(Vandal.send_message, kind=kind)
        for kind in MessageKind
        if kind is not MessageKind.VOID
    },
}
"""What the vandal can do. A private room also brings keys, snapshots and history."""
